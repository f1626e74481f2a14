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

// The server never returns the window of the connection. One in Go 1.27 behaves so until the upload's handler returns.
func TestAbortedUploadDoesNotBlockItsHTTP2Connection(t *testing.T) {
	t.Parallel()
	const (
		window    = 65535
		status200 = 0x88 // in HPACK
	)

	isFull := make(chan struct{})
	n := startNode(t, "h2c://"+listen(t, func(conn net.Conn) {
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

	upload := withBody("POST", "/aborted", strings.Repeat("x", window+1))
	client, _ := nodetest.Dial(t, n, upload[:len(upload)-1])
	testutil.Receive(t, "the upload has used up the window", isFull)
	_ = client.Close()
	nodetest.WaitForLog(t, n, `"path":"/aborted"`)

	b := &balancer{t: t, node: n}
	if resp, _ := b.send(withBody("POST", "/next", "x")); resp.StatusCode != 200 {
		t.Errorf("the next POST got status %d, want 200", resp.StatusCode)
	}
}
