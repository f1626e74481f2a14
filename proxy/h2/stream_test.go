package h2

import (
	"bytes"
	"errors"
	"io"
	"maps"
	"net"
	"os"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/go-api-gateway-pro/gateway/tests/harness/testutil"
)

// Only one stream is woken when the output buffer has room. Whatever happens to it, the next stream must be woken too.
func TestWaitingStreamsAreWokenInOrder(t *testing.T) {
	t.Parallel()
	f := func(name string, send func(*stream), change func(first *stream), want string) {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				client, server := net.Pipe()
				c := newConn(server, testLimits, nil)
				c.sendWindow = 1 << 30
				c.output = make([]byte, maxQueued) // full until the test flushes it
				c.willFlush = true

				first := c.newStream(1)
				second := c.newStream(3)
				first.sendWindow, second.sendWindow = 1<<20, 1<<20
				var running sync.WaitGroup
				running.Go(func() { send(&first) })
				synctest.Wait()
				// The test checks what arrives, and not the error.
				running.Go(func() { _ = second.send([]byte("second"), false, time.Minute) })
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
	header := func(s *stream) { _ = s.lockForHeader() }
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
		c := newConn(server, testLimits, nil)
		c.sendWindow = 1 << 30
		c.output = make([]byte, maxQueued) // full until the test flushes it
		c.willFlush = true

		waiting := c.newStream(1)
		waiting.sendWindow = 1
		sent := make(chan error, 1)
		go func() { sent <- waiting.send([]byte("x"), false, time.Minute) }()
		synctest.Wait()
		go c.flush() // blocks, because the client does not read
		synctest.Wait()
		if len(sent) == 0 {
			t.Error("the stream still waits although the output is empty, so another one can fill it first")
		}
	})
}

// slowLink sends 100 kB/s to a client that replenishes the connection window as it reads.
type slowLink struct {
	net.Conn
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

func (*slowLink) SetReadDeadline(time.Time) error { return nil }

// On a slow link, 50 downloads are queued for much longer than the timeout. Only a stream that the client does not read
// times out.
func TestWaitingBehindOtherStreamsIsNoTimeout(t *testing.T) {
	t.Parallel()
	const downloads, timeout = 50, 5 * time.Second
	f := func(name string, window int64) {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				link := &slowLink{}
				c := newConn(link, testLimits, nil)
				link.conn = c
				c.sendWindow = window
				var running sync.WaitGroup
				errs := make([]error, downloads+1)
				for i := range errs {
					s := new(c.newStream(uint32(2*i + 1)))
					s.isResponse = true
					c.streams[s.id], s.sendWindow = s, int64(min(i, 1))<<30 // the first one has no window
				}
				for _, s := range maps.Clone(c.streams) {
					running.Go(func() { errs[s.id/2] = s.send(make([]byte, 2*maxQueued), false, timeout) })
				}
				running.Wait()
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
	f("the socket is full", 1<<30)
	f("the window of the connection is used up", defaultWindow)
}

// Each stream here waits for the window of its connection, while another one sends something.
func TestOtherStreamsDoNotExtendEveryWait(t *testing.T) {
	t.Parallel()
	const timeout = 5 * time.Second

	type testCase struct {
		name       string
		isResponse bool          // the waiting stream sends a response
		progress   func(*stream) // what the other stream does
	}
	f := func(test testCase) {
		t.Run(test.name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				c := newConn(&slowLink{}, testLimits, nil)
				c.sendWindow = 0
				c.willFlush = true // nothing is written
				waiting := c.newStream(1)
				other := c.newStream(3)
				waiting.sendWindow = 1
				waiting.isResponse = test.isResponse
				other.sendWindow = 1

				time.AfterFunc(timeout/2, func() { test.progress(&other) })
				start := time.Now()
				if err := waiting.send([]byte("x"), false, timeout); err == nil || time.Since(start) != timeout {
					t.Errorf("got %v after %s, want an error after %s", err, time.Since(start), timeout)
				}
			})
		})
	}

	f(testCase{
		name:       "a response without a body",
		isResponse: true,
		progress:   func(s *stream) { _ = s.send(nil, false, timeout) },
	})
	f(testCase{
		name: "the request of another client",
		progress: func(s *stream) {
			s.conn.mu.Lock()
			s.conn.sendWindow = 1
			s.conn.mu.Unlock()
			_ = s.send([]byte("x"), false, timeout)
		},
	})
}

