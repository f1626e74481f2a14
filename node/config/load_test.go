package config

import (
	"fmt"
	"regexp"
	"slices"
	"strings"
	"testing"

	"github.com/go-api-gateway-pro/gateway/auth"
	"github.com/go-api-gateway-pro/gateway/node/config/file"
	"github.com/go-api-gateway-pro/gateway/tests/harness/testutil"
)

func TestWeakSecretIsRejectedInProduction(t *testing.T) {
	t.Parallel()
	const (
		production   = "production"
		strong       = "a-secret-of-more-than-thirty-two-bytes"
		mustBeStrong = ": must be strong when GATEWAY_ENV=production: "
		isPublic     = ": must not be the public default when GATEWAY_ENV=production"
	)
	f := func(text, gatewayEnv, want string) {
		t.Helper()
		t.Run(testutil.CaseName(text, gatewayEnv), func(t *testing.T) {
			t.Helper()
			_, err := loadText(text, env("GATEWAY_ENV", gatewayEnv))

			checkErrorPrefix(t, text, err, want)
			if err != nil && strings.Contains(err.Error(), "weak-one") {
				t.Errorf("the error contains the secret: %v", err)
			}
		})
	}

	// A secret must be as long as the hash: 32 bytes for the default HS256, and 64 for HS512. strong has 38.
	f("jwt: {secret: weak-one}", production, "jwt.secret"+mustBeStrong+"is shorter than 32 bytes (8)")
	f("jwt: {secret: weak-one}", "", valid)
	f("jwt: {secret: "+strong+", algorithms: [HS512]}", production,
		"jwt.secret"+mustBeStrong+"is shorter than 64 bytes")
	f("jwt: {secret: "+strong+"}", production, valid)
	f("jwt: {secret: ["+strong+", weak-one]}", production, "jwt.secret[1]"+mustBeStrong+"is shorter than 32 bytes (8)")
	f("jwt: {secret: ["+strong+", '']}", "", "jwt.secret[1]: must not be empty in a list")

	// The secrets that the repository ships for development.
	f("jwt: {secret: "+auth.DevSecret+"}", production, "jwt.secret"+mustBeStrong+"is the public default")
	f("jwt: {secret: "+auth.DevSecret+"}", "development", valid)
	f("admin: {token: "+devAdminToken+"}", "", valid)
	f("admin: {token: "+devAdminToken+"}", production, "admin.token"+isPublic)
	f("admin: {token: sixteen-letters-}", production, "admin.token: must have at least 32 characters")
	f("cluster: {secret_key: "+devClusterKey+"}", production, "cluster.secret_key"+isPublic)

	// Public keys.
	const plainHTTP = "jwt: {issuer: api-gateway, jwks_url: http://id.example/keys, audience: a, algorithms: [RS256]}"
	f(plainHTTP, production, "jwt.jwks_url: must be https when GATEWAY_ENV=production")
	f(plainHTTP, "", valid)
	f("jwt: {issuer: api-gateway, jwks_url: http://id.example/keys, audience: a, jwks_allow_http: true}",
		production, valid)
	f("jwt: {issuer: api-gateway, public_key_file: /does/not/exist, algorithms: [RS256]}", "", "jwt.public_key_file: ")
}

func TestPlaceholderInRedisURLIsRejectedInProduction(t *testing.T) {
	t.Parallel()

	const text = "redis: {url: 'redis://:your-secret-key-change-in-production@redis:6379'}"
	_, err := loadText(text, env("GATEWAY_ENV", "production"))

	checkErrorPrefix(t, text, err, "redis.url: must be strong when GATEWAY_ENV=production: is a placeholder")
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
				text := fmt.Sprintf(format, value)
				if _, err := loadText(text, env()); err != nil {
					t.Errorf("in development: %v", err)
				}

				_, err := loadText(text, env("GATEWAY_ENV", "production"))
				checkErrorPrefix(t, text, err, key+": must be strong when GATEWAY_ENV=production: "+reason)
			})
		}
	}
}

