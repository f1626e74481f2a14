package strictyaml

import (
	"strings"
	"testing"

	"github.com/google/go-cmp/cmp"

	"github.com/go-api-gateway-pro/gateway/internal/check"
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

// Each piece of the password could otherwise appear in the path, the text or the source line of an error.
func TestURLThatIsSplitAtCommasIsRefused(t *testing.T) {
	t.Parallel()
	const want = "must have straight quotes around a URL whose password has a comma"

	for _, text := range []string{
		"server: {host: redis://user:planted,planted@host:6379}",
		"server: {host: redis://user:planted,planted,planted@host:6379}",
		"server: {host: redis://user:planted, planted, planted@host:6379}",
		"server: {host: redis://user:planted,\n  planted,\n  planted@host:6379}",
		"server: {host: redis://user:planted@planted,planted:planted,planted@host}",
		"server: {host: redis://user:planted/,port,[planted],&planted,planted@host}",
		"server: {host: &url redis://planted,planted,planted@host}",
		"server: {host:redis://user:planted,planted,planted@host}",
		"server: {port: x, proxies: [redis://user:planted,planted,planted@host]}",
		"routes: [{headers: {X-A: redis://user:planted,planted,planted@host}}]",
		"routes: [{statuses: [http://a,redis://user:planted,planted,planted@host]}]",
		"routes: [path: redis://user:planted,planted,planted@host]",
		"x-a: &a {host: redis://user:planted,planted,planted@host}\nserver: *a",
	} {
		t.Run(testutil.CaseName(text), func(t *testing.T) {
			_, document, err := decode(text, env(nil))
			if document != nil {
				err = document.Join(err, nil)
			}

			problems := check.Fields(err)
			if len(problems) != 1 || !strings.HasPrefix(problems[0].Text, want) || problems[0].Line != 1 {
				t.Errorf("%s\ngot  %v\nwant only %s (line 1)", text, err, want)
			}
			for _, problem := range problems {
				if strings.Contains(problem.Error()+problem.Source, "planted") {
					t.Errorf("%s\nshows the secret in %q or in the source line %q", text, problem, problem.Source)
				}
			}
		})
	}
}

func TestWholeURLIsAccepted(t *testing.T) {
	t.Parallel()
	for _, text := range []string{
		`server: {host: "redis://user:aa,bb,cc@host"}`,
		"server:\n  host: redis://user:aa,bb,cc@host",
		"server:\n  proxies:\n    - redis://user:aa,bb,cc@host",
		"server: {host: redis://user:aa@host,port: 1}",
		"server: {proxies: [http://a:80,http://user:aa@b,http://c]}",
		"server: {proxies: [http://a:80, me@example.com]}",
		"routes: [{headers: {X-A: http://a,From: me@example.com}}]",
		"routes: [{headers: {X-A: http://a, me@example.com: }}]",
	} {
		t.Run(testutil.CaseName(text), func(t *testing.T) {
			if _, _, err := decode(text, env(nil)); err != nil {
				t.Errorf("%s\ngot %v, want no error", text, err)
			}
		})
	}
}
