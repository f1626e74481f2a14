package reuse

import (
	"io"
	"net"
	"strings"
	"testing"

	"golang.org/x/net/http2"

	"github.com/go-api-gateway-pro/gateway/tests/harness/nodetest"
	"github.com/go-api-gateway-pro/gateway/tests/harness/testutil"
)

// An upload can use up the flow-control window of an upstream connection. If its client then leaves, the next request
// must not wait for that window. This upstream never returns it; one in Go 1.27 does so only when the handler returns.
func TestAbortedUploadDoesNotBlockItsHTTP2Connection(t *testing.T) {
	t.Parallel()
	const (
		window    = 65535 // the initial one of HTTP/2
		status200 = 0x88  // in HPACK
	)

	isFull := make(chan struct{})
	node := startNode(t, "h2c://"+listen(t, func(conn net.Conn) {
		_, _ = io.CopyN(io.Discard, conn, int64(len(http2.ClientPreface)))
		framer := http2.NewFramer(conn, conn)
		_ = framer.WriteSettings()

		received := 0
		for {
			frame, err := framer.ReadFrame()
			if err != nil {
				return
			}
			data, ok := frame.(*http2.DataFrame)
			if !ok {
				continue
			}

			received += len(data.Data())
			if received == window {
				close(isFull)
			}
			if data.StreamEnded() {
				_ = framer.WriteHeaders(http2.HeadersFrameParam{
					StreamID:      data.StreamID,
					BlockFragment: []byte{status200},
					EndHeaders:    true,
					EndStream:     true,
				})
			}
		}
	}))

	// The client sends all but the last byte, and leaves.
	upload := withBody("POST", "/aborted", strings.Repeat("x", window+1))
	client, _ := nodetest.Dial(t, node, upload[:len(upload)-1])
	testutil.Receive(t, "the upload has used up the window", isFull)
	_ = client.Close()
	nodetest.WaitForLog(t, node, `"path":"/aborted"`)

	// The upstream responds only to a complete body, so a 200 shows that the byte got through.
	pool := &balancer{t: t, node: node}
	if resp, _ := pool.send(withBody("POST", "/next", "x")); resp.StatusCode != 200 {
		t.Errorf("the next POST got status %d, want 200", resp.StatusCode)
	}
}
