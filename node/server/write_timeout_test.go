package server

import (
	"net"
	"testing"
	"testing/synctest"
	"time"

	"github.com/go-api-gateway-pro/gateway/tests/harness/testutil"
)

// socketToSlowClient returns a socket with a write timeout of 5 s. Its client reads bytesPerSecond in the middle of
// each second, until stopAfter.
func socketToSlowClient(t *testing.T, bytesPerSecond int, stopAfter time.Duration) *timedSocket {
	t.Helper()
	server, client := net.Pipe()
	t.Cleanup(func() { client.Close() })
	start := time.Now()

	go func() {
		buffer := make([]byte, bytesPerSecond)
		time.Sleep(time.Second / 2)
		for time.Since(start) < stopAfter {
			if _, err := client.Read(buffer); err != nil {
				return
			}
			time.Sleep(time.Second)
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

// longAgo is a deadline that interrupts a connection.
var longAgo = time.Unix(1, 0)

// A write may wait for its timeout of 5 s, and for 5 s more for each 16 KiB that the client receives.
func TestWriteWaitsWhileTheClientReceives(t *testing.T) {
	t.Parallel()
	const size = 100_000
	tests := []struct {
		name           string
		bytesPerSecond int
		stopAfter      time.Duration

		wantBytes   int
		wantTimeout bool
		wantTime    time.Duration
	}{
		{
			name:           "40 kbit/s",
			bytesPerSecond: 5000,
			stopAfter:      20 * time.Second,
			wantBytes:      size,
			wantTime:       19500 * time.Millisecond, // the 20th read
		},
		{name: "it never reads", wantTimeout: true, wantTime: 5 * time.Second},
		{
			name:           "it stops after 9 seconds",
			bytesPerSecond: 5000,
			stopAfter:      9 * time.Second,
			wantBytes:      9 * 5000,
			wantTimeout:    true,
			wantTime:       18700 * time.Millisecond, // 5 s + 5 s * 45,000/16,384
		},
		{
			name:           "a few bytes to keep the connection",
			bytesPerSecond: 100,
			stopAfter:      5 * time.Second,
			wantBytes:      5 * 100,
			wantTimeout:    true,
			wantTime:       5200 * time.Millisecond, // 5 s + 5 s * 500/16,384
		},
	}
	for _, test := range tests {
		t.Run(testutil.CaseName(test.name), func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				socket := socketToSlowClient(t, test.bytesPerSecond, test.stopAfter)
				start := time.Now()
				socket.setTimeout(socket.timeout) // starts the 5 s

				n, err := socket.Write(make([]byte, size))
				took := time.Since(start).Round(100 * time.Millisecond)

				if n != test.wantBytes || took != test.wantTime {
					t.Errorf("wrote %d bytes in %s, want %d in %s", n, took, test.wantBytes, test.wantTime)
				}
				if isTimeout(err) != test.wantTimeout {
					t.Errorf("got the error %v, want a timeout: %t", err, test.wantTimeout)
				}
				time.Sleep(test.stopAfter) // until the client ends
			})
		})
	}
}

// curl --limit-rate reads megabytes at once, and then pauses. Each 16 KiB earn another write timeout of 5 s, but a
// client can save up at most twelve, which is a minute.
func TestReceivedBytesEarnABoundedPause(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		socket := socketToSlowClient(t, 1<<20, time.Second) // reads 1 MiB, once
		start := time.Now()
		socket.setTimeout(socket.timeout)

		_, err := socket.Write(make([]byte, 2<<20))

		if took := time.Since(start); !isTimeout(err) || took != time.Minute {
			t.Errorf("got %v after %s, want a timeout after a minute", err, took)
		}
	})
}

// The end of a WebSocket interrupts its writes, even if the client reads fast enough.
func TestEarlierDeadlineEndsAWrite(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		socket := socketToSlowClient(t, 20_000, 2*time.Second) // reads 40,000 of the 100,000 bytes
		start := time.Now()
		socket.setTimeout(socket.timeout)

		time.AfterFunc(2*time.Second, func() { socket.SetDeadline(longAgo) })
		_, err := socket.Write(make([]byte, 100_000))

		if took := time.Since(start); !isTimeout(err) || took != 2*time.Second {
			t.Errorf("got %v after %s, want a timeout after 2s", err, took)
		}
		time.Sleep(time.Second) // until the client ends
	})
}

// A WebSocket can be interrupted just before it writes. A shutdown would wait for that write as long as the client
// receives.
func TestWriteAfterInterruptionFails(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		socket := socketToSlowClient(t, 5000, 20*time.Second) // would read all 100,000 bytes, fast enough
		start := time.Now()
		// The same socket inside a Conn, which is what a WebSocket writes to.
		conn := &Conn{timed: timedSocket{
			Conn:     socket.Conn,
			openedAt: socket.openedAt,
			timeout:  socket.timeout,
			progress: socket.progress,
		}}
		conn.Conn = &conn.timed

		conn.SetDeadline(longAgo)
		_, err := conn.Write(make([]byte, 100_000))

		if took := time.Since(start); !isTimeout(err) || took != 0 {
			t.Errorf("got %v after %s, want a timeout at once", err, took)
		}

		socket.Close()
		time.Sleep(time.Second) // until the client ends
	})
}

// The deadline of a write is only moved when it has to be. Whatever has happened since the last write, the next one
// must get its 5 s, and at most a margin of a sixteenth, which is 312 ms.
func TestEachWriteHasTheWholeTimeout(t *testing.T) {
	t.Parallel()
	tests := []struct {
		name           string
		sinceLastWrite func(*timedSocket)
	}{
		{"a pause within the margin", func(*timedSocket) { time.Sleep(300 * time.Millisecond) }},
		{"a pause beyond the margin", func(*timedSocket) { time.Sleep(400 * time.Millisecond) }},
		{"a pause beyond the deadline", func(*timedSocket) { time.Sleep(time.Minute) }},
		{"fasthttp has removed the deadline", func(s *timedSocket) { s.SetDeadline(time.Time{}) }},
		{"a WebSocket has set another one", func(s *timedSocket) { s.SetWriteDeadline(time.Now().Add(time.Hour)) }},
	}
	for _, test := range tests {
		t.Run(test.name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				const neverReads = 0
				socket := socketToSlowClient(t, 1, neverReads)
				socket.renewTimeout() // as the last write did
				test.sinceLastWrite(socket)

				start := time.Now()
				socket.renewTimeout()
				_, err := socket.Write([]byte("x"))
				took := time.Since(start)

				isOnTime := took >= socket.timeout && took <= socket.timeout+socket.timeout/16
				if !isTimeout(err) || !isOnTime {
					t.Errorf("got %v after %s, want a timeout after %s or a little later", err, took, socket.timeout)
				}
			})
		})
	}
}
