package config

import (
	"fmt"
	"regexp"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/google/go-cmp/cmp"

	"github.com/go-api-gateway-pro/gateway/internal/check"
	"github.com/go-api-gateway-pro/gateway/internal/reqvalue"
	"github.com/go-api-gateway-pro/gateway/internal/secret"
	"github.com/go-api-gateway-pro/gateway/tests/harness/testutil"
)

func TestShippedConfigIsValid(t *testing.T) {
	t.Parallel()
	cfg := mustParse(t, readFile(t, "../../config.yaml"))

	for key, list := range map[string][]string{
		"redis.addrs":            cfg.Redis.Addrs,
		"server.trusted_proxies": cfg.Server.TrustedProxies,
		"cluster.join":           cfg.Cluster.Join,
	} {
		if len(list) != 0 {
			t.Errorf("without variables, %s is %q, want an empty list", key, list)
		}
	}
}

// The shipped file reads no variable that other programs set to something else. conda sets HOST, and many systems share
// LOG_LEVEL.
func TestShippedConfigWithVariablesOfOthers(t *testing.T) {
	t.Parallel()
	cfg := mustParse(t, readFile(t, "../../config.yaml"),
		"HOST", "x86_64-conda-linux-gnu",
		"HOSTNAME", "web-1",
		"LOG_LEVEL", "INFO",
		"PORT", "5000",
		"TRUSTED_PROXIES", "10.0.0.0/8,192.168.0.0/16")

	if got := cfg.Server.Host; got != "0.0.0.0" {
		t.Errorf("got the host %s, want 0.0.0.0 whatever HOST says", got)
	}

	// These two variables are meant for the gateway.
	if got := cfg.Server.Port; got != 5000 {
		t.Errorf("got the port %d, want 5000", got)
	}
	if got := cfg.Server.TrustedProxies; len(got) != 2 {
		t.Errorf("got the trusted proxies %q, want two", got)
	}
}

// oldestConfig is the oldest documented configuration. It must always work.
const oldestConfig = `
server: {host: "0.0.0.0", port: 8080, read_timeout_ms: 5000, write_timeout_ms: 5000}
jwt: {secret: "a-secret-of-more-than-thirty-two-bytes", issuer: "api-gateway"}
otel: {endpoint: "jaeger:4318", service_name: "api-gateway"}
global_rate_limit: {rps: 1000, burst: 1200, key_by: "global"}
routes:
  - path: "/api/users/*"
    upstream: "http://users-service:8080"
    methods: ["GET", "POST", "PUT", "DELETE"]
    strip_prefix: "/api/users"
    auth_required: true
    rate_limit: {rps: 100, burst: 150, key_by: "user"}
    timeout_ms: 5000
    retry: {attempts: 3, backoff_ms: 100}
  - path: "/api/public/*"
    upstream: "http://public-service:8080"
    methods: ["GET"]
    auth_required: false
    rate_limit: {rps: 200, burst: 250, key_by: "ip"}
    timeout_ms: 3000
`

func TestOldestConfigIsStillValid(t *testing.T) {
	t.Parallel()
	users := mustParse(t, oldestConfig).Routes[0]

	want := RateLimit{KeyBy: KeyBy{"user"}, RPS: 100, Burst: 150}
	if diff := cmp.Diff(want, users.RateLimits[0]); diff != "" {
		t.Error(diff)
	}
	if users.Retry.Attempts != 3 || users.TimeoutMS != 5000 {
		t.Errorf("got %d attempts and a timeout of %d ms, want 3 and 5000", users.Retry.Attempts, users.TimeoutMS)
	}
	if users.StripPrefix != "/api/users" {
		t.Errorf("got strip_prefix %q, want /api/users", users.StripPrefix)
	}
	if !users.AuthRequired {
		t.Error("auth_required is lost")
	}
}

// Helm and other tools for YAML 1.1 replace off by false.
func TestOffCanBeFalse(t *testing.T) {
	t.Parallel()
	cfg := mustParse(t, `
server: {builtin: {docs: false}}
log: {access: False}
forward_auth: false
`)

	if cfg.Server.Builtin.Docs != "off" || cfg.Log.Access != "off" || cfg.ForwardAuth != nil {
		t.Errorf("got %q, %q and %v, want off", cfg.Server.Builtin.Docs, cfg.Log.Access, cfg.ForwardAuth)
	}
}

// expectErrors checks in a subtest that a file has these errors, in this order, and no others. Each want is a part of
// its error. The variable SET is x, EMPTY is empty, and no other is set.
func expectErrors(t *testing.T, text string, want ...string) {
	t.Helper()
	t.Run(testutil.CaseName(text), func(t *testing.T) {
		t.Helper()
		_, err := Parse([]byte(text), env("SET", "x", "EMPTY", ""))
		if err == nil {
			t.Fatalf("%q is accepted, want %q", text, want)
		}

		got := strings.Split(err.Error(), "\n")
		if len(got) != len(want) {
			t.Fatalf("%q gives %d errors, want %d:\n%s", text, len(got), len(want), err)
		}
		for i := range want {
			if !strings.Contains(got[i], want[i]) {
				t.Errorf("%q: error %d is %q, want %q in it", text, i, got[i], want[i])
			}
		}
	})
}

