package h2

import (
	"bytes"
	"errors"
	"fmt"
	"io"
	"net/netip"
	"os"
	"sync"
	"time"

	"golang.org/x/net/http2/hpack"

	"github.com/go-api-gateway-pro/gateway/internal/buffers"
)

// maxQueued is how much output may wait for the other side before streams wait too.
const maxQueued = 4 * maxFrame

// resetError means that the other side has reset the stream.
type resetError struct{ code errorCode }

// Error implements [error].
func (e resetError) Error() string { return fmt.Sprintf("the stream was reset with code %d", e.code) }

// Is implements [errors.Is] for [ErrRejected].
func (e resetError) Is(target error) bool { return target == ErrRejected && e.code != internalError }

// stream is what both sides know about a request and its response: one of them sends a body, and receives another one.
type stream struct {
	conn   *conn
	id     uint32
	Client netip.Addr // whose part of [Limits.Windows] the stream uses
	sender *sender    // for a server

	// Wake-up channels of capacity 1. After a receive, check the state again under conn.mu.
	readable, writable chan struct{}

	waitsForRoom bool // it is in conn.waiting; only the goroutine that sends uses this

	// conn.mu guards the fields below.
	body         bytes.Buffer // that was received, and not read yet
	length       int64        // of the body, as declared; -1: unknown
	remaining    int64        // the part of it that is still to come
	window       int          // bytes that may arrive before they are read
	wasEmptied   bool         // everything that had arrived was read, since the last update of the window
	consumed     int          // bytes that the other side may send again
	bodyEnded    bool         // the other side sends nothing more
	sendWindow   int64
	sentSize     int64 // bytes of the body
	sentAll      bool
	readDeadline time.Time
	err          error // why the stream has ended early
	onAbort      func()

	// The response, for a client.
	status           int // 0: not yet
	header, trailers []hpack.HeaderField
	interim          []interimResponse // that were not read yet
	interimCount     int               // of all
}

func (c *conn) newStream(id uint32) stream {
	return stream{conn: c, id: id, remaining: -1, window: streamWindow, readable: make(chan struct{}, 1), writable: make(chan struct{}, 1)}
}

//nolint:gochecknoglobals // a pool is shared by nature
var (
	smallReadBuffers = sync.Pool{New: func() any { return new(make([]byte, maxFrame)) }}
	largeReadBuffers = buffers.Pool{Size: maxQueued, Max: 128} // 8 MiB
)

// getReadBuffer returns a buffer for reading a body of this length. Bodies of unknown length get a small one, because thousands of event
// streams may be waiting.
func getReadBuffer(length int) *[]byte {
	if length > maxQueued {
		if buffer := largeReadBuffers.Get(); buffer != nil {
			return buffer
		}
	}
	return smallReadBuffers.Get().(*[]byte)
}

func putReadBuffer(buffer *[]byte) {
	if len(*buffer) == largeReadBuffers.Size {
		largeReadBuffers.Put(buffer)
	} else {
		smallReadBuffers.Put(buffer)
	}
}

// send sends a part of the body. It waits until the other side accepts it, at most for a timeout without progress.
func (s *stream) send(data []byte, isLast bool, timeout time.Duration) error {
	limit := s.newWaitLimit(timeout)
	for {
		rest, err := s.appendData(data, isLast)
		if err != nil || len(rest) == 0 {
			return err
		}
		if len(rest) < len(data) {
			data, limit = rest, s.newWaitLimit(timeout)
		}
		if !s.waitToSend(&limit) {
			err := s.timeoutError()
			s.conn.resetBecause(streamError{s.id, cancelled}, err)
			return err
		}
	}
}

// waitLimit is how long a stream waits until it can send.
type waitLimit struct {
	timeout   time.Duration
	deadline  time.Time
	sentBytes int64 // of the connection, when the deadline was set
}

func (s *stream) newWaitLimit(timeout time.Duration) waitLimit {
	return waitLimit{timeout: timeout, deadline: time.Now().Add(timeout), sentBytes: s.conn.sentBytes.Load()}
}

// waitToSend returns true when it is worth trying again, and false after the timeout.
//
// For a response, the time in which other streams send does not count: on a slow link, the last of 100 downloads waits for many seconds,
// although the client reads all the time. A request keeps its timeout, because the other streams belong to other clients.
func (s *stream) waitToSend(limit *waitLimit) bool {
	c, isResponse := s.conn, s.conn.server != nil
	if isResponse && s.waitsForRoom {
		<-s.writable // it needs no timeout, because each write to the client has one
		return true
	}
	if waitUntil(s.writable, limit.deadline) {
		return true
	}
	c.mu.Lock()
	defer c.mu.Unlock()
	s.endWaiting()
	isBehindOthers := s.sendWindow > 0 && c.sentBytes.Load() != limit.sentBytes
	*limit = s.newWaitLimit(limit.timeout)
	return isResponse && isBehindOthers
}

// ErrWindowInUse means that a body could not be sent in time, because the other side has not read those of other streams.
var ErrWindowInUse = errors.New("the bodies of other requests use up the window of the connection")

func (s *stream) timeoutError() error {
	s.conn.mu.Lock()
	defer s.conn.mu.Unlock()
	if s.sendWindow > 0 && s.conn.sendWindow <= 0 {
		return ErrWindowInUse
	}
	return os.ErrDeadlineExceeded
}

