package proxy

import (
	"strings"
	"testing"

	"github.com/go-api-gateway-pro/gateway/internal/secret"
	"github.com/go-api-gateway-pro/gateway/proxy/breaker"
	"github.com/go-api-gateway-pro/gateway/proxy/pool"
	"github.com/go-api-gateway-pro/gateway/tests/harness/testutil"
)

func TestValidUpstreamConfigsAreAccepted(t *testing.T) {
	t.Parallel()
	f := func(name string, change configChange) {
		t.Helper()
		t.Run(name, func(t *testing.T) {
			t.Helper()
			if err := configFor("http://users:8080", change).Validate(); err != nil {
				t.Errorf("got %v, want no error", err)
			}
		})
	}

	f("the defaults", func(*UpstreamConfig) {})
	f("https with a base path", withURL("https://users/base/v1/"))
	f("an IPv6 address", withURL("http://[::1]:80"))
	f("one host with different ports", withUpstreams(
		WeightedURL{URL: "http://a"},
		WeightedURL{URL: "https://a", Weight: new(1000)}, // the highest weight
		WeightedURL{URL: "http://a:81/v1", Weight: new(5)},
	))
	f("a backup before its primary", withUpstreams(
		WeightedURL{URL: "http://a", Backup: true},
		WeightedURL{URL: "http://b"},
	))
	f("a hash of a header", func(c *UpstreamConfig) {
		c.Balance = "hash"
		c.HashBy = "header:X-Tenant"
	})
	f("a health check with a query, and a timeout as long as its interval",
		withHealthCheck(pool.HealthCheckConfig{Path: "/health?full=1", IntervalMS: 5000, TimeoutMS: 5000}))
	f("all kinds of header rules", func(c *UpstreamConfig) {
		c.RequestHeaders.Set = map[string]secret.String{"Authorization": "Basic x"}
		c.RequestHeaders.Add = map[string]secret.String{"Via": "1.1 gateway"}
		c.RequestHeaders.Remove = []string{"Cookie"}
	})
}

func withURL(url string) configChange {
	return func(c *UpstreamConfig) { c.URL = url }
}

// checkRejected makes one change to a valid configuration, and checks in a subtest how the error of Validate begins.
func checkRejected(t *testing.T, change configChange, wantPrefix string) {
	t.Helper()
	t.Run(testutil.CaseName(wantPrefix), func(t *testing.T) {
		t.Helper()
		err := configFor("http://users:8080", change).Validate()
		if err == nil || !strings.HasPrefix(err.Error(), wantPrefix) {
			t.Errorf("got %v, want %q", err, wantPrefix)
		}
	})
}

func TestInvalidUpstreamURLIsRejected(t *testing.T) {
	t.Parallel()
	checkRejected(t, withURL(""), "upstream: must be an http, https, h2c or h2 URL")
	checkRejected(t, withURL("ftp://x"), "upstream: must be an http, https, h2c or h2 URL")
	checkRejected(t, withURL("http://:80"), "upstream: must be an http, https, h2c or h2 URL")
	checkRejected(t, withURL("http://x:70000"), "upstream: must have a port between")
	checkRejected(t, withURL("http://x/a/../b"), "upstream: must have a canonical path")

	// One message covers a user, a query and a fragment.
	checkRejected(t, withURL("http://u:p@x"), "upstream: must have no user")
	checkRejected(t, withURL("http://x?a=1"), "upstream: must have no user")
	checkRejected(t, withURL("http://x#a"), "upstream: must have no user")
}

func TestInvalidListOfUpstreamsIsRejected(t *testing.T) {
	t.Parallel()
	checkRejected(t, withUpstreams(WeightedURL{URL: "http://a"}, WeightedURL{URL: "b"}),
		"upstreams[1].url: must be an http, https, h2c or h2 URL")
	// Neither the case of the host, nor the default port, nor a path makes a difference.
	checkRejected(t, withUpstreams(WeightedURL{URL: "http://a:80"}, WeightedURL{URL: "http://A/x"}),
		`upstreams[1].url: must differ from upstreams[0] in host or port, got "http://A/x"`)
	checkRejected(t, func(c *UpstreamConfig) { c.Upstreams = []WeightedURL{{URL: "http://a"}} },
		"upstreams: must not be set together with upstream")

	checkRejected(t, withUpstreams(WeightedURL{URL: "http://a", Weight: new(-1)}),
		"upstreams[0].weight: must be between 0 and 1000, got -1")
	checkRejected(t,
		withUpstreams(WeightedURL{URL: "http://a", Weight: new(0)}, WeightedURL{URL: "http://b", Backup: true}),
		"upstreams: must have a weight above 0 for an upstream that is no backup, got only 0")
	checkRejected(t,
		withUpstreams(WeightedURL{URL: "http://a", Backup: true}, WeightedURL{URL: "http://b", Backup: true}),
		"upstreams[0].backup: must be false for at least one")
}

