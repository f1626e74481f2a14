// Package load tests the k6 scripts, with a stand-in for k6 that runs on Node.js.
package load

import (
	"errors"
	"net/http"
	"net/http/httptest"
	"net/http/httputil"
	"net/url"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/go-api-gateway-pro/gateway/tests/harness"
	"github.com/go-api-gateway-pro/gateway/tests/harness/testutil"
)

var (
	steadyScript  = harness.Path("tests/load.js")
	clusterScript = harness.Path("tests/load/cluster.js")
)

// noLatencyLimit is set where responses may take long, because the machine may be busy.
const noLatencyLimit = "P99_MS=600000"

// These are thresholds of the scripts, as runScript returns them.
const (
	errorRate       = "http_req_failed rate<"
	latency         = "http_req_duration p(99)<"
	dropped         = "dropped_iterations count<"
	retryAfterCheck = "checks rate=="
	mostPerUser     = "admitted{scope:user} count<="
	mostPerIP       = "admitted{scope:ip} count<="
	leastPerUser    = "admitted{scope:user} count>="
	leastPerIP      = "admitted{scope:ip} count>="
)

var missedThreshold = regexp.MustCompile(`(?m)^✗ (.*?[<>=]+)`)

// runScript returns the thresholds that the script misses, without their values, and its output. It fails the test
// unless the exit code agrees with them. Only the tests of dropped requests send more than a script may have in flight,
// so that a busy machine offers the whole load.
func runScript(t *testing.T, script, gateway string, env ...string) (missed []string, output string) {
	t.Helper()
	cmd := exec.CommandContext(t.Context(), "node", "k6stub.mjs", script)
	cmd.Env = append([]string{"PATH=" + os.Getenv("PATH"), "GATEWAY=" + gateway}, env...)
	out, err := cmd.CombinedOutput()
	for _, match := range missedThreshold.FindAllStringSubmatch(string(out), -1) {
		missed = append(missed, match[1])
	}

	want := 0
	if len(missed) > 0 {
		want = 99 // as k6
	}
	var exit *exec.ExitError
	if (err != nil && !errors.As(err, &exit)) || cmd.ProcessState.ExitCode() != want {
		t.Errorf("%s %v ended with %v, want exit code %d:\n%s", script, env, err, want, out)
	}
	return missed, string(out)
}

// fakeGateway behaves or misbehaves as its first fields say. Its limits count time in requests, not in seconds: the
// script offers three times the limit, so every third request adds a token.
type fakeGateway struct {
	status     int           // 0: 200
	failEvery  int           // every n-th request gets a 503; 0: none
	delay      time.Duration // of each response
	limit      float64       // admits this many times the limit; 0: everything
	retryAfter string

	mu       sync.Mutex
	requests int
	seen     map[bool]int // number of requests, with and without a token
	admitted map[bool]int
}

// ServeHTTP takes every request with a token for the same user.
func (g *fakeGateway) ServeHTTP(w http.ResponseWriter, r *http.Request) {
	time.Sleep(g.delay)
	w.Header().Set("Location", "/elsewhere") // for redirects
	w.Header().Set("Retry-After", g.retryAfter)
	w.WriteHeader(g.respond(r.Header.Get("Authorization") != ""))
}

// respond counts a request of a user, or of an anonymous client, and returns its status.
func (g *fakeGateway) respond(user bool) int {
	g.mu.Lock()
	defer g.mu.Unlock()
	g.requests++
	g.seen[user]++
	if g.failEvery > 0 && g.requests%g.failEvery == 0 {
		return http.StatusServiceUnavailable
	}
	if g.limit > 0 {
		burst := map[bool]float64{true: 30, false: 50}[user] // USER_BURST and IP_BURST
		if float64(g.admitted[user]+1) > g.limit*(burst+float64(g.seen[user])/3) {
			return http.StatusTooManyRequests
		}
		g.admitted[user]++
	}
	return max(g.status, http.StatusOK)
}

