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

// waitFor waits until the status of the first node has all parts, and logs how long that has taken. It ends the test
// if that does not happen within three minutes.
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

// staysOK asks all nodes in turn for d, and ends the test if one reports a problem.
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

// answerAfter returns a handler that responds after d, unless the client has left.
func answerAfter(d time.Duration) http.HandlerFunc {
	return func(_ http.ResponseWriter, r *http.Request) { harness.Sleep(r.Context(), d) }
}

// cutOff sends a tenth of a large body, and closes the connection.
func cutOff(w http.ResponseWriter, _ *http.Request) {
	w.Header().Set("Content-Length", "1000000")
	_, _ = w.Write(make([]byte, 100_000))
}

// The status names an upstream that fails its clients, and is ok again when the upstream works.
//
// Clients count as giving up if they leave after 1.5 s or more (minPatience). They are reported after 30 s, if at least
// ten a minute do so. Here they leave after 5 s, long before the default timeout_ms of 2 minutes would give them a 504.
func TestStatusTellsWhatClientsGet(t *testing.T) {
	requireBinary(t)
	t.Parallel()

	const givingUp = "give up waiting, and hardly any is served: no answer in time from BACKEND; set timeout_ms"
	// Six requests a second are two for each node, and far more than ten a minute.
	tests := []struct {
		name    string
		fault   http.HandlerFunc
		clients crowd
		want    string // BACKEND stands for the address of the upstream
	}{
		{
			name:    "the backend hangs",
			fault:   answerAfter(time.Hour),
			clients: crowd{path: "/a", rate: 6, patience: 5 * time.Second},
			want:    givingUp,
		},
		{
			name:    "the answer comes too late",
			fault:   answerAfter(7 * time.Second), // 2 s after the client has left
			clients: crowd{path: "/a", rate: 6, patience: 5 * time.Second},
			want:    givingUp,
		},
		{
			// The client already has a 200, but the gateway counts the request as a 502.
			name:    "the body is cut off",
			fault:   cutOff,
			clients: crowd{path: "/a", rate: 6},
			want:    "with 5xx: 502 incomplete message",
		},
	}
	for _, test := range tests {
		t.Run(test.name, func(t *testing.T) {
			t.Parallel()
			upstream := harness.StartUpstream(t)
			c := startCluster(t, harness.Config{Upstream: upstream.URL, Sections: `
routes:
  - path: /a
    upstreams:
      - url: ${UPSTREAM}
`})
			c.send(test.clients)
			c.staysOK(5 * time.Second) // any short time: the traffic alone is no problem

			upstream.Handle(test.fault)
			c.waitFor("degraded", strings.Replace(test.want, "BACKEND", upstream.Addr, 1))

			upstream.Handle(nil) // it works again
			c.waitFor("ok: 3 nodes")
		})
	}
}

// Nodes that cannot load the keys of a JWT issuer are degraded even without requests. They recover without a restart.
func TestIssuerWithoutKeysDegradesTheStatus(t *testing.T) {
	requireBinary(t)
	t.Parallel()
	provider := harness.StartUpstream(t)
	provider.Fail("status=500")

	c := startCluster(t, harness.Config{
		JWT: `jwks_url: "` + provider.URL + `", jwks_allow_http: true, issuer: a, audience: b`,
		Sections: `
routes:
  - path: /a
    respond: {}
    auth_required: true
`,
	})
	c.waitFor("degraded", "a jwks_url has given no keys to 3 nodes", "returned status 500")

	// The provider recovers. Any valid key will do.
	keys := testkeys.JWKS(t, testkeys.JWK(t, testkeys.Private().P256.Public(), "kid", "a"))
	provider.Handle(func(w http.ResponseWriter, _ *http.Request) { _, _ = w.Write(keys) })
	c.waitFor("ok: 3 nodes")
}

