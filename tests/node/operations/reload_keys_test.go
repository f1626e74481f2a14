package operations

import (
	"fmt"
	"io"
	"net/http"
	"os"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/go-api-gateway-pro/gateway/tests/harness"
	"github.com/go-api-gateway-pro/gateway/tests/harness/nodetest"
	"github.com/go-api-gateway-pro/gateway/tests/harness/testutil"
)

// basicKeys has each key of the basic configuration. No test reaches its limits or timeouts without changing them.
// The global limit counts by user, because RateLimit-Policy does not show a bucket that all clients share.
const basicKeys = `
server: {host: 127.0.0.1, port: 0, read_timeout_ms: 600000, write_timeout_ms: 600000, drain_delay_ms: 0}
admin: {port: 0}
jwt: {secret: "${SECRET}", issuer: api-gateway}
otel: {endpoint: "${COLLECTOR}", service_name: api-gateway, sample_ratio: 1}
global_rate_limit: {rps: 50000, burst: 60000, key_by: user}
routes:
  - path: /api/users/*
    upstream: "${UPSTREAM}"
    methods: [GET, POST, PUT, DELETE]
    strip_prefix: /api/users
    auth_required: true
    rate_limit: {rps: 10000, burst: 15000, key_by: user}
    timeout_ms: 600000
    retry: {attempts: 1, backoff_ms: 1}
  - path: /api/public/*
    upstream: "${UPSTREAM}"
    methods: [GET]
    auth_required: false
    rate_limit: {rps: 20000, burst: 25000, key_by: ip}
    timeout_ms: 300000
`

// Each case changes one key of basicKeys while clients send requests. None of them may fail, and the change must take
// effect. Each case replaces the first old in basicKeys with next.
func TestEachBasicKeyReloadsUnderLoad(t *testing.T) {
	t.Parallel()
	const users, public = "/api/users/1", "/api/public/1"

	// The load is on the route that changes, unless the purpose of the change is to reject such requests.
	tests := []struct {
		old, next string
		loadPath  string
		check     func(g *basicGateway)
	}{
		{
			old: "${SECRET}", next: "new-${SECRET}", loadPath: public,
			check: func(g *basicGateway) {
				g.expectStatus("GET", users, 401)
				g.logIn("new-"+harness.Secret, "api-gateway")
				g.expectStatus("GET", users, 200)
			},
		},
		{
			old: "issuer: api-gateway", next: "issuer: other", loadPath: public,
			check: func(g *basicGateway) {
				g.expectStatus("GET", users, 401)
				g.logIn(harness.Secret, "other")
				g.expectStatus("GET", users, 200)
			},
		},
		{
			old: "${COLLECTOR}", next: "${COLLECTOR}/other", loadPath: users,
			check: func(g *basicGateway) { g.waitForExport("/other/v1/traces") },
		},
		{
			old: "service_name: api-gateway", next: "service_name: renamed", loadPath: users,
			check: func(g *basicGateway) { g.waitForExport("renamed") },
		},

		// The global limit, and then the route's. In a policy, q is the burst, and w is burst / rps.
		{
			old: "rps: 50000", next: "rps: 10000", loadPath: users,
			check: func(g *basicGateway) { g.expectPolicy("q=60000;w=6") },
		},
		{
			old: "burst: 60000", next: "burst: 70000", loadPath: users,
			check: func(g *basicGateway) { g.expectPolicy("q=70000") },
		},
		{
			old: "60000, key_by: user", next: "60000, key_by: ip", loadPath: users,
			// A policy is named after its key, with the prefix "global-" for the global limit.
			check: func(g *basicGateway) { g.expectPolicy(`"global-ip"`) },
		},
		{
			old: "rps: 10000", next: "rps: 5000", loadPath: users,
			check: func(g *basicGateway) { g.expectPolicy("q=15000;w=3") },
		},
		{
			old: "burst: 15000", next: "burst: 16000", loadPath: users,
			check: func(g *basicGateway) { g.expectPolicy("q=16000") },
		},
		{
			old: "15000, key_by: user", next: "15000, key_by: ip", loadPath: users,
			check: func(g *basicGateway) { g.expectPolicy(`"ip"`) },
		},

		// The other keys of a route. The query makes the upstream wait, or fail that many times.
		{
			old: "path: /api/public/*", next: "path: /api/*", loadPath: public,
			check: func(g *basicGateway) { g.expectStatus("GET", "/api/new", 200) },
		},
		{
			old: "${UPSTREAM}", next: "${OTHER_UPSTREAM}", loadPath: users,
			check: func(g *basicGateway) {
				testutil.Eventually(g.t, "the other upstream gets the load", func() bool {
					return g.otherUpstream.Count() > 0
				})
			},
		},
		{
			old: "methods: [GET]", next: "methods: [GET, PUT]", loadPath: public,
			check: func(g *basicGateway) { g.expectStatus("PUT", public, 200) },
		},
		{
			old: "strip_prefix: /api/users", next: "strip_prefix: /api", loadPath: users,
			check: func(g *basicGateway) {
				if got := nodetest.Received(g.t, g.expectStatus("GET", users, 200)).Path; got != "/users/1" {
					g.t.Errorf("the upstream got the path %s, want /users/1", got)
				}
			},
		},
		{
			old: "auth_required: false", next: "auth_required: true", loadPath: public,
			check: func(g *basicGateway) { g.Get(public).CheckStatus(g.t, "without a token", 401) },
		},
		{
			old: "timeout_ms: 300000", next: "timeout_ms: 50", loadPath: users,
			check: func(g *basicGateway) { g.expectStatus("GET", public+"?delay_ms=20000", 504) },
		},
		{
			old: "attempts: 1", next: "attempts: 2", loadPath: users,
			check: func(g *basicGateway) { g.expectStatus("GET", users+"?fail=2", 200) },
		},
		{
			old: "backoff_ms: 1", next: "backoff_ms: 600", loadPath: users,
			check: func(g *basicGateway) {
				// The wait is random, between zero and backoff_ms. So two of three now exceed 200 ms, and none did
				// before.
				requests := 0
				testutil.Eventually(g.t, "a retry waits much longer than before", func() bool {
					requests++
					start := time.Now()
					resp := g.Get(fmt.Sprintf("/api/users/%d?fail=1", requests), "Authorization", g.authorization)
					return resp.Status == 200 && time.Since(start) > 200*time.Millisecond
				})
			},
		},
	}
	for _, test := range tests {
		t.Run(testutil.CaseName(test.next), func(t *testing.T) {
			t.Parallel()
			gateway := startBasicGateway(t)

			gateway.underLoad(test.loadPath, func() {
				nodetest.Reload(t, gateway.Node, strings.Replace(basicKeys, test.old, test.next, 1))
				test.check(gateway)
			})
		})
	}
}

