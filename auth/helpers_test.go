package auth

import (
	"crypto/sha256"
	"encoding/base64"
	"encoding/hex"
	"encoding/json"
	"errors"
	"fmt"
	"net/http"
	"testing"
	"time"

	"github.com/golang-jwt/jwt/v5"
	"github.com/prometheus/client_golang/prometheus"
	"github.com/rs/zerolog"

	"github.com/go-api-gateway-pro/gateway/auth/apikeys"
	"github.com/go-api-gateway-pro/gateway/auth/keys"
	"github.com/go-api-gateway-pro/gateway/internal/secret"
	"github.com/go-api-gateway-pro/gateway/tests/harness/replicatedtest"
	"github.com/go-api-gateway-pro/gateway/tests/harness/testkeys"
	"github.com/go-api-gateway-pro/gateway/tests/harness/testutil"
)

// bearer returns the credentials of a request with this bearer token.
func bearer(token string) Credentials { return Credentials{Authorization: []byte("Bearer " + token)} }

// signHS256 returns a token that is signed with testSecret.
func signHS256(tb testing.TB, claims jwt.MapClaims) string {
	tb.Helper()
	return sign(tb, jwt.SigningMethodHS256, []byte(testSecret), claims)
}

// mustNewVerifier is [NewVerifier] for a configuration that is valid.
func mustNewVerifier(tb testing.TB, issuers Issuers, options Options) *Verifier {
	tb.Helper()
	verifier, err := NewVerifier(issuers, options)
	if err != nil {
		tb.Fatal(err)
	}
	return verifier
}

const testSecret = "a secret of more than thirty-two bytes"

func newClock() *testutil.Clock { return testutil.NewClock(time.Unix(1_700_000_000, 0)) }

// testConfig returns the default issuer with testSecret: only HS256, the issuer "api-gateway", no audience, and a
// leeway of 30 s. The user is the claim sub, which is forwarded as X-User-ID.
func testConfig() Config {
	c := DefaultConfig()
	c.Secret = secret.List{testSecret}
	return c
}

// newTestKeyring returns a keyring that fetches keys with answer, if that is not nil.
func newTestKeyring(tb testing.TB, answer roundTrip) *keys.Keyring {
	tb.Helper()
	ring := keys.New(keys.Options{
		Client:     &http.Client{Transport: answer},
		Log:        zerolog.Nop(),
		Registerer: prometheus.NewRegistry(),
	})
	tb.Cleanup(ring.Close)
	return ring
}

// roundTrip is an http.RoundTripper.
type roundTrip func(*http.Request) (*http.Response, error)

func (f roundTrip) RoundTrip(r *http.Request) (*http.Response, error) { return f(r) }

// verify authenticates a bearer token.
func verify(verifier *Verifier, token string) (Principal, error) {
	return Policy{Verifier: verifier}.Authenticate(bearer(token))
}

// newTestVerifier returns a verifier for one issuer, which has loaded its public keys, if it has any.
func newTestVerifier(tb testing.TB, c Config, clock *testutil.Clock) *Verifier {
	tb.Helper()
	ring := newTestKeyring(tb, nil)
	verifier := mustNewVerifier(tb, Issuers{c}, Options{Now: clock.Now, Keys: ring})
	ring.Retain(verifier.KeySources())
	return verifier
}

// sign returns a token with these claims, signed with any method and key.
func sign(tb testing.TB, method jwt.SigningMethod, key any, claims jwt.MapClaims) string {
	tb.Helper()
	signed, err := jwt.NewWithClaims(method, claims).SignedString(key)
	if err != nil {
		tb.Fatal(err)
	}
	return signed
}

// validClaims returns the claims iss ("api-gateway"), sub ("alice") and exp (an hour from now). change adds or replaces
// claims, and removes those whose value is nil.
func validClaims(clock *testutil.Clock, change jwt.MapClaims) jwt.MapClaims {
	claims := jwt.MapClaims{"iss": "api-gateway", "sub": "alice", "exp": clock.Now().Add(time.Hour).Unix()}
	for name, value := range change {
		if value == nil {
			delete(claims, name)
			continue
		}
		claims[name] = value
	}
	return claims
}

// keycloakClaims returns the claims that Keycloak puts into an access token by default, besides [validClaims].
func keycloakClaims(user int) jwt.MapClaims {
	roles := func(names ...string) map[string]any { return map[string]any{"roles": names} }

	return jwt.MapClaims{
		"sub":             fmt.Sprintf("%08d-1111-2222-3333-444444444444", user),
		"jti":             fmt.Sprintf("%08d-5555-2222-3333-444444444444", user),
		"sid":             fmt.Sprintf("%08d-6666-2222-3333-444444444444", user),
		"azp":             "web",
		"typ":             "Bearer",
		"scope":           "openid profile email",
		"name":            fmt.Sprint("Customer ", user),
		"email":           fmt.Sprintf("customer%d@a.example", user),
		"email_verified":  true,
		"realm_access":    roles("offline_access", "customer", "default-roles-shop"),
		"resource_access": map[string]any{"account": roles("manage-account", "view-profile")},
	}
}

// newStore returns the key store of a single node.
func newStore(clock *testutil.Clock) *apikeys.Store {
	return apikeys.New(new(replicatedtest.Cluster).Add(clock.Now), nil)
}

