//go:build !race

package h2

import (
	"bytes"
	"io"
	"net"
	"runtime"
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
	sent := appendFrameHeader(appendFrameHeader(nil, 0, frameSettings, 0, 0), maxFrame, frameData, 0, 1)
	sent = append(sent, make([]byte, maxFrame)...)
	got := keptBytes(func() any {
		c := newConn(replayedConn{sent: bytes.NewReader(sent)}, testLimits, nil)
		for _, want := range []error{nil, nil, io.EOF} {
			if _, err := c.readFrame(); err != want { //nolint:errorlint // it is not wrapped
				t.Fatalf("got %v, want %v", err, want)
			}
		}
		return c
	})
	if got >= maxFrame {
		t.Errorf("the connection keeps %d bytes, want less than a frame", got)
	}
}

// A language model streams its answer for minutes after a large prompt.
func TestStreamDoesNotKeepABodyThatWasRead(t *testing.T) {
	c := newConn(discardingConn{}, testLimits, nil)
	data := make([]byte, maxFrame)
	for name, length := range map[string]int64{
		"known length":   maxFrame,
		"unknown length": -1,
		"unfinished":     2 * maxFrame,
	} {
		got := keptBytes(func() any {
			s := c.newStream(1)
			s.remaining = length
			_ = s.receive(&frame{payload: data}, maxFrame) // after an error, nothing can be read
			_ = s.SetReadDeadline(time.Now().Add(time.Minute))
			if _, err := io.ReadFull(&s, data); err != nil {
				t.Fatal(err)
			}
			if length < 0 { // otherwise, readers need not wait for the end of the stream
				_ = s.endBody()
				_, _ = s.Read(data)
			}
			return &s
		})
		if got >= maxFrame {
			t.Errorf("%s: the stream keeps %d bytes, want less than its body", name, got)
		}
	}
}