func TestLoadBalancerIsAHostWithAPort(t *testing.T) {
	t.Parallel()
	for _, addr := range []string{"", "nginx:8080", "10.0.0.5:443", "[fd00::5]:443"} {
		cfg, err := Parse([]byte("routes: []"), env("LOAD_BALANCER_ADDR", addr))
		if err != nil || cfg.Server.LoadBalancer != addr {
			t.Errorf("LOAD_BALANCER_ADDR=%s is not used: %v", addr, err)
		}
	}

	for _, addr := range []string{
		"nginx", ":8080", "nginx:0", "nginx:65536", "nginx:http", "fd00::5:443",
		"http://nginx:8080", "nginx:8080/health", "user@nginx:8080", "my nginx:8080", "a:8080,b:8080",
	} {
		expectErrors(t, `server: {load_balancer: "`+addr+`"}`, "server.load_balancer: must be host:port "+
			`with a port from 1 to 65535, such as 10.0.0.5:443, got "`+addr+`"`)
	}
}

// A variable that somebody forgot to set must not switch off an access rule.
func TestAccessRuleThatExpandsToNothingIsAnError(t *testing.T) {
	t.Parallel()
	for _, key := range []string{"allow", "hosts", "methods"} {
		expectErrors(t, routeWith(key+`: ["${EMPTY}", "${NONE:-}"]`),
			"routes[0]."+key+": must have an element, got only values that expand to nothing")
	}
	expectErrors(t, routeWith(`auth_required: "${EMPTY}"`),
		"routes[0].auth_required: must have a value, got only variables that expand to nothing")
	expectErrors(t, `jwt: {secret: a}
routes: [{path: "/a", upstream: "http://a", auth_required: true, require: {scope: "${NONE:-}", claims: {a: b}}}]`,
		"routes[0].require.scope: must have a value, got only variables that expand to nothing")
}

func TestInvalidServerSection(t *testing.T) {
	t.Parallel()
	expectErrors(t, "sever: {port: 1}", "sever: unknown key, did you mean server?")
	expectErrors(t, "server: {prot: 1}", "server.prot: unknown key, did you mean port? (line 1)")
	expectErrors(t, "server: {colour: 1}", "server.colour: unknown key, allowed: builtin,")
	expectErrors(t, "server: {port: eighty}", `server.port: must be a whole number, got "eighty" (line 1)`)
	expectErrors(t, "server: {port: 70000}", "server.port: must be between 0 and 65535, got 70000 (line 1)")
	expectErrors(t, "server: [1]", "server: must be a section of keys, got a list")
	expectErrors(t, "server: {host: example.com}", `server.host: must be an IP address or localhost, got "example.com"`)
	// A prefix has at most 32 bits.
	expectErrors(t, "server: {trusted_proxies: [10.0.0.0/33]}", "server.trusted_proxies[0]: ")
	expectErrors(t, "server: {drain_delay_ms: 130000}", // as long as the default of drain_timeout_ms
		"server.drain_delay_ms: must be less than drain_timeout_ms (130000), got 130000")
	expectErrors(t, "server: {builtin: {docs: maybe}}",
		`server.builtin.docs: must be one of local, data, admin, off, got "maybe"`)
	expectErrors(t, "server: {port: 1, port: 2}", "server.port: must appear once")
	expectErrors(t, "server: {max_in_flight: -1}",
		"server.max_in_flight: must be between 1 and 1000000, or unlimited, got -1")

	// TLS and the port for plain HTTP. Several nodes share their ACME certificates in Redis, which also takes
	// cluster.secret_key. A single node needs neither.
	expectErrors(t, "server: {tls: {cert_file: a}}",
		`server.tls.cert_file: must be set together with tls.key_file, got "a" and ""`)
	expectErrors(t, "server: {tls: {cert_file: /absent, key_file: /absent}}",
		"server.tls.cert_file: cannot use the certificate in /absent")
	expectErrors(t, `{server: {tls: {acme: {domains: [a.example]}}}, redis: {addrs: ["redis:6379"]}}`,
		"server.tls.acme: needs cluster.secret_key")
	expectErrors(t, `{server: {tls: {acme: {domains: [a.example]}}}, redis: {min_nodes: 3}}`,
		"server.tls.acme: needs redis.addrs", "server.tls.acme: needs cluster.secret_key")
	expectErrors(t, `server: {tls: {acme: {domains: ["*.example"]}}}`,
		"server.tls.acme.domains[0]: must be a domain in lower case")
	expectErrors(t, `server: {tls: {acme: {domains: [bücher.example]}}}`,
		`server.tls.acme.domains[0]: must be written in Punycode, as "xn--bcher-kva.example"`)
	expectErrors(t, `server: {tls: {acme: {domains: [a.example], external_account: {key_id: a}}}}`,
		"server.tls.acme.external_account.hmac_key: must not be empty when key_id is set")
	expectErrors(t, `server: {tls: {acme: {domains: [a.example], external_account: {hmac_key: YQ}}}}`,
		"server.tls.acme.external_account.key_id: must not be empty when hmac_key is set")
	expectErrors(t, `server: {tls: {acme: {domains: [a.example], external_account: {key_id: a, hmac_key: "a b"}}}}`,
		"server.tls.acme.external_account.hmac_key: must be in Base64")
	expectErrors(t, `server: {port: 80, http_port: 80, tls: {acme: {domains: [a.example], storage_dir: /data}}}`,
		"server.http_port: must differ from port, got 80")
	expectErrors(t, `server: {http_port: 80}`, "server.http_port: needs tls.cert_file or tls.acme, "+
		"or trusted_proxies for a load balancer with the certificate, got 80")
	expectErrors(t, `server: {port: 80, http_port: 80, trusted_proxies: [10.0.0.1]}`,
		"server.http_port: must differ from port, got 80")
	expectErrors(t, `
server: {tls: {acme: {domains: [a.example], storage_dir: /var/lib/gateway}}}
cluster: {bind: "127.0.0.1:0", join: ["127.0.0.1:1"]}`,
		"server.tls.acme: needs redis.addrs", "server.tls.acme: needs cluster.secret_key")
}

