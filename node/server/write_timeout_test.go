package server

import (
	"net"
	"testing"
	"testing/synctest"
	"time"

	"github.com/go-api-gateway-pro/gateway/tests/harness/testutil"
)

// slowClient returns a socket whose client reads bytesPerSecond until stopAfter.
func slowClient(t *testing.T, bytesPerSecond int, stopAfter time.Duration) *timedSocket {
	t.Helper()
	server, client := net.Pipe()
	t.Cleanup(func() { client.Close() })
	start := time.Now()
	go func() {
		buffer := make([]byte, bytesPerSecond)
		for time.Sleep(time.Second / 2); time.Since(start) < stopAfter; time.Sleep(time.Second) {
			if _, err := client.Read(buffer); err != nil {
				return
			}
		}
	}()
	return &timedSocket{
		Conn:     server,
		openedAt: start,
		timeout:  5 * time.Second,
		progress: func(*net.TCPConn) uint64 {
			active := min(time.Since(start), stopAfter)
			return uint64(bytesPerSecond) * uint64(active/time.Second)
		},
	}
}

func TestWriteWaitsWhileTheClientReceives(t *testing.T) {
	t.Parallel()
	const size = 100_000
	type testCase struct {
		bytesPerSecond int
		stopAfter      time.Duration
		wantBytes      int
		wantTime       time.Duration
	}
	f := func(name string, c testCase) {
		t.Helper()
		t.Run(testutil.CaseName(name), func(t *testing.T) {
			t.Helper()
			synctest.Test(t, func(t *testing.T) {
				s := slowClient(t, c.bytesPerSecond, c.stopAfter)
				start := time.Now()
				s.setTimeout(s.timeout)

				n, err := s.Write(make([]byte, size))
				took := time.Since(start).Round(100 * time.Millisecond)
				if n != c.wantBytes || isTimeout(err) != (n < size) || took != c.wantTime {
					t.Errorf("wrote %d bytes in %s (error %v), want %d in %s", n, took, err, c.wantBytes, c.wantTime)
				}
				time.Sleep(c.stopAfter) // until the client ends
			})
		})
	}

	f("40 kbit/s", testCase{
		bytesPerSecond: 5000,
		stopAfter:      20 * time.Second,
		wantBytes:      size,
		wantTime:       19500 * time.Millisecond,
	})
	f("nothing", testCase{bytesPerSecond: 5000, stopAfter: 0, wantBytes: 0, wantTime: 5 * time.Second})
	f("it stops after 9 seconds", testCase{
		bytesPerSecond: 5000,
		stopAfter:      9 * time.Second,
		wantBytes:      45_000,
		wantTime:       18700 * time.Millisecond, // 5 s, and 5 s per 16 KiB
	})
	f("a few bytes to keep the connection", testCase{
		bytesPerSecond: 100,
		stopAfter:      5 * time.Second,
		wantBytes:      500,
		wantTime:       5200 * time.Millisecond,
	})
}

// curl --limit-rate reads megabytes at once, and then pauses.
func TestReceivedBytesEarnABoundedPause(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		s := slowClient(t, 1<<20, time.Second)
		start := time.Now()
		s.setTimeout(s.timeout)

		_, err := s.Write(make([]byte, 2<<20))
		if took := time.Since(start); !isTimeout(err) || took != time.Minute {
			t.Errorf("got %v after %s, want a timeout after a minute", err, took)
		}
	})
}

// The end of a WebSocket interrupts its writes.
func TestEarlierDeadlineEndsAWrite(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		s := slowClient(t, 20_000, 2*time.Second)
		start := time.Now()
		s.setTimeout(s.timeout)

		time.AfterFunc(2*time.Second, func() { s.SetDeadline(time.Unix(1, 0)) })
		if _, err := s.Write(make([]byte, 100_000)); !isTimeout(err) || time.Since(start) != 2*time.Second {
			t.Errorf("got %v after %s, want a timeout after 2s", err, time.Since(start))
		}
		time.Sleep(time.Second) // until the client ends
	})
}

// A WebSocket can be interrupted just before it writes. A shutdown would wait for that write as long as the client
// receives.
func TestWriteAfterInterruptionFails(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		s := slowClient(t, 5000, 20*time.Second)
		start := time.Now()
		conn := &Conn{timed: timedSocket{Conn: s.Conn, openedAt: s.openedAt, timeout: s.timeout, progress: s.progress}}
		conn.Conn = &conn.timed

		conn.SetDeadline(time.Unix(1, 0))
		if _, err := conn.Write(make([]byte, 100_000)); !isTimeout(err) || time.Since(start) != 0 {
			t.Errorf("got %v after %s, want a timeout at once", err, time.Since(start))
		}

		s.Close()
		time.Sleep(time.Second) // until the client ends
	})
}

func TestEachWriteHasTheWholeTimeout(t *testing.T) {
	t.Parallel()
	f := func(name string, sinceLastWrite func(*timedSocket)) {
		t.Helper()
		t.Run(name, func(t *testing.T) {
			t.Helper()
			synctest.Test(t, func(t *testing.T) {
				s := slowClient(t, 1, 0)
				s.renewTimeout()
				sinceLastWrite(s)
				start := time.Now()
				s.renewTimeout()
				_, err := s.Write([]byte("x"))
				if took := time.Since(start); !isTimeout(err) || took < s.timeout || took > s.timeout+s.timeout/16 {
					t.Errorf("got %v after %s, want a timeout after %s or a little later", err, took, s.timeout)
				}
			})
		})
	}
	f("a short pause", func(*timedSocket) { time.Sleep(300 * time.Millisecond) })
	f("a longer pause", func(*timedSocket) { time.Sleep(400 * time.Millisecond) })
	f("a pause beyond the deadline", func(*timedSocket) { time.Sleep(time.Minute) })
	f("fasthttp has removed the deadline", func(s *timedSocket) { s.SetDeadline(time.Time{}) })
	f("a WebSocket has set another one", func(s *timedSocket) { s.SetWriteDeadline(time.Now().Add(time.Hour)) })
}
