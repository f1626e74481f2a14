//go:build unix

package proxy

import (
	"bufio"
	"context"
	"net"
	"runtime"
	"sync"
	"testing"

	"github.com/go-api-gateway-pro/gateway/proxy/pool"
	"github.com/go-api-gateway-pro/gateway/tests/harness/testutil"
)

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
	const requests, bufferSize = 50, 16 << 10
	l, err := new(net.ListenConfig).Listen(t.Context(), "tcp", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	defer l.Close()
	u := newTestProxy(t, pool.Options{}).Forwarder("", configFor("http://"+l.Addr().String(), attempts(0)))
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
	testutil.Eventually(t, "a request needs less than a buffer", func() bool {
		return liveHeap()-before < requests*bufferSize
	})
}
