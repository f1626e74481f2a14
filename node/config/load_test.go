package config

import (
	"fmt"
	"regexp"
	"strings"
	"testing"

	"github.com/go-api-gateway-pro/gateway/auth"
	"github.com/go-api-gateway-pro/gateway/internal/strictyaml"
	"github.com/go-api-gateway-pro/gateway/node/config/file"
	"github.com/go-api-gateway-pro/gateway/tests/harness/testutil"
)

func TestWeakSecretIsRejectedInProduction(t *testing.T) {
	t.Parallel()
	f := func(text, env, want string) {
		t.Helper()
		t.Run(testutil.CaseName(text, env), func(t *testing.T) {
			t.Helper()
			lookup := func(name string) (string, bool) { return env, name == "GATEWAY_ENV" }
			_, err := loadText([]byte(text), lookup)
			if got := fmt.Sprint(err); !strings.HasPrefix(got, want) {
				t.Errorf("%s in %q: got %q, want %q", text, env, got, want)
			} else if strings.Contains(got, "weak-one") {
				t.Errorf("the error contains the secret: %s", got)
			}
		})
	}
	const strong = "a-secret-of-more-than-thirty-two-bytes"
	f("jwt: {secret: "+auth.DevSecret+"}", "production", "jwt.secret: must be strong when GATEWAY_ENV=production: is the public default")
	f("jwt: {secret: weak-one}", "production", "jwt.secret: must be strong when GATEWAY_ENV=production: is shorter than 32 bytes (8)")
	f("jwt: {secret: weak-one}", "", "<nil>")
	f("jwt: {secret: "+strong+", algorithms: [HS512]}", "production", "jwt.secret: must be strong when GATEWAY_ENV=production: is shorter than 64 bytes")
	f("jwt: {secret: "+strong+"}", "production", "<nil>")
	f("jwt: {secret: ["+strong+", weak-one]}", "production", "jwt.secret[1]: must be strong when GATEWAY_ENV=production: is shorter than 32 bytes (8)")
	f("jwt: {secret: ["+strong+", '']}", "", "jwt.secret[1]: must not be empty in a list")
	f("admin: {token: "+devAdminToken+"}", "", "<nil>")
	f("admin: {token: "+devAdminToken+"}", "production", "admin.token: must not be the public default when GATEWAY_ENV=production")
	f("cluster: {secret_key: "+devClusterKey+"}", "production", "cluster.secret_key: must not be the public default when GATEWAY_ENV=production")
	f("jwt: {secret: "+auth.DevSecret+"}", "development", "<nil>")
	f("jwt: {issuer: api-gateway, jwks_url: http://id.example/keys, algorithms: [RS256]}", "production", "jwt.jwks_url: must be https when GATEWAY_ENV=production")
	f("jwt: {issuer: api-gateway, jwks_url: http://id.example/keys, algorithms: [RS256]}", "", "<nil>")
	f("jwt: {issuer: api-gateway, jwks_url: http://id.example/keys, jwks_allow_http: true, algorithms: [RS256]}", "production", "<nil>")
	f("jwt: {issuer: api-gateway, public_key_file: /does/not/exist, algorithms: [RS256]}", "", "jwt.public_key_file: ")
}

func TestPlaceholderInRedisURLIsRejectedInProduction(t *testing.T) {
	t.Parallel()

	text := []byte("redis: {url: 'redis://:your-secret-key-change-in-production@redis:6379'}")
	_, err := loadText(text, env("GATEWAY_ENV", "production"))

	const want = "redis.url: must be strong when GATEWAY_ENV=production: is a placeholder"
	if !strings.HasPrefix(fmt.Sprint(err), want) {
		t.Errorf("got %v, want %s", err, want)
	}
}

