package h2

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"io"
	"net/netip"
	"os"
	"sync"
	"time"

	"github.com/go-api-gateway-pro/gateway/internal/buffers"
	"github.com/go-api-gateway-pro/gateway/internal/minrate"
)

// resetError means that the peer has reset the stream.
type resetError struct{ code errorCode }

// Error implements [error].
func (e resetError) Error() string { return fmt.Sprintf("the stream was reset with code %d", e.code) }

// Is makes [errors.Is] match [ErrRejected], unless the peer has reported an internal error.
func (e resetError) Is(target error) bool { return target == ErrRejected && e.code != internalError }

// stream is the part of a stream that the server and the client share: it sends one body and receives another.
type stream struct {
	conn   *conn
	id     uint32
	owner  any        // the *Stream or *ClientStream that embeds it
	Client netip.Addr // whose share of [Limits.Windows] is used when the receive window grows

	// Wake-up channels of capacity 1. After a receive, check the state again under conn.mu.
	readable chan struct{}
	writable chan struct{}

	// Only the goroutine that sends uses these fields.
	isResponse   bool           // the stream sends to a client, not to an upstream
	credit       minrate.Credit // how much longer the stream may wait for a slow client
	sentByOthers int64          // body bytes that the connection's other streams had sent after the last wait
	waitsForRoom bool           // the stream is in conn.waiting

	// conn.mu guards the fields below.
	receivedBody
	sendWindow int64 // the stream's flow-control window for sending, in bytes
	sentSize   int64 // body bytes that were sent
	unsent     int64 // bytes of a request body of known length that are still to be sent
	sentAll    bool  // END_STREAM was sent
	err        error // why the stream was aborted
	onAbort    func()
}

// receivedBody is the body that a stream receives, with its flow control.
type receivedBody struct {
	body         bytes.Buffer // received, and not read yet
	heldBack     []byte       // the last byte of a request body, until END_STREAM; see holdBackLastByte
	length       int64        // the Content-Length, or -1 if it is unknown
	remaining    int64        // bytes of length that are still to come, or -1 if there is no length
	bodyEnded    bool         // END_STREAM was received
	window       int          // the receive window: how many unread bytes the peer may send
	consumed     int          // bytes that were read, and that the next WINDOW_UPDATE grants again
	wasEmptied   bool         // body was read empty since the last WINDOW_UPDATE; see growWindow
	readDeadline time.Time
}

func (c *conn) newStream(id uint32) stream {
	return stream{
		conn:         c,
		id:           id,
		remaining:    -1,
		window:       streamWindow,
		readable:     make(chan struct{}, 1),
		writable:     make(chan struct{}, 1),
		sentByOthers: c.sentBytes.Load(),
	}
}

//nolint:gochecknoglobals // a pool is shared by nature
var (
	smallReadBuffers = sync.Pool{New: func() any { return new(make([]byte, maxFrame)) }}
	largeReadBuffers = buffers.Pool{Size: maxQueued, Max: 128} // 8 MiB
)

// sendFrom sends a body while it reads it, but does not send END_STREAM. length is negative if it is unknown. If
// reading fails, sendFrom resets the stream with code.
func (s *stream) sendFrom(body io.Reader, length int, timeout time.Duration, code errorCode) error {
	// Only a body that is known to be large gets a large buffer. One of unknown length may be an event stream, and
	// thousands of those can be idle at once, each holding its buffer.
	var buffer *[]byte
	if length > maxQueued {
		buffer = largeReadBuffers.Get()
	}
	if buffer != nil {
		defer largeReadBuffers.Put(buffer)
	} else {
		buffer = smallReadBuffers.Get().(*[]byte)
		defer smallReadBuffers.Put(buffer)
	}

	for {
		n, err := body.Read(*buffer)
		if n > 0 {
			if err := s.send((*buffer)[:n], false, timeout); err != nil {
				return err
			}
		}

		if errors.Is(err, io.EOF) {
			return nil
		}
		if err != nil {
			if errors.Is(err, resetError{canceled}) || errors.Is(err, context.DeadlineExceeded) {
				// Reset with CANCEL, which a gRPC client reports as DEADLINE_EXCEEDED once its deadline has passed.
				code = canceled
			}
			s.reset(code)
			return err
		}
	}
}