// Each threshold of the k6 scripts passes if the gateway behaves, and fails if it does not. The scripts allow 1 % of
// errors, and from 95 to 102 % of a limit (see tests/load/scenarios.json).
func TestThresholdsFailOnlyIfTheGatewayMisbehaves(t *testing.T) {
	t.Parallel()
	harness.Require(t, "k6 scripts", "node")

	// steadyScript offers SHARE times 1,000 requests a second, so a short run has 150; with the profile throughput, it
	// sends at full speed instead. clusterScript offers three times each rate: 150 requests of a user, who may send 30
	// + 50, and 300 of an address, which may send 50 + 100.
	short := []string{"DURATION=300ms", "SHARE=0.5", noLatencyLimit}
	throughput := append([]string{"PROFILE=throughput"}, short...)
	flood := []string{"SECONDS=1", "USER_RPS=50", "USER_BURST=30", "IP_RPS=100", "IP_BURST=50"}

	tests := []struct {
		name       string
		script     string
		env        []string
		gateway    *fakeGateway
		wantMissed []string // at least these thresholds; empty: none at all
	}{
		{
			name:    "all is well",
			script:  steadyScript,
			env:     short,
			gateway: &fakeGateway{},
		},
		{
			name:       "2 % errors",
			script:     steadyScript,
			env:        short,
			gateway:    &fakeGateway{failEvery: 50},
			wantMissed: []string{errorRate},
		},
		{
			name:       "redirects",
			script:     steadyScript,
			env:        short,
			gateway:    &fakeGateway{status: http.StatusFound},
			wantMissed: []string{errorRate},
		},
		{
			name:       "refusals",
			script:     steadyScript,
			env:        short,
			gateway:    &fakeGateway{status: http.StatusTooManyRequests},
			wantMissed: []string{errorRate},
		},
		{
			name:       "slow responses",
			script:     steadyScript,
			env:        []string{"DURATION=300ms", "SHARE=0.1", "P99_MS=20"},
			gateway:    &fakeGateway{delay: 60 * time.Millisecond},
			wantMissed: []string{latency},
		},
		{
			// 5,000 requests are due within 5 ms, and 400 can be in flight (maxVUs is 200 for each route).
			name:       "more load than k6 can offer",
			script:     steadyScript,
			env:        []string{"DURATION=5ms", "SHARE=1000", noLatencyLimit},
			gateway:    &fakeGateway{},
			wantMissed: []string{dropped},
		},
		{
			name:    "throughput",
			script:  steadyScript,
			env:     throughput,
			gateway: &fakeGateway{},
		},
		{
			name:       "throughput with errors",
			script:     steadyScript,
			env:        throughput,
			gateway:    &fakeGateway{failEvery: 1},
			wantMissed: []string{errorRate},
		},
		{
			name:       "throughput with slow responses",
			script:     steadyScript,
			env:        []string{"PROFILE=throughput", "DURATION=300ms", "P99_MS=20"},
			gateway:    &fakeGateway{delay: 60 * time.Millisecond},
			wantMissed: []string{latency},
		},
		{
			// The script also checks that each 429 has a number in Retry-After.
			name:    "exactly the limit",
			script:  clusterScript,
			env:     flood,
			gateway: &fakeGateway{limit: 1, retryAfter: "1"},
		},
		{
			name:       "no limit",
			script:     clusterScript,
			env:        flood,
			gateway:    &fakeGateway{},
			wantMissed: []string{mostPerUser, mostPerIP},
		},
		{
			name:       "10 % too many",
			script:     clusterScript,
			env:        flood,
			gateway:    &fakeGateway{limit: 1.1, retryAfter: "1"},
			wantMissed: []string{mostPerUser, mostPerIP},
		},
		{
			name:       "20 % too few",
			script:     clusterScript,
			env:        flood,
			gateway:    &fakeGateway{limit: 0.8, retryAfter: "1"},
			wantMissed: []string{leastPerUser, leastPerIP},
		},
		{
			name:       "2 % errors",
			script:     clusterScript,
			env:        flood,
			gateway:    &fakeGateway{limit: 1, retryAfter: "1", failEvery: 50},
			wantMissed: []string{errorRate},
		},
		{
			name:       "no Retry-After",
			script:     clusterScript,
			env:        flood,
			gateway:    &fakeGateway{limit: 1},
			wantMissed: []string{retryAfterCheck},
		},
		{
			name:       "Retry-After is not a number",
			script:     clusterScript,
			env:        flood,
			gateway:    &fakeGateway{limit: 1, retryAfter: "soon"},
			wantMissed: []string{retryAfterCheck},
		},
		{
			// 6,000 requests are due within 10 ms, and 1,000 can be in flight (maxVUs is 500 for each limit).
			name:       "more load than k6 can offer",
			script:     clusterScript,
			env:        []string{"SECONDS=0.01", "USER_RPS=100000", "IP_RPS=100000"},
			gateway:    &fakeGateway{},
			wantMissed: []string{dropped},
		},
	}

	// The scripts mostly wait, and t.Parallel would run only one per core.
	var running sync.WaitGroup
	defer running.Wait()
	permits := make(chan struct{}, 4) // more scripts would only wait for the processor

	for _, test := range tests {
		running.Go(func() {
			t.Run(testutil.CaseName(filepath.Base(test.script), test.name), func(t *testing.T) {
				permits <- struct{}{}
				defer func() { <-permits }()

				test.gateway.seen = map[bool]int{}
				test.gateway.admitted = map[bool]int{}
				server := httptest.NewServer(test.gateway)
				defer server.Close()

				missed, output := runScript(t, test.script, server.URL, test.env...)

				if len(test.wantMissed) == 0 && len(missed) > 0 {
					t.Errorf("missed %q, want none\n%s", missed, output)
				}
				for _, want := range test.wantMissed {
					if !slices.Contains(missed, want) {
						t.Errorf("missed %q, want %q among them\n%s", missed, want, output)
					}
				}
			})
		})
	}
}

