//go:build linux

package benchenv

import (
	"context"
	"fmt"
	"net/http"
	"net/http/httptest"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"
)

// startServer returns the address of a server and the number of its requests.
func startServer(t *testing.T, handler http.HandlerFunc) (addr string, count *atomic.Int64) {
	t.Helper()
	count = new(atomic.Int64)
	server := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		count.Add(1)
		handler(w, r)
	}))
	t.Cleanup(server.Close)
	return strings.TrimPrefix(server.URL, "http://"), count
}

// getRoot is a [Load.Request] that sends the same request to every server.
func getRoot(int) []byte { return []byte("GET / HTTP/1.1\r\nHost: a\r\n\r\n") }

func TestLoadSendsAllRequestsToTheirServers(t *testing.T) {
	t.Parallel()
	f := func(name string, rate float64) {
		t.Helper()
		t.Run(name, func(t *testing.T) {
			large := strings.Repeat("x", 20_000) // arrives in several reads, as the buffer begins with 4 KiB
			firstAddr, firstCount := startServer(t, func(w http.ResponseWriter, r *http.Request) {
				if r.URL.Path != "/0" {
					t.Errorf("the first server got a request for %s, want /0", r.URL.Path)
				}
				w.Header().Set("Content-Length", "20000")
				_, _ = w.Write([]byte(large))
			})
			secondAddr, secondCount := startServer(t, func(http.ResponseWriter, *http.Request) {})

			got := Load{
				Addrs:    []string{firstAddr, secondAddr},
				Requests: 300,
				Rate:     rate,
				// The path is the index of the server, so the first one can tell if it gets the other's request.
				Request: func(server int) []byte {
					return fmt.Appendf(nil, "GET /%d HTTP/1.1\r\nHost: a\r\n\r\n", server)
				},
			}.Run(t)

			first, second := firstCount.Load(), secondCount.Load()
			if first+second != 300 || first == 0 || second == 0 {
				t.Errorf("the servers got %d and %d requests, want 300 in all and some for each", first, second)
			}
			if got.Requests != 300 {
				t.Errorf("got %d responses, want 300", got.Requests)
			}
			// The first request is due at once, which makes 300 requests 0.3 % too fast. The rest of the 2 % is slack.
			// There is no lower bound, because a busy machine may be slower.
			if rate > 0 && got.PerSecond > 1.02*rate {
				t.Errorf("got %.0f requests per second, want at most 2 %% more than %.0f", got.PerSecond, rate)
			}
		})
	}
	f("as fast as possible", 0)
	f("5,000 per second", 5000)
}

func TestLoadEndsAfterItsDuration(t *testing.T) {
	t.Parallel()
	addr, _ := startServer(t, func(http.ResponseWriter, *http.Request) {})

	got := Load{Addrs: []string{addr}, Duration: 100 * time.Millisecond, Rate: 1000, Request: getRoot}.Run(t)

	want := 100 // 1,000 a second for 100 ms
	if got.Requests != want {
		t.Errorf("got %d requests, want %d", got.Requests, want)
	}
}

// Leaving out the time before a request is sent would hide that the server stalled.
func TestLatencyIncludesTheWaitForAConnection(t *testing.T) {
	t.Parallel()

	// The server responds to nothing until 200 ms after the first request.
	const stall = 200 * time.Millisecond
	var first sync.Once
	release := make(chan struct{})
	addr, _ := startServer(t, func(http.ResponseWriter, *http.Request) {
		first.Do(func() { time.AfterFunc(stall, func() { close(release) }) })
		<-release
	})

	// All requests are due at once. Half of them find none of the 64 connections free, and are sent only after the
	// stall. Measured from then, they would take almost no time, and so would the median.
	got := Load{Addrs: []string{addr}, Requests: 2 * connections, Rate: 1e6, Request: getRoot}.Run(t)

	// The median should be the whole stall. Half of it is slack, and still far from no time.
	if got.P50 < stall/2 {
		t.Errorf("half of the requests took at most %s although all had to wait for %s", got.P50, stall)
	}
}

func TestLoadFailsAtAnErrorStatus(t *testing.T) {
	t.Parallel()
	addr, _ := startServer(t, func(w http.ResponseWriter, _ *http.Request) {
		w.WriteHeader(http.StatusTooManyRequests)
	})

	_, err := Load{Addrs: []string{addr}, Requests: 10, Request: getRoot}.run(t.Context())

	if err == nil || !strings.Contains(err.Error(), "429") {
		t.Errorf("got %v, want an error with the status 429", err)
	}
}

func TestLoadEndsWithItsContext(t *testing.T) {
	t.Parallel()
	addr, _ := startServer(t, func(http.ResponseWriter, *http.Request) {})
	ctx, stop := context.WithCancel(t.Context())
	stop()

	endless := Load{Addrs: []string{addr}, Request: getRoot}
	_, err := endless.run(ctx)

	if err == nil {
		t.Error("got no error from a load whose context is canceled")
	}
}

func TestResponseIsCompleteOnlyWithItsLastByte(t *testing.T) {
	t.Parallel()
	const response = "HTTP/1.1 200 OK\r\nServer: a\r\nContent-Length: 5\r\n\r\nhello"

	for length := range len(response) {
		part := response[:length]
		if complete, err := isComplete([]byte(part)); complete || err != nil {
			t.Errorf("isComplete(%q) = %t, %v, want false and no error", part, complete, err)
		}
	}

	if complete, err := isComplete([]byte(response)); !complete || err != nil {
		t.Errorf("isComplete(%q) = %t, %v, want true and no error", response, complete, err)
	}
}

// The load generator understands only a 200 whose body is as long as its Content-Length.
func TestUnexpectedResponseIsAnError(t *testing.T) {
	t.Parallel()
	f := func(name, response string) {
		t.Helper()
		if _, err := isComplete([]byte(response)); err == nil {
			t.Errorf("%s: got no error for %q", name, response)
		}
	}
	f("not a 200", "HTTP/1.1 503 Sorry\r\nContent-Length: 0\r\n\r\n")
	f("no Content-Length", "HTTP/1.1 200 OK\r\n\r\n")
	f("a byte too many", "HTTP/1.1 200 OK\r\nServer: a\r\nContent-Length: 5\r\n\r\nhello!")
}

func TestLatencyHasRateAndPercentiles(t *testing.T) {
	t.Parallel()
	var took []time.Duration // 1000 ms, 999 ms, ..., 1 ms
	for i := range 1000 {
		took = append(took, time.Duration(1000-i)*time.Millisecond)
	}

	got := latencyOf(took, 2*time.Second)

	want := Latency{
		Requests:  1000,
		PerSecond: 500, // 1,000 in 2 s
		P50:       500 * time.Millisecond,
		P99:       990 * time.Millisecond,
		Max:       time.Second,
	}
	if got != want {
		t.Errorf("got %+v, want %+v", got, want)
	}
}

func TestLatencyWithoutRequestsIsZero(t *testing.T) {
	t.Parallel()
	if got := latencyOf(nil, time.Second); got != (Latency{}) {
		t.Errorf("got %+v, want only zeros", got)
	}
}