func TestRoutesThatContradictEachOther(t *testing.T) {
	t.Parallel()
	expectErrors(t, `
routes:
  - {path: /a, upstream: "http://a"}
  - {path: /a, upstream: "http://a"}`,
		"routes[1].path: ")
	expectErrors(t, `
routes:
  - {path: "/a/:x", upstream: "http://a"}
  - {path: "/a/:y", upstream: "http://a"}`,
		"routes[1].path: must differ from the path of routes[0]")
	expectErrors(t, `
routes:
  - {path: /a, upstream: "http://u", connections: {max: 1}}
  - {path: /b, upstreams: [{url: "http://u"}], connections: {max: 2}}`,
		"routes[1].connections: must be the same as in routes[0], which has the same upstream http://u")

	// Variants, which differ from their base route in a condition. The first has no base route.
	expectErrors(t, routeWith(`headers: {X-Beta: "1"}`), "routes[0].headers: needs a route without headers")
	expectErrors(t, `
routes:
  - {path: /a, upstream: "http://a"}
  - {path: /a, upstream: "http://b", headers: {X-Beta: "1"}}
  - {path: /a, upstream: "http://c", headers: {X-Beta: "1"}}`,
		"routes[2].headers: must differ from the conditions of routes[1], got the same")
	expectErrors(t, `
jwt: {secret: a}
routes:
  - {path: /a, upstream: "http://a", auth_required: true}
  - {path: /a, upstream: "http://b", auth_required: false, headers: {X-Beta: "1"}}`,
		"routes[1].auth_required: must not switch off or change what routes[0] requires")
}

func TestInvalidRoute(t *testing.T) {
	t.Parallel()
	expectErrors(t, "routes: 5", `routes[0]: must be a section of keys, got "5"`)
	expectErrors(t, routeWith(`stream_requests: true, buffer_requests: true`),
		"routes[0].buffer_requests: must be false if stream_requests is true")

	// Upstreams.
	expectErrors(t, `routes: [{path: /a, upstream: "ftp://a"}]`, "routes[0].upstream: ")
	expectErrors(t, `routes: [{path: /a, upstream: "no url"}]`, "routes[0].upstream: ")
	expectErrors(t, routeWith(`balance: random`),
		`routes[0].balance: must be one of p2c, round_robin, hash, got "random" (line 1)`)
	expectErrors(t, `routes: [{path: "/a", upstreams: [{url: "http://a"}, {url: "b"}]}]`,
		`routes[0].upstreams[1].url: must be an http, https, h2c or h2 URL with a host, got "b"`)
	expectErrors(t, routeWith(`health_check: {path: "x"}`),
		`routes[0].health_check.path: must be a canonical path such as /health, got "x"`)
	expectErrors(t, routeWith(`retry: {statuses: [x]}`), `routes[0].retry.statuses[0]: must be a whole number, got "x"`)

	// What happens to requests and responses.
	expectErrors(t, routeWith(`allow: ["10.0.0.0/8", "x"], deny: ["y"]`),
		`routes[0].allow[1]: must be an address or a CIDR such as 10.0.0.0/8, got "x"`, `routes[0].deny[0]: `)
	expectErrors(t, `routes: [{path: "/a/:x", upstream: "http://a", rewrite: "/b/:y"}]`,
		`routes[0].rewrite: must name parameters of path only, not :y`)
	expectErrors(t, routeWith(`rewrite: "/b", strip_prefix: "/a"`),
		`routes[0].rewrite: must not be used together with strip_prefix, got both`)
	expectErrors(t, routeWith(`cors: {allow_origins: [x]}`), `routes[0].cors.allow_origins[0]: must be * or scheme`)
	expectErrors(t, routeWith(`max_body_bytes: some`), `routes[0].max_body_bytes: must be `)
	expectErrors(t, routeWith(`response_headers: {set: {Content-Length: "1"}}`),
		`routes[0].response_headers.set.Content-Length: must not be a field`)
	expectErrors(t, routeWith(`request_headers: {set: {X: "s\necret"}}`),
		`routes[0].request_headers.set.X: must be text without line breaks`)

	// Conditions and limits.
	expectErrors(t, routeWith(`methods: [get]`), `routes[0].methods[0]: must be a method such as GET`)
	expectErrors(t, routeWith(`hosts: ["a.com:80"]`), `routes[0].hosts[0]: must be a name such as api.example.com`)
	expectErrors(t, routeWith(`rate_limit: {rps: -5}`), "routes[0].rate_limit.rps: must be at least 1, got -5")
	expectErrors(t, routeWith(`rate_limit: {rps: 5, key_by: team}`),
		"routes[0].rate_limit.key_by: must be one of global, "+reqvalue.Allowed+
			`, json:PATH, or a list without global, got "team"`)
	expectErrors(t, routeWith(`rate_limit: {rps: 5, burst: -1}`),
		"routes[0].rate_limit.burst: must be at least 1, got -1")
}