func TestUnknownProfileIsAnError(t *testing.T) {
	t.Parallel()
	harness.Require(t, "k6 scripts", "node")

	cmd := exec.CommandContext(t.Context(), "node", "k6stub.mjs", steadyScript)
	cmd.Env = []string{"PATH=" + os.Getenv("PATH"), "PROFILE=fast"}
	output, err := cmd.CombinedOutput()

	const want = "PROFILE: must be steady or throughput, got fast"
	if err == nil || !strings.Contains(string(output), want) {
		t.Errorf("got %v and this output, want a failure with %q:\n%s", err, want, output)
	}
}

// balance starts a load balancer and returns its URL. It sends the requests for each path to the nodes in turn, so the
// order in which two scenarios send their requests does not change how many each node gets.
func balance(t *testing.T, nodes []*harness.Node) string {
	t.Helper()
	var mu sync.Mutex
	requests := map[string]int{} // by path

	server := httptest.NewServer(&httputil.ReverseProxy{
		Transport: testutil.Client.Transport,
		Rewrite: func(r *httputil.ProxyRequest) {
			mu.Lock()
			defer mu.Unlock()
			path := r.In.URL.Path
			requests[path]++
			r.SetURL(&url.URL{Scheme: "http", Host: nodes[requests[path]%len(nodes)].Addr})
		},
	})
	t.Cleanup(server.Close)
	return server.URL
}

// longTimeouts changes config.yaml so that a busy machine causes no errors.
var longTimeouts = strings.NewReplacer(
	"\nlog:", "\nredis: {timeout_ms: 1000}\nlog:",
	"\n    timeout_ms: 5000", "\n    timeout_ms: 600000",
	"\n    timeout_ms: 3000", "\n    timeout_ms: 600000\n    retry: {attempts: 5}",
)

