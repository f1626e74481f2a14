package requestbody

import (
	"net"
	"runtime"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"testing/iotest"

	"github.com/valyala/fasthttp"

	"github.com/go-api-gateway-pro/gateway/node/server"
)

// A body of many small chunks must not keep a CPU busy while other requests wait. So it yields the CPU after each read.
// The test is not parallel, because it changes the number of CPUs.
func TestSmallChunksDoNotDelayOthers(t *testing.T) {
	defer runtime.GOMAXPROCS(runtime.GOMAXPROCS(1))
	client, conn := net.Pipe()
	defer client.Close()
	defer conn.Close()

	const chunks = 1000 // of one byte
	body := Body{
		source:    iotest.OneByteReader(strings.NewReader(strings.Repeat("a", chunks))),
		request:   &fasthttp.Request{},
		conn:      &server.Conn{Conn: conn},
		size:      -1, // unknown
		maxBytes:  chunks,
		noMinRate: true, // the speed of the client is not the subject
	}

	// Another goroutine counts how often it gets the only CPU.
	turns := 0
	var isRead atomic.Bool
	var other sync.WaitGroup
	other.Go(func() {
		for !isRead.Load() {
			runtime.Gosched()
			turns++
		}
	})

	for {
		if _, err := body.Read(make([]byte, 100)); err != nil {
			break
		}
	}
	isRead.Store(true)
	other.Wait()

	// About one turn for each chunk is expected. Half of that is slack for the scheduler.
	if turns < chunks/2 {
		t.Errorf("another goroutine had %d turns during %d chunks, want at least %d", turns, chunks, chunks/2)
	}
}