func TestGuessableSecretIsRejectedInProduction(t *testing.T) {
	t.Parallel()

	files := map[string]string{
		"jwt.secret":         "jwt: {secret: %q}",
		"admin.token":        "admin: {token: %q}",
		"cluster.secret_key": "cluster: {secret_key: [a-key-that-is-long-enough, %q]}",
		"redis.password":     "redis: {addrs: 'redis:6379', password: %q}",
	}
	reasons := map[string]string{
		"your-secret-key-change-in-production":   "is a placeholder",
		"YOUR_SECRET_CHANGE_THIS_IN_PRODUCTION":  "is a placeholder",
		"file:///run/secrets/gateway_jwt_secret": "is the path of a file",
		"/run/secrets/admin_token":               "is the path of a file",
	}
	for key, format := range files {
		for value, reason := range reasons {
			t.Run(testutil.CaseName(key, value), func(t *testing.T) {
				text := fmt.Appendf(nil, format, value)
				if _, err := loadText(text, env()); err != nil {
					t.Errorf("in development: %v", err)
				}

				_, err := loadText(text, env("GATEWAY_ENV", "production"))
				want := key + ": must be strong when GATEWAY_ENV=production: " + reason
				if !strings.HasPrefix(fmt.Sprint(err), want) {
					t.Errorf("got %v, want %s", err, want)
				}
			})
		}
	}
}

func TestDefaultsOfAnIssuerFollowFromItsKeys(t *testing.T) {
	t.Parallel()
	f := func(jwt, want string) {
		t.Helper()
		t.Run(testutil.CaseName(jwt), func(t *testing.T) {
			t.Helper()
			cfg, err := Parse([]byte("jwt: "+jwt), nil)
			got := fmt.Sprint(err)
			if err == nil {
				got = fmt.Sprint(cfg.JWT[len(cfg.JWT)-1].Algorithms)
			}
			if !strings.HasPrefix(got, want) {
				t.Errorf("got %s, want %s", got, want)
			}
		})
	}
	const jwks, public = `jwks_url: "https://login.example/jwks"`, "RS256 RS384 RS512 PS256 PS384 PS512 ES256 ES384 ES512 EdDSA]"
	const needsIssuer = "jwt.issuer: must be written with jwks_url or public_key_file, got none"
	f("{"+jwks+", algorithms: [RS256]}", needsIssuer)
	f("[{public_key_file: key.pem}]", needsIssuer)
	f(`{issuer: "${ISSUER:-}", `+jwks+"}", needsIssuer)
	f(`{issuer: "${ISSUER:-}", jwks_url: "${JWKS_URL:-}", secret: a}`, "[HS256]")
	f("{secret: a}", "[HS256]")
	f(`{issuer: "", `+jwks+"}", "["+public)
	f("{issuer: a, public_key_file: key.pem}", "["+public)
	f("{issuer: a, secret: a, "+jwks+"}", "[HS256 "+public)
	f("[{issuer: a, algorithms: [ES256], "+jwks+"}]", "[ES256]")
	f(`[{name: a, user_prefix: a, secret: a}, {name: b, user_prefix: b, issuer: b, `+jwks+"}]", "["+public)
	f("{issuer: a, algorithms: [], "+jwks+"}", "jwt.algorithms: must list at least one")
}

// Otherwise, an operator learns of the next reason only at the next start.
func TestProductionReportsEveryReasonAtOnce(t *testing.T) {
	t.Parallel()
	_, err := loadText([]byte(`
server: {port: -1}
admin: {token: `+devAdminToken+`}
cluster: {secret_key: `+devClusterKey+`}
jwt:
  - {name: a, issuer: a, user_prefix: "", secret: `+auth.DevSecret+`}
  - {name: b, issuer: b, user_prefix: "", algorithms: [RS256], jwks_url: "http://b.example/keys"}
  - {name: c, issuer: c, user_prefix: "", algorithms: [RS256], jwks_url: "http://c.example/keys", public_key_file: /does/not/exist}
`), func(name string) (string, bool) { return "production", name == "GATEWAY_ENV" })
	for path, line := range map[string]int{
		"server.port":            2,
		"admin.token":            3,
		"cluster.secret_key":     4,
		"jwt[0].secret":          6,
		"jwt[1].jwks_url":        7,
		"jwt[2].jwks_url":        8,
		"jwt[2].public_key_file": 8,
	} {
		if want := fmt.Sprintf(`(?m)^%s: .*\(line %d\)$`, regexp.QuoteMeta(path), line); !regexp.MustCompile(want).MatchString(fmt.Sprint(err)) {
			t.Errorf("%s in line %d is not among the errors:\n%v", path, line, err)
		}
	}
}