// The upstream is fast, but clients wait in the queue of a rate limit. A mean without that time would look healthy.
func TestMeanLatencyIncludesTheQueue(t *testing.T) {
	requireBinary(t)
	t.Parallel()
	c := startCluster(t, harness.Config{Upstream: harness.StartUpstream(t).URL, Sections: `
routes:
  - path: /a
    upstreams:
      - url: ${UPSTREAM}
    rate_limit: {rps: 2, burst: 1, key_by: global, wait_ms: 2000}
`})

	c.send(crowd{path: "/a", rate: 3}) // one more a second than the limit, so the queue fills up

	var view struct {
		Routes []struct {
			MeanMS float64 `json:"mean_ms"`
		}
	}
	isAboveOneSecond := func() bool {
		c.nodes[0].AdminRequest("GET", "/cluster", "").JSON(t, &view)
		return view.Routes[0].MeanMS > 1000 // about 1,300: two of three wait almost 2 s, and one is rejected at once
	}
	if !harness.Poll(patience, pollInterval, isAboveOneSecond) {
		t.Errorf("the mean is %g ms, although two of three clients wait for almost 2 s", view.Routes[0].MeanMS)
	}
}

// Nodes that count in different Redis servers each allow the whole rate. There is no quota, so only rates are affected.
func TestTwoRedisServersDegradeTheStatus(t *testing.T) {
	requireBinary(t)
	t.Parallel()
	old := harness.StartRedis(t)
	address := harness.StartRelay(t, old.Addr)
	c := startCluster(t, harness.Config{Redis: address.Addr, Sections: `
routes:
  - path: /a
    respond: {}
    rate_limit: {rps: 100, key_by: global}
`})

	// Nodes tell servers apart by the last two values of a nonce in Redis, which changes every 5 s (nonceTTL). So 15 s
	// are enough for a false alarm to show.
	c.staysOK(15 * time.Second)

	// The address moves to a new server. One node restarts, while the others keep their connections to the old one.
	address.SetTarget(harness.StartRedis(t).Addr)
	c.nodes[2].Stop()
	c.nodes[2] = harness.StartProgram(t, *binary, c.nodes[2].File)
	c.waitFor("degraded", "the nodes count in 2 different Redis servers")

	old.Stop() // now the other two nodes connect again, and reach the new server
	c.waitFor("ok: 3 nodes")
}

// startDelayedUpstream returns the URL of an upstream that takes so many milliseconds for each response.
func startDelayedUpstream(t *testing.T, delayMS int) string {
	t.Helper()
	upstream := harness.StartUpstream(t)
	upstream.Fail(fmt.Sprint("delay_ms=", delayMS))
	return upstream.URL
}

// Upstreams with weights may be different providers, so one that is slower than the others is no fault. Without
// the weights, the third would count as slow: it takes more than 4 times as long as the others (slowFactor).
func TestSlowUpstreamWithWeightsRaisesNoAlarm(t *testing.T) {
	requireBinary(t)
	t.Parallel()
	c := startCluster(t, harness.Config{Sections: `
routes:
  - path: /a
    upstreams:
      - {url: "` + startDelayedUpstream(t, 100) + `", weight: 1}
      - {url: "` + startDelayedUpstream(t, 100) + `", weight: 1}
      - {url: "` + startDelayedUpstream(t, 800) + `", weight: 1}
`})

	c.send(crowd{path: "/a", rate: 20}) // arbitrary: each node has steady traffic to each upstream

	c.staysOK(75 * time.Second) // more than twice slowAfter, the 30 s after which a slow backend is reported
}

// Upstreams without weights are replicas, so the status names one that is much slower than the others. That means
// at least 4 times as slow (slowFactor) as two others (minOthers), for 30 s (slowAfter).
func TestSlowUpstreamWithoutWeightsDegradesTheStatus(t *testing.T) {
	requireBinary(t)
	t.Parallel()
	c := startCluster(t, harness.Config{Sections: `
routes:
  - path: /a
    upstreams:
      - url: ` + startDelayedUpstream(t, 100) + `
      - url: ` + startDelayedUpstream(t, 100) + `
      - url: ` + startDelayedUpstream(t, 800) + `
`})

	c.send(crowd{path: "/a", rate: 20}) // arbitrary: each node has steady traffic to each upstream

	c.waitFor("degraded", "and the others") // as in "takes 800 ms, and the others 100 ms"
}

