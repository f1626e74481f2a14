package strictyaml

import (
	"strings"
	"testing"

	"github.com/google/go-cmp/cmp"

	"github.com/go-api-gateway-pro/gateway/internal/secret"
	"github.com/go-api-gateway-pro/gateway/tests/harness/testutil"
)

func TestKeyWithColonMayHaveNoValue(t *testing.T) {
	t.Parallel()
	want := map[string]secret.String{"X-Foo": ""}

	for _, text := range []string{
		`routes: [{secrets: {X-Foo: }}]`,
		`routes: [{secrets: {"X-Foo": }}]`,
		`routes: [{secrets: {'X-Foo': }}]`,
		`routes: [{secrets: {"X-Foo":}}]`,
		`routes: [{secrets: {"X-Foo" : }}]`,
		`routes: [{path: /é, secrets: {"X-\x46oo": ,}}]`,
		"routes: [{secrets: {\"X-Foo\": # empty\n}}]",
	} {
		t.Run(testutil.CaseName(text), func(t *testing.T) {
			got, _, err := decode(text, env(nil))
			if err != nil {
				t.Fatalf("%s\ngot %v, want no error", text, err)
			}

			if diff := cmp.Diff(want, got.Routes[0].Secrets); diff != "" {
				t.Errorf("%s\nsecrets (-want +got):\n%s", text, diff)
			}
		})
	}
}

// A key without a colon may be the end of a secret that has a comma.
func TestKeyWithoutColonIsRefused(t *testing.T) {
	t.Parallel()
	const want = "routes[0].secrets: must have a colon and a space after each key"

	for _, text := range []string{
		`routes: [{secrets: {X-Foo: ab,planted}}]`,
		`routes: [{secrets: {X-Foo: ab,planted   }}]`,
		`routes: [{secrets: {X-Foo: ab,"planted"  }}]`,
		`routes: [{secrets: {X-Foo: ab,"planted\": "}}]`,
	} {
		t.Run(testutil.CaseName(text), func(t *testing.T) {
			_, _, err := decode(text, env(nil))

			if err == nil || !strings.HasPrefix(err.Error(), want) || strings.Contains(err.Error(), "planted") {
				t.Errorf("%s\ngot  %v\nwant %s, without the secret", text, err, want)
			}
		})
	}
}
