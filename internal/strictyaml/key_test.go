package strictyaml

import (
	"maps"
	"testing"

	"github.com/go-api-gateway-pro/gateway/internal/secret"
)

func TestValuesInIncludeNestedKeysAndSecrets(t *testing.T) {
	t.Parallel()
	type upstream struct {
		Name    string                   `yaml:"name"`
		Headers map[string]secret.String `yaml:"headers"`
	}
	section := struct {
		Upstreams []upstream `yaml:"upstreams" is:"other sent"`
		Missing   *upstream  `yaml:"missing" is:"other"`
		Port      int        `yaml:"port" is:"sent"`
		Path      string     `yaml:"path" is:"unsent"`
	}{
		Upstreams: []upstream{{Name: "a", Headers: map[string]secret.String{"X": "key"}}, {Name: "a"}},
		Port:      80,
		Path:      "/",
	}

	// Only the keys whose tag "is" has the word "sent" count, with everything below them. A path names a list element
	// by its name, and adds the index if several share that name.
	want := map[string]string{
		"port":                      "80",
		"upstreams[a #0].name":      "a",
		"upstreams[a #0].headers.X": "key",
		"upstreams[a #1].name":      "a",
	}
	if got := ValuesIn(&section, "sent"); !maps.Equal(got, want) {
		t.Errorf("got %q, want %q", got, want)
	}
}
