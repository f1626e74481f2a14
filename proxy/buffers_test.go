//go:build unix

package proxy

import (
	"bufio"
	"context"
	"net"
	"sync"
	"testing"

	"github.com/go-api-gateway-pro/gateway/tests/harness/testutil"
)

// A request takes its read buffer only when the response arrives, so that a slow upstream costs little memory. The test
// is not parallel, because it measures the heap.
func TestWaitingRequestsHaveNoBuffers(t *testing.T) {
	const requests = 50
	const bufferSize = 16 << 10 // the read buffer of a connection in package transport
	listener := testutil.Must(net.Listen("tcp", "127.0.0.1:0"))
	defer listener.Close()
	route := newTestRoute(t, "http://"+listener.Addr().String())
	var running sync.WaitGroup
	defer running.Wait()
	before := testutil.LiveHeap()

	// The upstream reads each request, and does not respond.
	for range requests {
		exchange := newExchange(t, get("/"))
		ctx, cancel := context.WithCancel(t.Context())
		defer cancel()
		running.Go(func() { _, _ = route.Forward(ctx, exchange) })

		conn := testutil.Must(listener.Accept())
		defer conn.Close()
		testutil.Must(readRequest(bufio.NewReader(conn)))
	}

	testutil.Eventually(t, "a request needs less memory than one buffer", func() bool {
		return testutil.LiveHeap()-before < requests*bufferSize
	})
}