// appendData appends as much to the output as the other side accepts, and returns the rest. s.writable signals when that can be sent.
func (s *stream) appendData(data []byte, isLast bool) (rest []byte, err error) {
	c := s.conn
	c.mu.Lock()
	if err := errors.Join(s.err, c.err); err != nil {
		s.endWaiting()
		c.flushSoon() // the header may not be written yet
		c.mu.Unlock()
		return nil, err
	}
	rest, isFull := s.appendFrames(data, isLast)
	if !isFull || len(rest) < len(data) { // it needs no room now, or has had its turn
		s.endWaiting()
	}
	if isFull {
		s.beginWaiting()
	}
	if isLast && len(rest) == 0 {
		c.unlockAndFlush()
		return nil, nil
	}
	c.flushSoon() // the rest may take long
	c.mu.Unlock()
	return rest, nil
}

// appendFrames appends data until a window is used up or the output is full, and returns the rest. The connection is locked.
func (s *stream) appendFrames(data []byte, isLast bool) (rest []byte, isFull bool) {
	c := s.conn
	for {
		n := max(min(int64(len(data)), maxFrame, s.sendWindow, c.sendWindow), 0)
		if len(data) > 0 && n == 0 {
			return data, false
		}
		if len(data) > 0 {
			if n = int64(c.growOutput(int(n))); n == 0 {
				return data, true
			}
		}
		c.sentBytes.Add(n)
		s.sentSize += n
		s.sendWindow -= n
		c.sendWindow -= n
		flags := uint8(0)
		if isLast && int(n) == len(data) {
			flags, s.sentAll = flagEndStream, true
		}
		c.output = append(appendFrameHeader(c.output, int(n), frameData, flags, s.id), data[:n]...)
		if data = data[n:]; len(data) == 0 {
			return nil, false
		}
	}
}

// lockForHeader locks the connection when there is room for a header in the output. Large headers of many streams would otherwise look
// as if the other side did not read. If it returns an error, the connection is not locked.
func (s *stream) lockForHeader() error {
	c := s.conn
	for {
		c.mu.Lock()
		if err := errors.Join(s.err, c.err); err != nil {
			s.endWaiting()
			c.mu.Unlock()
			return err
		}
		if len(c.output) < maxQueued {
			s.endWaiting()
			return nil
		}
		s.beginWaiting()
		c.flushSoon()
		c.mu.Unlock()
		<-s.writable
	}
}

// reset ends the stream early.
func (s *stream) reset(code errorCode) { s.conn.reset(streamError{s.id, code}) }

// abort ends the stream for those who use it.
func (s *stream) abort(err error) {
	s.conn.mu.Lock()
	if s.err == nil {
		s.err = err
	}
	f := s.onAbort
	s.conn.mu.Unlock()
	wake(s.readable)
	wake(s.writable)
	if f != nil {
		f()
	}
}

// receive appends a part of the body. The connection is locked.
func (s *stream) receive(f *frame, size int) error {
	if s.body.Len()+s.consumed+size > s.window {
		return streamError{s.id, flowControlError}
	}
	if s.remaining >= 0 {
		if s.remaining -= int64(len(f.payload)); s.remaining < 0 {
			return streamError{s.id, protocolError}
		}
	}
	s.body.Write(f.payload)             // after the check, or a reader would get the surplus; see TestBodyEndsAtItsDeclaredLength
	s.consumed += size - len(f.payload) // padding
	if f.has(flagEndStream) {
		return s.endBody()
	}
	wake(s.readable)
	return nil
}

// endBody notes that everything was received. The connection is locked.
func (s *stream) endBody() error {
	if s.remaining > 0 {
		return streamError{s.id, protocolError}
	}
	s.bodyEnded = true
	wake(s.readable)
	return nil
}

// Read reads the body.
func (s *stream) Read(p []byte) (int, error) {
	for {
		n, deadline, err := s.readReceived(p)
		if n > 0 || err != nil || len(p) == 0 {
			return n, err
		}
		if !waitUntil(s.readable, deadline) {
			return 0, os.ErrDeadlineExceeded
		}
	}
}

// readReceived reads what was received already.
func (s *stream) readReceived(p []byte) (n int, deadline time.Time, err error) {
	c := s.conn
	c.mu.Lock()
	defer c.mu.Unlock()
	if !s.readDeadline.IsZero() && time.Now().After(s.readDeadline) {
		return 0, deadline, os.ErrDeadlineExceeded
	}
	if s.body.Len() > 0 {
		n, _ = s.body.Read(p)
		s.wasEmptied = s.wasEmptied || s.body.Len() == 0
		if s.consumed += n; s.consumed >= s.window/2 && !s.bodyEnded && s.err == nil {
			s.growWindow()
			c.appendWindowUpdate(s.id, s.consumed)
			s.consumed, s.wasEmptied = 0, false
			defer c.flushSoon()
		}
		return n, deadline, nil
	}
	if s.bodyEnded {
		return 0, deadline, io.EOF
	}
	return 0, s.readDeadline, s.err
}

// waitUntil waits for a channel. It returns false if the deadline comes first. A zero deadline means no limit.
func waitUntil(ready <-chan struct{}, deadline time.Time) bool {
	var expired <-chan time.Time
	if !deadline.IsZero() {
		timer := time.NewTimer(time.Until(deadline))
		defer timer.Stop()
		expired = timer.C
	}
	select {
	case <-ready:
		return true
	case <-expired:
		return false
	}
}

// SetReadDeadline also applies to a Read in progress.
func (s *stream) SetReadDeadline(t time.Time) error {
	s.conn.mu.Lock()
	defer s.conn.mu.Unlock()
	s.readDeadline = t
	wake(s.readable)
	return nil
}
