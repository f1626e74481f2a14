package status

import (
	"flag"
	"fmt"
	"net/http"
	"os"
	"strings"
	"testing"
	"time"

	"github.com/go-api-gateway-pro/gateway/tests/harness"
	"github.com/go-api-gateway-pro/gateway/tests/harness/testkeys"
)

var duration = flag.Duration("duration", time.Minute, "how long the healthy traffic runs")

const (
	patience     = 3 * time.Minute // for anything that must happen; only a failing test waits that long
	pollInterval = 2 * time.Second
)

// waitFor waits until the status has all parts, and logs how long that has taken.
func (c *cluster) waitFor(parts ...string) {
	c.t.Helper()
	start := time.Now()

	var got string
	hasAll := func() bool {
		got = c.status(0)
		for _, part := range parts {
			if !strings.Contains(got, part) {
				return false
			}
		}
		return true
	}
	if !harness.Poll(patience, pollInterval, hasAll) {
		c.t.Fatalf("got %s\nwant %q", got, parts)
	}
	c.t.Logf("after %.0f s: %s", time.Since(start).Seconds(), got)
}

// staysOK asks all nodes in turn for d.
func (c *cluster) staysOK(d time.Duration) {
	c.t.Helper()
	start := time.Now()
	for i := 0; time.Since(start) < d; i++ {
		if got := c.status(i % len(c.nodes)); !strings.HasPrefix(got, "ok") {
			c.t.Fatalf("after %.0f s: %s", time.Since(start).Seconds(), got)
		}
		time.Sleep(pollInterval)
	}
}

// route returns a route to upstreams, which fail as the query of a request says; see package echoserver.
func route(path, more string, upstreams ...*harness.Upstream) string {
	var list []string
	for _, u := range upstreams {
		list = append(list, fmt.Sprintf("{url: %q}", u.URL))
	}
	return fmt.Sprintf("path: %s, upstreams: [%s], %s", path, strings.Join(list, ", "), more)
}

func answerAfter(d time.Duration) http.HandlerFunc {
	return func(_ http.ResponseWriter, r *http.Request) { harness.Sleep(r.Context(), d) }
}

// cutOff sends a tenth of a large body, and closes the connection.
func cutOff(w http.ResponseWriter, _ *http.Request) {
	w.Header().Set("Content-Length", "1000000")
	_, _ = w.Write(make([]byte, 100_000))
}