// policyWithStore returns a policy that accepts the keys of the store, and the keys that the configuration file has.
// Claim(0) of its principals is the claim "plan".
func policyWithStore(tb testing.TB, clock *testutil.Clock, store *apikeys.Store, configured ...APIKey) Policy {
	tb.Helper()
	store.SetConfigured(DescribeAPIKeys(configured))
	verifier, err := NewVerifier(Issuers{testConfig()}, Options{
		Now:        clock.Now,
		Keys:       newTestKeyring(tb, nil),
		APIKeys:    configured,
		StoredKeys: store,
		Claims:     []string{"plan"},
	})
	if err != nil {
		tb.Fatal(err)
	}
	return Policy{Verifier: verifier}
}

// addKey creates a key, and returns the credentials of a request that sends it.
func addKey(tb testing.TB, store *apikeys.Store, info apikeys.Info) Credentials {
	tb.Helper()
	added, err := store.Add(info)
	if err != nil {
		tb.Fatal(err)
	}
	return Credentials{APIKey: []byte(added.Key)}
}

// rotate gives a key a new secret, which it returns. The earlier secrets stay valid until oldUntil.
func rotate(t *testing.T, store *apikeys.Store, name string, oldUntil time.Time) Credentials {
	t.Helper()
	added, err := store.Rotate(name)
	if err == nil {
		_, err = added.EndOthers(oldUntil)
	}
	if err != nil {
		t.Fatal(err)
	}
	return Credentials{APIKey: []byte(added.Key)}
}

// update changes a key, and returns its new state.
func update(t *testing.T, store *apikeys.Store, name string, patch apikeys.Patch) apikeys.Info {
	t.Helper()
	_, updated, _, err := store.Update(name, patch)
	if err != nil {
		t.Fatal(err)
	}
	return updated
}

// authResult is the outcome of an authentication. Without an error, the credentials are accepted.
type authResult struct {
	plan string // the claim "plan"
	err  error
}

// expectAuth authenticates with the credentials, and checks the result. what names them in a failure.
func expectAuth(t *testing.T, what string, policy Policy, credentials Credentials, want authResult) {
	t.Helper()
	if got, err := policy.Authenticate(credentials); got.Claim(0) != want.plan || !errors.Is(err, want.err) {
		t.Errorf("%s: got the plan %q and %v, want %q and %v", what, got.Claim(0), err, want.plan, want.err)
	}
}

// newVerifierWithAllKeys returns a verifier that allows every algorithm, unless change says otherwise. It has
// testSecret, and the public keys of testkeys.Private with the kids rsa, p256, p384, p521 and ed.
func newVerifierWithAllKeys(tb testing.TB, clock *testutil.Clock, change func(*Config)) *Verifier {
	tb.Helper()
	private := testkeys.Private()
	c := testConfig()
	c.Algorithms = keys.Algorithms()
	c.PublicKeyFile = testkeys.File(tb,
		testkeys.Named("rsa", testkeys.PEM(tb, private.RSA.Public())),
		testkeys.Named("p256", testkeys.PEM(tb, private.P256.Public())),
		testkeys.Named("p384", testkeys.PEM(tb, private.P384.Public())),
		testkeys.Named("p521", testkeys.PEM(tb, private.P521.Public())),
		testkeys.Named("ed", testkeys.PEM(tb, private.Ed25519.Public())),
	)

	if change != nil {
		change(&c)
	}
	return newTestVerifier(tb, c, clock)
}

// buildToken builds a token from a header and claims, each an object or literal text. With a nil method and key, the
// signature is empty.
func buildToken(tb testing.TB, header, claims any, method jwt.SigningMethod, key any) string {
	tb.Helper()
	segment := func(part any) string {
		text, isText := part.(string)
		if !isText {
			encoded, err := json.Marshal(part)
			if err != nil {
				tb.Fatal(err)
			}
			text = string(encoded)
		}
		return base64.RawURLEncoding.EncodeToString([]byte(text))
	}

	signed := segment(header) + "." + segment(claims)
	if key == nil {
		return signed + "."
	}
	signature, err := method.Sign(signed, key)
	if err != nil {
		tb.Fatal(err)
	}
	return signed + "." + base64.RawURLEncoding.EncodeToString(signature)
}

// fields is a JSON object.
type fields = map[string]any

// twoIssuers returns the issuers "staff" (https://staff.example) and "partners" (https://partners.example), each with
// its own secret. Both forward sub as X-User-ID. The user of a partner's token is the claim "company", which is
// forwarded as X-Company.
func twoIssuers() Issuers {
	staff := testConfig()
	partners := testConfig()

	staff.Name = "staff"
	staff.Issuer = "https://staff.example"

	partners.Name = "partners"
	partners.Issuer = "https://partners.example"
	partners.Secret = secret.List{"another secret of more than thirty-two bytes"}
	partners.UserClaim = "company"
	partners.ForwardClaims = map[string]string{"company": "X-Company", "sub": "X-User-ID"}

	return Issuers{staff, partners}
}

// hashOf returns the hash of an API key, as the configuration file has it.
func hashOf(key string) secret.String {
	sum := sha256.Sum256([]byte(key))
	return secret.String("sha256:" + hex.EncodeToString(sum[:]))
}