func TestInvalidBalancingIsRejected(t *testing.T) {
	t.Parallel()
	checkRejected(t, withBalance("random"), `balance: must be one of p2c, round_robin, hash, got "random"`)

	// A header or a cookie needs a name.
	const badHashBy = "hash_by: must be one of ip, user, scheme, host, uri, " +
		"header:NAME, claim:NAME, query:NAME, cookie:NAME"
	checkRejected(t, func(c *UpstreamConfig) { c.HashBy = "header:" }, badHashBy+`, got "header:"`)
	checkRejected(t, func(c *UpstreamConfig) { c.HashBy = "cookie" }, badHashBy+`, got "cookie"`)
}

func TestStripPrefixWithoutASlashIsRejected(t *testing.T) {
	t.Parallel()
	checkRejected(t, func(c *UpstreamConfig) { c.StripPrefix = "api" }, "strip_prefix: must be")
}

func TestInvalidTimeoutsAndRetriesAreRejected(t *testing.T) {
	t.Parallel()
	checkRejected(t, withTimeoutMS(0), "timeout_ms: must be between 1 and 3600000, or unlimited, got 0")
	checkRejected(t, func(c *UpstreamConfig) { c.IdleTimeoutMS = 0 }, "idle_timeout_ms: ") // at least 1

	checkRejected(t, withRetries(-1), "retry.attempts: must be between 0 and 10, got -1")
	checkRejected(t, func(c *UpstreamConfig) { c.Retry.BackoffMS = -1 }, "retry.backoff_ms: ")
	checkRejected(t, func(c *UpstreamConfig) { c.Retry.TryTimeoutMS = -1 }, "retry.try_timeout_ms: ")
	checkRejected(t, func(c *UpstreamConfig) { c.Retry.Methods = []string{"GET", "get"} },
		"retry.methods[1]: must be a method such as GET")
	checkRejected(t, func(c *UpstreamConfig) { c.Retry.Statuses = []int{200} },
		"retry.statuses[0]: must be between 400 and 599, got 200")
	checkRejected(t, func(c *UpstreamConfig) { c.Retry.BudgetRatio = 2 },
		"retry.budget_ratio: must be between 0 and 1, got 2")
}

func TestInvalidConnectionLimitsAreRejected(t *testing.T) {
	t.Parallel()
	checkRejected(t, withConnections(pool.ConnectionsConfig{Max: 0}),
		"connections.max: must be between 1 and 100000, or unlimited, got 0")
	checkRejected(t, withConnections(pool.ConnectionsConfig{Max: 1, WaitMS: -1}), "connections.wait_ms: ")
	checkRejected(t, func(c *UpstreamConfig) { c.Connections.IdleTimeoutMS = 60_001 }, // at most a minute
		"connections.idle_timeout_ms: ")
}

func TestInvalidHealthCheckIsRejected(t *testing.T) {
	t.Parallel()
	checkRejected(t, withHealthCheck(pool.HealthCheckConfig{Host: "a/b"}),
		"health_check.host: must be host[:port]")
	checkRejected(t, withHealthCheck(pool.HealthCheckConfig{Headers: map[string]secret.String{"Host": "a"}}),
		"health_check.headers.Host: must not be")

	checkRejected(t, withHealthCheck(pool.HealthCheckConfig{IntervalMS: 5000, TimeoutMS: 1000}),
		`health_check.path: must be a canonical path such as /health, got ""`)
	checkRejected(t, withHealthCheck(pool.HealthCheckConfig{Path: "/a?b c", IntervalMS: 5000, TimeoutMS: 1000}),
		"health_check.path: must be a canonical path")

	checkRejected(t, withHealthCheck(pool.HealthCheckConfig{Path: "/", IntervalMS: 99, TimeoutMS: 1}),
		"health_check.interval_ms: must be between 100 and")
	checkRejected(t, withHealthCheck(pool.HealthCheckConfig{Path: "/", IntervalMS: 5000, TimeoutMS: 5001}),
		"health_check.timeout_ms: must be between 1 and 5000, got 5001")
}