// The steady script passes against three real nodes with config.yaml. It signs its tokens with that file's default
// secret.
func TestSteadyLoadPassesOnTheShippedConfig(t *testing.T) {
	t.Parallel()
	harness.Require(t, "k6 scripts", "node")

	config := longTimeouts.Replace(string(testutil.Must(os.ReadFile(harness.Path("config.yaml")))))
	redis := harness.StartRedis(t)
	upstream := harness.StartUpstream(t)
	var nodes []*harness.Node
	join := "" // the first node has nobody to join
	for range 3 {
		nodes = append(nodes, harness.Start(t, config,
			"GATEWAY_HOST=127.0.0.1", "PORT=0", "ADMIN_PORT=0", "DRAIN_DELAY_MS=0",
			"REDIS_ADDR="+redis.Addr,
			"CLUSTER_BIND=127.0.0.1:0", "CLUSTER_JOIN="+join,
			"USERS_UPSTREAM="+upstream.URL, "PUBLIC_UPSTREAM="+upstream.URL,
		))
		join = nodes[0].Cluster().Own().Address
	}
	harness.WaitForMembers(t, nodes)
	gateway := balance(t, nodes)

	env := []string{"DURATION=300ms", "SHARE=0.1", noLatencyLimit} // 30 requests, far below the smallest burst, 150
	if missed, output := runScript(t, steadyScript, gateway, env...); len(missed) > 0 {
		t.Errorf("missed %q, want none:\n%s", missed, output)
	}

	// The script notices if the gateway rejects its tokens.
	missed, output := runScript(t, steadyScript, gateway, append(env, "JWT_SECRET=another")...)
	if want := []string{errorRate}; !slices.Equal(missed, want) {
		t.Errorf("with another secret: missed %q, want %q:\n%s", missed, want, output)
	}
}

// The script sends 30 requests to each of two limits of 21 that do not refill, so each of three nodes gets 10. Nodes
// that share the limit admit 7 each, and the script passes. Nodes that do not share it admit all, and the script fails.
//
// The nodes have no Redis, and divide the limit among them instead. A busy machine can exceed even the longest
// redis.timeout_ms, and the count would then not be exact. TestRateLimitIsSharedByCluster covers sharing through Redis.
func TestClusterLoadFindsNodesThatDoNotShareLimits(t *testing.T) {
	t.Parallel()
	harness.Require(t, "k6 scripts", "node")

	// The script sends three times the rate, and expects the 21 of the routes: a burst of 11, and 10 a second for 1 s.
	// The retries of the routes are only for a busy machine.
	env := []string{
		"JWT_SECRET=" + harness.Secret,
		"SECONDS=1",
		"USER_RPS=10", "USER_BURST=11",
		"IP_RPS=10", "IP_BURST=11",
	}
	config := harness.Config{Upstream: harness.StartUpstream(t).URL, Sections: `
routes:
  - path: "/api/users/*"
    upstream: "${UPSTREAM}"
    auth_required: true
    rate_limit: [{rate: 1, per: day, burst: 21, key_by: user, strict: true}]
    retry: {attempts: 5}
  - path: "/api/public/*"
    upstream: "${UPSTREAM}"
    rate_limit: [{rate: 1, per: day, burst: 21, key_by: ip, strict: true}]
    retry: {attempts: 5}
`}

	var alone []*harness.Node
	for range 3 {
		alone = append(alone, harness.Start(t, config.YAML()))
	}
	missed, output := runScript(t, clusterScript, balance(t, alone), env...)
	if !slices.Contains(missed, mostPerUser) || !slices.Contains(missed, mostPerIP) {
		t.Errorf("nodes that do not share limits: missed %q, want both upper bounds:\n%s", missed, output)
	}

	// With min_nodes, a node keeps to its third even if its peers are too busy to answer its probes.
	sharing := harness.StartClusterWith(t, 3, config, func(config harness.Config) *harness.Node {
		return harness.Start(t, config.YAML(), "MIN_NODES=3")
	})
	missed, output = runScript(t, clusterScript, balance(t, sharing), env...)
	if len(missed) > 0 {
		t.Errorf("nodes that share limits: missed %q, want none:\n%s", missed, output)
	}
}