func TestInvalidAuthentication(t *testing.T) {
	t.Parallel()
	const needsSecret = "jwt.secret: must be set when a route has auth_required or auth_optional, unless"
	expectErrors(t, routeWith(`auth_required: true`), needsSecret)
	expectErrors(t, routeWith(`auth_optional: true`), needsSecret)

	// With an issuer, only the keys of the route are wrong.
	f := func(keys, want string) {
		t.Helper()
		expectErrors(t, "jwt: {secret: x}\n"+routeWith(keys), want)
	}
	const needsValues = "routes[0].require.claims.team: must name a claim and one or more values, got []"
	f(`auth_required: true, auth_optional: true`,
		"routes[0].auth_optional: must be false if auth_required is true, got true")
	f(`require: {scope: a}`, "routes[0].require: needs auth_required: true")
	f(`auth_required: true, require: {}`,
		"routes[0].require.scope: must name a scope unless claims or json is set, got nothing")
	f(`auth_required: true, require: {claims: {team: ""}}`, needsValues)
	f(`auth_required: true, require: {claims: {team: []}}`, needsValues)
	f(`auth_required: true, require: {claims: {team: }}`, "routes[0].require.claims.team: must ")
	f(`auth_required: true, require: {scope: b, role: a}`,
		"routes[0].require.role: unknown key, allowed: claims, json, scope")

	expectErrors(t, "jwt_cookie: a=b", `jwt_cookie: must be a cookie name, got "a=b"`)
	expectErrors(t, "jwt_query: a=b", `jwt_query: must be the name of a parameter`)
	expectErrors(t, "jwt_query: k\napi_key_auth: {query: K}", `jwt_query: must differ from api_key_auth.query`)
	expectErrors(t, "jwt: {algorithms: [none]}", "jwt.algorithms[0]: ")
	expectErrors(t, `jwt: {secret: a, audience: ""}`, "jwt.audience: must have an element")
	expectErrors(t, `jwt: {secret: a, audience: "${NONE:-}"}`, "jwt.audience: must have an element")
	expectErrors(t, `jwt: {secret: a, audience: [a, ""]}`, "jwt.audience: must be one or more values, got [")
	expectErrors(t, "api_keys: [{name: a, hash: planted}]",
		"api_keys[0].hash: must be sha256: and 64 hexadecimal digits (printf %s KEY | sha256sum) (line 1)")
}

func TestInvalidSettingsOfANode(t *testing.T) {
	t.Parallel()
	expectErrors(t, "server: {ipv6_prefix: 20}", "server.ipv6_prefix: must be between 32 and 128, got 20")
	expectErrors(t, "log: {level: loud}", "log.level: ")
	expectErrors(t, "otel: {trusted_callers: [office]}", "otel.trusted_callers[0]: ")
	expectErrors(t, "otel: {sample_ratio: 2}", "otel.sample_ratio: ")
	expectErrors(t, "log: {access: some}", "log.access: must be one of all, errors, off, got \"some\"")
	expectErrors(t, "log: {access_sample_ratio: 2}", "log.access_sample_ratio: must be between 0 and 1, got 2")
	expectErrors(t, "redis: {mode: ring}", "redis.mode: ")
	expectErrors(t, "redis: {addrs: [nowhere]}", "redis.addrs[0]: ")
	expectErrors(t, `cluster: {bind: "0.0.0.0:7946"}`, "cluster.bind: ") // without a secret_key

	expectErrors(t, "admin: {host: 0.0.0.0}",
		`admin.token: must be set when host is not loopback, got none with host "0.0.0.0"`)
	expectErrors(t, "admin: {host: gateway.internal}",
		`admin.token: must be set when host is not loopback, got none with host "gateway.internal"`)
	expectErrors(t, "admin: {host: \"a b\", token: 0123456789abcdef}",
		`admin.host: must be an IP address or a host name, got "a b"`)
	expectErrors(t, "admin: {host: \"10.0.0\", token: 0123456789abcdef}",
		`admin.host: must be an IP address or a host name, got "10.0.0"`)
	expectErrors(t, "admin: {token: short}", "admin.token: must have at least 16 characters, got 5")
}

func TestInvalidCORS(t *testing.T) {
	t.Parallel()
	// Browsers send an origin in lower case, without a path, a user or the default port. Other spellings never match.
	const asBrowsers = "cors.allow_origins[0]: must be * or scheme://host[:port] as browsers write it, got "
	expectErrors(t, `cors: {allow_origins: [example.com]}`, asBrowsers+`"example.com"`)
	expectErrors(t, `cors: {allow_origins: ["null"]}`, asBrowsers+`"null"`)
	expectErrors(t, `cors: {allow_origins: ["https://example.com/"]}`, asBrowsers)
	expectErrors(t, `cors: {allow_origins: ["https://Example.com"]}`, asBrowsers)
	expectErrors(t, `cors: {allow_origins: ["https://example.com:443"]}`, asBrowsers)
	expectErrors(t, `cors: {allow_origins: ["http://example.com:80"]}`, asBrowsers)
	expectErrors(t, `cors: {allow_origins: ["https://user@example.com"]}`, asBrowsers)
	// Anybody can have a name below *.com, and file:// has no host.
	expectErrors(t, `cors: {allow_origins: ["https://*.com", "file://"]}`, "cors.allow_origins[0]",
		"cors.allow_origins[1]")

	// With credentials, browsers accept no wildcard.
	expectErrors(t, `cors: {allow_origins: ["https://a.example"], allow_credentials: true, allow_headers: ["*"]}`,
		"cors.allow_headers[0]: must be a name when allow_credentials is true")
	expectErrors(t, `cors: {allow_origins: ["*"], allow_credentials: true}`,
		"cors.allow_credentials: must be false while allow_origins has")
}

