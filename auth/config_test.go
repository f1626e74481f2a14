package auth

import (
	"strings"
	"testing"

	"github.com/go-api-gateway-pro/gateway/internal/secret"
	"github.com/go-api-gateway-pro/gateway/tests/harness/testutil"
)

func TestDefaultConfigIsValid(t *testing.T) {
	t.Parallel()
	if err := (Issuers{DefaultConfig()}).Validate(); err != nil {
		t.Fatalf("the defaults are rejected: %v", err)
	}
}

func TestValidateNamesTheInvalidSetting(t *testing.T) {
	t.Parallel()
	f := func(change func(*Config), want string) {
		t.Helper()
		t.Run(testutil.CaseName(want), func(t *testing.T) {
			t.Helper()
			c := DefaultConfig()
			change(&c)
			if err := (Issuers{c}).Validate(); err == nil || err.Error() != "jwt."+want {
				t.Errorf("got  %v\nwant %s", err, want)
			}
		})
	}

	forwardClaim := func(name, header string) func(*Config) {
		return func(c *Config) { c.ForwardClaims = map[string]string{name: header} }
	}
	const notAName = "must be a header name (letters, digits and !#$%&'*+-.^_`|~), got "
	const all = "HS256, HS384, HS512, RS256, RS384, RS512, PS256, PS384, PS512, ES256, ES384, ES512, EdDSA"
	const reserved = "must not be a header that HTTP or the gateway itself uses, got "

	f(func(c *Config) { c.Algorithms = nil }, "algorithms: must list at least one, allowed: "+all+", got none")
	f(func(c *Config) { c.Algorithms = []string{"RS257"} }, `algorithms[0]: must be one of `+all+`, got "RS257"`)
	f(func(c *Config) { c.Algorithms = []string{"HS256", "none"} }, `algorithms[1]: must be one of `+all+`, got "none"`)
	f(func(c *Config) { c.Algorithms = []string{"hs256"} }, `algorithms[0]: must be one of `+all+`, got "hs256"`)

	// The default algorithms are only HS256, which cannot use a public key.
	const needsPublic = "algorithms: must list one for public keys, such as RS256, got HS256"
	f(func(c *Config) { c.JWKSURL = "https://id.example/keys" }, needsPublic)
	f(func(c *Config) { c.PublicKeyFile = "keys.pem" }, needsPublic)

	f(func(c *Config) { c.Secret = secret.List{"-----BEGIN PUBLIC KEY-----"} },
		"secret: must not be a PEM key, which belongs in public_key_file")
	f(func(c *Config) { c.Secret = secret.List{testSecret, "-----BEGIN PUBLIC KEY-----"} },
		"secret[1]: must not be a PEM key, which belongs in public_key_file")
	f(func(c *Config) { c.Secret = secret.List{testSecret, ""} }, "secret[1]: must not be empty in a list")

	jwksURL := func(text string) func(*Config) {
		return func(c *Config) {
			c.JWKSURL = text
			c.Algorithms = []string{"RS256"}
		}
	}
	const notHTTPS = "jwks_url: must be an https URL without user and password"
	f(jwksURL("ftp://id.example/keys"), notHTTPS)
	f(jwksURL("id.example/keys"), notHTTPS)
	f(jwksURL("https:///keys"), notHTTPS)
	f(jwksURL("https://user:planted@id.example/keys"), notHTTPS)
	f(jwksURL("https://id.example/%zz"), notHTTPS)

	f(func(c *Config) { c.LeewayS = -1 }, "leeway_s: must be between 0 and 300, got -1")
	f(func(c *Config) { c.LeewayS = 301 }, "leeway_s: must be between 0 and 300, got 301")
	f(func(c *Config) { c.UserClaim = "" }, `user_claim: must name a claim, got ""`)

	// A forwarded claim needs a name, and a header that is well-formed, not reserved, and its own.
	f(forwardClaim("", "X-A"), `forward_claims[""]: must name a claim, got ""`)
	f(forwardClaim("role", ""), "forward_claims.role: "+notAName+`""`)
	f(forwardClaim("role", "X Role"), "forward_claims.role: "+notAName+`"X Role"`)
	f(forwardClaim("role", "X-Role\r\nHost"), "forward_claims.role: "+notAName+`"X-Role\r\nHost"`)
	f(forwardClaim("role", "X-Rôle"), "forward_claims.role: "+notAName+`"X-Rôle"`)
	f(forwardClaim("role", "connection"), "forward_claims.role: "+reserved+`"connection"`)
	f(forwardClaim("role", "HOST"), "forward_claims.role: "+reserved+`"HOST"`)
	f(forwardClaim("role", "Content-Length"), "forward_claims.role: "+reserved+`"Content-Length"`)
	f(forwardClaim("role", "Authorization"), "forward_claims.role: "+reserved+`"Authorization"`)
	f(forwardClaim("role", "X-Forwarded-User"), "forward_claims.role: "+reserved+`"X-Forwarded-User"`)
	f(forwardClaim("role", "X-Real-IP"), "forward_claims.role: "+reserved+`"X-Real-IP"`)
	f(func(c *Config) { c.ForwardClaims = map[string]string{"sub": "X-User", "uid": "x-user"} },
		`forward_claims.uid: must be a distinct header, got "x-user", which forward_claims.sub uses`)
}

