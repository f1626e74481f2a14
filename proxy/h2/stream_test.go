package h2

import (
	"bytes"
	"errors"
	"fmt"
	"io"
	"net"
	"os"
	"sync"
	"testing"
	"testing/synctest"
	"time"
)

// fillOutput fills the output buffer of a connection, so that streams must wait for room until the test calls flush. It
// holds maxQueued, which is 64 KiB.
func fillOutput(c *conn) {
	c.output = make([]byte, maxQueued)
	c.willFlush = true
}

// onlyLetters is a mapping for [bytes.Map] that drops frame headers and the zeros of [fillOutput].
func onlyLetters(r rune) rune {
	if r < 'a' || r > 'z' {
		return -1
	}
	return r
}

// Only one stream is woken when the output buffer has room. Whatever happens to it, the next stream must be woken too.
func TestWaitingStreamsAreWokenInOrder(t *testing.T) {
	t.Parallel()
	// The output is full. The first stream waits to send "first" or a header, and the second one to send "second".
	sendBody := func(s *stream) { _ = s.send([]byte("first"), moreFollows, time.Minute) }
	sendHeader := func(s *stream) { _ = s.lockForHeader() }
	reset := func(s *stream) { s.err = net.ErrClosed }
	tests := []struct {
		name      string
		waitTo    func(first *stream)
		meanwhile func(first *stream)
		wantSent  string
	}{
		{name: "the first one sends", waitTo: sendBody, meanwhile: func(*stream) {}, wantSent: "firstsecond"},
		{
			name:      "it has lost its window",
			waitTo:    sendBody,
			meanwhile: func(s *stream) { s.sendWindow = 0 },
			wantSent:  "second",
		},
		{name: "it was reset", waitTo: sendBody, meanwhile: reset, wantSent: "second"},
		{name: "it was reset before its header", waitTo: sendHeader, meanwhile: reset, wantSent: "second"},
	}

	for _, test := range tests {
		t.Run(test.name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				peer, link := net.Pipe()
				conn := newSendingConn(link)
				fillOutput(conn)
				first := newSendingStream(conn, 1, ampleWindow)
				second := newSendingStream(conn, 3, ampleWindow)

				// Both streams queue up. The test checks what arrives, and not their errors.
				var running sync.WaitGroup
				running.Go(func() { test.waitTo(first) })
				synctest.Wait()
				running.Go(func() { _ = second.send([]byte("second"), moreFollows, time.Minute) })
				synctest.Wait()

				test.meanwhile(first)
				running.Go(func() { _ = conn.flush() })

				_ = peer.SetReadDeadline(time.Now().Add(time.Second))
				received, _ := io.ReadAll(peer) // until the deadline
				if got := string(bytes.Map(onlyLetters, received)); got != test.wantSent {
					t.Errorf("got %q, want %q", got, test.wantSent)
				}
				_ = peer.Close()
				running.Wait()
			})
		})
	}
}

// The output has room as soon as a write begins. After the write, a download may have filled it again.
func TestWaitingStreamGetsRoomDuringAWrite(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		peer, link := net.Pipe()
		defer peer.Close()
		conn := newSendingConn(link)
		fillOutput(conn)
		waiting := newSendingStream(conn, 1, ampleWindow)
		sent := make(chan error, 1)
		go func() { sent <- waiting.send([]byte("x"), moreFollows, time.Minute) }()
		synctest.Wait()

		go conn.flush() // blocks, because the peer does not read
		synctest.Wait()

		if len(sent) == 0 {
			t.Error("the stream still waits although the output is empty, so another one can fill it first")
		}
	})
}

// slowLink sends 100 kB/s to a client that replenishes the connection window as it reads.
type slowLink struct {
	discardingConn
	conn *conn
}

func (l *slowLink) Write(b []byte) (int, error) {
	time.Sleep(time.Duration(len(b)) * time.Second / 100_000)

	l.conn.mu.Lock()
	defer l.conn.mu.Unlock()
	if l.conn.sendWindow < defaultWindow {
		l.conn.sendWindow += int64(len(b))
		l.conn.wakeWriters()
	}
	return len(b), nil
}