func TestInvalidVariablesAndSyntax(t *testing.T) {
	t.Parallel()
	expectErrors(t, `jwt: {secret: "${UNSET}"}`,
		"jwt.secret: environment variable UNSET is not set and ${UNSET} gives no default")
	expectErrors(t, `jwt: {secret: "${SET"}`, "jwt.secret: must close ${ with }, or write $${ for a literal ${")
	expectErrors(t, `server: {port: "${SET}"}`, `server.port: must be a whole number, got "x"`) // SET is x

	expectErrors(t, "", "must hold a configuration, got an empty file")
	expectErrors(t, " \n", "must hold a configuration, got an empty file")
	expectErrors(t, "a: {b: 1\n", "cannot parse YAML: ")
	expectErrors(t, "log: {level: info}\n---\nlog: {}", "must hold one YAML document")
	expectErrors(t, "log: {level: info}\n---\nlog: {level: [", "line 3")

	// All errors are reported at once.
	expectErrors(t, "server: {prot: 1, port: x}\nlog: {level: loud}\n", "server.prot", "server.port", "log.level")
}

func TestSingleRateLimitNeedsNoList(t *testing.T) {
	t.Parallel()
	f := func(limits string, wantRPS ...int) {
		t.Helper()
		t.Run(testutil.CaseName(limits), func(t *testing.T) {
			t.Helper()
			cfg := mustParse(t, routeWith(limits))

			var got []int
			for _, limit := range cfg.Routes[0].RateLimits {
				got = append(got, limit.RPS)
			}
			if !slices.Equal(got, wantRPS) {
				t.Errorf("%s: got the limits %v, want %v", limits, got, wantRPS)
			}
		})
	}

	f("rate_limit: {rps: 5}", 5)
	f("rate_limit: [{rps: 5}]", 5)
	f("rate_limit: [{rps: 5}, {rps: 6, key_by: user}]", 5, 6)
	f("rate_limit: []")
}