// busyLink is a connection on which a download fills the output again during each write.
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
		l.conn.output, l.conn.willFlush = append(l.conn.output, "download"...), true // as after flushSoon
	}
	return len(b), nil
}

// The only stream of a connection flushes its last frame itself. It must not go on flushing a later download, which may
// belong to another client behind a proxy: it would hold its concurrency permit until that download ends.
func TestStreamDoesNotWriteForLaterOnes(t *testing.T) {
	t.Parallel()
	link := &busyLink{}
	link.conn = newConn(link, testLimits, nil)
	s := link.conn.newStream(1)
	if err := s.send(nil, true, time.Minute); err != nil || link.writes != 1 {
		t.Errorf("got %v after %d writes, want one", err, link.writes)
	}
}

// It is not parallel, because it uses up the large buffers.
func TestSlowClientsShareFewLargeBuffers(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		body := bytes.Repeat([]byte("x"), 4*maxQueued)
		var conns []*conn
		var clients []net.Conn
		for range 200 {
			client, server := net.Pipe()
			c := newConn(server, testLimits, nil)
			c.sendWindow = 1 << 30
			for _, id := range []uint32{1, 3} {
				s := c.newStream(id)
				s.sendWindow, c.streams[id] = 1<<30, &s
				go func() { _ = s.send(body, false, time.Minute) }() // the test checks what arrives
				synctest.Wait()
			}
			conns, clients = append(conns, c), append(clients, client)
		}
		if b := conns[199].buffers; b.queued != nil || len(*b.writing) != smallOutputs.Size {
			t.Error("the last connection has more than one small buffer")
		}
		_ = clients[199].SetReadDeadline(time.Now().Add(time.Second))
		if got, _ := io.ReadAll(clients[199]); bytes.Count(got, []byte("x")) != 2*len(body) { // until the deadline
			t.Errorf("without a large buffer, %d bytes have arrived, want two bodies of %d", len(got), len(body))
		}
		for i, c := range conns {
			_ = clients[i].Close()
			synctest.Wait()
			c.terminate(io.EOF, net.ErrClosed)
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

// It is not parallel, because it uses up the large buffers.
func TestStreamsTakeTurns(t *testing.T) {
	const size = 16 << 20 // takes seconds to send

	type testCase struct {
		freeBuffers int32
		part        int // bytes of the large body per call of send
	}
	f := func(test testCase) {
		t.Helper()
		t.Run(testutil.CaseName(test.freeBuffers, test.part), func(t *testing.T) {
			t.Helper()
			for range largeOutputs.Max - test.freeBuffers {
				defer largeOutputs.Put(largeOutputs.Get())
			}
			synctest.Test(t, func(t *testing.T) {
				c := newConn(delayedConn{}, testLimits, nil)
				large := c.newStream(1)
				small := c.newStream(3)
				c.sendWindow, large.sendWindow, small.sendWindow = 1<<30, 1<<30, 1<<30
				go func() {
					data := make([]byte, test.part)
					for range size / test.part {
						_ = large.send(data, false, time.Minute)
					}
				}()
				time.Sleep(105 * time.Millisecond)
				if err := small.send(make([]byte, 20<<10), false, time.Second); err != nil {
					t.Errorf("%d free buffers, beside a large body in parts of %d bytes: %v",
						test.freeBuffers, test.part, err)
				}
				time.Sleep(time.Minute)
			})
		})
	}

	for _, freeBuffers := range []int32{0, 1, largeOutputs.Max} {
		f(testCase{freeBuffers: freeBuffers, part: maxFrame}) // as a body without a length
		f(testCase{freeBuffers: freeBuffers, part: size})
	}
}

// gRPC messages are small parts of a body. With one write each, the last message would wait for all the other writes.
func TestSmallPartsShareAWrite(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		c := newConn(delayedConn{}, testLimits, nil)
		c.sendWindow = 1 << 30
		c.output = make([]byte, maxQueued) // full until the test flushes it
		c.willFlush = true

		start := time.Now()
		var running sync.WaitGroup
		for i := range uint32(20) {
			s := c.newStream(2*i + 1)
			s.sendWindow = 100
			// The test checks how long it takes, and not the error.
			running.Go(func() { _ = s.send(make([]byte, 100), false, time.Minute) })
		}
		synctest.Wait()
		go c.flush()
		running.Wait()
		if time.Since(start) > 0 {
			t.Errorf("the last stream has waited %s, want room for all during the first write", time.Since(start))
		}
		time.Sleep(time.Minute)
	})
}

