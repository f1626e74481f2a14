package server

import (
	"net"
	"os"
	"sync/atomic"
	"time"

	"github.com/go-api-gateway-pro/gateway/internal/minrate"
)

// timedSocket is a client's socket with the write timeout. It lies below TLS, because TLS cannot continue after a
// timeout.
//
// The kernel only wakes a blocked write when half of maxUnsent was sent. At 100 kbit/s that takes 10 seconds, although
// the client receives all the time. So after a timeout, the socket asks the kernel what the client has received, and
// package minrate decides whether the write goes on.
type timedSocket struct {
	net.Conn

	tcp      *net.TCPConn
	openedAt time.Time
	timeout  time.Duration
	progress func(*net.TCPConn) uint64 // receivedBytes, except in tests

	// deadline is the write deadline that setTimeout has set, in nanoseconds after openedAt. It is zero if the current
	// deadline comes from elsewhere, and so must not be extended.
	deadline atomic.Int64
	// isInterrupted makes further writes fail. It is set by a SetDeadline in the past, or when the credit runs out.
	isInterrupted atomic.Bool
	// waitLength is the argument of the last setTimeout, in nanoseconds.
	waitLength atomic.Int64

	// Only the goroutine that writes uses these fields.
	credit   minrate.Credit
	received uint64 // bytes that have earned credit
}

// SetDeadline implements [net.Conn]. A deadline in the past interrupts a WebSocket, so the write timeout must not
// replace it.
func (s *timedSocket) SetDeadline(t time.Time) error {
	s.isInterrupted.Store(!t.IsZero() && time.Until(t) < 0)
	s.deadline.Store(0)
	return s.Conn.SetDeadline(t)
}

// SetWriteDeadline implements [net.Conn]. Such a deadline is never extended. TLS sets one for its close_notify.
func (s *timedSocket) SetWriteDeadline(t time.Time) error {
	s.deadline.Store(0)
	return s.Conn.SetWriteDeadline(t)
}

// renewTimeout is called before each write. Moving a deadline costs CPU time, so it only does that if less than the
// timeout is left, and then adds a margin of one sixteenth.
//
// Example: the timeout is 5 s. The deadline moves to 5.3 s from now, and the writes of the next 0.3 s leave it there.
func (s *timedSocket) renewTimeout() error {
	timeLeft := time.Duration(s.deadline.Load()) - time.Since(s.openedAt)
	if timeLeft >= s.timeout && !s.isInterrupted.Load() {
		return nil
	}

	margin := s.timeout / 16
	return s.setTimeout(s.timeout + margin)
}

// setTimeout sets the write deadline to timeout from now.
func (s *timedSocket) setTimeout(timeout time.Duration) error {
	deadline := time.Now().Add(timeout)
	s.deadline.Store(int64(deadline.Sub(s.openedAt)))
	s.waitLength.Store(int64(timeout))
	err := s.Conn.SetWriteDeadline(deadline)

	// Check this last, because the line above may have overwritten the deadline of a concurrent SetDeadline.
	if s.isInterrupted.Load() {
		return os.ErrDeadlineExceeded
	}
	return err
}

// Write implements [net.Conn]. It blocks as long as the client makes progress.
func (s *timedSocket) Write(b []byte) (written int, err error) {
	for {
		n, err := s.Conn.Write(b[written:])
		written += n
		if err == nil || !s.extendTimeout(err) {
			return written, err
		}
	}
}

// writeRaw calls try until it returns true, as [syscall.RawConn.Write] does. It waits as long as the client makes
// progress.
func (s *timedSocket) writeRaw(try func(socket uintptr) bool) error {
	raw, err := s.tcp.SyscallConn()
	if err != nil {
		return err
	}

	_ = s.renewTimeout() // if the connection is closed, the write fails too
	for {
		err := raw.Write(try)
		if err == nil || !s.extendTimeout(err) {
			return err
		}
	}
}

// extendTimeout reports whether a write that failed with err can continue. If so, it has moved the deadline.
//
// Example: the timeout is 5 s, and expires for the first time. The client has received 40 KiB, so the write can wait
// for 12.5 s more.
func (s *timedSocket) extendTimeout(err error) bool {
	if !isTimeout(err) || s.deadline.Load() == 0 {
		return false
	}

	received := max(s.progress(s.tcp), s.received) // the estimate of selectively acknowledged bytes can shrink
	s.credit.Earn(int64(received - s.received))
	s.credit.Spend(time.Duration(s.waitLength.Load()), s.timeout)
	s.received = received

	wait := s.credit.NextWait(s.timeout)
	if wait == 0 {
		s.isInterrupted.Store(true)
		return false
	}
	return s.setTimeout(wait) == nil
}