func TestInvalidLimits(t *testing.T) {
	t.Parallel()

	// Each want is the beginning of an error, after routes[0].rate_limit. Limits without a want are valid.
	f := func(limits string, want ...string) {
		t.Helper()
		t.Run(testutil.CaseName(limits), func(t *testing.T) {
			t.Helper()
			_, err := Parse([]byte(routeWith("rate_limit: ["+limits+"]")), env())

			got := check.Flatten(err)
			if len(got) != len(want) {
				t.Fatalf("%s: got %v, want %d errors", limits, err, len(want))
			}
			for i := range want {
				if !strings.HasPrefix(got[i].Error(), "routes[0].rate_limit"+want[i]) {
					t.Errorf("%s: error %d is %q, want %q", limits, i, got[i], want[i])
				}
			}
		})
	}

	// A route can have several limits if they differ in key_by or in their period.
	f(`{rps: 1, key_by: user}, {rate: 100, per: hour, key_by: user},
	   {rps: 1, key_by: "header:X-Tenant"}, {rps: 1, key_by: "claim:https://x/t"}`)

	// Rates and waiting. The burst defaults to the rate, and a request can wait for at most 10 minutes. The error for
	// too high a rate gives the maximum of 100000 a second in the user's period.
	f(`{rps: 1, cost: 2}`, ".cost: must be from 1 to the burst 1, got 2")
	f(`{rps: 1, cost: -1}`, ".cost: must be from 1 to the burst 1, got -1")
	f(`{rate: 5, per: week}`, `.per: must be one of second, minute, hour, day, got "week"`)
	f(`{rps: 5, per: hour}`, `.per: needs rate or quota, got "hour" without them`)
	f(`{rps: 5, rate: 5}`, ".rate: must not be used together with rps, got both")
	f(`{rate: -5, per: day}`, ".rate: must be at least 1, got -5")
	f(`{rps: 100001}`, ".rps: must be at most 100000 per second, got 100001")
	f(`{rate: 6000000, per: minute}`)
	f(`{rate: 6000001, per: minute}`, ".rate: must be at most 6000000 per minute, got 6000001")
	f(`{rate: 360000001, per: hour}`, ".rate: must be at most 360000000 per hour, got 360000001")
	f(`{rate: 8640000001, per: day}`, ".rate: must be at most 8640000000 per day, got 8640000001")
	f(`{}`, ".rps: must be at least 1, got 0")
	f(`{quota: 5, per: day, burst: 2}`, ".burst: must not be used together with quota, got 2")
	f(`{rps: 5, wait_ms: 600001}`, `.wait_ms: must be from 0 to 600000, got 600001`)
	f(`{quota: 5, per: day, wait_ms: 5}`, `.wait_ms: must not be used with a quota, got 5`)

	// Limits that count failed attempts. Only 4xx and 5xx are failures, and a block lasts at most a day.
	f(`{rps: 5, cost_from: "status:401,403", block_s: 900}`)
	f(`{rps: 5, cost_from: "status:401,200"}`, `.cost_from: must be one of`)
	f(`{rps: 5, cost_from: "status:401", cost: 2}`, `.cost: must not be used together with cost_from: status:CODES`)
	f(`{quota: 5, per: day, cost_from: "status:401"}`, `.cost_from: status:CODES needs a rate`)
	f(`{rps: 5, cost_from: "status:401", wait_ms: 5}`, `.cost_from: status:CODES needs a rate`)
	f(`{rps: 5, block_s: 900}`, `.block_s: needs a rate and cost_from: status:CODES`)
	f(`{rps: 5, cost_from: "status:401", block_s: 86401}`, `.block_s: must be from 0 to 86400, got 86401`)
	f(`{rps: 5, cost_from: "status:401", block_s: 5, wait_ms: 5}`,
		`.block_s: needs a rate and cost_from: status:CODES, and must not be used together with wait_ms`)

	// Exceptions, quotas and concurrency.
	f(`{rps: 5, except: [10.0.0.0/99]}`, `.except[0]: must be`)
	f(`{rps: 5, number_from: rpm}`, `.number_from: must be claim:NAME, got "rpm"`)
	f(`{quota: 5}`, `.per: must be day, week, month or lifetime for a quota, got ""`)
	f(`{quota: 5, per: hour}`, `.per: must be day, week, month or lifetime for a quota, got "hour"`)
	f(`{quota: 5, per: day, time_zone: Europe/Berlim}`,
		`.time_zone: must be an IANA time zone, such as Europe/Berlin, got "Europe/Berlim"`)
	f(`{rps: 5, time_zone: Europe/Berlin}`, `.time_zone: must only be used with quota, got "Europe/Berlin"`)
	f(`{quota: 5, per: day, cost: 6}`, ".cost: must be from 1 to the quota 5, got 6")
	f(`{concurrency: 5, per: day}`, ".concurrency: must not be used together with per, cost or cost_from")
	f(`{concurrency: -5}`, ".concurrency: must be from 1 to")

	// Costs from the response. In a JSON path, + adds fields and | separates alternatives, without spaces.
	f(`{rps: 5, cost_from: "json:a.b+c|d"}`)
	f(`{rps: 5, cost_from: "json:a+"}`, ".cost_from: must be one of")
	f(`{rps: 5, cost_from: "json:a | b"}`, ".cost_from: must be one of")
	f(`{rps: 5, cost_from: llm_tokens, number_from: "claim:n"}`, ".cost: must be set with llm_tokens")
	f(`{rps: 5, cost_from: "json:"}`, ".cost_from: must be one of llm_tokens, llm_input_tokens, llm_output_tokens, "+
		"json:PATH such as json:usage.total_tokens or json:in+out|total, header:NAME, bytes, ms, "+
		`status:CODES such as status:401,403, got "json:"`)

	// Keys and names.
	f(`{rps: 5, key_by: [user, global]}`,
		".key_by: must be one of global, "+reqvalue.Allowed+
			`, json:PATH, or a list without global, got "user+global"`)
	f(`{rps: 5, name: "a b"}`, `.name: must be up to 64 letters, digits, dots, dashes or underscores, got "a b"`)
	f(`{rps: 5, on_redis_down: panic}`, `.on_redis_down: must be one of share, closed, open, got "panic"`)
	f(`{rps: 5, key_by: "header:"}`,
		`.key_by: must be one of global, `+reqvalue.Allowed+`, json:PATH, or a list without global, got "header:"`)
	f(`{rps: 5, key_by: "header:X Y"}`, ".key_by: must be one of")
	f(`{rps: 5, key_by: "ip:x"}`, ".key_by: must be one of")
	f(`{rps: 5, key_by: claim}`, ".key_by: must be one of")

	// Several limits of one route. Each needs an ID of its own, which is its name or else its key_by and period. The
	// error for a repeated ID is always reported at key_by.
	f(`{quota: 5, per: month}, {quota: 6, per: month, time_zone: Asia/Tokyo}`,
		`[1].key_by: must differ from the other limits`)
	f(`{rps: 5, key_by: ip}, {rps: 6, key_by: ip}`, `[1].key_by: must differ from the other limits here`)
	f(`{rps: 5, key_by: ip, name: a}, {rps: 6, key_by: user, name: a}`, `[1].key_by: must differ`,
		`[1].name: must not be shared with a limit that has different settings, got "a"`)
	f(`{rps: 5, key_by: "header:A", name: a}, {rps: 5, key_by: "header:B", name: a}`, `[1].key_by: must differ`,
		`[1].name: must not be shared with a limit`)
	// One more than MaxLimits, which is 8. All but the first also repeat its key_by.
	f(strings.Repeat(`{rps: 5},`, 9), ": must have at most 8 elements, got 9", "[1].key", "[2].key", "[3].key",
		"[4].key", "[5].key", "[6].key", "[7].key", "[8].key")
}

func TestInvalidPlans(t *testing.T) {
	t.Parallel()
	f := func(text, want string) {
		t.Helper()
		t.Run(testutil.CaseName(text), func(t *testing.T) {
			t.Helper()
			_, err := Parse([]byte(text+"\nroutes: []"), env())
			checkErrorPrefix(t, text, err, want)
		})
	}

	f(`plans: {pro: [{rps: 5}]}`,
		"plans.default: must be set for users without a plan; for no limits, write default: []")
	f(`plans: {default: [{rps: 5, quota: 5, per: day}]}`,
		"plans.default.rps: must not be used together with quota, got 5")
	f(`plans: {default: [{rps: 5}, {rps: 6}]}`, "plans.default[1].key_by: must differ from the other limits here")
}

func TestInvalidResponses(t *testing.T) {
	t.Parallel()
	f := func(route, want string) {
		t.Helper()
		t.Run(testutil.CaseName(route), func(t *testing.T) {
			t.Helper()
			_, err := Parse([]byte(`routes: [{path: "/a", `+route+`}]`), env())
			checkErrorPrefix(t, route, err, "routes[0]."+want)
		})
	}

	f(`respond: {status: 99}`, "respond.status: must be between 200 and 599, got 99")
	f(`respond: {status: 204, body: x}`, `respond.body: must be empty if the status is 204, got "x"`)
	f(`respond: {headers: {"a b": c}}`, `respond.headers.a b: must be a valid header name, got "a b"`)
	f(`respond: {}, upstream: "http://a"`, "respond: must not be used together with upstream, got both")
	f(`respond: {}, rate_limit: {concurrency: 4}`, "respond: must not be used with limits on the response of an "+
		"upstream, got a limit of 4 concurrent requests for each IP address")
	f(`retry: {attempts: 1}`, "upstream: ") // neither respond nor an upstream
}