// Each row is a fault, and its opposite or its repair.
func TestStatusTellsWhatClientsGet(t *testing.T) {
	requireBinary(t)
	t.Parallel()
	f := func(name string, test func(*testing.T)) {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			test(t)
		})
	}

	// fails makes the only upstream of a route respond as the handler does, and then work again.
	fails := func(handler http.HandlerFunc, clients crowd, want string) func(*testing.T) {
		return func(t *testing.T) {
			t.Helper()
			upstream := harness.StartUpstream(t)
			c := startCluster(t, harness.Config{Routes: []string{route("/a", "", upstream)}})
			c.send(clients)
			c.staysOK(5 * time.Second)

			upstream.Handle(handler)
			c.waitFor("degraded", strings.Replace(want, "BACKEND", upstream.Addr, 1))
			upstream.Handle(nil)
			c.waitFor("ok: 3 nodes")
		}
	}
	impatient := crowd{path: "/a", rate: 6, patience: 5 * time.Second}
	const givingUp = "give up waiting, and hardly any is served: no answer in time from BACKEND; set timeout_ms"
	f("the backend hangs", fails(answerAfter(time.Hour), impatient, givingUp))
	f("the answer comes too late", fails(answerAfter(7*time.Second), impatient, givingUp))
	f("the body is cut off", fails(cutOff, crowd{path: "/a", rate: 6}, "with 5xx: 502 incomplete message"))

	f("an issuer has no keys", func(t *testing.T) {
		provider := harness.StartUpstream(t)
		provider.Fail("status=500")
		c := startCluster(t, harness.Config{
			JWT:    `jwks_url: "` + provider.URL + `", jwks_allow_http: true, issuer: a, audience: b`,
			Routes: []string{`path: /a, respond: {}, auth_required: true`},
		})
		c.waitFor("degraded", "a JWT issuer has no keys on 3 nodes", "returned status 500")

		keys := testkeys.JWKS(t, testkeys.JWK(t, testkeys.Private().P256.Public(), "kid", "a"))
		provider.Handle(func(w http.ResponseWriter, _ *http.Request) { _, _ = w.Write(keys) })
		c.waitFor("ok: 3 nodes")
	})

	f("clients wait in a queue", func(t *testing.T) {
		const limit = "rate_limit: {rps: 2, burst: 1, key_by: global, wait_ms: 2000}"
		c := startCluster(t, harness.Config{Routes: []string{route("/a", limit, harness.StartUpstream(t))}})
		c.send(crowd{path: "/a", rate: 3})

		var view struct {
			Routes []struct {
				MeanMS float64 `json:"mean_ms"`
			}
		}
		if !harness.Poll(patience, pollInterval, func() bool {
			c.nodes[0].AdminRequest("GET", "/cluster", "").JSON(t, &view)
			return view.Routes[0].MeanMS > 1000
		}) {
			t.Errorf("the mean is %g ms, although two of three clients wait for almost 2 s", view.Routes[0].MeanMS)
		}
	})

	// The address moves to a new server, and one node restarts. There is no quota, so only the rates are affected.
	f("two Redis servers", func(t *testing.T) {
		old := harness.StartRedis(t)
		address := harness.StartRelay(t, old.Addr)
		c := startCluster(t, harness.Config{
			Redis:  address.Addr,
			Routes: []string{`path: /a, respond: {}, rate_limit: {rps: 100, key_by: global}`},
		})
		c.staysOK(15 * time.Second)

		address.SetTarget(harness.StartRedis(t).Addr)
		c.nodes[2].Stop()
		c.nodes[2] = harness.StartProgram(t, *binary, c.nodes[2].File)
		c.waitFor("degraded", "the nodes count in 2 different Redis servers")

		old.Stop()
		c.waitFor("ok: 3 nodes")
	})

	// providers returns a cluster whose route has upstreams that take 100, 100 and 800 ms.
	providers := func(t *testing.T, weight string) *cluster {
		t.Helper()
		var upstreams []string
		for _, delay := range []string{"100", "100", "800"} {
			u := harness.StartUpstream(t)
			u.Fail("delay_ms=" + delay)
			upstreams = append(upstreams, fmt.Sprintf("{url: %q, %s}", u.URL, weight))
		}
		c := startCluster(t, harness.Config{Routes: []string{"path: /a, upstreams: [" + strings.Join(upstreams, ", ") + "]"}})
		c.send(crowd{path: "/a", rate: 20})
		return c
	}
	f("a slow provider with weights", func(t *testing.T) { providers(t, "weight: 1").staysOK(75 * time.Second) })
	f("a slow backend without weights", func(t *testing.T) { providers(t, "").waitFor("degraded", "and the others") })

	f("a reload removes the route", func(t *testing.T) {
		c := startCluster(t, harness.Config{Routes: []string{`path: /a, respond: {}`}})
		c.send(crowd{path: "/a", rate: 6})
		c.send(crowd{path: "/wp-login.php", rate: 1})
		time.Sleep(10 * time.Second)
		if got := c.status(0); strings.Contains(got, "note") {
			t.Errorf("beside a scanner: %s", got)
		}

		for _, n := range c.nodes {
			config, err := os.ReadFile(n.File)
			if err != nil {
				t.Fatal(err)
			}
			n.Replace(strings.Replace(string(config), "path: /a", "path: /b", 1))
		}
		c.waitFor("ok: 3 nodes", "requests match no route")
	})
}

// Many of these clients leave, or wait for long, but the upstreams work. They are restarted one by one halfway through.
func TestHealthyTrafficRaisesNoAlarm(t *testing.T) {
	requireBinary(t)
	t.Parallel()
	upstreams := []*harness.Upstream{harness.StartUpstream(t), harness.StartUpstream(t), harness.StartUpstream(t)}
	crowds := map[string]crowd{
		"/ordinary":   {path: "?delay_ms=10", rate: 30},
		"/download":   {path: "?size=1000000", rate: 1},
		"/long-poll":  {path: "?delay_ms=20000", rate: 1},
		"/events":     {path: "?sse=1000&every_ms=1000", rate: 1, patience: 10 * time.Second},
		"/type-ahead": {path: "?delay_ms=2000", rate: 10, patience: 800 * time.Millisecond},
		"/lookup":     {path: "?status=404&delay_ms=3000", rate: 5, patience: 2 * time.Second, leaving: 1},
		"/report":     {path: "?delay_ms=20000", rate: 3, patience: 5 * time.Second, leaving: 3},
		"/stranger":   {path: "?delay_ms=20000", rate: 5, patience: 3 * time.Second, isOne: true},
		"/unanswered": {path: "?delay_ms=60000", rate: 2, patience: 5 * time.Second},
	}

	var routes []string
	for path := range crowds {
		more := "retry: {attempts: 2}"
		if path == "/unanswered" {
			more += ", timeout_ms: unlimited"
		}
		routes = append(routes, route(path, more, upstreams...))
	}
	c := startCluster(t, harness.Config{Routes: routes})
	for path, clients := range crowds {
		clients.path = path + clients.path
		c.send(clients)
	}
	c.staysOK(max(*duration/2, time.Minute))

	for _, u := range upstreams {
		u.Stop()
		time.Sleep(3 * time.Second)
		u.Start()
		time.Sleep(7 * time.Second)
	}
	c.waitFor("ok: 3 nodes")
	c.staysOK(*duration / 2)
}
