package strictyaml

import (
	"errors"
	"reflect"

	"go.yaml.in/yaml/v3"

	"github.com/go-api-gateway-pro/gateway/internal/secret"
)

// Deferred holds a YAML value that is decoded later with [Deferred.Decode], once its Go type is known, as for the
// settings of a middleware. Any part of it may be a secret, so it is neither printed nor shown in the source lines of
// errors. Decoding the zero Deferred only sets the defaults.
type Deferred struct {
	node        *yaml.Node
	escaped     map[*yaml.Node]bool
	bareKeys    map[*yaml.Node]bool
	lookup      Lookup
	allowsUnset bool
}

// MarshalText masks the value in JSON and YAML.
func (Deferred) MarshalText() ([]byte, error) { return []byte(secret.Mask), nil }

// Canonical returns the value as YAML without comments and aliases, for comparisons. The result can contain secrets.
func (v Deferred) Canonical() string {
	var value any
	if v.node != nil {
		value = Plain(v.node)
	}

	text, _ := yaml.Marshal(value)
	return string(text)
}

// Decode decodes the value into what dst points to, after calling dst's SetDefaults method if it has one. The path of
// each problem begins with path.
func (v Deferred) Decode(dst any, path string) error {
	if value, ok := dst.(defaulter); ok {
		value.SetDefaults()
	}
	if v.node == nil {
		return nil
	}

	d := newDecoder(newDocument(), Options{Lookup: v.lookup, AllowsUnset: v.allowsUnset})
	d.escaped = v.escaped
	d.bareKeys = v.bareKeys
	d.isDeferred = true
	d.decodeValue(v.node, reflect.ValueOf(dst).Elem(), path)
	return errors.Join(d.errs...)
}

// deferValue stores a node in dst without decoding it. It still walks the node's children, to record their positions,
// to warn of their variables, and to mark their values as secrets.
func (d *decoder) deferValue(n *yaml.Node, dst *Deferred, path string) {
	*dst = Deferred{
		node:        n,
		escaped:     d.escaped,
		bareKeys:    d.bareKeys,
		lookup:      d.options.Lookup,
		allowsUnset: d.options.AllowsUnset,
	}

	switch n.Kind {
	case yaml.MappingNode:
		d.decodeValue(n, reflect.ValueOf(new(map[string]Deferred)).Elem(), path)
	case yaml.SequenceNode:
		d.decodeValue(n, reflect.ValueOf(new([]Deferred)).Elem(), path)
	default:
		d.hide(n)
		d.markIfUnknown(n, path)
		_, _ = expand(n.Value, d.readerFor(n, reflect.TypeFor[string]())) // Decode reports the error
	}
}
