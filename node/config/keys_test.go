package config

import (
	"reflect"
	"regexp"
	"strings"
	"testing"

	"github.com/go-api-gateway-pro/gateway/internal/strictyaml"
)

// The compiler does not check struct tags, so a misspelled property would silently have no effect.
func TestTagsUseTheDocumentedProperties(t *testing.T) {
	t.Parallel()

	// The comments in these files list the properties that the tag "is" can have, in indented tables.
	comments := readFile(t, "config.go") + readFile(t, "../../internal/strictyaml/key.go")
	tableRow := regexp.MustCompile(`(?m)^//\t([a-z, ]+?)\*?  `)
	uses := map[string]int{}
	for _, row := range tableRow.FindAllStringSubmatch(comments, -1) {
		for property := range strings.SplitSeq(row[1], ", ") {
			uses[property] = 0
		}
	}

	// Every key of the configuration may use only those properties, and refer only to keys that exist.
	var visit func(reflect.Type)
	visit = func(typ reflect.Type) {
		switch typ.Kind() {
		case reflect.Pointer, reflect.Slice, reflect.Map:
			visit(typ.Elem())
		case reflect.Struct:
			for _, field := range (strictyaml.Key{}).Fields(reflect.Zero(typ)) {
				for property := range strings.FieldsSeq(field.Tag.Get("is")) {
					if _, isKnown := uses[property]; !isKnown {
						t.Errorf("%s of %s has the property %q, which the package comment lacks",
							field.Name, typ, property)
					}
					uses[property]++
				}

				for other := range strings.FieldsSeq(field.Tag.Get("excludes")) {
					if typ != reflect.TypeFor[Route]() || !strictyaml.FieldsOf(reflect.Zero(typ))[other].IsValid() {
						t.Errorf("%s of %s excludes %q, want two keys of a route", field.Name, typ, other)
					}
				}

				for need := range strings.SplitSeq(field.Tag.Get("needs"), " or ") {
					other, _, _ := strings.Cut(need, ": ")
					if need != "" && !strictyaml.FieldsOf(reflect.Zero(typ))[other].IsValid() {
						t.Errorf("%s of %s needs %q, want a key of the same section", field.Name, typ, other)
					}
				}

				visit(field.Value.Type())
			}
		default:
		}
	}
	visit(reflect.TypeFor[Config]())

	// No documented property is unused.
	for property, count := range uses {
		if count == 0 {
			t.Errorf("no key has the property %q", property)
		}
	}
}
