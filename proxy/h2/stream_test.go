package h2

import (
	"bytes"
	"io"
	"net"
	"sync"
	"testing"
	"testing/synctest"
	"time"
)

// Only one stream is woken when the output has room. Whatever has happened to that one, the next one must get its turn.
func TestStreamsGetRoomInTurn(t *testing.T) {
	t.Parallel()
	f := func(name string, send func(*stream), change func(first *stream), want string) {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				client, server := net.Pipe()
				c := newConn(server, testLimits)
				c.sendWindow, c.output, c.willFlush = 1<<30, make([]byte, maxQueued), true // full until the test flushes it
				first, second := c.newStream(1), c.newStream(3)
				first.sendWindow, second.sendWindow = 1<<20, 1<<20
				var running sync.WaitGroup
				running.Go(func() { send(&first) })
				synctest.Wait()
				running.Go(func() { _ = second.send([]byte("second"), false, time.Minute) }) // the test checks what arrives
				synctest.Wait()
				change(&first)
				running.Go(func() { _ = c.flush() })
				var received bytes.Buffer
				_ = client.SetReadDeadline(time.Now().Add(time.Second))
				_, _ = io.Copy(&received, client) // until the deadline
				if got := bytes.Map(onlyLetters, received.Bytes()); string(got) != want {
					t.Errorf("got %q, want %q", got, want)
				}
				_ = client.Close()
				running.Wait()
			})
		})
	}
	body := func(s *stream) { _ = s.send([]byte("first"), false, time.Minute) }
	header := func(s *stream) { _ = s.lockForHeader(time.Minute) }
	f("it sends", body, func(*stream) {}, "firstsecond")
	f("it has no window", body, func(s *stream) { s.sendWindow = 0 }, "second")
	f("it was reset", body, func(s *stream) { s.err = net.ErrClosed }, "second")
	f("it was reset before its header", header, func(s *stream) { s.err = net.ErrClosed }, "second")
}

func onlyLetters(r rune) rune {
	if r < 'a' || r > 'z' {
		return -1
	}
	return r
}

// The output has room as soon as a write begins. After the write, a download may have filled it again.
func TestWaitingStreamGetsRoomDuringAWrite(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		client, server := net.Pipe()
		defer client.Close()
		c := newConn(server, testLimits)
		c.sendWindow, c.output, c.willFlush = 1<<30, make([]byte, maxQueued), true // full until the test flushes it
		waiting := c.newStream(1)
		waiting.sendWindow = 1
		sent := make(chan error, 1)
		go func() { sent <- waiting.send([]byte("x"), false, time.Minute) }()
		synctest.Wait()
		go c.flush() // its write lasts, because the client does not read
		if synctest.Wait(); len(sent) == 0 {
			t.Error("the stream still waits although the output is empty, so another one can fill it first")
		}
	})
}
