package openapi

import (
	"bytes"
	"encoding/json"
	"errors"
	"fmt"
	"strings"

	"go.yaml.in/yaml/v3"

	"github.com/go-api-gateway-pro/gateway/internal/textfile"
)

const (
	// MaxBytes is the maximum size of an upstream's document.
	MaxBytes = 4 << 20
	// maxTokens is the most keys and values in a document. It bounds the memory for decoding, which MaxBytes alone does
	// not: a value of two bytes can take several hundred bytes once it is decoded.
	maxTokens = 250_000
	// maxDepth stops the expansion of a YAML alias that contains itself.
	maxDepth = 200
)

var errTooComplex = fmt.Errorf("the document must have at most %d keys and values, %d levels and %d bytes, "+
	"also with its aliases and references expanded", maxTokens, maxDepth, MaxBytes)

// object is a decoded JSON object or YAML mapping.
type object = map[string]any

// as returns value if it has the type T, and the zero value otherwise. So a field that is missing or has the wrong type
// reads as empty, and needs no check of its own.
func as[T any](value any) T {
	typed, _ := value.(T)
	return typed
}

// pick returns a new object with only the named fields of value. It leaves out fields that are missing or null.
func pick(value any, keys ...string) object {
	picked := object{}
	for _, key := range keys {
		if field := as[object](value)[key]; field != nil {
			picked[key] = field
		}
	}
	return picked
}

// decode decodes an untrusted document in JSON or YAML.
func decode(data []byte) (object, error) {
	text, err := textfile.Text(data)
	if err != nil {
		return nil, fmt.Errorf("the document %w", err)
	}

	// The parsers have no limit on tokens, and cannot be stopped halfway.
	if estimateTokens(text) > maxTokens {
		return nil, errTooComplex
	}

	if json.Valid(text) {
		return decodeJSON(text)
	}
	return decodeYAML(text)
}

// estimateTokens counts the punctuation that can introduce a key or a value in JSON or YAML.
func estimateTokens(text []byte) (tokens int) {
	for _, indicator := range []byte("{[,:-?") {
		tokens += bytes.Count(text, []byte{indicator})
	}
	return tokens
}

func decodeJSON(text []byte) (object, error) {
	decoder := json.NewDecoder(bytes.NewReader(text))
	decoder.UseNumber() // float64 would round the maximum of an int64

	var doc object
	err := decoder.Decode(&doc)
	return doc, err
}

func decodeYAML(text []byte) (object, error) {
	// A %TAG directive defines a prefix that the parser copies into every node that uses it, so a small document could
	// take a lot of memory.
	if bytes.Contains(text, []byte("%TAG")) {
		return nil, errors.New("the document must be JSON or YAML without a TAG directive")
	}

	var root yaml.Node
	if err := yaml.Unmarshal(text, &root); err != nil {
		return nil, fmt.Errorf("the document must be JSON or YAML: %.200s", err.Error())
	}
	if len(root.Content) == 0 {
		return nil, errors.New("the document is empty")
	}

	value, err := new(yamlConverter).convert(root.Content[0], 0)
	return as[object](value), err
}

// yamlConverter turns YAML nodes into the values that package json would produce. It replaces the library's decoder,
// which does not bound the bytes that aliases repeat, needs quadratic time for a large mapping, and keeps a key such
// as 200 as a number.
type yamlConverter struct {
	// These count what was converted so far, with aliases expanded.
	tokens int
	bytes  int
}

func (c *yamlConverter) convert(node *yaml.Node, depth int) (any, error) {
	c.tokens++
	c.bytes += len(node.Value)
	if c.tokens > maxTokens || c.bytes > MaxBytes || depth > maxDepth {
		return nil, errTooComplex
	}

	children := make([]any, len(node.Content))
	for i, child := range node.Content {
		value, err := c.convert(child, depth+1)
		if err != nil {
			return nil, err
		}
		children[i] = value
	}

	switch node.Kind {
	case yaml.AliasNode:
		return c.convert(node.Alias, depth+1)
	case yaml.SequenceNode:
		return children, nil
	case yaml.MappingNode:
		fields := object{}
		for i := 0; i < len(children); i += 2 { // keys and values alternate
			fields[node.Content[i].Value] = children[i+1]
		}
		if err := c.expandMergeKey(fields); err != nil {
			return nil, err
		}
		return fields, nil
	default:
		return convertScalar(node), nil
	}
}

// expandMergeKey replaces the key << with the fields of the mappings that it names. Fields that are already set keep
// their value.
func (c *yamlConverter) expandMergeKey(fields object) error {
	merged := fields["<<"]
	delete(fields, "<<")

	// merged is either a list of mappings or a single mapping, so visit its elements and then merged itself. A single
	// mapping has no elements, and a list reads as an empty mapping.
	for _, item := range append(as[[]any](merged), merged) {
		defaults := as[object](item)
		c.tokens += len(defaults)
		if c.tokens > maxTokens {
			return errTooComplex
		}

		for key, field := range defaults {
			if _, isSet := fields[key]; !isSet {
				fields[key] = field
			}
		}
	}
	return nil
}

// convertScalar returns the JSON value of a scalar. A value that JSON cannot express, such as 0x1F or a date, stays a
// string.
func convertScalar(node *yaml.Node) any {
	switch node.ShortTag() {
	case "!!null":
		return nil
	case "!!bool":
		return strings.EqualFold(node.Value, "true")
	case "!!int", "!!float":
		if json.Valid([]byte(node.Value)) {
			return json.Number(node.Value)
		}
	}
	return node.Value
}