func TestConfigValidateReportsAll(t *testing.T) {
	t.Parallel()
	invalid := Config{LeewayS: -1, ForwardClaims: map[string]string{"a": "Host"}} // and no algorithms or user claim

	err := Issuers{invalid}.Validate()
	if err == nil {
		t.Fatal("the configuration is accepted")
	}

	for _, field := range []string{"algorithms: ", "leeway_s: ", "user_claim: ", "forward_claims.a: "} {
		if !strings.Contains(err.Error(), field) {
			t.Errorf("%q is not among the problems:\n%v", field, err)
		}
	}
}

// A secret must be as long as the hash of the strongest listed HMAC algorithm (RFC 7518 section 3.2). That is 32 bytes
// for HS256, 48 for HS384 and 64 for HS512.
func TestWeakSecretReason(t *testing.T) {
	t.Parallel()

	type testCase struct {
		key        secret.String
		algorithms []string
		want       string // empty if the secret is not weak
	}
	f := func(test testCase) {
		t.Helper()
		t.Run(testutil.CaseName(test.key, test.algorithms), func(t *testing.T) {
			t.Helper()
			if got := (Config{Algorithms: test.algorithms}).weakSecretReason(test.key); got != test.want {
				t.Errorf("got %q, want %q", got, test.want)
			}
		})
	}

	f(testCase{key: DevSecret, algorithms: []string{"HS256"}, want: "is the public default"})
	f(testCase{
		key:        secret.String(strings.Repeat("k", 31)),
		algorithms: []string{"HS256"},
		want:       "is shorter than 32 bytes (31)",
	})
	f(testCase{key: secret.String(strings.Repeat("k", 32)), algorithms: []string{"HS256"}})
	f(testCase{
		key:        secret.String(strings.Repeat("k", 32)),
		algorithms: []string{"HS256", "HS384"},
		want:       "is shorter than 48 bytes (32)",
	})
	f(testCase{
		key:        secret.String(strings.Repeat("k", 48)),
		algorithms: []string{"HS512", "HS384"},
		want:       "is shorter than 64 bytes (48)",
	})
	f(testCase{key: DevSecret, algorithms: []string{"RS256"}}) // without an HMAC algorithm, the secret is not used
}

func TestJWKSOverHTTPIsInsecureExceptOnLoopback(t *testing.T) {
	t.Parallel()
	f := func(url string, want bool) {
		t.Helper()
		t.Run(testutil.CaseName(url), func(t *testing.T) {
			t.Helper()
			if got := (Config{JWKSURL: url}).hasInsecureJWKS(); got != want {
				t.Errorf("%s: got insecure %t, want %t", url, got, want)
			}
		})
	}

	f("", false)
	f("https://id.example/keys", false)
	f("http://id.example/keys", true)
	f("http://10.0.0.1/keys", true)
	f("http://127.0.0.1:8000/keys", false)
	f("http://[::1]/keys", false)
	f("http://localhost/keys", false)
	f("http://localhost.evil.example/keys", true)
}
