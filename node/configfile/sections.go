package configfile

import (
	"bytes"
	"crypto/sha256"
	"encoding/hex"
	"encoding/json"
	"fmt"
	"maps"
	"slices"
	"strings"

	"go.yaml.in/yaml/v3"

	"github.com/go-api-gateway-pro/gateway/internal/strictyaml"
)

// section is a top-level key with all its lines, including the comments directly above it.
type section struct {
	name  string
	text  string
	value *yaml.Node
}

// sectionIndex returns -1 if there is no such section.
func sectionIndex(all []section, name string) int {
	return slices.IndexFunc(all, func(s section) bool { return s.name == name })
}

// splitSections splits a file into its sections and the lines above the first one.
func splitSections(text []byte) (head string, out []section, err error) {
	root, err := strictyaml.Parse(text)
	if err != nil {
		return "", nil, err
	}
	if root == nil {
		return string(text), nil, nil
	}
	if root.Kind != yaml.MappingNode {
		return "", nil, &strictyaml.Problem{Line: root.Line, Text: "must be a section of keys, got " + strictyaml.TypeOf(root)}
	}
	lines := slices.Collect(bytes.Lines(text))
	starts := make([]int, 0, len(root.Content)/2+1)
	for i := 0; i+1 < len(root.Content); i += 2 {
		key := root.Content[i]
		if key.Column != 1 || i > 0 && key.Line == root.Content[i-2].Line {
			return "", nil, &strictyaml.Problem{Line: key.Line, Path: key.Value, Text: "must begin a line of its own, so that sections can be told apart"}
		}
		starts = append(starts, commentsAbove(lines, key.Line-1))
	}
	starts = append(starts, len(lines))
	for i := range len(starts) - 1 {
		out = append(out, section{
			name:  root.Content[2*i].Value,
			text:  joinLines(lines[starts[i]:starts[i+1]]),
			value: root.Content[2*i+1],
		})
	}
	return joinLines(lines[:starts[0]]), out, nil
}

// commentsAbove returns the first of the comment lines directly above a line.
func commentsAbove(lines [][]byte, line int) int {
	for line > 0 && bytes.HasPrefix(lines[line-1], []byte("#")) {
		line--
	}
	return line
}

// joinLines returns the lines as text that ends with a line break.
func joinLines(lines [][]byte) string {
	out := string(bytes.Join(lines, nil))
	if out != "" && !strings.HasSuffix(out, "\n") {
		out += "\n"
	}
	return out
}

// IsNodeLocal reports whether a section may differ between nodes.
func IsNodeLocal(section string) bool {
	return slices.Contains([]string{"server", "admin", "cluster", "redis", "otel", "log"}, section)
}

// isShared reports whether a section must be the same on all nodes.
func isShared(section string) bool { return !IsNodeLocal(section) && !strictyaml.IsExtension(section) }

// Hash identifies the sections that all nodes share. It does not depend on their order and layout, on the values of
// variables, or on the keys in an api_keys_file.
func Hash(text []byte) string {
	var doc map[string]any
	if err := yaml.Unmarshal(text, &doc); err != nil {
		return "" // cannot happen for a text that was decoded before
	}
	if name, _ := doc[apiKeysFileKey].(string); name != "" {
		delete(doc, apiKeysKey)
	}
	maps.DeleteFunc(doc, func(section string, value any) bool {
		return value == nil || !isShared(section) // an empty section is the same as a missing one
	})
	canonical, err := json.Marshal(stringKeys(doc)) // sorts keys
	if err != nil {
		return ""
	}
	sum := sha256.Sum256(canonical)
	return hex.EncodeToString(sum[:8])
}

// stringKeys turns keys such as 1 and true into strings, because all keys in JSON are strings.
func stringKeys(v any) any {
	switch v := v.(type) {
	case map[string]any:
		for key, value := range v {
			v[key] = stringKeys(value)
		}
	case map[any]any:
		out := make(map[string]any, len(v))
		for key, value := range v {
			out[fmt.Sprint(key)] = stringKeys(value)
		}
		return out
	case []any:
		for i := range v {
			v[i] = stringKeys(v[i])
		}
	}
	return v
}