// The status gets a note, but stays ok, if at least five requests and more than half of all match no route.
func TestReloadThatRemovesABusyRouteGetsANote(t *testing.T) {
	requireBinary(t)
	t.Parallel()
	c := startCluster(t, harness.Config{Sections: `
routes:
  - path: /a
    respond: {}
`})

	// A scanner's requests match no route either. In 10 s there are more than five, but they are only one in seven.
	c.send(crowd{path: "/a", rate: 6})
	c.send(crowd{path: "/wp-login.php", rate: 1})
	time.Sleep(10 * time.Second)
	if got := c.status(0); strings.Contains(got, "match no route") {
		t.Errorf("beside a scanner: got %s, want no note about it", got)
	}

	// A reload renames the route, so now no request matches.
	for _, node := range c.nodes {
		config, err := os.ReadFile(node.File)
		if err != nil {
			t.Fatal(err)
		}
		node.Replace(strings.Replace(string(config), "path: /a", "path: /b", 1))
	}
	c.waitFor("ok: 3 nodes", "requests match no route")
}

// Many of these clients leave, or wait for long, but the upstreams work. They are restarted one by one halfway through.
//
// A route is degraded if, for 30 s, nine clients give up for each one that gets an answer. Only those count that leave
// after 1.5 s or more (minPatience), before their response begins.
func TestHealthyTrafficRaisesNoAlarm(t *testing.T) {
	requireBinary(t)
	t.Parallel()
	upstreams := []*harness.Upstream{harness.StartUpstream(t), harness.StartUpstream(t), harness.StartUpstream(t)}

	// Each crowd has a route of its own. The query tells the upstreams how to respond; see package echoserver. The
	// rates are arbitrary. Nobody leaves in the first three crowds.
	crowds := []crowd{
		{path: "/ordinary?delay_ms=10", rate: 30},
		{path: "/download?size=1000000", rate: 1},
		{path: "/long-poll?delay_ms=20000", rate: 1},
		// These clients leave a stream that has begun.
		{path: "/events?sse=1000&every_ms=1000", rate: 1, patience: 10 * time.Second},
		// All leave, but before 1.5 s.
		{path: "/type-ahead?delay_ms=2000", rate: 10, patience: 800 * time.Millisecond},
		// One in ten gives up. The others get the upstream's 404, which counts as an answer.
		{path: "/lookup?status=404&delay_ms=3000", rate: 5, patience: 2 * time.Second, leaving: 1},
		// Three in ten give up, and for the first 20 s nobody has an answer yet.
		{path: "/report?delay_ms=20000", rate: 3, patience: 5 * time.Second, leaving: 3},
		// All give up, but one caller who does so several times in a row counts once.
		{path: "/stranger?delay_ms=20000", rate: 5, patience: 3 * time.Second, isOne: true},
		// All leave, which is expected on a route without a timeout.
		{path: "/unanswered?delay_ms=60000", rate: 2, patience: 5 * time.Second},
	}
	// The retries let a request go on to another upstream during the restarts.
	routes := "routes:"
	for _, clients := range crowds {
		path, _, _ := strings.Cut(clients.path, "?")
		routes += `
  - path: ` + path + `
    upstreams:
      - url: ` + upstreams[0].URL + `
      - url: ` + upstreams[1].URL + `
      - url: ` + upstreams[2].URL + `
    retry: {attempts: 2}`
		if path == "/unanswered" {
			routes += `
    timeout_ms: unlimited`
		}
	}
	c := startCluster(t, harness.Config{Sections: routes})

	for _, clients := range crowds {
		c.send(clients)
	}
	c.staysOK(max(*duration/2, time.Minute)) // at least twice the 30 s that an alarm takes

	// Each is down for 3 s, and has 7 s before the next one stops; both are arbitrary. The status may be degraded
	// meanwhile, but must then become ok and stay so.
	for _, upstream := range upstreams {
		upstream.Stop()
		time.Sleep(3 * time.Second)
		upstream.Start()
		time.Sleep(7 * time.Second)
	}
	c.waitFor("ok: 3 nodes")
	c.staysOK(*duration / 2)
}