// addResponse registers a stream that sends a response, for which the client has granted window bytes.
func addResponse(c *conn, id uint32, window int64) *stream {
	s := newSendingStream(c, id, window)
	s.isResponse = true
	c.streams[id] = s
	return s
}

// 50 downloads of 128 KiB take 65 s at 100 kB/s, so they are queued for much longer than the timeout. Only a stream
// that the client does not read may time out.
func TestWaitingBehindOtherStreamsIsNoTimeout(t *testing.T) {
	t.Parallel()
	const timeout = 5 * time.Second
	f := func(name string, connWindow int64) {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				link := &slowLink{}
				conn := newSendingConn(link)
				conn.sendWindow = connWindow
				link.conn = conn

				const noWindow = 0
				streams := []*stream{addResponse(conn, 1, noWindow)}
				for i := range uint32(50) {
					streams = append(streams, addResponse(conn, 2*i+3, ampleWindow)) // the odd IDs from 3 on
				}

				errs := make([]error, len(streams))
				var downloads sync.WaitGroup
				for i, stream := range streams {
					downloads.Go(func() { errs[i] = stream.send(make([]byte, 2*maxQueued), moreFollows, timeout) })
				}
				downloads.Wait()
				time.Sleep(timeout) // the last write ends

				if !errors.Is(errs[0], os.ErrDeadlineExceeded) {
					t.Errorf("the stream without a window: got %v, want a timeout", errs[0])
				}
				if err := errors.Join(errs[1:]...); err != nil {
					t.Errorf("the other streams: %v", err)
				}
			})
		})
	}

	f("the socket is full", ampleWindow)
	f("the window of the connection is used up", defaultWindow)
}

// A stream waits for the window of its connection. Halfway through its timeout, another stream sends something. That
// extends the wait only for a response, and only if the other stream has sent body bytes. Each case lacks one of these.
func TestOtherStreamsDoNotExtendEveryWait(t *testing.T) {
	t.Parallel()
	const timeout = 5 * time.Second
	tests := []struct {
		name       string
		isResponse bool // the waiting stream sends a response
		otherSends func(other *stream)
	}{
		{
			// A response waits, but the other stream sends no body bytes.
			name:       "a response without a body",
			isResponse: true,
			otherSends: func(other *stream) { _ = other.send(nil, moreFollows, timeout) },
		},
		{
			// The other stream gets one byte of window and sends it, but the waiting one is a request.
			name: "the request of another client",
			otherSends: func(other *stream) {
				other.conn.mu.Lock()
				other.conn.sendWindow = 1
				other.conn.mu.Unlock()
				_ = other.send([]byte("x"), moreFollows, timeout)
			},
		},
	}

	for _, test := range tests {
		t.Run(test.name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				conn := newSendingConn(discardingConn{})
				conn.sendWindow = 0
				conn.willFlush = true // nothing is written
				waiting := newSendingStream(conn, 1, ampleWindow)
				waiting.isResponse = test.isResponse
				other := newSendingStream(conn, 3, ampleWindow)

				time.AfterFunc(timeout/2, func() { test.otherSends(other) })
				began := time.Now()
				err := waiting.send([]byte("x"), moreFollows, timeout)

				if took := time.Since(began); err == nil || took != timeout {
					t.Errorf("got %v after %s, want an error after %s", err, took, timeout)
				}
			})
		})
	}
}

// busyLink is a connection on which a download fills the output again during each of the first 99 writes.
type busyLink struct {
	net.Conn
	conn   *conn
	writes int
}

func (l *busyLink) Write(b []byte) (int, error) {
	l.conn.mu.Lock()
	defer l.conn.mu.Unlock()
	l.writes++
	if l.writes < 100 {
		l.conn.output = append(l.conn.output, "download"...)
		l.conn.willFlush = true // as after flushSoon
	}
	return len(b), nil
}

// The only stream of a connection flushes its last frame itself. It must not go on flushing a later download, which may
// belong to another client behind a proxy: it would hold its concurrency permit until that download ends.
func TestStreamDoesNotWriteForLaterOnes(t *testing.T) {
	t.Parallel()
	link := &busyLink{}
	link.conn = newSendingConn(link)
	stream := link.conn.newStream(1)

	err := stream.send(nil, isLastPart, time.Minute)

	if err != nil || link.writes != 1 {
		t.Errorf("got %v after %d writes, want one", err, link.writes)
	}
}

