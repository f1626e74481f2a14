package config

import (
	"maps"
	"reflect"
	"strings"

	"github.com/go-api-gateway-pro/gateway/internal/strictyaml"
)

// schemaOptions configure [generateSchema]. In their paths, [] stands for any element of a list.
type schemaOptions struct {
	strictyaml.Options

	// Shared has a path for each section that occurs in several places or in a list, which also accepts a single
	// value. The schema describes it once, at that path.
	Shared map[reflect.Type]string
	// Describe returns the description of the key at a path.
	Describe func(path string) string
}

// schema is a JSON Schema.
type schema = map[string]any

// generateSchema returns a JSON Schema (draft 2020-12) for the files that [strictyaml.Decode] decodes into a struct
// with these defaults. It covers keys and types, not ranges or rules between keys.
func generateSchema(defaults any, options schemaOptions) map[string]any {
	// Any value can be empty, quoted or a variable.
	scalar := func(typ, quoted string) schema {
		return schema{"type": []string{typ, "string", "null"}, "pattern": `\$\{|^(` + quoted + `)$`}
	}
	definitions := schema{
		"text":     schema{"type": []string{"string", "number", "boolean", "null"}},
		"variable": schema{"type": "string", "pattern": `\$\{`},
		"on":       schema{"enum": []any{true, "true", "on"}},
		"off":      schema{"enum": []any{"off", false, "false"}},
		"integer":  scalar("integer", `[-+]?\d+`),
		"number":   scalar("number", `[-+]?[\d.]+`),
		"boolean":  scalar("boolean", "true|True|false|False|yes|no|on|off"),
	}
	for typ, path := range options.Shared {
		definitions[definitionName(path)] = options.section(newValue(typ).Elem(), path)
	}

	root := options.section(reflect.ValueOf(defaults), "")
	maps.Copy(root, schema{
		"$schema":           "https://json-schema.org/draft/2020-12/schema",
		"$defs":             definitions,
		"patternProperties": schema{"^x-": true},
	})
	return root
}

func definitionName(path string) string { return strings.ReplaceAll(path, "[]", "") }

// refTo refers to the definition of a shared section or of a kind of value.
func refTo(path string) schema { return schema{"$ref": "#/$defs/" + definitionName(path)} }

func anyOf(alternatives ...schema) schema { return schema{"anyOf": alternatives} }

// value has the cases of decodeValue in package strictyaml.
func (o *schemaOptions) value(v reflect.Value, key strictyaml.Key, path string) schema {
	if v.Kind() == reflect.Pointer {
		v = newValue(v.Type().Elem()).Elem()
	}

	alternatives := []schema{o.plainValue(v, key, path)}
	isNumber := v.Kind() != reflect.Map // the properties of a map are meant for its entries
	if isNumber && !key.Is("zero") && (key.Is("unlimited") || key.Is("automatic") || key.Is("amount")) {
		alternatives[0]["not"] = schema{"const": 0}
	}
	if isNumber && key.Is("unlimited") {
		alternatives = append(alternatives, schema{"const": "unlimited"})
	}

	if (v.Kind() == reflect.Struct && hasKeys(v.Type())) || (v.Kind() == reflect.Map && key.Is("off")) {
		alternatives = append(alternatives, refTo("variable"))
		if key.Is("off") {
			alternatives = append(alternatives, refTo("off"))
		}
		if key.Tag.Get("required") == "" {
			alternatives = append(alternatives, refTo("on"))
		}
	}

	if len(alternatives) == 1 {
		return alternatives[0]
	}
	return anyOf(alternatives...)
}

// plainValue is value without the words that can replace it.
func (o *schemaOptions) plainValue(v reflect.Value, key strictyaml.Key, path string) schema {
	typ := v.Type()
	switch v.Kind() {
	case reflect.Struct:
		if path == "defaults" {
			return o.routeDefaults(v)
		}
		if shared, ok := o.Shared[typ]; ok {
			return refTo(shared)
		}
		return o.section(v, path)
	case reflect.Slice:
		element := o.value(newValue(typ.Elem()).Elem(), key, path+"[]")
		return anyOf(element, schema{"type": "array", "items": element})
	case reflect.Map:
		element := o.value(newValue(typ.Elem()).Elem(), key, path+".*")
		return schema{"type": []string{"object", "null"}, "additionalProperties": element}
	case reflect.String:
		return refTo("text")
	case reflect.Bool:
		return refTo("boolean")
	case reflect.Float64:
		return refTo("number")
	default:
		return refTo("integer")
	}
}

// section describes a struct with its keys.
func (o *schemaOptions) section(v reflect.Value, path string) schema {
	if v.Type() == reflect.TypeFor[strictyaml.Deferred]() {
		return schema{}
	}

	properties := map[string]schema{}
	for _, f := range (strictyaml.Key{}).Fields(v) {
		key := f.Name
		field := f.Value
		property := o.value(field, f.Key, joinPath(path, key))
		property["description"] = o.Describe(joinPath(path, key))
		// Other zero values can stand for a default that is computed later.
		if field.Kind() == reflect.Bool || (!field.IsZero() && !hasKeys(reflect.Indirect(field).Type())) {
			property["default"] = field.Interface()
		}
		properties[key] = property
	}

	section := schema{"type": []string{"object", "null"}, "properties": properties, "additionalProperties": false}
	if short, ok := v.Interface().(interface{ Shorthand() string }); ok {
		value := schema{"allOf": []schema{properties[short.Shorthand()], {"not": refTo("on")}}}
		return anyOf(value, section)
	}
	return section
}

// routeDefaults describes the defaults section. It refers to each key of a route that [Config.validateDefaults] allows.
// Editors would still offer the other keys if it referred to the whole route and then forbade them.
func (o *schemaOptions) routeDefaults(route reflect.Value) schema {
	path := o.Shared[route.Type()]
	properties := map[string]schema{}
	for _, f := range (strictyaml.Key{}).Fields(route) {
		if !f.Is("identity") && !f.Is("global") {
			properties[f.Name] = refTo(path + "/properties/" + f.Name)
		}
	}
	return schema{"type": []string{"object", "null"}, "properties": properties, "additionalProperties": false}
}

// newValue returns a pointer to a value with its defaults.
func newValue(t reflect.Type) reflect.Value {
	v := reflect.New(t)
	if d, ok := v.Interface().(interface{ SetDefaults() }); ok {
		d.SetDefaults()
	}
	return v
}

func joinPath(path, key string) string { return strings.TrimPrefix(path+"."+key, ".") }

// hasKeys reports whether a type is a section or a map, or a list of them.
func hasKeys(t reflect.Type) bool {
	if t.Kind() == reflect.Slice {
		return hasKeys(t.Elem())
	}
	return t.Kind() == reflect.Map || (t.Kind() == reflect.Struct && t != reflect.TypeFor[strictyaml.Deferred]())
}
