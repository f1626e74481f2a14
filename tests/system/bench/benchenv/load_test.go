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

func get(int) []byte { return []byte("GET / HTTP/1.1\r\nHost: a\r\n\r\n") }

func TestLoadSendsAllRequests(t *testing.T) {
	t.Parallel()
	for _, rate := range []float64{0, 5000} {
		large := strings.Repeat("x", 20_000) // arrives in several reads
		one, first := startServer(t, func(w http.ResponseWriter, r *http.Request) {
			if r.URL.Path != "/0" {
				t.Errorf("the first server got the request %s", r.URL.Path)
			}
			w.Header().Set("Content-Length", "20000")
			_, _ = w.Write([]byte(large))
		})
		two, second := startServer(t, func(http.ResponseWriter, *http.Request) {})
		got := Load{
			Addrs:    []string{one, two},
			Requests: 300,
			Rate:     rate,
			Request: func(i int) []byte {
				return fmt.Appendf(nil, "GET /%d HTTP/1.1\r\nHost: a\r\n\r\n", i)
			},
		}.Run(t)
		if first.Load()+second.Load() != 300 || first.Load() == 0 || second.Load() == 0 || got.Requests != 300 {
			t.Errorf("rate %v: %d and %d requests arrived, %d responses", rate, first.Load(), second.Load(), got.Requests)
		}
		if rate > 0 && got.PerSecond > 1.02*rate {
			t.Errorf("%.0f requests per second, want at most %.0f", got.PerSecond, rate)
		}
	}
}

func TestLoadEndsAfterItsDuration(t *testing.T) {
	t.Parallel()
	addr, _ := startServer(t, func(http.ResponseWriter, *http.Request) {})
	if got := (Load{Addrs: []string{addr}, Duration: 100 * time.Millisecond, Rate: 1000, Request: get}).Run(t); got.Requests != 100 {
		t.Errorf("100 ms of 1,000 requests per second are %d requests", got.Requests)
	}
}

// Leaving out the time before a request is sent would hide that the server stalled.
func TestLatencyIncludesTheWaitForAConnection(t *testing.T) {
	t.Parallel()
	const stall = 200 * time.Millisecond
	var first sync.Once
	release := make(chan struct{})
	addr, _ := startServer(t, func(http.ResponseWriter, *http.Request) {
		first.Do(func() { time.AfterFunc(stall, func() { close(release) }) })
		<-release
	})
	got := Load{Addrs: []string{addr}, Requests: 2 * connections, Rate: 1e6, Request: get}.Run(t)
	if got.P50 < stall/2 {
		t.Errorf("half of the requests took at most %s although all had to wait for %s", got.P50, stall)
	}
}

func TestLoadFailsAtAnError(t *testing.T) {
	t.Parallel()
	addr, _ := startServer(t, func(w http.ResponseWriter, _ *http.Request) { w.WriteHeader(http.StatusTooManyRequests) })
	if _, err := (Load{Addrs: []string{addr}, Requests: 10, Request: get}).run(t.Context()); err == nil || !strings.Contains(err.Error(), "429") {
		t.Errorf("got %v, want an error with the status", err)
	}
}

func TestLoadEndsWithItsContext(t *testing.T) {
	t.Parallel()
	addr, _ := startServer(t, func(http.ResponseWriter, *http.Request) {})
	ctx, stop := context.WithCancel(t.Context())
	stop()
	if _, err := (Load{Addrs: []string{addr}, Request: get}).run(ctx); err == nil {
		t.Error("the load went on")
	}
}

func TestResponseArrivesInParts(t *testing.T) {
	t.Parallel()
	const text = "HTTP/1.1 200 OK\r\nServer: a\r\nContent-Length: 5\r\n\r\nhello"
	for length := range len(text) {
		if complete, err := isComplete([]byte(text[:length])); complete || err != nil {
			t.Errorf("%q: complete %t, %v", text[:length], complete, err)
		}
	}
	if complete, err := isComplete([]byte(text)); !complete || err != nil {
		t.Errorf("%q: complete %t, %v", text, complete, err)
	}
	for _, bad := range []string{"HTTP/1.1 503 Sorry\r\nContent-Length: 0\r\n\r\n", "HTTP/1.1 200 OK\r\n\r\n", text + "!"} {
		if _, err := isComplete([]byte(bad)); err == nil {
			t.Errorf("accepted %q", bad)
		}
	}
}

func TestLatencyOf(t *testing.T) {
	t.Parallel()
	var took []time.Duration
	for i := range 1000 {
		took = append(took, time.Duration(1000-i)*time.Millisecond)
	}
	want := Latency{
		Requests:  1000,
		PerSecond: 500,
		P50:       500 * time.Millisecond,
		P99:       990 * time.Millisecond,
		Max:       time.Second,
	}
	if got := latencyOf(took, 2*time.Second); got != want {
		t.Errorf("got %+v, want %+v", got, want)
	}
	if got := latencyOf(nil, time.Second); got != (Latency{}) {
		t.Errorf("without requests: got %+v", got)
	}
}