func TestInvalidRequestHeaderRulesAreRejected(t *testing.T) {
	t.Parallel()
	type headers = map[string]secret.String

	checkRejected(t, func(c *UpstreamConfig) { c.RequestHeaders.Remove = []string{"a b"} },
		`request_headers.remove[0]: must be a valid header name, got "a b"`)
	checkRejected(t, func(c *UpstreamConfig) { c.RequestHeaders.Remove = []string{"Host"} },
		`request_headers.remove[0]: must not be a field that the gateway controls, got "Host"`)
	checkRejected(t, func(c *UpstreamConfig) { c.RequestHeaders.Set = headers{"content-length": "1"} },
		"request_headers.set.content-length: must not be")
	checkRejected(t, func(c *UpstreamConfig) { c.RequestHeaders.Add = headers{"X": "a\nb"} },
		"request_headers.add.X: must be text without line breaks")
	// An empty value gets the same message.
	checkRejected(t, func(c *UpstreamConfig) { c.RequestHeaders.Add = headers{"X": ""} },
		"request_headers.add.X: must be text without line breaks")
}

func TestBreakerSettingsOutOfRangeAreRejected(t *testing.T) {
	t.Parallel()
	checkRejected(t, func(c *UpstreamConfig) { c.Breaker.Failures = 0 }, "breaker.failures: ")          // at least 1
	checkRejected(t, func(c *UpstreamConfig) { c.Breaker.FailureRatio = 2 }, "breaker.failure_ratio: ") // at most 1
	checkRejected(t, func(c *UpstreamConfig) { c.Breaker.WindowMS = 1 }, "breaker.window_ms: ")         // at least 100
	checkRejected(t, func(c *UpstreamConfig) { c.Breaker.OpenMS = 0 }, "breaker.open_ms: ")             // at least 1
}

func TestUpstreamConfigReportsAllProblems(t *testing.T) {
	t.Parallel()
	config := UpstreamConfig{URL: "http://u:secret@x", Breaker: &breaker.Config{}}

	err := config.Validate()

	if err == nil {
		t.Fatal("got no error")
	}
	// The user in the URL is one problem. Seven settings must not be empty or 0: balance, hash_by, timeout_ms,
	// idle_timeout_ms, and failures, window_ms and open_ms of the breaker.
	if problems := strings.Split(err.Error(), "\n"); len(problems) != 8 {
		t.Errorf("got %q, want eight problems", problems)
	}
	if strings.Contains(err.Error(), "secret") {
		t.Errorf("the error shows the password: %v", err)
	}
}

// Routes with the same upstream share its breakers, connections and health checks, so these have only one setting.
func TestRoutesMustAgreeOnUpstreamSettings(t *testing.T) {
	t.Parallel()
	// Routes to one upstream, which set at most one of the shared sections.
	omitsAll := UpstreamConfig{URL: "http://users"}
	failures := func(n int) UpstreamConfig {
		return UpstreamConfig{URL: "http://users", Breaker: &breaker.Config{Failures: n, FailureRatio: 0.5}}
	}
	maxConns := func(n int) UpstreamConfig {
		return UpstreamConfig{URL: "http://users", Connections: &pool.ConnectionsConfig{Max: n}}
	}
	healthPath := func(path string) UpstreamConfig {
		check := &pool.HealthCheckConfig{Path: path, IntervalMS: 1000, TimeoutMS: 1000}
		return UpstreamConfig{URL: "http://users", HealthCheck: check}
	}

	// Another scheme, and so another port, makes it another upstream.
	otherUpstream := UpstreamConfig{URL: "https://users", Connections: &pool.ConnectionsConfig{Max: 9}}

	const because = ", which has the same upstream http://users, or be omitted"
	tests := []struct {
		name    string
		routes  []UpstreamConfig
		wantErr string
	}{
		{
			name:   "equal or omitted breakers",
			routes: []UpstreamConfig{omitsAll, failures(3), omitsAll, failures(3)},
		},
		{
			name:   "equal or omitted connections, and others for another upstream",
			routes: []UpstreamConfig{omitsAll, maxConns(1), omitsAll, maxConns(1), otherUpstream},
		},
		{
			name:   "equal or omitted health checks",
			routes: []UpstreamConfig{healthPath("/a"), omitsAll, healthPath("/a")},
		},
		{
			name:    "different breakers",
			routes:  []UpstreamConfig{omitsAll, failures(3), failures(4)},
			wantErr: "routes[2].breaker: must be the same as in routes[1]" + because,
		},
		{
			name:    "different connections",
			routes:  []UpstreamConfig{omitsAll, maxConns(1), maxConns(2)},
			wantErr: "routes[2].connections: must be the same as in routes[1]" + because,
		},
		{
			name:    "different health checks",
			routes:  []UpstreamConfig{healthPath("/a"), healthPath("/b")},
			wantErr: "routes[1].health_check: must be the same as in routes[0]" + because,
		},
	}
	for _, test := range tests {
		t.Run(test.name, func(t *testing.T) {
			got := ""
			if err := ValidateShared(test.routes); err != nil {
				got = err.Error()
			}
			if got != test.wantErr {
				t.Errorf("got the error %q, want %q", got, test.wantErr)
			}
		})
	}
}