// It is not parallel, because it uses up the 64 large buffers that all connections share.
func TestSlowClientsShareFewLargeBuffers(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		// 200 clients have two downloads each, and read nothing.
		// A body has 256 KiB, more than the two large buffers that a slow client can hold.
		body := bytes.Repeat([]byte("x"), 4*maxQueued)
		var conns []*conn
		var clients []net.Conn
		for range 200 {
			client, link := net.Pipe()
			conn := newSendingConn(link)
			for _, id := range []uint32{1, 3} {
				stream := newSendingStream(conn, id, ampleWindow)
				// A connection that knows of several streams writes in the background.
				conn.streams[id] = stream
				go func() { _ = stream.send(body, moreFollows, time.Minute) }() // the test checks what arrives
				synctest.Wait()
			}
			conns = append(conns, conn)
			clients = append(clients, client)
		}

		// No large buffer is left for the last connection. It makes do with a small one, and delivers both bodies.
		if last := conns[199].buffers; last.queued != nil || len(*last.writing) != smallOutputs.Size {
			t.Error("the last connection has more than one small buffer")
		}
		_ = clients[199].SetReadDeadline(time.Now().Add(time.Second))
		received, _ := io.ReadAll(clients[199]) // until the deadline
		if got := bytes.Count(received, []byte("x")); got != 2*len(body) {
			t.Errorf("without a large buffer, %d bytes have arrived, want two bodies of %d", got, len(body))
		}

		// When the connections end, they return all large buffers.
		for i, conn := range conns {
			_ = clients[i].Close()
			synctest.Wait()
			conn.terminate(io.EOF, net.ErrClosed)
		}
		for i := range largeOutputs.Max {
			buffer := largeOutputs.Get()
			if buffer == nil {
				t.Fatalf("%d large buffers are free after all connections have ended, want %d", i, largeOutputs.Max)
			}
			defer largeOutputs.Put(buffer)
		}
	})
}

// delayedConn is a connection on which each write takes 10 ms.
type delayedConn struct{ net.Conn }

func (delayedConn) Write(b []byte) (int, error) {
	time.Sleep(10 * time.Millisecond)
	return len(b), nil
}

// A small body must not wait for the end of a large one, however that is passed in and whatever buffers are free. The
// test is not parallel, because it uses up the large buffers.
func TestStreamsTakeTurns(t *testing.T) {
	const largeBody = 16 << 20 // takes seconds, at 10 ms for about 64 KiB

	for _, freeBuffers := range []int32{0, 1, largeOutputs.Max} {
		for _, partSize := range []int{maxFrame, largeBody} { // a body without a length comes frame by frame
			t.Run(fmt.Sprintf("%d free buffers, parts of %d bytes", freeBuffers, partSize), func(t *testing.T) {
				// Take all other buffers until this case ends.
				for range largeOutputs.Max - freeBuffers {
					buffer := largeOutputs.Get()
					defer largeOutputs.Put(buffer)
				}

				synctest.Test(t, func(t *testing.T) {
					conn := newSendingConn(delayedConn{})
					large := newSendingStream(conn, 1, ampleWindow)
					small := newSendingStream(conn, 3, ampleWindow)
					go func() {
						part := make([]byte, partSize)
						for range largeBody / partSize {
							_ = large.send(part, moreFollows, time.Minute)
						}
					}()
					time.Sleep(105 * time.Millisecond) // into the middle of a write

					// Even the small body is more than a frame or a small buffer, which have 16 KiB.
					if err := small.send(make([]byte, 20<<10), moreFollows, time.Second); err != nil {
						t.Errorf("got %v, want the small body to be sent within a second", err)
					}
					time.Sleep(time.Minute) // until the large body is sent
				})
			})
		}
	}
}

