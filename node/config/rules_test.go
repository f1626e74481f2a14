package config

import (
	"encoding/json"
	"fmt"
	"os"
	"path/filepath"
	"reflect"
	"slices"
	"strings"
	"testing"

	"github.com/go-api-gateway-pro/gateway/internal/strictyaml"
	"github.com/go-api-gateway-pro/gateway/tests/testutil"
)

// anyKey is a key of the configuration. Its steps lead to it from the top: a string is a key, and 0 a list element.
type anyKey struct {
	strictyaml.Key

	typ   reflect.Type // without a pointer
	steps []any
}

// allKeys returns every key below a parent. The keys of defaults are left out, because they are those of a route.
func allKeys(parent anyKey) (keys []anyKey) {
	add := func(key strictyaml.Key, typ reflect.Type) {
		if typ.Kind() == reflect.Pointer {
			typ = typ.Elem()
		}
		k := anyKey{key, typ, append(slices.Clone(parent.steps), key.Name)}
		if keys = append(keys, k); key.Name != "defaults" {
			keys = append(keys, allKeys(k)...)
		}
	}
	switch parent.typ.Kind() {
	case reflect.Slice:
		return allKeys(anyKey{parent.Key, parent.typ.Elem(), append(slices.Clone(parent.steps), 0)})
	case reflect.Map:
		entry := parent.Key
		entry.Name = "default"
		add(entry, parent.typ.Elem())
	case reflect.Struct:
		for _, f := range parent.Fields(reflect.Zero(parent.typ)) {
			add(f.Key, f.Value.Type())
		}
	default:
	}
	return keys
}

// String returns a path such as routes.retry.attempts.
func (k anyKey) String() string {
	return strings.NewReplacer(" 0", "", " ", ".").Replace(strings.Trim(fmt.Sprint(k.steps), "[]"))
}

// file returns a file that has nothing but a value for the key.
func (k anyKey) file(value any) string {
	for _, step := range slices.Backward(k.steps) {
		if name, isKey := step.(string); isKey {
			value = map[string]any{name: value}
		} else {
			value = []any{value}
		}
	}
	text, _ := json.Marshal(value)
	return string(text)
}

// decode returns what a value of the key becomes, and how GET /config shows that.
func (k anyKey) decode(value any) (decoded reflect.Value, shown any, err error) {
	cfg, source, err := decode(k.file(value))
	if err != nil {
		return decoded, nil, err
	}
	cfg.source = source
	decoded, shown = reflect.ValueOf(cfg), cfg.Redacted()
	for _, step := range k.steps {
		switch decoded = reflect.Indirect(decoded); decoded.Kind() {
		case reflect.Slice:
			decoded = decoded.Index(0)
			if list, ok := shown.([]any); ok {
				shown = list[0]
			}
			continue
		case reflect.Map:
			decoded = decoded.MapIndex(reflect.ValueOf(step))
		default:
			decoded = strictyaml.FieldsOf(decoded)[step.(string)]
		}
		shown = shown.(map[string]any)[step.(string)]
	}
	return decoded, shown, nil
}

// Each key follows the rules at the top of the reference. A new key that does not must be listed here as an exception.
// TestSchemaAgreesWithTheCheck shows that the schema accepts the same.
func TestEveryKeyFollowsTheRules(t *testing.T) {
	t.Parallel()
	keys := allKeys(anyKey{typ: reflect.TypeFor[Config]()})
	if len(keys) < 250 {
		t.Errorf("found only %d keys", len(keys))
	}
	for _, k := range keys {
		t.Run(k.String(), func(t *testing.T) {
			t.Parallel()
			switch k.typ.Kind() {
			case reflect.Slice:
				checkListRule(t, k)
			case reflect.String:
				checkFileRule(t, k)
			default:
			}
		})
	}
}

func checkListRule(t *testing.T, k anyKey) {
	t.Helper()
	var element any = "7"
	if hasKeys(k.typ) {
		element = map[string]any{}
	}
	single, _, singleErr := k.decode(element)
	list, _, listErr := k.decode([]any{element})
	if singleErr != nil || listErr != nil || single.Len() != 1 || !reflect.DeepEqual(single.Interface(), list.Interface()) {
		t.Errorf("a single value gives %v, %v, and a list of one %v, %v", single, singleErr, list, listErr)
	}
	if !slices.Contains([]string{"routes.allow", "routes.hosts", "routes.methods", "routes.issuers", "routes.middleware"}, k.String()) {
		return
	}
	for _, nothing := range []any{"", "${UNSET:-}", []any{"${UNSET:-}"}, "${UNSET:-,}"} {
		if _, _, err := k.decode(nothing); !strings.Contains(fmt.Sprint(err), "would allow everything") {
			t.Errorf("%q: got %v", nothing, err)
		}
	}
}

func checkFileRule(t *testing.T, k anyKey) {
	t.Helper()
	// Package file reads the api_keys_file from the same folder, before the configuration is decoded.
	isFile := (strings.HasSuffix(k.Name, "_file") || strings.HasSuffix(k.Name, "_dir")) && k.Name != "api_keys_file"
	if got, _, err := k.decode("a/b"); err != nil || (got.String() == "/etc/gateway/a/b") != isFile {
		t.Errorf("a/b becomes %v, %v", got, err)
	}
	for _, name := range []string{"a/b", "/a/b", ""} {
		got, shown, err := k.decode(name)
		if isFile && (err != nil || shown != name || name != "a/b" && got.String() != name) {
			t.Errorf("%q becomes %v, %v, and is shown as %v", name, got, err, shown)
		}
	}
}

func TestFileNamesStartAtTheFolderOfTheConfiguration(t *testing.T) {
	t.Parallel()
	dir := t.TempDir()
	testutil.WriteCertificate(t, dir, "gateway")
	for name, text := range map[string]string{
		"config.yaml": "server: {tls: {cert_file: gateway.crt, key_file: ./gateway.key}}\nerror_pages: {html_file: down.html}",
		"down.html":   "<p>down",
	} {
		if err := os.WriteFile(filepath.Join(dir, name), []byte(text), 0o600); err != nil {
			t.Fatal(err)
		}
	}
	cfg, err := Load(filepath.Join(dir, "config.yaml"), env())
	if err != nil {
		t.Fatal(err)
	}
	if pages, err := cfg.ErrorPages.Load(); pages.HTML != "<p>down" {
		t.Errorf("got the page %q, %v", pages.HTML, err)
	}
}
