package secret

import (
	"encoding/json"
	"fmt"
	"strings"
	"testing"

	"go.yaml.in/yaml/v3"

	"github.com/go-api-gateway-pro/gateway/tests/harness/testutil"
)

// Everything before the last @ is masked. So is each part after the host that has at least 16 characters
// (minTokenLength), among them a digit or an upper-case letter.
func TestInURLMasksPasswordsAndTokens(t *testing.T) {
	t.Parallel()
	f := func(text, want string) {
		t.Helper()
		t.Run(testutil.CaseName(text), func(t *testing.T) {
			t.Helper()
			if got := InURL(text); got != want {
				t.Errorf("got %q, want %q", got, want)
			}
		})
	}

	// The URLs need not be valid, because they appear in errors about invalid ones.
	f("redis:6379", "redis:6379")
	f("htps://hooks-2.example.com/v1/T0123456789abcdef?key=0123456789abcdef&a=1",
		"htps://hooks-2.example.com/v1/***?key=***&a=1")
	f("redis://:planted@redis:6379", "***@redis:6379")
	f("http://gateway:plan ted@%zz", "***@%zz")
	f("http://a:planted@planted@b", "***@b")
}

func TestSecretIsNeverPrinted(t *testing.T) {
	t.Parallel()
	type config struct {
		Password String
		Keys     []String
		Unset    String
	}
	settings := config{Password: "planted", Keys: []String{"planted"}}

	asJSON, err := json.Marshal(settings)
	if err != nil {
		t.Fatal(err)
	}
	asYAML, err := yaml.Marshal(settings)
	if err != nil {
		t.Fatal(err)
	}

	for _, text := range []string{
		string(asJSON),
		string(asYAML),
		fmt.Sprint(settings),
		fmt.Sprintf("%+v %#v", settings, settings),
		fmt.Sprintf("%s %q %x", settings.Password, settings.Password, settings.Password),
	} {
		if strings.Contains(text, "planted") || strings.Contains(text, fmt.Sprintf("%x", "planted")) {
			t.Errorf("the secret is in %s", text)
		}
	}

	// The mask still shows whether a secret is set.
	if want := `{"Password":"***","Keys":["***"],"Unset":""}`; string(asJSON) != want {
		t.Errorf("got %s, want %s", asJSON, want)
	}
}
