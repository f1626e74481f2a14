package openapi

import (
	"bytes"
	"encoding/json"
	"errors"
	"fmt"
	"strings"
	"unicode/utf8"

	"go.yaml.in/yaml/v3"
)

const (
	// MaxBytes bounds the document of an upstream.
	MaxBytes = 4 << 20
	// maxTokens bounds the memory for decoding it: a value of two bytes can take some hundred in memory.
	maxTokens = 250_000
	// maxDepth ends the expansion of a YAML alias that contains itself.
	maxDepth = 200
)

var errTooComplex = fmt.Errorf("the document must have at most %d keys and values, %d levels and %d bytes, "+
	"also with its aliases expanded", maxTokens, maxDepth, MaxBytes)

type object = map[string]any

// as returns a decoded value if it has the type, and the zero value otherwise.
func as[T any](value any) T {
	typed, _ := value.(T)
	return typed
}

// decode decodes an untrusted document in JSON or YAML.
func decode(text []byte) (doc object, err error) {
	tokens := 0
	for _, indicator := range []byte("{[,:-?") { // an estimate, because the parsers cannot be interrupted
		tokens += bytes.Count(text, []byte{indicator})
	}
	if tokens > maxTokens {
		return nil, errTooComplex
	}
	if json.Valid(text) {
		decoder := json.NewDecoder(bytes.NewReader(text))
		decoder.UseNumber() // float64 would round the maximum of an int64
		err = decoder.Decode(&doc)
		return doc, err
	}
	if !utf8.Valid(text) || bytes.Contains(text, []byte("%TAG")) { // the parser would copy a long tag into each node
		return nil, errors.New("the document must be JSON or YAML in UTF-8, without a TAG directive")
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

// yamlConverter turns YAML into the values of JSON. The decoder of the library does not bound the bytes that aliases
// repeat, needs quadratic time for a large mapping, and keeps a key such as 200 as a number.
type yamlConverter struct{ tokens, bytes int }

func (c *yamlConverter) convert(node *yaml.Node, depth int) (value any, err error) {
	c.tokens++
	c.bytes += len(node.Value)
	if c.tokens > maxTokens || c.bytes > MaxBytes || depth > maxDepth {
		return nil, errTooComplex
	}
	children := make([]any, len(node.Content))
	for i, child := range node.Content {
		if children[i], err = c.convert(child, depth+1); err != nil {
			return nil, err
		}
	}
	switch node.Kind {
	case yaml.AliasNode:
		return c.convert(node.Alias, depth+1)
	case yaml.SequenceNode:
		return children, nil
	case yaml.MappingNode:
		fields := object{}
		for i := 0; i < len(children); i += 2 {
			fields[node.Content[i].Value] = children[i+1]
		}
		merged := fields["<<"]
		delete(fields, "<<")
		for _, defaults := range append(as[[]any](merged), merged) {
			c.tokens += len(as[object](defaults))
			if c.tokens > maxTokens {
				return nil, errTooComplex
			}
			for key, field := range as[object](defaults) {
				if _, isSet := fields[key]; !isSet {
					fields[key] = field
				}
			}
		}
		return fields, nil
	}
	switch tag := node.ShortTag(); {
	case tag == "!!null":
		return nil, nil
	case tag == "!!bool":
		return strings.EqualFold(node.Value, "true"), nil
	case (tag == "!!int" || tag == "!!float") && json.Valid([]byte(node.Value)):
		return json.Number(node.Value), nil
	}
	return node.Value, nil
}
