package admin

import (
	"bufio"
	"context"
	"encoding/json"
	"io"
	"net/http"
	"strings"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/rs/zerolog"

	"github.com/go-api-gateway-pro/gateway/tests/harness/pipes"
	"github.com/go-api-gateway-pro/gateway/tests/testutil"
)

// get returns a response and its body. An empty token is not sent.
func get(t *testing.T, s *Server, path, token string) (*http.Response, string) {
	t.Helper()
	resp := request(t.Context(), t, s, path, "Authorization: Bearer "+token)
	defer resp.Body.Close()
	body, err := io.ReadAll(resp.Body)
	if err != nil {
		t.Fatal(err)
	}
	return resp, string(body)
}

func request(ctx context.Context, t *testing.T, s *Server, path, header string) *http.Response {
	t.Helper()
	req, err := http.NewRequestWithContext(ctx, http.MethodGet, "http://"+s.Addr()+path, nil)
	if err != nil {
		t.Fatal(err)
	}
	if name, value, _ := strings.Cut(header, ": "); value != "" && value != "Bearer " {
		req.Header.Set(name, value)
	}
	resp, err := testutil.Client.Do(req)
	if err != nil {
		t.Fatal(err)
	}
	return resp
}

// listener is a client of /events.
type listener struct {
	t     *testing.T
	lines *bufio.Scanner
	leave context.CancelFunc
}

func listen(t *testing.T, s *Server, header string) *listener {
	t.Helper()
	ctx, cancel := context.WithCancel(t.Context())
	resp := request(ctx, t, s, "/events", header)
	t.Cleanup(func() { cancel(); _ = resp.Body.Close() })
	if resp.StatusCode != http.StatusOK || resp.Header.Get("Content-Type") != "text/event-stream" {
		t.Fatalf("events answer %d %q", resp.StatusCode, resp.Header.Get("Content-Type"))
	}
	return &listener{t: t, lines: bufio.NewScanner(resp.Body), leave: cancel}
}

// next returns the count in the next state.
func (l *listener) next() (n int, ok bool) {
	l.t.Helper()
	for l.lines.Scan() {
		if data, isData := strings.CutPrefix(l.lines.Text(), "data: "); isData {
			var state struct{ N int }
			if err := json.Unmarshal([]byte(data), &state); err != nil {
				l.t.Fatalf("cannot decode %q: %v", data, err)
			}
			return state.N, true
		}
	}
	return 0, false
}

// counting starts a server whose state is the number of times that it was composed.
func counting(t *testing.T, token string) (*Server, *atomic.Int64) {
	composed := new(atomic.Int64)
	return startWith(t, Options{Access: withToken(token), Page: func() any { return map[string]int64{"n": composed.Add(1)} }}), composed
}

// A state is composed once for all clients, and not at all without clients.
func TestEvents(t *testing.T) {
	t.Parallel()
	s, composed := counting(t, "")
	s.Publish()
	if composed.Load() != 0 {
		t.Error("a state is composed without clients")
	}
	a, b := listen(t, s, ""), listen(t, s, "")
	for want := 1; want < 5; want++ {
		na, _ := a.next()
		nb, _ := b.next()
		if na != want || nb != want {
			t.Fatalf("states %d and %d, want %d", na, nb, want)
		}
		s.Publish()
	}
}

func TestNumberOfEventStreamsIsLimited(t *testing.T) {
	t.Parallel()
	s, _ := counting(t, "")
	all := make([]*listener, maxSubscribers)
	for i := range all {
		all[i] = listen(t, s, "")
		if n, ok := all[i].next(); !ok || n != 1 {
			t.Fatalf("listener %d gets %d", i, n)
		}
	}
	resp, body := get(t, s, "/events", "")
	if resp.StatusCode != http.StatusServiceUnavailable || resp.Header.Get("Retry-After") == "" || !strings.Contains(body, "too many") {
		t.Errorf("one more: %d %q", resp.StatusCode, body)
	}
	all[0].leave()
	testutil.Eventually(t, "another client can take the place of one that has gone", func() bool {
		resp := request(t.Context(), t, s, "/events", "")
		_ = resp.Body.Close()
		return resp.StatusCode == http.StatusOK
	})
}

func TestCloseEndsStreamsWithoutReset(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		s, listener := newServer(t, Options{Page: func() any { return "state" }}), pipes.Listen()
		go s.http.Serve(listener)
		resp, err := (&http.Client{Transport: &http.Transport{DialContext: listener.Dial}}).Get("http://localhost/events")
		if err != nil || resp.StatusCode != http.StatusOK {
			t.Fatalf("got %v and %v, want status 200", resp, err)
		}
		defer resp.Body.Close()
		closed := make(chan error, 1)
		go func() { closed <- s.Close(t.Context()) }()
		if _, err := io.ReadAll(resp.Body); err != nil {
			t.Errorf("the stream ends with %v", err)
		}
		if err := <-closed; err != nil {
			t.Errorf("Close returns %v", err)
		}
	})
}

func TestStreamEndsWithItsSession(t *testing.T) {
	t.Parallel()
	clock := testutil.NewClock(time.Unix(1_700_000_000, 0))
	s, err := New(Options{Addr: "127.0.0.1:0", Access: withToken(adminToken), Log: zerolog.Nop(), Now: clock.Now, Page: func() any { return map[string]int{"n": 1} }})
	if err != nil {
		t.Fatal(err)
	}
	s.Serve()
	defer s.Close(context.Background())
	l := listen(t, s, "Cookie: "+sessionCookie+"="+s.auth.accounts().withToken(adminToken).newSession(adminToken, clock.Now()))
	if _, ok := l.next(); !ok {
		t.Fatal("no state in an open session")
	}
	clock.Advance(sessionTTL)
	s.Publish()
	if _, ok := l.next(); ok {
		t.Error("a state after the end of the session")
	}
}
