package keys

import (
	"testing"

	"github.com/go-api-gateway-pro/gateway/tests/harness/testutil"
)

func TestEverySavedFormOfAJWKSGivesItsKey(t *testing.T) {
	t.Parallel()
	// The public key of RFC 8037, appendix A.2.
	const jwks = `{"keys": [
  {"kty": "OKP", "crv": "Ed25519", "x": "11qYAYKxCrfVS_7TyWQHOg7hcvPapiMlrwIaaPcHURo"}
]}`

	for form, saved := range testutil.SavedForms(jwks) {
		if keys, err := parseJWKS([]byte(saved)); len(keys) != 1 || err != nil {
			t.Errorf("%s: got %d keys and %v, want 1 key", form, len(keys), err)
		}
	}
}
