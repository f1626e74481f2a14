package proxy

import (
	"strings"
	"testing"

	"github.com/go-api-gateway-pro/gateway/internal/secret"
	"github.com/go-api-gateway-pro/gateway/proxy/breaker"
	"github.com/go-api-gateway-pro/gateway/proxy/pool"
	"github.com/go-api-gateway-pro/gateway/proxy/rewrite"
	"github.com/go-api-gateway-pro/gateway/tests/harness/testutil"
)

func TestUpstreamConfigValidate(t *testing.T) {
	t.Parallel()
	f := func(want string, change func(*UpstreamConfig)) {
		t.Helper()
		t.Run(testutil.CaseName(want), func(t *testing.T) {
			t.Helper()
			c := configFor("http://users:8080")
			change(&c)
			err := c.Validate()
			switch {
			case want == "" && err != nil:
				t.Errorf("got %v, want none", err)
			case want != "" && (err == nil || !strings.HasPrefix(err.Error(), want)):
				t.Errorf("got %v, want %q", err, want)
			}
		})
	}
	f("", func(*UpstreamConfig) {})
	f("", func(c *UpstreamConfig) { c.URL = "https://users/base/v1/" })
	f("", func(c *UpstreamConfig) { c.URL = "http://[::1]:80" })
	f("upstream: must be an http, https, h2c or h2 URL", func(c *UpstreamConfig) { c.URL = "" })
	f("upstream: must be an http, https, h2c or h2 URL", func(c *UpstreamConfig) { c.URL = "ftp://x" })
	f("upstream: must be an http, https, h2c or h2 URL", func(c *UpstreamConfig) { c.URL = "http://:80" })
	f("upstream: must have no user", func(c *UpstreamConfig) { c.URL = "http://u:p@x" })
	f("upstream: must have no user", func(c *UpstreamConfig) { c.URL = "http://x?a=1" })
	f("upstream: must have no user", func(c *UpstreamConfig) { c.URL = "http://x#a" })
	f("upstream: must have a port between", func(c *UpstreamConfig) { c.URL = "http://x:70000" })
	f("upstream: must have a canonical path", func(c *UpstreamConfig) { c.URL = "http://x/a/../b" })
	f("health_check.host: must be host[:port]", func(c *UpstreamConfig) {
		c.HealthCheck = &pool.HealthCheckConfig{Host: "a/b"}
	})
	f("health_check.headers.Host: must not be", func(c *UpstreamConfig) {
		c.HealthCheck = &pool.HealthCheckConfig{Headers: map[string]secret.String{"Host": "a"}}
	})
	several := func(urls ...WeightedURL) func(*UpstreamConfig) {
		return func(c *UpstreamConfig) {
			c.URL = ""
			c.Upstreams = urls
		}
	}
	f("", several(
		WeightedURL{URL: "http://a"},
		WeightedURL{URL: "https://a", Weight: new(1000)},
		WeightedURL{URL: "http://a:81/v1", Weight: new(5)},
	))
	f("upstreams[1].url: must be an http, https, h2c or h2 URL",
		several(WeightedURL{URL: "http://a"}, WeightedURL{URL: "b"}))
	f("upstreams[0].weight: must be between 0 and 1000, got -1", several(WeightedURL{URL: "http://a", Weight: new(-1)}))
	f("upstreams: must have a weight above 0 for an upstream that is no backup, got only 0",
		several(WeightedURL{URL: "http://a", Weight: new(0)}, WeightedURL{URL: "http://b", Backup: true}))
	f(`upstreams[1].url: must differ from upstreams[0] in host or port, got "http://A/x"`,
		several(WeightedURL{URL: "http://a:80"}, WeightedURL{URL: "http://A/x"}))
	f("", several(WeightedURL{URL: "http://a", Backup: true}, WeightedURL{URL: "http://b"}))
	f("upstreams[0].backup: must be false for at least one",
		several(WeightedURL{URL: "http://a", Backup: true}, WeightedURL{URL: "http://b", Backup: true}))
	f("upstreams: must not be set together with upstream",
		func(c *UpstreamConfig) { c.Upstreams = []WeightedURL{{URL: "http://a"}} })
	f(`balance: must be one of p2c, round_robin, hash, got "random"`, func(c *UpstreamConfig) { c.Balance = "random" })
	f("", func(c *UpstreamConfig) {
		c.Balance = "hash"
		c.HashBy = "header:X-Tenant"
	})
	const badHashBy = "hash_by: must be one of ip, user, scheme, host, uri, " +
		"header:NAME, claim:NAME, query:NAME, cookie:NAME"
	f(badHashBy+`, got "header:"`, func(c *UpstreamConfig) { c.HashBy = "header:" })
	f(badHashBy+`, got "cookie"`, func(c *UpstreamConfig) { c.HashBy = "cookie" })
	f("strip_prefix: must be", func(c *UpstreamConfig) { c.StripPrefix = "api" })
	f("timeout_ms: must be between 1 and 3600000, or unlimited, got 0", func(c *UpstreamConfig) { c.TimeoutMS = 0 })
	f("retry.attempts: must be between 0 and 10, got -1", func(c *UpstreamConfig) { c.Retry.Attempts = -1 })
	f("idle_timeout_ms: ", func(c *UpstreamConfig) { c.IdleTimeoutMS = 0 })
	f("retry.backoff_ms: ", func(c *UpstreamConfig) { c.Retry.BackoffMS = -1 })
	f("retry.try_timeout_ms: ", func(c *UpstreamConfig) { c.Retry.TryTimeoutMS = -1 })
	f(`retry.methods[1]: must be a method such as GET`,
		func(c *UpstreamConfig) { c.Retry.Methods = []string{"GET", "get"} })
	f("retry.statuses[0]: must be between 400 and 599, got 200",
		func(c *UpstreamConfig) { c.Retry.Statuses = []int{200} })
	f("retry.budget_ratio: must be between 0 and 1, got 2", func(c *UpstreamConfig) { c.Retry.BudgetRatio = 2 })
	f("connections.max: must be between 1 and 100000, or unlimited, got 0",
		func(c *UpstreamConfig) { c.Connections = &pool.ConnectionsConfig{} })
	f("connections.idle_timeout_ms: ", func(c *UpstreamConfig) { c.Connections.IdleTimeoutMS = 60_001 })
	f("connections.wait_ms: ", func(c *UpstreamConfig) { c.Connections = &pool.ConnectionsConfig{Max: 1, WaitMS: -1} })

	type checkSettings struct {
		path       string
		intervalMS int
		timeoutMS  int
	}
	check := func(s checkSettings) func(*UpstreamConfig) {
		return func(c *UpstreamConfig) {
			c.HealthCheck = &pool.HealthCheckConfig{Path: s.path, IntervalMS: s.intervalMS, TimeoutMS: s.timeoutMS}
		}
	}

	f("", check(checkSettings{path: "/health?full=1", intervalMS: 5000, timeoutMS: 5000}))
	f(`health_check.path: must be a canonical path such as /health, got ""`,
		check(checkSettings{intervalMS: 5000, timeoutMS: 1000}))
	f(`health_check.path: must be a canonical path`,
		check(checkSettings{path: "/a?b c", intervalMS: 5000, timeoutMS: 1000}))
	f("health_check.interval_ms: must be between 100 and", check(checkSettings{
		path:       "/",
		intervalMS: 99,
		timeoutMS:  1,
	}))
	f("health_check.timeout_ms: must be between 1 and 5000, got 5001",
		check(checkSettings{path: "/", intervalMS: 5000, timeoutMS: 5001}))

	type headerRules struct {
		set    map[string]secret.String
		add    map[string]secret.String
		remove []string
	}
	rules := func(r headerRules) func(*UpstreamConfig) {
		return func(c *UpstreamConfig) {
			c.RequestHeaders = rewrite.Rules[secret.String]{Set: r.set, Add: r.add, Remove: r.remove}
		}
	}

	f("", rules(headerRules{
		set:    map[string]secret.String{"Authorization": "Basic x"},
		add:    map[string]secret.String{"Via": "1.1 gateway"},
		remove: []string{"Cookie"},
	}))
	f(`request_headers.remove[0]: must be a valid header name, got "a b"`, rules(headerRules{remove: []string{"a b"}}))
	f(`request_headers.remove[0]: must not be a field that the gateway controls, got "Host"`,
		rules(headerRules{remove: []string{"Host"}}))
	f(`request_headers.set.content-length: must not be`,
		rules(headerRules{set: map[string]secret.String{"content-length": "1"}}))
	f(`request_headers.add.X: must be text without line breaks`,
		rules(headerRules{add: map[string]secret.String{"X": "a\nb"}}))
	f(`request_headers.add.X: must be text without line breaks`,
		rules(headerRules{add: map[string]secret.String{"X": ""}}))
	f("breaker.failures: ", func(c *UpstreamConfig) { c.Breaker.Failures = 0 })
	f("breaker.failure_ratio: ", func(c *UpstreamConfig) { c.Breaker.FailureRatio = 2 })
	f("breaker.window_ms: ", func(c *UpstreamConfig) { c.Breaker.WindowMS = 1 })
	f("breaker.open_ms: ", func(c *UpstreamConfig) { c.Breaker.OpenMS = 0 })
}