// On a busy machine, a short timeout of the server would rightly fail the load. So the key gets another long value
// under load, and then the short one whose effect is checked.
func TestServerTimeoutsReloadUnderLoad(t *testing.T) {
	t.Parallel()
	startAndShorten := func(t *testing.T, key string, shortMS int) *harness.Node {
		gateway := startBasicGateway(t)
		reload := func(ms int) {
			nodetest.Reload(t, gateway.Node, strings.Replace(basicKeys, key+": 600000", fmt.Sprint(key, ": ", ms), 1))
		}

		gateway.underLoad("/api/users/1", func() { reload(500_000) })
		reload(shortMS)
		return gateway.Node
	}

	t.Run("a client that does not finish its request", func(t *testing.T) {
		t.Parallel()
		node := startAndShorten(t, "read_timeout_ms", 1000)

		_, response := nodetest.Dial(t, node, "GET /api/public/1 HTTP/1.1\r\n")

		if _, err := io.ReadAll(response); os.IsTimeout(err) {
			t.Error("the node still waits for the rest of the request")
		}
	})

	t.Run("a client that does not read a large response", func(t *testing.T) {
		t.Parallel()
		node := startAndShorten(t, "write_timeout_ms", 100)

		// The upstream sends 60 MB, which is more than the socket buffers hold.
		nodetest.Dial(t, node, "GET /api/public/1?size=60000000 HTTP/1.1\r\nHost: a\r\n\r\n")

		nodetest.WaitForLog(t, node, "response is incomplete", "write_timeout_ms")
	})
}

func TestTracingIsSwitchedByReloads(t *testing.T) {
	t.Parallel()
	g := startBasicGateway(t)
	withOtel := func(section string) string {
		const old = `{endpoint: "${COLLECTOR}", service_name: api-gateway, sample_ratio: 1}`
		return strings.Replace(basicKeys, old, section, 1)
	}

	// The log names a changed header, but not its value.
	nodetest.Reload(t, g.Node, withOtel(`{endpoint: "${COLLECTOR}", headers: {X-Key: hunter2}}`))
	if line := nodetest.WaitForLog(t, g.Node, "config changed", "otel.headers"); strings.Contains(line, "hunter2") {
		t.Errorf("the log has a secret: %s", line)
	}

	nodetest.Reload(t, g.Node, withOtel("off"))
	if got := nodetest.Received(t, g.Get("/api/public/1")).Headers["Traceparent"]; got != nil {
		t.Errorf("the upstream got the traceparent %q although tracing is off", got)
	}

	// Tracing is on again. Then a file with another endpoint is rejected, because it also changes Redis.
	nodetest.Reload(t, g.Node, withOtel(`{endpoint: "${COLLECTOR}", sample_ratio: 0, trusted_callers: [127.0.0.1]}`))
	g.Replace(withOtel(`{endpoint: "${COLLECTOR}/rejected"}`) + "redis: {min_nodes: 2}")
	if err := g.Gateway.Reload(); err == nil {
		t.Fatal("a change of Redis was accepted")
	}

	// A trusted caller's trace goes to the endpoint that is in effect.
	g.Get("/api/public/traced", "Traceparent", "00-0af7651916cd43dd8448eb211c80319c-b7ad6b7169203331-01")
	g.waitForExport("/api/public/traced")
	g.waitForExport("url.full") // only the span of the upstream call has it
	if strings.Contains(g.exports.String(), "/rejected") {
		t.Error("spans went to the endpoint of a rejected file")
	}
}

