package harness

import (
	"context"
	"fmt"
	"net/http"
	"net/http/httptest"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"github.com/go-api-gateway-pro/gateway/internal/echoserver"
	"github.com/go-api-gateway-pro/gateway/tests/harness/testutil"
)

func TestSamplesAreSummedByNameAndLabels(t *testing.T) {
	samples := ParseMetrics(`# HELP x Some {text} 1
x{route="/a b/*",status="2xx"} 3
x{route="/c",status="2xx"} 4
x{route="/c",status="5xx"} 1e2
plain 7
h_bucket{le="0.1"} 8
h_bucket{le="+Inf"} 10
h_count 10
`)

	f := func(want float64, name string, labels ...string) {
		t.Helper()
		t.Run(testutil.CaseName(name, labels), func(t *testing.T) {
			if got := samples.Sum(name, labels...); got != want {
				t.Errorf("%s%v: got %v, want %v", name, labels, got, want)
			}
		})
	}

	f(107, "x") // 3 + 4 + 1e2
	f(7, "x", `status="2xx"`)
	f(3, "x", `status="2xx"`, `route="/a b/*"`)
	f(0, "x", `status="3xx"`)
	f(7, "plain")

	if !samples.Has("plain") || samples.Has("y") {
		t.Errorf("got plain %t, y %t; want true, false", samples.Has("plain"), samples.Has("y"))
	}

	// Of the 10 observations of the histogram h, 8 are at most 0.1.
	if above, all := samples.Above("h", "0.1"); above != 2 || all != 10 {
		t.Errorf("got %v of %v above 0.1, want 2 of 10", above, all)
	}
}

func TestLoadRecordsEveryOutcome(t *testing.T) {
	upstream := echoserver.New("up")
	server := httptest.NewServer(upstream)
	defer server.Close()

	got := Load{
		URLs: []string{
			server.URL + "/a",
			server.URL + "/b?status=503",
			server.URL + "/c?reset=1",
			server.URL + "/d?delay_ms=50",
		},
		Count: 40,
		Rate:  400,
	}.Run(t.Context())

	// Each URL gets 10 requests. The first and the last respond with 200, and a reset counts as status 0.
	if len(got) != 40 || got.Count(http.StatusOK) != 20 || got.Count(503) != 10 || got.Count(0) != 10 {
		t.Errorf("got %d outcomes, %d of 200, %d of 503, %d without response; want 40, 20, 10, 10",
			len(got), got.Count(200), got.Count(503), got.Count(0))
	}
	if n := len(got.Failed()); n != 20 { // the 503s and the resets
		t.Errorf("got %d failed, want 20", n)
	}
	if s := got.Slowest(); s.Took < 50*time.Millisecond { // the delay of /d
		t.Errorf("the slowest took %s, want at least 50ms: %+v", s.Took, s)
	}
	// If the first request starts late, the run is shorter by as much. The 2.5 ms below 97.5 are slack.
	if took := got[0].Late + got.Duration(); took < 95*time.Millisecond { // 39 gaps of 2.5 ms are 97.5 ms
		t.Errorf("40 requests at 400 a second took %s, want about 100ms", took)
	}
}

func TestLoadPreparesRequestsAndChecksResponses(t *testing.T) {
	upstream := httptest.NewServer(echoserver.New("up"))
	defer upstream.Close()

	var own atomic.Int32
	// Each request gets an ID, which the upstream echoes. Neither new connections nor random gaps may mix them up.
	got := Load{
		URLs:           []string{upstream.URL + "/a"},
		Count:          20,
		Rate:           1000,
		NewConnections: true,
		RandomGaps:     true,
		Prepare:        func(i int, req *http.Request) { req.Header.Set("X-Request-Id", fmt.Sprintf("id-%d", i)) },
		OnResponse: func(i int, _ *http.Response, body string) {
			if strings.Contains(body, fmt.Sprintf(`"id-%d"`, i)) {
				own.Add(1)
			}
		},
	}.Run(t.Context())

	if len(got) != 20 || own.Load() != 20 {
		t.Errorf("got %d results and %d responses to the request that was sent, want 20", len(got), own.Load())
	}
}

func TestLoadWithFailoverUsesNextURL(t *testing.T) {
	upstream := httptest.NewServer(echoserver.New("up"))
	defer upstream.Close()
	closed := "http://" + testutil.Loopback(testutil.Ports(t, 1)[0])
	load := Load{URLs: []string{closed, upstream.URL}, Count: 10, Rate: 1000}

	if got := load.Run(t.Context()); got.Count(200) != 5 { // every other request goes to the closed port
		t.Errorf("%d of 10 requests succeeded without failover, want 5", got.Count(200))
	}

	load.Failover = true
	if got := load.Run(t.Context()); got.Count(200) != 10 {
		t.Errorf("%d of 10 requests succeeded with failover, want all", got.Count(200))
	}
}

// A load that could not be sent at its rate must show that.
func TestLoadRecordsLateRequests(t *testing.T) {
	upstream := httptest.NewServer(echoserver.New("up"))
	defer upstream.Close()

	// The third request is due after 2 ms, but waits 100 ms for the other two. Of those 98 ms, 8 are slack.
	got := Load{URLs: []string{upstream.URL + "?delay_ms=50"}, Count: 3, Rate: 1000, MaxInFlight: 1}.Run(t.Context())
	if late := got[2].Late; late < 90*time.Millisecond {
		t.Errorf("the third request was %s late, want at least 90ms: two others took 50ms each", late)
	}
}

func TestLoadWithoutCountEndsWithContext(t *testing.T) {
	upstream := echoserver.New("up")
	server := httptest.NewServer(upstream)
	defer server.Close()

	ctx, cancel := context.WithCancel(t.Context())
	go func() {
		defer cancel()
		testutil.Eventually(t, "some requests", func() bool { return upstream.Count() > 5 })
	}()

	got := Load{URLs: []string{server.URL}, Rate: 1000}.Run(ctx)
	// Requests in flight at the end still finish, so each one that the upstream has seen is a 200.
	if len(got) != upstream.Count() || got.Count(200) != len(got) {
		t.Errorf("got %d results, %d with status 200; want %d", len(got), got.Count(200), upstream.Count())
	}
}
