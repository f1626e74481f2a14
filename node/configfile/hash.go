package configfile

import (
	"crypto/sha256"
	"encoding/hex"
	"encoding/json"
	"fmt"
	"maps"
	"slices"

	"go.yaml.in/yaml/v3"

	"github.com/go-api-gateway-pro/gateway/internal/strictyaml"
)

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