// basicGateway is a node that starts with basicKeys.
type basicGateway struct {
	*harness.Node

	t             *testing.T
	otherUpstream *harness.Upstream
	exports       testutil.Buffer // the paths and bodies of all requests to the collector
	authorization string
}

// startBasicGateway runs the node with two upstreams and a trace collector, and logs a user in.
func startBasicGateway(t *testing.T) *basicGateway {
	t.Helper()
	g := &basicGateway{t: t, otherUpstream: harness.StartUpstream(t)}
	g.logIn(harness.Secret, "api-gateway")

	collector := harness.StartUpstream(t)
	collector.Handle(func(_ http.ResponseWriter, r *http.Request) {
		fmt.Fprintln(&g.exports, r.URL.Path)
		_, _ = io.Copy(&g.exports, r.Body)
	})

	g.Node = harness.Start(t, basicKeys, "SECRET="+harness.Secret, "COLLECTOR="+collector.URL,
		"UPSTREAM="+harness.StartUpstream(t).URL, "OTHER_UPSTREAM="+g.otherUpstream.URL)
	return g
}

// logIn replaces the token that further requests send.
func (g *basicGateway) logIn(secret, issuer string) {
	claims := map[string]any{"iss": issuer, "sub": "ann", "exp": time.Now().Add(time.Hour).Unix()}
	g.authorization = "Bearer " + harness.SignToken(g.t, "HS256", secret, claims)
}

// underLoad sends requests over HTTP/1.1 and HTTP/2 before, while and after it calls do. Each must succeed.
func (g *basicGateway) underLoad(path string, do func()) {
	http1 := &http.Client{Timeout: testutil.Timeout, Transport: &http.Transport{}}
	defer http1.CloseIdleConnections()
	clients := []*http.Client{http1, nodetest.HTTP2Client(g.t, nil)}

	var stop atomic.Bool
	var running sync.WaitGroup
	defer running.Wait()
	defer stop.Store(true)

	succeeded := make([]atomic.Int64, len(clients))
	for i, client := range clients {
		req := testutil.Must(http.NewRequest("GET", g.URL(path), nil))
		req.Header.Set("Authorization", g.authorization)
		running.Go(func() {
			for !stop.Load() {
				if err := sendExpectingOK(client, req); err != nil {
					g.t.Errorf("a request has failed: %v", err)
					return
				}
				succeeded[i].Add(1)
				time.Sleep(time.Millisecond) // leaves CPU time for other tests
			}
		})
	}

	waitForRequests := func() {
		for i := range succeeded {
			want := succeeded[i].Load() + 20
			testutil.Eventually(g.t, "requests succeed", func() bool {
				return succeeded[i].Load() >= want || g.t.Failed()
			})
		}
	}
	waitForRequests()
	do()
	waitForRequests()
}

// sendExpectingOK returns an error unless the whole response arrives with status 200.
func sendExpectingOK(client *http.Client, req *http.Request) error {
	resp, err := client.Do(req)
	if err != nil {
		return err
	}
	defer resp.Body.Close()

	if resp.StatusCode != http.StatusOK {
		return fmt.Errorf("status %d", resp.StatusCode)
	}
	_, err = io.Copy(io.Discard, resp.Body)
	return err
}

// expectStatus sends a request with the user's token.
func (g *basicGateway) expectStatus(method, path string, want int) harness.Response {
	g.t.Helper()
	resp := harness.Request(g.t, method, g.URL(path), "", "Authorization", g.authorization)
	if resp.Status != want {
		g.t.Errorf("%s %s: got status %d, want %d", method, path, resp.Status, want)
	}
	return resp
}

// expectPolicy checks that the RateLimit-Policy of /api/users/* contains want.
func (g *basicGateway) expectPolicy(want string) {
	g.t.Helper()
	if got := g.expectStatus("GET", "/api/users/1", 200).Header.Get("RateLimit-Policy"); !strings.Contains(got, want) {
		g.t.Errorf("got RateLimit-Policy: %s, want it to contain %s", got, want)
	}
}

// waitForExport waits until the path or the body of a request to the collector contains part.
func (g *basicGateway) waitForExport(part string) {
	g.t.Helper()
	testutil.Eventually(g.t, "the collector gets "+part, func() bool {
		return strings.Contains(g.exports.String(), part)
	})
}