// A secret gives HS256, and public keys give all algorithms for public keys. A written list replaces both.
func TestDefaultAlgorithmsOfAnIssuerFollowFromItsKeys(t *testing.T) {
	t.Parallel()
	f := func(text string, want ...string) {
		t.Helper()
		t.Run(testutil.CaseName(text), func(t *testing.T) {
			t.Helper()
			issuers := mustParse(t, text).JWT

			if got := issuers[len(issuers)-1].Algorithms; !slices.Equal(got, want) {
				t.Errorf("the last issuer has the algorithms %q, want %q", got, want)
			}
		})
	}
	public := []string{"RS256", "RS384", "RS512", "PS256", "PS384", "PS512", "ES256", "ES384", "ES512", "EdDSA"}

	f(`jwt: {issuer: "${ISSUER:-}", jwks_url: "${JWKS_URL:-}", secret: a}`, "HS256")
	f(`jwt: {secret: a}`, "HS256")
	f(`jwt: {issuer: "", jwks_url: "https://login.example/jwks", audience: a}`, public...)
	f(`jwt: {issuer: a, public_key_file: key.pem}`, public...)
	f(`jwt: {issuer: a, secret: a, jwks_url: "https://login.example/jwks", audience: a}`,
		append([]string{"HS256"}, public...)...)
	f(`jwt: [{issuer: a, algorithms: [ES256], jwks_url: "https://login.example/jwks", audience: a}]`, "ES256")
	f(`
jwt:
  - {name: a, user_prefix: a, secret: a}
  - {name: b, user_prefix: b, issuer: b, jwks_url: "https://login.example/jwks", audience: b}`, public...)
}

func TestPublicKeysNeedAnIssuerAndAnAlgorithm(t *testing.T) {
	t.Parallel()
	f := func(text, want string) {
		t.Helper()
		_, err := Parse([]byte(text), env())
		checkErrorPrefix(t, text, err, want)
	}

	// The issuer must be written; an empty variable does not count.
	const needsIssuer = "jwt.issuer: must be written with jwks_url or public_key_file, got none"
	f(`jwt: {jwks_url: "https://login.example/jwks", algorithms: [RS256]}`, needsIssuer)
	f(`jwt: [{public_key_file: key.pem}]`, needsIssuer)
	f(`jwt: {issuer: "${ISSUER:-}", jwks_url: "https://login.example/jwks"}`, needsIssuer)
	f(`jwt: {issuer: a, algorithms: [], jwks_url: "https://login.example/jwks"}`,
		"jwt.algorithms: must list at least one")
}

// Otherwise, an operator learns of the next reason only at the next start. The file has an invalid port, three public
// secrets for development, two URLs without https, and a missing file. Its line 1 is empty.
func TestProductionReportsEveryReasonAtOnce(t *testing.T) {
	t.Parallel()
	_, err := loadText(`
server: {port: -1}
admin: {token: `+devAdminToken+`}
cluster: {secret_key: `+devClusterKey+`}
jwt:
  - {name: a, issuer: a, user_prefix: "", secret: `+auth.DevSecret+`}
  - {name: b, issuer: b, user_prefix: "", algorithms: [RS256], jwks_url: "http://b.example/keys"}
  - {name: c, issuer: c, user_prefix: "", algorithms: [RS256], jwks_url: "http://c/keys", public_key_file: /absent}
`, env("GATEWAY_ENV", "production"))

	for path, line := range map[string]int{
		"server.port":            2,
		"admin.token":            3,
		"cluster.secret_key":     4,
		"jwt[0].secret":          6,
		"jwt[1].jwks_url":        7,
		"jwt[2].jwks_url":        8,
		"jwt[2].public_key_file": 8,
	} {
		want := regexp.MustCompile(fmt.Sprintf(`(?m)^%s: .*\(line %d\)$`, regexp.QuoteMeta(path), line))
		if !want.MatchString(fmt.Sprint(err)) {
			t.Errorf("%s in line %d is not among the errors:\n%v", path, line, err)
		}
	}
}

