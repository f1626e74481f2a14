package admin

import (
	"fmt"
	"io"
	"net"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/go-api-gateway-pro/gateway/node/server/probe"
	"github.com/go-api-gateway-pro/gateway/proxy/h2"
)

// The port shares its loop with the data port. But HTTP/2 streams would bypass its limits on connections, and a probe
// its authentication.
func TestFeaturesOfTheDataPortAreAbsent(t *testing.T) {
	t.Parallel()
	port := start(t, adminToken)

	conn := port.connect(someClient)
	go func() { _, _ = io.WriteString(conn, h2.Preface) }()
	if got := port.receive(conn, "PRI *"); got.Code != 400 {
		t.Errorf("the preface of HTTP/2: got %d %s, want 400", got.Code, got.Body)
	}

	if got := port.send("OPTIONS *", "", "X-Request-Id: "+probe.RequestID); got.Code < 400 {
		t.Errorf("a probe: got status %d, want an error", got.Code)
	}
}

// A stranger's body is read up to 64 KiB, so that the 401 can leave the connection open.
func TestBodyIsLimitedBeforeAuthentication(t *testing.T) {
	t.Parallel()
	port := start(t, adminToken)

	for size, want := range map[int]int{maxReceivedBytes: 401, maxReceivedBytes + 1: 400} {
		body := strings.Repeat("x", size)
		if got := port.send("POST /keys", body); got.Code != want {
			t.Errorf("%d bytes: got %d %s, want %d", size, got.Code, got.Body, want)
		}

		chunks := fmt.Sprintf("%x\r\n%s\r\n0\r\n\r\n", size, body)
		if got := port.send("POST /keys", chunks, "Transfer-Encoding: chunked"); got.Code != want {
			t.Errorf("%d bytes in a chunk: got %d %s, want %d", size, got.Code, got.Body, want)
		}
	}
}

func TestChunkedBodyReachesTheHandler(t *testing.T) {
	t.Parallel()
	port := start(t, adminToken)
	const chunks = "8\r\n{\"name\":\r\n5\r\n \"a\"}\r\n0\r\n\r\n"

	if got := port.send("POST /keys", chunks, "Transfer-Encoding: chunked", bearer(adminToken)); got.Code != 201 {
		t.Errorf("got %d %s, want 201", got.Code, got.Body)
	}
}

// nginx speaks HTTP/1.0 to its upstreams unless it is told otherwise.
func TestEventsReachAClientOfHTTP10(t *testing.T) {
	t.Parallel()
	port := start(t, noToken)
	conn := port.connect(someClient)

	_, _ = io.WriteString(conn, "GET /events HTTP/1.0\r\nHost: localhost\r\n\r\n")

	const want = "data: {"
	got := make([]byte, len(want))
	if _, err := io.ReadFull(port.receiveHeader(conn, "GET /events").Body, got); err != nil || string(got) != want {
		t.Errorf("got %q and %v, want %q", got, err, want)
	}
}

func TestIdleConnectionIsClosedAfterTheIdleTimeout(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		port := start(t, noToken)
		conn := port.connect(someClient)
		port.exchange(conn, format("GET /whoami", ""))

		began := time.Now()
		_, _ = io.Copy(io.Discard, conn)

		if took := time.Since(began); took != idleTimeout {
			t.Errorf("the connection is closed after %v, want %v", took, idleTimeout)
		}
	})
}

// A browser keeps all of these connections open.
func TestCloseDoesNotWaitForAnOpenPage(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		port := start(t, noToken)
		port.connect(someClient)                                           // never used
		port.exchange(port.connect(someClient), format("GET /whoami", "")) // idle for long enough to be parked
		events := port.begin(someClient, "GET /events", "")
		go func() { _, _ = io.Copy(io.Discard, events) }()
		synctest.Sleep(2 * time.Second)

		began := time.Now()
		if err := port.server.Close(t.Context()); err != nil || time.Since(began) != 0 {
			t.Errorf("Close returns %v after %v, want nil at once", err, time.Since(began))
		}
	})
}

// discardingConn accepts writes after its peer has closed, as a TCP socket does at first.
type discardingConn struct{ net.Conn }

func (discardingConn) Write(b []byte) (int, error) { return len(b), nil }

// Nobody would receive the secret of the new key.
func TestPipelinedRequestOfAClientThatHasLeftDoesNotRun(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		port := start(t, adminToken)
		client, socket := net.Pipe()
		go port.server.port.serve(newConn(discardingConn{socket}))

		_, _ = io.WriteString(client, format("GET /debug/pprof/threadcreate?seconds=50", "", bearer(adminToken))+
			format("POST /keys", `{"name": "a"}`, bearer(adminToken)))
		synctest.Wait()
		_ = client.Close()
		synctest.Sleep(time.Minute)

		if events := port.options.Audit.Recent(); len(events) > 0 {
			t.Errorf("the audit log has %v, want nothing", events)
		}
	})
}
