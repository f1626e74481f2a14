package config

import (
	"errors"
	"os"
	"reflect"
	"regexp"
	"strings"
	"testing"

	"github.com/go-api-gateway-pro/gateway/internal/strictyaml"
)

// The compiler does not check struct tags, so a misspelled property would silently have no effect.
func TestTagsUseTheDocumentedProperties(t *testing.T) {
	t.Parallel()
	source, err := os.ReadFile("config.go")
	decoder, decoderErr := os.ReadFile("../../internal/strictyaml/key.go")
	if err := errors.Join(err, decoderErr); err != nil {
		t.Fatal(err)
	}
	uses := map[string]int{}
	for _, line := range regexp.MustCompile(`(?m)^//\t([a-z, ]+?)\*?  `).FindAllStringSubmatch(string(source)+string(decoder), -1) {
		for property := range strings.SplitSeq(line[1], ", ") {
			uses[property] = 0
		}
	}
	var visit func(reflect.Type)
	visit = func(typ reflect.Type) {
		switch typ.Kind() {
		case reflect.Pointer, reflect.Slice, reflect.Map:
			visit(typ.Elem())
		case reflect.Struct:
			for _, f := range (strictyaml.Key{}).Fields(reflect.Zero(typ)) {
				for property := range strings.FieldsSeq(f.Tag.Get("is")) {
					if _, isKnown := uses[property]; !isKnown {
						t.Errorf("%s of %s has the property %q, which the package comment lacks", f.Name, typ, property)
					}
					uses[property]++
				}
				for other := range strings.FieldsSeq(f.Tag.Get("excludes")) {
					if typ != reflect.TypeFor[Route]() || !strictyaml.FieldsOf(reflect.Zero(typ))[other].IsValid() {
						t.Errorf("%s of %s excludes %q, want two keys of a route", f.Name, typ, other)
					}
				}
				for need := range strings.SplitSeq(f.Tag.Get("needs"), " or ") {
					other, _, _ := strings.Cut(need, ": ")
					if need != "" && !strictyaml.FieldsOf(reflect.Zero(typ))[other].IsValid() {
						t.Errorf("%s of %s needs %q, want a key of the same section", f.Name, typ, other)
					}
				}
				visit(f.Value.Type())
			}
		default:
		}
	}
	visit(reflect.TypeFor[Config]())
	for property, count := range uses {
		if count == 0 {
			t.Errorf("no key has the property %q", property)
		}
	}
}