func TestRiskySettingsGetAWarning(t *testing.T) {
	t.Parallel()
	f := func(text, want string) {
		t.Helper()
		t.Run(testutil.CaseName(text), func(t *testing.T) {
			t.Helper()
			checkFirstWarning(t, mustLoad(t, text), want)
		})
	}

	f("jwt: {secret: [a-secret-of-more-than-thirty-two-bytes, short]}", "jwt.secret[1] is weak")
	f("jwt: {secret: short}", "jwt.secret is weak, it is shorter than 32 bytes (5): anyone can sign tokens.")
	f("jwt: {secret: change-me-in-production}", "jwt.secret is weak, it is the public default: "+
		"anyone in a private network can sign tokens, and public addresses cannot use them.")

	// A limit for each user needs something that names the user.
	const noUser = "routes[0] has a limit for each user, but no authentication"
	const login = "forward_auth: {url: 'http://login'}\n"
	f(routeWith("rate_limit: {rps: 5, key_by: user}"), noUser)
	f(login+routeWith("rate_limit: {rps: 5, key_by: user}"), noWarning)
	f(routeWith("rate_limit: {rps: 5, key_by: user}, middleware: [names_the_user]"), noWarning)
	f(routeWith("rate_limit: {rps: 5, key_by: user}, forward_auth: {url: 'http://login'}"), noWarning)
	f(login+routeWith("rate_limit: {rps: 5, key_by: user}, forward_auth: off"), noUser)

	// Without Redis, only a single node knows all usage of a quota.
	quota := routeWith("name: a, rate_limit: {quota: 5, per: day}")
	const peers = "cluster: {bind: '127.0.0.1:7946', join: ['127.0.0.1:7947']}\n"
	f(quota, noWarning)
	f("cluster: {join: ['']}\n"+quota, noWarning)
	f(peers+quota, "routes[0].rate_limit: each node counts the quota on its own")

	// A built-in endpoint is hidden by a route, or moved to where a load balancer cannot reach it.
	f("routes: [{path: '/health', upstream: 'http://a'}]", "routes[0] replaces /health of the gateway")
	f("server: {builtin: {ready: admin}}\nadmin: {host: 127.0.0.1}",
		"server.builtin.ready is admin, but other machines cannot reach the admin port")
}

// The only node counts a quota on its disk, whatever on_redis_down says.
func TestOnRedisDownOfASingleNodesQuotaIsNoWarning(t *testing.T) {
	t.Parallel()
	cfg := mustLoad(t, "global_rate_limit: {quota: 100, per: day, on_redis_down: closed}")

	if got := strings.Join(cfg.Warnings(), "\n"); strings.Contains(got, "on_redis_down") {
		t.Errorf("got the warnings %q, want none about on_redis_down", got)
	}
}

// Without Redis, the mode applies to every request: open would admit all, and closed none.
func TestOnRedisDownWithoutRedisIsAWarning(t *testing.T) {
	t.Parallel()
	tests := []struct {
		name, mode, redis string
		wantWarning       bool
	}{
		{name: "open", mode: "open", wantWarning: true},
		{name: "closed", mode: "closed", wantWarning: true},
		{name: "the default", mode: "share"},
		{name: "with Redis", mode: "open", redis: "redis: {addrs: [redis:6379]}"},
	}
	for _, test := range tests {
		t.Run(test.name, func(t *testing.T) {
			cfg := mustLoad(t, "global_rate_limit: {rps: 1, on_redis_down: "+test.mode+"}\n"+test.redis)

			got := strings.Join(cfg.Warnings(), "\n")
			if strings.Contains(got, "global_rate_limit.on_redis_down") != test.wantWarning {
				t.Errorf("got the warnings %q, want one about on_redis_down: %t", got, test.wantWarning)
			}
		})
	}
}

// A CI runner checks the file without the secrets. What stands in for them must not be reported as invalid or weak.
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
