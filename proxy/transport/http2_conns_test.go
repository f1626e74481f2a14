package transport

import (
	"io"
	"net"
	"net/http"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/valyala/fasthttp"

	"github.com/go-api-gateway-pro/gateway/tests/harness/testutil"
)

// An upload can take a connection's whole window. Requests that waited for the same handshake would then have to wait
// for another one, and the last of 100 uploads for 100 handshakes.
func TestUploadsDoNotWaitForTheHandshakesOfOthers(t *testing.T) {
	t.Parallel()
	const uploadSize, smallSize = 2 << 20, 2

	for name, sizes := range map[string][]int{
		"three uploads":                {uploadSize, uploadSize, uploadSize},
		"a small body after an upload": {uploadSize, smallSize},
		"an upload after a small body": {smallSize, uploadSize},
	} {
		t.Run(name, func(t *testing.T) {
			options, _ := startServer(t, func(_ http.ResponseWriter, r *http.Request) {
				_, _ = io.Copy(io.Discard, r.Body)
			})
			var dials atomic.Int64
			released := make(chan struct{})
			dial := options.Dial
			options.Dial = func(timeout time.Duration) (net.Conn, net.Conn, error) {
				dials.Add(1)
				<-released
				return dial(timeout)
			}
			transport := NewHTTP2(options)
			defer transport.Close()

			var requests sync.WaitGroup
			defer requests.Wait()
			defer close(released)

			for i, size := range sizes {
				req := get("/")
				req.Header.SetMethod("POST")
				req.SetBodyString(strings.Repeat("x", size))
				requests.Go(func() {
					result := transport.RoundTrip(t.Context(), req, new(fasthttp.Response))
					if result.Status != http.StatusOK {
						t.Errorf("a body of %d bytes gets %+v, want 200", size, result)
					}
				})
				testutil.Eventually(t, "the request dials by itself", func() bool { return dials.Load() > int64(i) })
			}
		})
	}
}