func TestUpstreamConfigReportsAllProblems(t *testing.T) {
	t.Parallel()
	err := UpstreamConfig{URL: "http://u:secret@x", Breaker: &breaker.Config{}}.Validate()
	if err == nil || strings.Count(err.Error(), "\n") != 7 {
		t.Errorf("got %v, want eight problems", err)
	}
	if err != nil && strings.Contains(err.Error(), "secret") {
		t.Errorf("the error shows the password: %v", err)
	}
}

func TestRoutesMustAgreeOnUpstreamSettings(t *testing.T) {
	t.Parallel()
	f := func(want string, change ...func(*UpstreamConfig)) {
		t.Helper()
		t.Run(testutil.CaseName(want), func(t *testing.T) {
			t.Helper()
			var routes []UpstreamConfig
			for _, c := range change {
				routes = append(routes, configFor("http://users", c))
			}
			err := ValidateShared(routes)
			if (want == "" && err != nil) || (want != "" && (err == nil || err.Error() != want)) {
				t.Errorf("got %v, want %q", err, want)
			}
		})
	}
	silent := func(c *UpstreamConfig) { c.Connections = nil }
	conns := func(n int) func(*UpstreamConfig) {
		return func(c *UpstreamConfig) { c.Connections = &pool.ConnectionsConfig{Max: n} }
	}
	check := func(path string) func(*UpstreamConfig) {
		return func(c *UpstreamConfig) {
			c.HealthCheck = &pool.HealthCheckConfig{Path: path, IntervalMS: 1000, TimeoutMS: 1000}
		}
	}
	elsewhere := func(c *UpstreamConfig) { conns(9)(c); c.URL = "https://users" }
	opens := func(failures int) func(*UpstreamConfig) {
		return func(c *UpstreamConfig) { c.Breaker = &breaker.Config{Failures: failures, FailureRatio: 0.5} }
	}
	inherits := func(c *UpstreamConfig) { c.Breaker = nil }
	f("", inherits, opens(3), inherits, opens(3))
	f("routes[2].breaker: must be the same as in routes[1], which has the same upstream http://users, or be omitted",
		inherits, opens(3), opens(4))
	f("", silent, conns(1), silent, conns(1), elsewhere)
	f("", check("/a"), silent, check("/a"))
	f("routes[2].connections: must be the same as in routes[1], which has the same upstream http://users, or be omitted",
		silent, conns(1), conns(2))
	f("routes[1].health_check: must be the same as in routes[0], which has the same upstream http://users, or be omitted",
		check("/a"), check("/b"))
}
