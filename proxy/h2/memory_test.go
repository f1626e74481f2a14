//go:build !race

package h2

import (
	"io"
	"net"
	"runtime"
	"strings"
	"testing"
	"time"
)

// replayedConn returns what a peer has sent, and then io.EOF.
type replayedConn struct {
	net.Conn
	sent io.Reader
}

func (c replayedConn) Read(b []byte) (int, error)    { return c.sent.Read(b) }
func (replayedConn) SetReadDeadline(time.Time) error { return nil }

// keptBytes returns how much memory a result of create keeps. Its callers cannot be parallel.
func keptBytes(create func() any) int {
	liveHeap := func() int {
		var stats runtime.MemStats
		runtime.GC()
		runtime.GC() // empties the pools
		runtime.ReadMemStats(&stats)
		return int(stats.HeapAlloc)
	}

	all := make([]any, 200)
	before := liveHeap()
	for i := range all {
		all[i] = create()
	}
	defer runtime.KeepAlive(all)
	return (liveHeap() - before) / len(all)
}

func TestIdleConnectionDoesNotKeepItsLargestFrame(t *testing.T) {
	sent := wire(
		rawFrame{kind: frameSettings},
		rawFrame{kind: frameData, stream: 1, payload: strings.Repeat("a", maxFrame)},
	)

	got := keptBytes(func() any {
		conn := newConn(replayedConn{sent: strings.NewReader(sent)}, testLimits, nil)
		for _, want := range []error{nil, nil, io.EOF} { // both frames, and then the wait for a third
			if _, err := conn.readFrame(); err != want { //nolint:errorlint // it is not wrapped
				t.Fatalf("got %v, want %v", err, want)
			}
		}
		return conn
	})

	if got >= maxFrame {
		t.Errorf("the connection keeps %d bytes, want less than a frame", got)
	}
}

// A language model streams its answer for minutes after a large prompt.
func TestStreamDoesNotKeepABodyThatWasRead(t *testing.T) {
	conn := newConn(discardingConn{}, testLimits, nil)
	data := make([]byte, maxFrame)
	f := func(name string, contentLength int64) {
		t.Run(name, func(t *testing.T) {
			// Each stream receives one full frame, and all of it is read.
			got := keptBytes(func() any {
				stream := conn.newStream(1)
				stream.remaining = contentLength                    // as if the header had declared it
				_ = stream.receive(&frame{payload: data}, maxFrame) // after an error, nothing can be read
				_ = stream.SetReadDeadline(time.Now().Add(time.Minute))
				if _, err := io.ReadFull(&stream, data); err != nil {
					t.Fatal(err)
				}

				// Only without a length does a reader go on until the end of the stream.
				if contentLength == unknownLength {
					_ = stream.endBody()
					_, _ = stream.Read(data)
				}
				return &stream
			})

			if got >= maxFrame {
				t.Errorf("the stream keeps %d bytes, want less than its body", got)
			}
		})
	}

	f("known length", maxFrame)
	f("unknown length", unknownLength)
	f("unfinished", 2*maxFrame) // only the first half has arrived
}
