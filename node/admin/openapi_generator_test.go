package admin

import (
	"cmp"
	"encoding"
	"encoding/json"
	"flag"
	"net/http"
	"os"
	"reflect"
	"slices"
	"strings"
	"testing"
	"time"

	"go.yaml.in/yaml/v3"

	"github.com/go-api-gateway-pro/gateway/auth/apikeys"
	"github.com/go-api-gateway-pro/gateway/auth/revocation"
	"github.com/go-api-gateway-pro/gateway/internal/replicated"
	"github.com/go-api-gateway-pro/gateway/node/admin/explain"
	"github.com/go-api-gateway-pro/gateway/node/admin/status"
	"github.com/go-api-gateway-pro/gateway/node/config"
	"github.com/go-api-gateway-pro/gateway/node/pipeline/limits"
	"github.com/go-api-gateway-pro/gateway/node/pipeline/refusal"
	"github.com/go-api-gateway-pro/gateway/node/server/acme"
	"github.com/go-api-gateway-pro/gateway/tests/harness/testutil"
)

var updateSchema = flag.Bool("update-schema", false, "write openapi.json")

// responseTypes returns the generated schemas by their names in components/schemas.
func responseTypes() map[string]any {
	return map[string]any{
		"Certificate": acme.Status{},
		"Cluster":     status.View{},
		"Explanation": explain.Result{},
		"History":     limits.History{},
		"Refusal":     refusal.Refusal{},
		"RouteDetail": status.RouteDetail{},
		"Key":         apikeys.Info{},
		"KeyPage":     KeyPage{},
		"NewKey":      NewKey{},
		"Receipt":     replicated.Receipt{},
		"Revocation":  revocation.Revocation{},
		"UsageList":   limits.Usage{},
	}
}

type object = map[string]any

// openapi.json is generated from openapi.yaml, the Go types of the responses, and the roles that the port enforces.
func TestDocumentIsCurrent(t *testing.T) {
	t.Parallel()
	source, err := os.ReadFile("openapi.yaml")
	if err != nil {
		t.Fatal(err)
	}
	var doc object
	if err := yaml.Unmarshal(source, &doc); err != nil {
		t.Fatal(err)
	}

	doc["info"].(object)["version"] = "dev"
	schemas := doc["components"].(object)["schemas"].(object)
	for name, value := range responseTypes() {
		schemas[name] = schemaOf(reflect.TypeOf(value))
	}
	addRoles(t, doc)

	text := append(testutil.Must(json.MarshalIndent(doc, "", "  ")), '\n')
	// make schema writes the file. Otherwise, the result must equal document, which is the embedded openapi.json.
	if *updateSchema {
		if err := os.WriteFile("openapi.json", text, 0o644); err != nil {
			t.Fatal(err)
		}
	} else if string(text) != string(document) {
		t.Error("openapi.json is out of date: run make schema")
	}
}

// addRoles sets x-role of each operation to the lowest role that a running port lets through. So only newApp says which
// role an endpoint needs. TestStableNames notices if that changes.
func addRoles(t *testing.T, doc object) {
	t.Helper()
	p := startAllRoutes(t)

	for pattern, operation := range operationsOf(doc) {
		isLetThrough := func(role config.Role) bool {
			return p.statusOf(exampleOf(pattern), bearer(string(role))) != http.StatusForbidden
		}
		lowest := slices.IndexFunc(roleOrder, isLetThrough)
		if lowest < 0 {
			t.Fatalf("no role may call %s", pattern)
		}
		operation["x-role"] = roleOrder[lowest]
	}
}

// operationsOf returns the operations of an OpenAPI document by their patterns in Fiber, such as "GET /keys/:name".
func operationsOf(doc object) map[string]object {
	toFiber := strings.NewReplacer("{", ":", "}", "")

	operations := map[string]object{}
	for path, item := range doc["paths"].(object) {
		for method, value := range item.(object) {
			if operation, ok := value.(object); ok {
				operations[strings.ToUpper(method)+" "+toFiber.Replace(path)] = operation
			}
		}
	}
	return operations
}

// schemaOf describes how encoding/json writes a type. The type must not be recursive.
func schemaOf(t reflect.Type) object {
	switch kind := t.Kind(); {
	case kind == reflect.Pointer:
		schema := schemaOf(t.Elem())
		schema["nullable"] = true
		return schema
	case t == reflect.TypeFor[time.Time]():
		return object{"type": "string", "format": "date-time"}
	case kind == reflect.String, t.Implements(reflect.TypeFor[encoding.TextMarshaler]()):
		return object{"type": "string"}
	case kind == reflect.Bool:
		return object{"type": "boolean"}
	case kind >= reflect.Int && kind <= reflect.Uint64:
		return object{"type": "integer", "format": "int64"}
	case kind == reflect.Float32, kind == reflect.Float64:
		return object{"type": "number"}
	case kind == reflect.Slice, kind == reflect.Array:
		return object{"type": "array", "nullable": true, "items": schemaOf(t.Elem())}
	case kind == reflect.Map:
		return object{"type": "object", "nullable": true, "additionalProperties": schemaOf(t.Elem())}
	case kind == reflect.Struct:
		return schemaOfStruct(t)
	}
	return object{"nullable": true} // any value
}

// schemaOfStruct describes the exported fields of a struct. A field is required unless it can be omitted.
func schemaOfStruct(t reflect.Type) object {
	properties := object{}
	required := []string{}
	for _, field := range reflect.VisibleFields(t) {
		name, options, _ := strings.Cut(field.Tag.Get("json"), ",")
		if field.Anonymous || !field.IsExported() || name == "-" {
			continue
		}
		name = cmp.Or(name, field.Name)
		properties[name] = schemaOf(field.Type)
		if !strings.Contains(options, "omit") {
			required = append(required, name)
		}
	}
	schema := object{"type": "object", "properties": properties}
	if len(required) > 0 { // OpenAPI 3.0 forbids an empty list
		schema["required"] = required
	}
	return schema
}