// send sends a part of the body. It waits for flow control and for room in the output, and resets the stream if the
// peer is too slow.
func (s *stream) send(data []byte, isLast bool, timeout time.Duration) error {
	if s.isResponse {
		return s.sendToClient(data, isLast, timeout)
	}
	return s.sendToUpstream(data, isLast, timeout)
}

// sendEndStream completes the body with an empty DATA frame that has the END_STREAM flag.
func (s *stream) sendEndStream(timeout time.Duration) error { return s.send(nil, true, timeout) }

// sendToClient implements send for a response. It resets the stream if the client opens the flow-control window too
// slowly for the minimum data rate, see package minrate.
func (s *stream) sendToClient(data []byte, isLast bool, timeout time.Duration) error {
	for {
		rest, err := s.appendData(data, isLast)
		if err != nil {
			return err
		}
		s.credit.Earn(int64(len(data) - len(rest)))
		data = rest

		switch {
		case len(data) == 0:
			return nil
		case s.waitsForRoom:
			// No timeout is needed here: the output waits for the socket, whose write timeout enforces the minimum
			// rate.
			<-s.writable
		case s.credit.NextWait(timeout) > 0:
			s.waitForWindow(timeout)
		default:
			return s.timeOut()
		}
	}
}

// waitForWindow waits until the client opens the flow-control window, but at most for timeout or until the stream's
// credit runs out. It subtracts the time that it has waited from the credit, see package minrate.
func (s *stream) waitForWindow(timeout time.Duration) {
	c := s.conn
	c.mu.Lock()
	hasOwnWindow := s.sendWindow > 0
	c.mu.Unlock()

	start := time.Now()
	waitUntil(s.writable, start.Add(s.credit.NextWait(timeout)))
	s.credit.Spend(time.Since(start), timeout)

	// All streams share the connection window. On a slow link, the last of 100 downloads can wait for it for many
	// seconds, although the client reads all the time. So if only the connection window blocks this stream, the bytes
	// that other streams have sent count as its progress too.
	sentByOthers := c.sentBytes.Load() - s.sentSize
	if hasOwnWindow {
		s.credit.Earn(sentByOthers - s.sentByOthers)
	}
	s.sentByOthers = sentByOthers
}

// sendToUpstream implements send for a request. It gives up when the upstream has accepted nothing for the timeout.
func (s *stream) sendToUpstream(data []byte, isLast bool, timeout time.Duration) error {
	var deadline time.Time
	for {
		rest, err := s.appendData(data, isLast)
		if err != nil || len(rest) == 0 {
			return err
		}
		if deadline.IsZero() || len(rest) < len(data) {
			deadline = time.Now().Add(timeout)
		}
		data = rest

		if !waitUntil(s.writable, deadline) {
			return s.timeOut()
		}
	}
}

// timeOut resets a stream that could not send in time, and returns the reason.
func (s *stream) timeOut() error {
	c := s.conn
	err := os.ErrDeadlineExceeded

	c.mu.Lock()
	s.stopWaiting()
	if s.sendWindow > 0 && c.sendWindow <= 0 {
		err = ErrWindowInUse
	}
	c.mu.Unlock()

	c.reset(s.id, canceled, err)
	return err
}

// ErrWindowInUse means that a body could not be sent in time, because the connection's flow-control window is used up
// by other streams' bodies that the peer has not read.
var ErrWindowInUse = errors.New("the bodies of other requests use up the window of the connection")