func TestLimitDescribesItselfInWords(t *testing.T) {
	t.Parallel()
	limit := RateLimit{KeyBy: KeyBy{"ip", "header:X-Recipient"}, Quota: 5, Per: "day"}

	want := "5 requests in each calendar day for each IP address and header:X-Recipient"
	if got := limit.String(); got != want {
		t.Errorf("got %q, want %q", got, want)
	}
}

// Without key_by, the global limit counts all requests together, and the limit of a route counts each IP address.
// Without burst, a bucket holds the rate of one period.
func TestLimitDefaults(t *testing.T) {
	t.Parallel()
	cfg := mustParse(t, `
global_rate_limit: {rps: 5}
routes:
  - {path: /a, upstream: "http://a", rate_limit: {rps: 7}}
`)

	global := cfg.GlobalRateLimit[0].Limit("global")
	if global.Scope != "global" || global.Capacity != 5 {
		t.Errorf("the global limit is %+v, want the scope global and the capacity 5", global)
	}

	route := cfg.Routes[0].RateLimits[0].Limit("route")
	if route.Scope != "ip" || route.Capacity != 7 || route.Period != time.Second {
		t.Errorf("the route's limit is %+v, want the scope ip and 7 a second", route)
	}
}

func TestIDOfALimitHasItsOwnerKeyAndPeriod(t *testing.T) {
	t.Parallel()
	hourly := RateLimit{KeyBy: KeyBy{"header:X-Tenant"}, Rate: 500, Per: "hour"}

	got := hourly.Limit("orders")

	if want := "orders|header:X-Tenant/hour"; got.ID != want {
		t.Errorf("got the ID %q, want %q", got.ID, want)
	}
	if got.Scope != "header" || got.Capacity != 500 || got.Period != time.Hour {
		t.Errorf("got %+v, want the scope header and 500 an hour", got)
	}
}

func TestRoutesShareANamedLimit(t *testing.T) {
	t.Parallel()
	named := RateLimit{KeyBy: KeyBy{"user"}, RPS: 5, Name: "team"}

	orders, invoices := named.Limit("orders"), named.Limit("invoices")

	if orders != invoices || orders.ID != "name:team" {
		t.Errorf("got %+v and %+v, want one limit with the ID name:team", orders, invoices)
	}
}

// Nodes compare their hashes to see whether they enforce the same rules.
func TestHashIgnoresLayoutAndNodeSections(t *testing.T) {
	t.Parallel()
	hash := func(text string) string {
		t.Helper()
		return mustParse(t, text, "SECRET", "some-secret").Hash()
	}

	base := hash(`
jwt: {secret: "${SECRET}", issuer: a}
global_rate_limit: {rps: 5, key_by: global}
`)
	sameRules := hash(`
# comment
server: {port: 1}
global_rate_limit:
  key_by: global
  rps: 5
jwt: {issuer: a, secret: "${SECRET}"}
`)
	otherRate := hash(`
jwt: {secret: "${SECRET}", issuer: a}
global_rate_limit: {rps: 6, key_by: global}
`)

	if base != sameRules {
		t.Errorf("order, layout or node-local sections change the hash: %s, %s", base, sameRules)
	}
	if base == otherRate {
		t.Error("another rate has the same hash")
	}
}

func TestSettingsThatNeedARestart(t *testing.T) {
	t.Parallel()

	// A node runs with the defaults, and reloads text. The wanted keys are those that need a restart; all other keys in
	// text can change while it runs.
	f := func(text string, want ...string) {
		t.Helper()
		t.Run(testutil.CaseName(text), func(t *testing.T) {
			t.Helper()
			if got := RestartRequired(mustParse(t, "{}"), mustParse(t, text)); !slices.Equal(want, got) {
				t.Errorf("%q needs a restart for %v, want %v", text, got, want)
			}
		})
	}

	f("server: {port: 81}", "server.port")
	f("server: {trusted_proxies: [10.0.0.0/8], drain_delay_ms: 5, ipv6_prefix: 56}")
	f("redis: {addrs: [\"r:6379\"]}\nlog: {level: debug}", "redis.addrs")
	f("server: {read_timeout_ms: 1, write_timeout_ms: 1, idle_timeout_ms: 1}")
	f(`otel: {endpoint: "jaeger:4318", service_name: other}`)
	f("otel: off")
	f("jwt: {issuer: other}")
	f("cluster: {secret_key: a-key-of-many-bytes}", "cluster.secret_key") // the first key switches encryption on
}

// Gossip keys can change at run time. Encryption cannot be switched on or off.
func TestGossipKeysNeedNoRestart(t *testing.T) {
	t.Parallel()
	parse := func(t *testing.T, keys string) *Config {
		t.Helper()
		return mustParse(t, `cluster: {bind: "127.0.0.1:0", secret_key: `+keys+`}`, "KEY", "the-first-key-of-all")
	}
	f := func(running, next string, want ...string) {
		t.Helper()
		t.Run(testutil.CaseName(running, next), func(t *testing.T) {
			t.Helper()
			if got := RestartRequired(parse(t, running), parse(t, next)); !slices.Equal(want, got) {
				t.Errorf("%s to %s needs a restart for %v, want %v", running, next, got, want)
			}
		})
	}

	// A key is added, or written differently.
	f(`"${KEY}"`, `["${KEY}", the-second-key-of-all]`)
	f("[the-first-key-of-all]", `"${KEY}"`)

	// Encryption is switched off, and on.
	f(`"${KEY}"`, `""`, "cluster.secret_key")
	f(`"${NONE:-}"`, `["${KEY}"]`, "cluster.secret_key")
}

