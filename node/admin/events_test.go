package admin

import (
	"bufio"
	"encoding/json"
	"errors"
	"io"
	"net"
	"net/http"
	"runtime"
	"strings"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/go-api-gateway-pro/gateway/node/admin/status"
)

// openPage is a client of /events.
type openPage struct {
	t     *testing.T
	conn  net.Conn
	lines *bufio.Scanner
}

func (p *testPort) listen(headers ...string) *openPage {
	p.t.Helper()

	conn := p.begin(someClient, "GET /events", "", headers...)
	resp := p.receiveHeader(conn, "GET /events")
	if resp.StatusCode != http.StatusOK || resp.Header.Get("Content-Type") != "text/event-stream" {
		p.t.Fatalf("events answer %d %q", resp.StatusCode, resp.Header.Get("Content-Type"))
	}

	return &openPage{t: p.t, conn: conn, lines: bufio.NewScanner(resp.Body)}
}

// next returns the number of keys in the next state.
func (o *openPage) next() (n int, ok bool) {
	o.t.Helper()

	for o.lines.Scan() {
		data, isData := strings.CutPrefix(o.lines.Text(), "data: ")
		if !isData {
			continue
		}

		var state struct{ Keys struct{ Total int } }
		if err := json.Unmarshal([]byte(data), &state); err != nil {
			o.t.Fatalf("cannot decode %q: %v", data, err)
		}
		return state.Keys.Total, true
	}

	return 0, false
}

// startCounting starts a port whose state has the number of times that it was rendered as its number of keys.
func startCounting(t *testing.T) (*testPort, *atomic.Int64) {
	rendered := new(atomic.Int64)
	render := func() status.View { return status.View{Keys: status.Keys{Total: int(rendered.Add(1))}} }

	return startWith(t, Options{Page: render}), rendered
}

// A state is rendered once for all clients, and not at all without clients.
func TestEvents(t *testing.T) {
	t.Parallel()

	p, rendered := startCounting(t)
	p.server.Publish()
	p.send("HEAD /events", "")
	if rendered.Load() != 0 {
		t.Error("a state is rendered without clients")
	}

	a := p.listen()
	b := p.listen()
	for want := 1; want < 5; want++ {
		na, _ := a.next()
		nb, _ := b.next()
		if na != want || nb != want {
			t.Fatalf("states %d and %d, want %d", na, nb, want)
		}
		p.server.Publish()
	}
}

func TestNumberOfEventStreamsIsLimited(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		p, _ := startCounting(t)
		all := make([]*openPage, maxSubscribers)
		for i := range all {
			all[i] = p.listen()
			if n, ok := all[i].next(); !ok || n != 1 {
				t.Fatalf("page %d gets %d", i, n)
			}
		}

		resp := p.send("GET /events", "")
		if resp.Code != 503 || resp.Header.Get("Retry-After") == "" || !strings.Contains(resp.Body, "too many") {
			t.Errorf("one more: %d %q", resp.Code, resp.Body)
		}

		_ = all[0].conn.Close()
		synctest.Wait()
		p.listen() // replaces the client that has disconnected
	})
}

func TestStreamLastsWhileItIsRead(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		p, _ := startCounting(t)
		page := p.listen()
		for second := range 200 {
			if _, ok := page.next(); !ok {
				t.Fatalf("the stream ends after %d s", second)
			}
			time.Sleep(time.Second)
			p.server.Publish()
		}

		for range 6 {
			time.Sleep(time.Second)
			p.server.Publish()
		}
		time.Sleep(time.Millisecond)
		if _, err := page.conn.Read(make([]byte, 1)); !errors.Is(err, io.EOF) {
			t.Errorf("a client that has not read for 6 s gets %v, want EOF", err)
		}
	})
}

// A viewer once made a node use seven times the size of the state for each stream that was not read.
func TestUnreadStreamsShareTheState(t *testing.T) {
	const stateBytes = 1 << 20

	synctest.Test(t, func(t *testing.T) {
		state := status.View{Self: strings.Repeat("x", stateBytes)}
		p := startWith(t, Options{Page: func() status.View { return state }})
		before := liveHeap()

		for range maxSubscribers {
			p.listen()
		}
		for range 4 {
			synctest.Wait()
			p.server.Publish()
		}
		synctest.Wait()

		if copies := (liveHeap() - before) / stateBytes; copies >= maxSubscribers/2 {
			t.Errorf("%d streams hold %d times the size of the state", maxSubscribers, copies)
		}
	})
}

// liveHeap is only meaningful in a test that does not run in parallel.
func liveHeap() int64 {
	runtime.GC()

	var stats runtime.MemStats
	runtime.ReadMemStats(&stats)

	return int64(stats.HeapAlloc)
}

func TestCloseEndsStreamsWithoutReset(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		p := start(t, "")
		page := p.listen()
		page.next()

		closed := make(chan error, 1)
		go func() { closed <- p.server.Close(t.Context()) }()
		if _, ok := page.next(); ok || page.lines.Err() != nil {
			t.Errorf("the stream ends with %v", page.lines.Err())
		}
		if err := <-closed; err != nil {
			t.Errorf("Close returns %v", err)
		}
	})
}

func TestStreamEndsWithItsSession(t *testing.T) {
	t.Parallel()

	p := start(t, adminToken)
	page := p.listen(p.logIn(adminToken))
	if _, ok := page.next(); !ok {
		t.Fatal("no state in an open session")
	}

	p.clock.Advance(sessionTTL)
	p.server.Publish()
	if _, ok := page.next(); ok {
		t.Error("a state after the end of the session")
	}
}
