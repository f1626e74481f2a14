package transport

import (
	"bufio"
	"context"
	"fmt"
	"io"
	"net"
	"net/http"
	"os"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/valyala/fasthttp"

	"github.com/go-api-gateway-pro/gateway/tests/harness/testutil"
)

const (
	switching = "HTTP/1.1 101 Switching Protocols\r\n\r\n"
	refusal   = "HTTP/1.1 401 Unauthorized\r\nContent-Length: 0\r\n\r\n"

	noKeptPorts = 0
)

// exchange sends req to an upstream that reads only its header, and returns the upstream's end of the connection. If
// the answer is empty, the client gives up instead. keptPorts is how many ports are in TIME_WAIT already.
func exchange(t *testing.T, req Request, answer string, keptPorts int32) (result Result, upstream net.Conn) {
	t.Helper()
	port := testutil.Must(net.Listen("tcp", "127.0.0.1:0"))
	defer port.Close()
	ctx, giveUp := context.WithCancel(t.Context())
	defer giveUp()

	transport := NewHTTP1(optionsFor(port.Addr())).(*http1)
	transport.keptPorts.Store(keptPorts)
	results := make(chan Result, 1)
	go func() { results <- transport.RoundTrip(ctx, req, new(fasthttp.Response)) }()

	upstream = testutil.Must(port.Accept())
	t.Cleanup(func() { _ = upstream.Close() })
	_ = upstream.SetDeadline(time.Now().Add(testTimeout))
	testutil.Must(http.ReadRequest(bufio.NewReader(upstream)))

	if answer == "" {
		giveUp()
	}
	fmt.Fprint(upstream, answer)
	return <-results, upstream
}

// handshake returns the request that opens a WebSocket.
func handshake() Request {
	req := get("/chat")
	req.Upgrade = true
	return req
}

// waitForFreePort waits until the kernel has dropped the gateway's end of a connection. TIME_WAIT would take too long.
func waitForFreePort(t *testing.T, upstream net.Conn) {
	t.Helper()
	from := upstream.RemoteAddr().(*net.TCPAddr).Port
	to := upstream.LocalAddr().(*net.TCPAddr).Port

	testutil.Eventually(t, "the gateway's local port is free", func() bool {
		sockets := string(testutil.Must(os.ReadFile("/proc/net/tcp")))
		return !strings.Contains(sockets, fmt.Sprintf(":%04X 0100007F:%04X ", from, to))
	})
}

// Node.js exits if the socket of a WebSocket has an error, and the application has no listener for it. So however a
// WebSocket ends, the upstream must read no reset. In a flood, freeing the local port comes before its last write. The
// surplus of 20,000 bytes exceeds the read buffer of 16 KiB, so input is left in the socket, which would make a plain
// close send a reset.
func TestUpstreamOfAWebSocketGetsANormalEnd(t *testing.T) {
	t.Parallel()
	closeClient := func(tunnel *Tunnel) {
		client, _ := net.Pipe()
		go tunnel.Run(closedByPeer{client})
	}

	for name, test := range map[string]struct {
		answer    string        // to the handshake; without one, the client gives up
		end       func(*Tunnel) // ends an open WebSocket
		keptPorts int32         // already in TIME_WAIT; maxTimeWait of them are a flood

		canWrite  bool // the upstream must be able to write once more
		freesPort bool // the local port must not stay in TIME_WAIT
	}{
		// An upstream that has refused is done, so it need not write again. With a surplus, only the normal end is
		// checked.
		"refused":                {answer: refusal, freesPort: true},
		"refused with a surplus": {answer: refusal + strings.Repeat("x", 20_000)},
		// These upstreams have not finished, so the gateway keeps its port for their last write, except in a flood.
		"abandoned":             {canWrite: true},
		"broken off":            {answer: switching, end: (*Tunnel).Close, canWrite: true},
		"closed":                {answer: switching, end: closeClient, canWrite: true},
		"abandoned in a flood":  {keptPorts: maxTimeWait, freesPort: true},
		"broken off in a flood": {answer: switching, end: (*Tunnel).Close, keptPorts: maxTimeWait, freesPort: true},
		"closed in a flood":     {answer: switching, end: closeClient, keptPorts: maxTimeWait, freesPort: true},
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			result, upstream := exchange(t, handshake(), test.answer, test.keptPorts)
			if test.end != nil {
				test.end(result.Tunnel)
			}

			if _, err := io.Copy(io.Discard, upstream); err != nil {
				t.Errorf("the upstream has read %v, want a normal end", err)
			}
			if test.canWrite {
				time.Sleep(100 * time.Millisecond) // a reset would follow the delayed ACK
				if _, err := fmt.Fprint(upstream, refusal); err != nil {
					t.Errorf("the upstream cannot write once more: %v", err)
				}
			}
			if test.freesPort {
				_ = upstream.Close()
				waitForFreePort(t, upstream)
			}
		})
	}
}

// closedByPeer is the connection of a client that has closed it normally.
type closedByPeer struct{ net.Conn }

func (closedByPeer) Read([]byte) (int, error)    { return 0, io.EOF }
func (closedByPeer) Write(p []byte) (int, error) { return len(p), nil }

// If an upstream does not read, the kernel would keep the data and the local port of a closed WebSocket for minutes.
// The gateway limits that to maxCloseMS, which is 5 s, and the test waits up to 30 s.
func TestUnsentDataOfAClosedWebSocketIsDropped(t *testing.T) {
	t.Parallel()
	result, upstream := exchange(t, handshake(), switching, noKeptPorts)

	// The kernel takes this much, although the upstream does not read.
	testutil.Must(result.Tunnel.upstream.Write(make([]byte, 400_000)))
	result.Tunnel.Close()
	waitForFreePort(t, upstream)
}

// The upstream accepts an upload before it has read it. After Negotiate the connection cannot be reused, but a reset
// would discard the rest of the body.
func TestAcceptedUploadIsNotCutOff(t *testing.T) {
	t.Parallel()
	req := get("/")
	req.Header.SetMethod("PUT")
	req.Header.Set("Authorization", "Negotiate a")
	req.SetBodyString(strings.Repeat("x", 40_000) + "end") // an upload, because maxSmallBody is 16 KiB

	_, upstream := exchange(t, req, "HTTP/1.1 204 No Content\r\n\r\n", noKeptPorts)

	if rest, err := io.ReadAll(upstream); err != nil || !strings.HasSuffix(string(rest), "end") {
		t.Errorf("the upstream has read %d more bytes and %v, want the whole body", len(rest), err)
	}
}

// A WebSocket that ends normally keeps its local port for a minute (TIME_WAIT), so only maxTimeWait of them may do
// that, which is 4,000.
func TestKeptPortsAreLimitedPerMinute(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		var transport http1
		for range 2 { // the ports are free again in the second round
			for i := range maxTimeWait + 10 {
				if got, want := transport.reservePort(), i < maxTimeWait; got != want {
					t.Fatalf("port %d was reserved: %t, want %t", i, got, want)
				}
			}
			time.Sleep(timeWait + time.Second)
		}
	})
}