// gRPC messages are small parts of a body. With one write each, the last message would wait for all the other writes.
func TestSmallPartsShareAWrite(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		conn := newSendingConn(delayedConn{})
		fillOutput(conn)
		var senders sync.WaitGroup
		for i := range uint32(20) {
			stream := newSendingStream(conn, 2*i+1, ampleWindow)
			// The test checks how long it takes, and not the error.
			senders.Go(func() { _ = stream.send(make([]byte, 100), moreFollows, time.Minute) })
		}
		synctest.Wait()

		began := time.Now()
		go conn.flush()
		senders.Wait()

		if took := time.Since(began); took > 0 {
			t.Errorf("the last stream has waited %s, want room for all during the first write", took)
		}
		time.Sleep(time.Minute) // until the writes have ended
	})
}

// A stream that gives up must leave the queue for the output, or the room would be offered to it instead of the next
// one. On a connection to an upstream, the streams belong to different clients.
func TestStreamThatTimesOutWakesTheNext(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		conn := newSendingConn(delayedConn{})
		fillOutput(conn)
		first := newSendingStream(conn, 1, ampleWindow)
		second := newSendingStream(conn, 3, ampleWindow)

		if err := first.send([]byte("x"), moreFollows, time.Second); !errors.Is(err, os.ErrDeadlineExceeded) {
			t.Errorf("the first stream: got %v, want a timeout", err)
		}

		// The output gets room while the second stream waits.
		time.AfterFunc(time.Second, func() { _ = conn.flush() })
		if err := second.send([]byte("x"), moreFollows, time.Minute); err != nil {
			t.Errorf("the second stream: %v", err)
		}
		time.Sleep(time.Minute) // until the writes have ended
	})
}

// A client must not keep a response open by granting a few bytes now and then (CVE-2019-9511), but it may pause. It
// starts with one timeout of credit, and earns another for each 16 KiB, up to twelve. See package minrate.
func TestResponseNeedsAMinimumRate(t *testing.T) {
	t.Parallel()
	const (
		timeout = 5 * time.Second
		grants  = 10
	)
	windows := map[string]func(*stream) *int64{
		"stream":     func(s *stream) *int64 { return &s.sendWindow },
		"connection": func(s *stream) *int64 { return &s.conn.sendWindow },
	}
	tests := []struct {
		name       string
		grantBytes int64
		every      time.Duration

		wantCutOffAfter time.Duration // 0 if the client gets the whole response
	}{
		// Single bytes earn next to nothing, so the initial credit is all that this client gets.
		{name: "a trickle", grantBytes: 1, every: 2 * time.Second, wantCutOffAfter: timeout},
		// This client receives 25,000 bytes in each timeout, and 16 KiB would do.
		{name: "40 kbit per second", grantBytes: 5000, every: time.Second},
		// 1 MiB earns the full credit of 12 timeouts, which is 60 s.
		{name: "pauses", grantBytes: 1 << 20, every: 30 * time.Second},
		{name: "a stall", grantBytes: 1 << 20, every: time.Hour, wantCutOffAfter: 12 * timeout},
	}

	for _, test := range tests {
		for owner, windowOf := range windows {
			t.Run(test.name+" in the window of the "+owner, func(t *testing.T) {
				synctest.Test(t, func(t *testing.T) {
					conn := newSendingConn(discardingConn{})
					response := addResponse(conn, 1, ampleWindow)
					window := windowOf(response)
					*window = 0

					var client sync.WaitGroup
					defer client.Wait()
					client.Go(func() {
						for range grants {
							conn.mu.Lock()
							*window += test.grantBytes
							conn.wakeWriters()
							conn.mu.Unlock()
							time.Sleep(test.every)
						}
					})

					// The response needs all the grants.
					began := time.Now()
					var err error
					for part := 0; part < grants && err == nil; part++ {
						err = response.send(make([]byte, test.grantBytes), moreFollows, timeout)
					}

					var cutOffAfter time.Duration
					if err != nil {
						cutOffAfter = time.Since(began).Round(time.Second)
					}
					if cutOffAfter != test.wantCutOffAfter {
						t.Errorf("got %v after %s, want a failure after %s", err, cutOffAfter, test.wantCutOffAfter)
					}
				})
			})
		}
	}
}
