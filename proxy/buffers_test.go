//go:build unix

package proxy

import (
	"bufio"
	"context"
	"fmt"
	"net"
	"runtime"
	"strings"
	"sync"
	"testing"

	"github.com/go-api-gateway-pro/gateway/internal/testutil"
)

// An event stream keeps its buffer for hours. It must not get the large one that another upstream has needed for a header.
func TestStreamsDoNotGetLargeBuffers(t *testing.T) {
	t.Parallel()
	const header = "HTTP/1.1 200 OK\r\nX-Large: %s\r\nContent-Length: %d\r\n\r\n%s"
	backends := newTestBackends(t, Options{})
	streams := backends.Forwarder(configFor(startTestServer(t, always("HTTP/1.1 200 OK\r\nTransfer-Encoding: chunked\r\n\r\n")).url))
	f := func(bodySize int) {
		t.Helper()
		response := fmt.Sprintf(header, strings.Repeat("x", 2*bufferSize), bodySize, strings.Repeat("x", bodySize))
		large := backends.Forwarder(configFor(startTestServer(t, always(response)).url))
		for range 10 { // a pool does not always return the buffer that it got last
			first, second := newExchange(t, get("/")), newExchange(t, get("/"))
			forward(t, large, first)
			if got := len(first.Response.Body()); got != bodySize {
				t.Fatalf("got %d bytes, want %d", got, bodySize)
			}
			forward(t, streams, second)
			t.Cleanup(func() { _ = second.Response.CloseBodyStream() })
			if size := second.Response.BodyStream().(*responseBody).source.(*http1Body).reader.Size(); size != bufferSize {
				t.Fatalf("the buffer of the stream has %d bytes, want %d", size, bufferSize)
			}
		}
	}
	f(1)
	f(2 * maxBufferedBody) // streamed
}

// liveHeap returns the bytes that are in use, without those in pools.
func liveHeap() int {
	runtime.GC()
	runtime.GC()
	var stats runtime.MemStats
	runtime.ReadMemStats(&stats)
	return int(stats.HeapAlloc)
}

// It is not parallel, because it measures the heap.
func TestWaitingRequestsHaveNoBuffers(t *testing.T) {
	const requests = 50
	l, err := new(net.ListenConfig).Listen(t.Context(), "tcp", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	defer l.Close()
	u := newTestBackends(t, Options{}).Forwarder(configFor("http://"+l.Addr().String(), attempts(0)))
	var wg sync.WaitGroup
	defer wg.Wait()
	before := liveHeap()
	for range requests {
		ex := newExchange(t, get("/"))
		ctx, cancel := context.WithCancel(t.Context())
		defer cancel()
		wg.Go(func() { _, _ = u.Forward(ctx, ex) })
		c, err := l.Accept()
		if err != nil {
			t.Fatal(err)
		}
		defer c.Close()
		if _, err := readHead(bufio.NewReader(c)); err != nil {
			t.Fatal(err)
		}
	}
	testutil.Eventually(t, "a request needs less than a buffer", func() bool { return liveHeap()-before < requests*bufferSize })
}