func TestExternalAccountKeyHasEitherAlphabetOfBase64(t *testing.T) {
	t.Parallel()
	for _, text := range []secret.String{"-_8", "-_8=", "+/8=", "+/8=\n"} {
		if got, err := (ExternalAccount{HMACKey: text}).Key(); string(got) != "\xfb\xff" {
			t.Errorf("%q: got %x and the error %v, want fbff", string(text), got, err)
		}
	}
}

func TestACMEDomainsNeedNoRestart(t *testing.T) {
	t.Parallel()
	const running = `server: {tls: {acme: {domains: [a.example], storage_dir: /data}}}`

	tests := []struct {
		name, next string
		want       []string
	}{
		{"a domain is added", `server: {tls: {acme: {domains: [a.example, b.example], storage_dir: /data}}}`, nil},
		{"the domain is replaced", `server: {tls: {acme: {domains: [b.example], storage_dir: /data}}}`, nil},
		{"ACME is switched off", `server: {}`, []string{"server.tls"}},
		{
			"another key changes too",
			`server: {tls: {acme: {domains: [b.example], storage_dir: /other}}}`,
			[]string{"server.tls"},
		},
	}
	for _, test := range tests {
		t.Run(test.name, func(t *testing.T) {
			if got := RestartRequired(mustParse(t, running), mustParse(t, test.next)); !slices.Equal(got, test.want) {
				t.Errorf("%s needs a restart for %v, want %v", test.next, got, test.want)
			}
		})
	}
}

func TestRedactedHidesSecrets(t *testing.T) {
	t.Parallel()
	cfg := mustParse(t, `
jwt: {secret: planted-secret}
admin: {token: planted-secret-token}
redis: {addrs: [a:1], password: planted-secret}
cluster: {secret_key: [planted-secret-key, planted-second-key]}
api_keys:
  - {name: one, hash: "sha256:b1a57ed0b1a57ed0b1a57ed0b1a57ed0b1a57ed0b1a57ed0b1a57ed0b1a57ed0"}
`)

	shown := fmt.Sprint(cfg.Redacted())

	if strings.Contains(shown, "planted") || strings.Contains(shown, "b1a57ed0") {
		t.Errorf("a secret is shown: %s", shown)
	}
	if !strings.Contains(shown, "***") {
		t.Errorf("no secret is shown as ***: %s", shown)
	}

	// The running configuration keeps its secrets.
	if cfg.JWT[0].Secret[0] != "planted-secret" || cfg.Cluster.SecretKey[1] != "planted-second-key" {
		t.Error("redacting changed a list of secrets")
	}
	if !strings.Contains(string(cfg.APIKeys[0].Hash), "b1a57ed0") {
		t.Error("redacting changed an API key")
	}
}

// Parse returns either a configuration or an error, and never panics.
func FuzzParse(f *testing.F) {
	f.Add(oldestConfig)
	// An anchor that contains itself, and a variable without quotes in a flow mapping.
	f.Add("a: &a [*a]")
	f.Add("routes: [{path: ${A:-x}}]")

	f.Fuzz(func(t *testing.T, text string) {
		cfg, err := Parse([]byte(text), env())
		if (cfg == nil) == (err == nil) {
			t.Errorf("Parse(%q) = %v, %v", text, cfg, err)
		}
	})
}

// YAML reads the header name 1 as a number, and JSON cannot encode such a key. All such files would get one hash.
func TestHashIncludesKeysThatAreNotStrings(t *testing.T) {
	t.Parallel()
	hash := func(path string) string {
		return mustParse(t, `routes: [{path: `+path+`, upstream: "http://a", request_headers: {set: {1: x}}}]`).Hash()
	}

	if a, b := hash("/a"), hash("/b"); a == "" || a == b {
		t.Errorf("two configurations have the hashes %q and %q", a, b)
	}
}

// The examples on these pages are complete configuration files.
func TestExamplesInTheDocumentationAreValid(t *testing.T) {
	t.Parallel()
	certFile, keyFile := testutil.WriteCertificate(t, t.TempDir(), "gateway")
	realFiles := strings.NewReplacer("gateway.crt", certFile, "clients.crt", certFile, "gateway.key", keyFile)
	variables := env("JWT_SECRET", "a-secret-with-more-than-32-characters",
		"OPENAI_KEY", "a-key", "ANTHROPIC_KEY", "a-key", "GEMINI_KEY", "a-key")
	yamlBlock := regexp.MustCompile("(?ms)^```yaml\n(.*?)^```")

	for _, page := range []string{
		"guides/forward-auth.md", "guides/language-models.md", "reference/plans-and-usage.md",
		"guides/rate-limits.md", "reference/http.md", "guides/https.md",
	} {
		examples := yamlBlock.FindAllStringSubmatch(readFile(t, "../../docs/"+page), -1)
		if len(examples) == 0 {
			t.Errorf("docs/%s has no examples", page)
		}

		for _, example := range examples {
			if _, err := Parse([]byte(realFiles.Replace(example[1])), variables); err != nil {
				t.Errorf("docs/%s:\n%s\n%v", page, example[1], err)
			}
		}
	}
}
