package pipeline

import (
	"net"
	"runtime"
	"strings"
	"sync/atomic"
	"testing"
	"testing/iotest"

	"github.com/valyala/fasthttp"

	"github.com/go-api-gateway-pro/gateway/node/server"
)

// A body of many small chunks must not keep a CPU busy while other requests wait. The test is not parallel, because it
// changes the number of CPUs.
func TestSmallChunksDoNotDelayOthers(t *testing.T) {
	defer runtime.GOMAXPROCS(runtime.GOMAXPROCS(1))
	client, conn := net.Pipe()
	defer client.Close()
	defer conn.Close()

	const chunks = 1000
	body := requestBody{
		source:    iotest.OneByteReader(strings.NewReader(strings.Repeat("a", chunks))),
		request:   &fasthttp.Request{},
		conn:      &server.Conn{Conn: conn},
		size:      -1,
		maxBytes:  chunks,
		noMinRate: true,
	}

	turns := 0
	var end atomic.Bool
	done := make(chan struct{})
	go func() {
		defer close(done)
		for ; !end.Load(); turns++ {
			runtime.Gosched()
		}
	}()

	for err := error(nil); err == nil; {
		_, err = body.Read(make([]byte, 100))
	}
	end.Store(true)
	<-done

	if turns < chunks/2 {
		t.Errorf("another goroutine had %d turns during %d chunks", turns, chunks)
	}
}