// appendData appends as much data to the output as the peer accepts, and returns the rest. s.writable signals when more
// can be sent.
func (s *stream) appendData(data []byte, isLast bool) (rest []byte, err error) {
	c := s.conn
	c.mu.Lock()
	if err := errors.Join(s.err, c.err); err != nil {
		s.stopWaiting()
		c.flushSoon() // the header may not be written yet
		c.mu.Unlock()
		return nil, err
	}

	rest, isFull := s.appendFrames(data, isLast)
	// Update the stream's position in the queue for room in the output buffer. It leaves the queue if it needs no room
	// now. If it has sent something and needs more room, it moves to the back, so that streams take turns.
	if !isFull || len(rest) < len(data) {
		s.stopWaiting()
	}
	if isFull {
		s.startWaiting()
	}

	if isLast && len(rest) == 0 {
		c.unlockAndFlush()
		return nil, nil
	}
	c.flushSoon() // send what is queued now, because more data may be slow to come
	c.mu.Unlock()
	return rest, nil
}

// appendFrames appends DATA frames until all data is queued, a flow-control window is used up, or the output buffer is
// full. It returns the rest of data, and whether it stopped because of the output buffer. conn.mu must be held.
func (s *stream) appendFrames(data []byte, isLast bool) (rest []byte, isFull bool) {
	c := s.conn
	for {
		n := max(min(int64(len(data)), maxFrame, s.sendWindow, c.sendWindow), 0)
		if len(data) > 0 {
			if n == 0 {
				return data, false
			}
			n = int64(c.growOutput(int(n)))
			if n == 0 {
				return data, true
			}
		}

		c.sentBytes.Add(n)
		s.sentSize += n
		s.sendWindow -= n
		c.sendWindow -= n
		s.setUnsent(max(s.unsent-n, 0))

		flags := uint8(0)
		if isLast && int(n) == len(data) {
			flags = flagEndStream
			s.sentAll = true
		}
		c.output = appendFrameHeader(c.output, int(n), frameData, flags, s.id)
		c.output = append(c.output, data[:n]...)

		data = data[n:]
		if len(data) == 0 {
			return nil, false
		}
	}
}

// setUnsent records how many bytes of the request body are still to be sent. conn.mu must be held.
func (s *stream) setUnsent(size int64) {
	s.conn.unsent += size - s.unsent
	s.unsent = size
}

// lockForHeader waits until the output buffer has room for a header block, and returns with conn.mu held. If it returns
// an error, conn.mu is not held. Without the wait, a client that does not read could make the output grow with the
// headers of any number of responses.
func (s *stream) lockForHeader() error {
	c := s.conn
	for {
		c.mu.Lock()
		if err := errors.Join(s.err, c.err); err != nil {
			s.stopWaiting()
			c.mu.Unlock()
			return err
		}
		if len(c.output) < maxQueued {
			s.stopWaiting()
			return nil
		}

		s.startWaiting()
		c.flushSoon()
		c.mu.Unlock()
		<-s.writable
	}
}

// reset sends RST_STREAM and aborts the stream, unless [Stream.EndWithTrailers] has ended it. A client may discard even
// a complete response after a reset with an error code (RFC 9113 section 8.1).
func (s *stream) reset(code errorCode) {
	s.conn.mu.Lock()
	hasEnded := s.isResponse && s.sentAll && s.err != nil
	s.conn.mu.Unlock()

	if !hasEnded {
		s.conn.reset(s.id, code, streamError{s.id, code})
	}
}

// removeAndUnlock removes a stream that is no longer used, and unlocks conn.mu. If the stream is still open and
// isIncomplete is set, the peer gets RST_STREAM with code.
func (s *stream) removeAndUnlock(isIncomplete bool, code errorCode) {
	c := s.conn
	if c.streams[s.id] == s {
		delete(c.streams, s.id)
		if isIncomplete {
			c.appendReset(s.id, code)
		}
	}

	isLast := len(c.streams) == 0
	c.flushSoon()
	c.mu.Unlock()

	if isLast {
		c.setIdleDeadline()
	}
}

