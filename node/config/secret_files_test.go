package config

import (
	"context"
	"fmt"
	"strings"
	"testing"

	"github.com/go-api-gateway-pro/gateway/internal/sealed"
	"github.com/go-api-gateway-pro/gateway/internal/secret"
	"github.com/go-api-gateway-pro/gateway/tests/harness/testutil"
)

// KEY_FILE names a file with the value of KEY. Only its last line break is dropped, and nothing in it is expanded. An
// empty variable counts as not set.
func TestVariableIsReadFromFile(t *testing.T) {
	t.Parallel()

	const value = "a secret, with ${BRACES} and $dollars"
	const text = `jwt: {secret: ["${KEY:-a-default}"], issuer: "${KEY}"}`

	for name, variables := range map[string][]string{
		"no line break":   {"KEY_FILE", writeTempFile(t, value)},
		"line break":      {"KEY_FILE", writeTempFile(t, value+"\n")},
		"Windows":         {"KEY_FILE", writeTempFile(t, value+"\r\n")},
		"empty variable":  {"KEY_FILE", writeTempFile(t, value), "KEY", ""},
		"empty file name": {"KEY_FILE", "", "KEY", value},
	} {
		t.Run(name, func(t *testing.T) {
			cfg := mustParse(t, text, variables...)

			if got := string(cfg.JWT[0].Secret[0]); got != value {
				t.Errorf("got %q, want %q", got, value)
			}
			if shown := fmt.Sprint(cfg.Redacted()); strings.Contains(shown, value) { // not even as the issuer
				t.Errorf("the value is shown: %s", shown)
			}
		})
	}
}

// A default is usually public, so it must not stand in for a file that cannot be used.
func TestUnusableFileOfVariableIsAnError(t *testing.T) {
	t.Parallel()

	for want, variables := range map[string][]string{
		"only one of KEY and KEY_FILE may have a value": {"KEY_FILE", writeTempFile(t, "hidden"), "KEY", "hidden"},
		"KEY_FILE must name a readable file":            {"KEY_FILE", "hidden"},
		"KEY_FILE must name a file with a value":        {"KEY_FILE", writeTempFile(t, "\n")},
	} {
		t.Run(want, func(t *testing.T) {
			const text = `jwt: {secret: ["${KEY:-a-default}"]}`
			_, err := Parse([]byte(text), env(variables...))

			checkErrorPrefix(t, text, err, "jwt.secret: "+want)
			if strings.Contains(fmt.Sprint(err), "hidden") {
				t.Errorf("the error shows a value, which may be a secret: %v", err)
			}
		})
	}
}

// storedValues is an in-memory [sealed.Values].
type storedValues map[string][]byte

func (s storedValues) Get(_ context.Context, name string) ([]byte, error) { return s[name], nil }

func (s storedValues) Put(_ context.Context, name string, value []byte) error {
	s[name] = value
	return nil
}

// Earlier versions took the bytes of the file for the key. Without that key, an upgrade would lose all API keys.
func TestDataSealedWithTheBytesOfAKeyFileOpensAndIsSealedAgain(t *testing.T) {
	t.Parallel()
	for _, test := range []struct{ name, text, variable string }{
		{"the default", "routes: []", "CLUSTER_SECRET_KEY_FILE"},
		{"a variable", `cluster: {secret_key: "${KEY}"}`, "KEY_FILE"},
		{"a list", `cluster: {secret_key: ["${UNSET:-}", ` + planted + `, "${KEY}"]}`, "KEY_FILE"},
	} {
		for form, saved := range testutil.SavedForms(planted + "\n") {
			t.Run(test.name+"/"+form, func(t *testing.T) {
				values := storedValues{}
				storeWith := func(keys ...secret.String) sealed.Store {
					store := sealed.Store{Values: values, Keyring: new(sealed.Keyring)}
					if err := store.Keyring.Use(keys); err != nil {
						t.Fatal(err)
					}
					return store
				}
				formerKey := secret.String(strings.TrimRight(saved, "\r\n"))
				if err := storeWith(formerKey).Put(t.Context(), "name", []byte("data")); err != nil {
					t.Fatal(err)
				}

				cfg := mustLoad(t, test.text, test.variable, writeTempFile(t, saved))

				if got, err := storeWith(cfg.Cluster.SecretKey...).Get(t.Context(), "name"); string(got) != "data" {
					t.Errorf("after the upgrade: got %q and %v, want the data", got, err)
				}
				if got, err := storeWith(planted).Get(t.Context(), "name"); string(got) != "data" {
					t.Errorf("with only the decoded key: got %q and %v, want the data", got, err)
				}
			})
		}
	}
}
