package server

import (
	"net"
	"os"
	"sync/atomic"
	"time"

	"github.com/go-api-gateway-pro/gateway/internal/minrate"
)

// timedSocket is a client's socket with a write timeout that is extended while the client keeps reading. It must sit
// below TLS, because a tls.Conn is unusable after a write has timed out.
//
// A blocked write does not mean that the client has stopped: the kernel only wakes it when half of maxUnsent was sent,
// which takes 10 seconds at 100 kbit/s. So after a timeout, the socket asks the kernel how much the client has
// received, and package minrate decides whether that is enough to keep waiting.
type timedSocket struct {
	net.Conn

	tcp      *net.TCPConn
	openedAt time.Time
	timeout  time.Duration
	progress func(*net.TCPConn) uint64 // receivedBytes, except in tests

	// deadline is the write deadline that setTimeout has set, in nanoseconds after openedAt. It is zero if the current
	// deadline comes from elsewhere, and so must not be extended.
	deadline atomic.Int64
	// isInterrupted makes further writes fail. It is set by a SetDeadline in the past, or when the client has read too
	// slowly.
	isInterrupted atomic.Bool
	// waitLength is the argument of the last setTimeout, in nanoseconds.
	waitLength atomic.Int64

	// Only the goroutine that writes uses these fields.
	credit   minrate.Credit // how much longer writes may wait for the client
	received uint64         // the client's received bytes that were already added to credit
}

// SetDeadline implements [net.Conn]. WebSockets are interrupted by setting a deadline in the past. The next write would
// replace that deadline with its own timeout, so isInterrupted records the interruption.
func (s *timedSocket) SetDeadline(t time.Time) error {
	s.isInterrupted.Store(!t.IsZero() && time.Until(t) < 0)
	s.deadline.Store(0)
	return s.Conn.SetDeadline(t)
}

// SetWriteDeadline implements [net.Conn]. Unlike the write timeout, a deadline that is set here is never extended.
// crypto/tls sets one before it sends close_notify.
func (s *timedSocket) SetWriteDeadline(t time.Time) error {
	s.deadline.Store(0)
	return s.Conn.SetWriteDeadline(t)
}

// renewTimeout makes sure that the next write has at least the full write timeout. Moving a deadline costs CPU time, so
// it adds a margin of one sixteenth, and leaves the deadline alone until that margin is used up.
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

	// Check isInterrupted only now. A concurrent SetDeadline may just have interrupted the connection, and
	// SetWriteDeadline above would have overwritten its deadline.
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

// extendTimeout reports whether a write that failed with err can continue, because it has merely timed out and the
// client is still reading fast enough. If so, it has moved the deadline.
//
// Example: the timeout is 5 s, and expires for the first time. Each 16 KiB that the client has received earn another
// timeout (see package minrate), so after 40 KiB, the write can wait for 12.5 s more.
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