// abort makes all reads and sends of the stream fail with err.
func (s *stream) abort(err error) {
	s.conn.mu.Lock()
	if s.err == nil {
		s.err = err
	}
	onAbort := s.onAbort
	s.conn.mu.Unlock()

	wake(s.readable)
	wake(s.writable)
	if onAbort != nil {
		onAbort()
	}
}

// receive appends a DATA frame to the body. size includes the padding. conn.mu must be held.
func (s *stream) receive(f *frame, size int) error {
	if s.bodyEnded {
		return streamError{s.id, streamClosed}
	}
	if s.body.Len()+s.consumed+size > s.window {
		return streamError{s.id, flowControlError}
	}
	if s.remaining >= 0 {
		if int64(len(f.payload)) > s.remaining {
			return streamError{s.id, protocolError}
		}
		s.remaining -= int64(len(f.payload))
	}

	// Store the data only after the check above, or a reader could get bytes beyond the Content-Length (see
	// TestBodyEndsAtItsDeclaredLength).
	s.body.Write(f.payload)
	s.consumed += size - len(f.payload) // padding uses up the window too, so grant it again

	if f.has(flagEndStream) {
		return s.endBody()
	}
	if s.isResponse && s.remaining == 0 && len(f.payload) > 0 {
		s.holdBackLastByte()
	}
	wake(s.readable)
	return nil
}

// holdBackLastByte keeps the end of a request body from its reader until END_STREAM. An upstream acts on a request as
// soon as it has Content-Length bytes, but more data would still make the request malformed (RFC 9113 section 8.1.1).
// conn.mu must be held.
func (s *stream) holdBackLastByte() {
	last := s.body.Len() - 1
	s.heldBack = bytes.Clone(s.body.Bytes()[last:])
	s.body.Truncate(last)
}

// endBody handles END_STREAM. conn.mu must be held.
func (s *stream) endBody() error {
	if s.remaining > 0 {
		return streamError{s.id, protocolError}
	}

	s.body.Write(s.heldBack)
	s.bodyEnded = true
	wake(s.readable)
	return nil
}

// Read reads the received body. Once half of the flow-control window was read, it sends a WINDOW_UPDATE, so that the
// peer can send more.
func (s *stream) Read(p []byte) (int, error) {
	c := s.conn
	c.mu.Lock()
	defer c.mu.Unlock()

	for {
		deadline := s.readDeadline
		switch {
		case !deadline.IsZero() && !time.Now().Before(deadline):
			return 0, os.ErrDeadlineExceeded
		case s.body.Len() > 0:
			n, _ := s.body.Read(p)
			s.wasEmptied = s.wasEmptied || s.body.Len() == 0

			// Free the buffer when it is empty, because the stream can stay open for minutes. Keep it only if more data
			// is expected and the window has grown, because then Limits.Windows accounts for its memory.
			if s.body.Len() == 0 && (s.window == streamWindow || s.bodyEnded || s.remaining == 0) {
				s.body = bytes.Buffer{}
			}

			s.consumed += n
			if s.consumed >= s.window/2 && !s.bodyEnded && s.err == nil {
				s.growWindow()
				c.appendWindowUpdate(s.id, s.consumed)
				s.consumed = 0
				s.wasEmptied = false
				c.flushSoon()
			}
			return n, nil
		case s.bodyEnded:
			return 0, io.EOF
		case s.err != nil, len(p) == 0:
			return 0, s.err
		}

		c.mu.Unlock()
		waitUntil(s.readable, deadline)
		c.mu.Lock()
	}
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

// SetReadDeadline sets the deadline for reading the body. It also applies to a Read in progress.
func (s *stream) SetReadDeadline(t time.Time) error {
	s.conn.mu.Lock()
	defer s.conn.mu.Unlock()

	s.readDeadline = t
	wake(s.readable)
	return nil
}
