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
	progress func(*net.TCPConn) uint64 // see receivedBytes

	deadline      atomic.Int64 // write deadline, in nanoseconds after openedAt; 0: it was not set by setTimeout
	isInterrupted atomic.Bool  // by SetDeadline or by the timeout
	waitLength    atomic.Int64 // nanoseconds from the last call of setTimeout to its deadline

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
// timeout is left.
//
// Example: the timeout is 5 s. The deadline moves to 5.3 s from now, and the writes of the next 0.3 s leave it there.
func (s *timedSocket) renewTimeout() error {
	if time.Duration(s.deadline.Load())-time.Since(s.openedAt) >= s.timeout && !s.isInterrupted.Load() {
		return nil
	}
	return s.setTimeout(s.timeout + s.timeout/16)
}

// setTimeout sets the write deadline to timeout from now.
func (s *timedSocket) setTimeout(timeout time.Duration) error {
	deadline := time.Now().Add(timeout)
	s.deadline.Store(int64(deadline.Sub(s.openedAt)))
	s.waitLength.Store(int64(timeout))
	err := s.Conn.SetWriteDeadline(deadline)
	if s.isInterrupted.Load() { // checked after the deadline was set, because SetDeadline can run at the same time
		return os.ErrDeadlineExceeded
	}
	return err
}

// Write waits as long as the client makes progress.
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
		if err := raw.Write(try); err == nil || !s.extendTimeout(err) {
			return err
		}
	}
}

// extendTimeout reports whether a write that has failed can continue.
//
// Example: the timeout is 5 s, and passes for the first time. The client has received 40 KiB, so the write can wait for
// 12.5 s more.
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