// On a connection to an upstream, the streams belong to different clients.
func TestStreamThatTimesOutWakesTheNext(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		c := newConn(delayedConn{}, testLimits, nil)
		c.sendWindow = 1 << 30
		c.output = make([]byte, maxQueued) // full until the test flushes it
		c.willFlush = true

		first := c.newStream(1)
		second := c.newStream(3)
		first.sendWindow, second.sendWindow = 1, 1
		if err := first.send([]byte("x"), false, time.Second); !errors.Is(err, os.ErrDeadlineExceeded) {
			t.Errorf("the first stream: got %v, want a timeout", err)
		}
		time.AfterFunc(time.Second, func() { _ = c.flush() })
		if err := second.send([]byte("x"), false, time.Minute); err != nil {
			t.Errorf("the second stream: %v", err)
		}
		time.Sleep(time.Minute)
	})
}

// fastLink accepts all bytes at once.
type fastLink struct{ slowLink }

func (*fastLink) Write(b []byte) (int, error) { return len(b), nil }

// A client must not keep a response open by granting a few bytes now and then (CVE-2019-9511), but it may pause.
func TestResponseNeedsAMinimumRate(t *testing.T) {
	t.Parallel()
	const timeout = 5 * time.Second
	windows := map[string]func(*stream) *int64{
		"stream":     func(s *stream) *int64 { return &s.sendWindow },
		"connection": func(s *stream) *int64 { return &s.conn.sendWindow },
	}

	type testCase struct {
		name        string
		grant       int64 // bytes that the client grants, ten times
		every       time.Duration
		cutOffAfter time.Duration // 0 if the client gets all of them
	}
	f := func(test testCase) {
		for owner, windowOf := range windows {
			t.Run(test.name+" of the "+owner, func(t *testing.T) {
				synctest.Test(t, func(t *testing.T) {
					c := newConn(&fastLink{}, testLimits, nil)
					c.sendWindow = 1 << 30
					s := new(c.newStream(1))
					s.isResponse = true
					s.sendWindow = 1 << 30
					c.streams[s.id] = s
					*windowOf(s) = 0

					var client sync.WaitGroup
					defer client.Wait()
					client.Go(func() {
						for range 10 {
							c.mu.Lock()
							*windowOf(s) += test.grant
							c.wakeWriters()
							c.mu.Unlock()
							time.Sleep(test.every)
						}
					})

					start := time.Now()
					var err error
					for part := 0; part < 10 && err == nil; part++ {
						err = s.send(make([]byte, test.grant), false, timeout)
					}

					var failedAfter time.Duration
					if err != nil {
						failedAfter = time.Since(start).Round(time.Second)
					}
					if failedAfter != test.cutOffAfter {
						t.Errorf("got %v after %s, want a failure after %s", err, failedAfter, test.cutOffAfter)
					}
				})
			})
		}
	}

	f(testCase{name: "a trickle in the window", grant: 1, every: 2 * time.Second, cutOffAfter: timeout})
	f(testCase{name: "40 kbit per second in the window", grant: 5000, every: time.Second})
	f(testCase{name: "pauses in the window", grant: 1 << 20, every: 30 * time.Second})
	f(testCase{name: "a stall in the window", grant: 1 << 20, every: time.Hour, cutOffAfter: time.Minute})
}
