package protocols

import (
	"io"
	"net/http"
	"strconv"
	"testing"

	"golang.org/x/net/http2"
	"golang.org/x/net/http2/hpack"

	"github.com/go-api-gateway-pro/gateway/tests/harness/nodetest"
	"github.com/go-api-gateway-pro/gateway/tests/harness/testutil"
)

// A streamed body is on its way to the upstream before the gateway knows whether it ends at its Content-Length.
func TestHTTP2UploadOnlyCompletesAtItsDeclaredLength(t *testing.T) {
	t.Parallel()
	const length = 10_000 // too large to be buffered

	for _, test := range []struct {
		name         string
		upstream     string
		lastFrame    string
		wantComplete bool
	}{
		{name: "exact, to HTTP/1.1", upstream: "${UPSTREAM}", wantComplete: true},
		{name: "exact, to HTTP/2", upstream: "${HTTP2_UPSTREAM}", wantComplete: true},
		{name: "longer, to HTTP/1.1", upstream: "${UPSTREAM}", lastFrame: "more"},
		{name: "longer, to HTTP/2", upstream: "${HTTP2_UPSTREAM}", lastFrame: "more"},
	} {
		t.Run(test.name, func(t *testing.T) {
			node, upstream := nodetest.Start(t,
				`routes: [{path: /a, upstream: "`+test.upstream+`", stream_requests: true}]`)
			hasByte := make(chan bool, 2)
			upstream.Handle(func(_ http.ResponseWriter, r *http.Request) {
				for _, size := range []int64{length - 1, 1} {
					_, err := io.CopyN(io.Discard, r.Body, size)
					hasByte <- err == nil
				}
			})
			client := dialWithWindow(t, node, 0)

			// If a write fails, the upstream receives nothing.
			client.beginPost("/a", length)
			_ = client.framer.WriteData(client.lastStream, false, make([]byte, length))
			if !testutil.Receive(t, "the upstream reads all but the last byte", hasByte) {
				t.Fatal("the upload has failed early")
			}

			_ = client.framer.WriteData(client.lastStream, true, []byte(test.lastFrame))
			if got := testutil.Receive(t, "the upstream reads the last byte", hasByte); got != test.wantComplete {
				t.Errorf("the upstream got the whole body: %t, want %t", got, test.wantComplete)
			}
		})
	}
}

// beginPost opens a stream, which becomes lastStream, and leaves it open for a body of this length.
func (c *rawHTTP2Client) beginPost(path string, length int) {
	c.block.Reset()
	for _, field := range []hpack.HeaderField{
		{Name: ":method", Value: "POST"},
		{Name: ":scheme", Value: "http"},
		{Name: ":authority", Value: "a"},
		{Name: ":path", Value: path},
		{Name: "content-length", Value: strconv.Itoa(length)},
	} {
		_ = c.encoder.WriteField(field)
	}

	c.lastStream += 2
	_ = c.framer.WriteHeaders(http2.HeadersFrameParam{
		StreamID:      c.lastStream,
		BlockFragment: c.block.Bytes(),
		EndHeaders:    true,
	})
}
