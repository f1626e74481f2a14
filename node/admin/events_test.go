package admin

import (
	"bufio"
	"encoding/json"
	"errors"
	"io"
	"net"
	"net/http"
	"strings"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/go-api-gateway-pro/gateway/node/admin/status"
	"github.com/go-api-gateway-pro/gateway/tests/harness/testutil"
)

// openPage is a client of /events.
type openPage struct {
	t     *testing.T
	conn  net.Conn
	lines *bufio.Scanner
}

// listen opens an event stream as the cluster page does. It fails the test if the port refuses.
func (p *testPort) listen(headers ...string) *openPage {
	p.t.Helper()

	conn := p.begin(someClient, "GET /events", "", headers...)
	resp := p.receiveHeader(conn, "GET /events")
	if resp.StatusCode != http.StatusOK || resp.Header.Get("Content-Type") != "text/event-stream" {
		p.t.Fatalf("events answer %d %q", resp.StatusCode, resp.Header.Get("Content-Type"))
	}

	return &openPage{t: p.t, conn: conn, lines: bufio.NewScanner(resp.Body)}
}

// next waits for the next state, and returns its number of keys; see startCounting. ok is false at the stream's end.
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
func TestStateIsRenderedOnceForAllEventStreams(t *testing.T) {
	t.Parallel()

	port, rendered := startCounting(t)
	port.server.Publish()
	port.send("HEAD /events", "") // gets no body, so it is no client
	if rendered.Load() != 0 {
		t.Error("a state is rendered without clients")
	}

	// Each state has the number of its rendering. If each stream rendered its own, the two would get different numbers.
	// A stream begins with the current state, and each Publish sends the next. Four rounds are arbitrary.
	first := port.listen()
	second := port.listen()
	for want := 1; want < 5; want++ {
		gotFirst, _ := first.next()
		gotSecond, _ := second.next()
		if gotFirst != want || gotSecond != want {
			t.Fatalf("the pages get the renderings %d and %d, want %d for both", gotFirst, gotSecond, want)
		}
		port.server.Publish()
	}
}

func TestNumberOfEventStreamsIsLimited(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		port, _ := startCounting(t)
		all := make([]*openPage, maxSubscribers) // the 32 that one user may open
		for i := range all {
			all[i] = port.listen()
			if n, ok := all[i].next(); !ok || n != 1 { // all get the first rendering
				t.Fatalf("page %d gets %d", i, n)
			}
		}

		resp := port.send("GET /events", "")
		if resp.Code != 503 || resp.Header.Get("Retry-After") == "" || !strings.Contains(resp.Body, "too many") {
			t.Errorf("one more stream: got %d %q, want a 503 with Retry-After", resp.Code, resp.Body)
		}

		_ = all[0].conn.Close()
		synctest.Wait()
		port.listen() // replaces the client that has disconnected
	})
}

func TestStreamLastsWhileItIsRead(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		port, _ := startCounting(t)
		page := port.listen()

		// 200 s outlast all timeouts of the port: 5 s for a request, 45 s for a response, and a minute for an idle
		// connection.
		for second := range 200 {
			if _, ok := page.next(); !ok {
				t.Fatalf("the stream ends after %d s", second)
			}
			time.Sleep(time.Second)
			port.server.Publish()
		}

		// The client stops reading, for a second more than the 5 s of sendTimeout.
		for range 6 {
			time.Sleep(time.Second)
			port.server.Publish()
		}
		time.Sleep(time.Millisecond) // lets the port handle the last Publish before the client reads again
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
		port := startWith(t, Options{Page: func() status.View { return state }})
		before := testutil.LiveHeap()

		for range maxSubscribers {
			port.listen()
		}
		// No stream is read while the state changes a few times.
		for range 4 {
			synctest.Wait()
			port.server.Publish()
		}
		synctest.Wait()

		// The 32 streams should share a few copies. One for each would be twice this bound.
		if copies := (testutil.LiveHeap() - before) / stateBytes; copies >= maxSubscribers/2 {
			t.Errorf("%d streams hold %d times the size of the state", maxSubscribers, copies)
		}
	})
}

func TestCloseEndsStreamsWithoutReset(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		port := start(t, noToken)
		page := port.listen()
		page.next() // the state with which every stream begins

		closed := make(chan error, 1)
		go func() { closed <- port.server.Close(t.Context()) }()
		// Without its last chunk, the stream would end with an error.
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

	port := start(t, adminToken)
	page := port.listen(port.logIn(adminToken))
	if _, ok := page.next(); !ok {
		t.Fatal("no state in an open session")
	}

	// The session expires. The stream checks it before the next event.
	port.clock.Advance(sessionTTL)
	port.server.Publish()
	if _, ok := page.next(); ok {
		t.Error("a state after the end of the session")
	}
}