func TestWarnings(t *testing.T) {
	t.Parallel()
	f := func(text, want string) {
		t.Helper()
		t.Run(testutil.CaseName(text), func(t *testing.T) {
			t.Helper()
			c, err := loadText([]byte(text), nil)
			if err != nil {
				t.Fatalf("%s: %v", text, err)
			}
			if got := strings.Join(c.Warnings(), "\n"); !strings.HasPrefix(got, want) || (want == "") != (got == "") {
				t.Errorf("%s: got warnings %q, want %q", text, got, want)
			}
		})
	}
	const (
		public  = "routes: [{path: /a, upstream: 'http://a', rate_limit: {rps: 5, key_by: user}"
		service = "forward_auth: {url: 'http://login'}"
		warning = "routes[0] has a limit for each user, but no authentication"
	)
	f("jwt: {secret: [a-secret-of-more-than-thirty-two-bytes, short]}", "jwt.secret[1] is weak")
	const provider = "jwt: {issuer: a, jwks_url: 'https://a/keys'"
	f(provider+"}", "jwt.audience is missing")
	f(provider+", audience: shop}", "")
	f(provider+", audience: []}", "")
	f(public+"}]", warning)
	f(service+"\n"+public+"}]", "")
	f(public+", middleware: [names_the_user]}]", "")
	f(public+", "+service+"}]", "")
	f(service+"\n"+public+", forward_auth: off}]", warning)
	f("redis: {addrs: []}\nroutes: [{path: /a, name: a, upstream: 'http://a', rate_limit: {quota: 5, per: day}}]", "routes[0].rate_limit: the quota resets")
	f("routes: [{path: '/health', upstream: 'http://a'}]", "routes[0] replaces /health of the gateway")
	f("server: {builtin: {ready: admin}}\nadmin: {host: 127.0.0.1}", "server.builtin.ready is admin, but other machines cannot reach the admin port")
}

func TestOnRedisDownWithoutRedisIsAWarning(t *testing.T) {
	t.Parallel()
	for _, c := range []struct {
		name, mode, redis string
		warns             bool
	}{
		{"open", "open", "", true},
		{"closed", "closed", "", true},
		{"share", "share", "", false},
		{"with Redis", "open", "redis: {addrs: [redis:6379]}", false},
	} {
		t.Run(c.name, func(t *testing.T) {
			cfg, err := loadText([]byte("global_rate_limit: {rps: 1, on_redis_down: "+c.mode+"}\n"+c.redis), env())
			if err != nil {
				t.Fatal(err)
			}
			if got := strings.Join(cfg.Warnings(), "\n"); strings.Contains(got, "global_rate_limit.on_redis_down") != c.warns {
				t.Errorf("got the warnings %q", got)
			}
		})
	}
}

func loadText(text []byte, lookup strictyaml.Lookup) (*Config, error) {
	return LoadContents(file.Contents{Text: text}, lookup)
}

func TestIncompleteCheckAcceptsUnknownBase64Secret(t *testing.T) {
	t.Parallel()

	for _, secrets := range []string{`"${A}"`, `["${A}", "${B}"]`} {
		text := fmt.Appendf(nil, "jwt: {secret: %s, secret_is_base64: true}", secrets)
		cfg, err := ParseIncomplete(file.Contents{Text: text}, nil)
		if err != nil {
			t.Fatal(err)
		}
		if err := cfg.JWT.Validate(); err != nil || len(cfg.Warnings()) > 0 {
			t.Errorf("%s: got %v and the warnings %q", secrets, err, cfg.Warnings())
		}
	}
}
