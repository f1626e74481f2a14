package h2

import (
	"bufio"
	"cmp"
	"encoding/binary"
	"errors"
	"io"
	"net"
	"os"
	"sync"
	"sync/atomic"
	"time"

	"golang.org/x/net/http2/hpack"

	"github.com/go-api-gateway-pro/gateway/internal/budget"
)

// Limits are the limits of a connection.
type Limits struct {
	MaxHeaderBytes int           // size of the largest decoded header block
	ReadTimeout    time.Duration // time for the rest of a frame or header block, once it has begun
	WriteTimeout   time.Duration // how long to wait while the peer accepts no more of a body
	IdleTimeout    time.Duration // how long a connection without streams stays open
	// Windows is a memory budget, shared by all connections, for growing the flow-control windows of streams. See
	// [NewWindows]. If it is nil, the windows stay at 64 KiB, which limits the throughput of peers with a long
	// round-trip time.
	Windows *budget.Budget
}

// conn is the part of a connection that the server and the client share.
type conn struct {
	limits    Limits
	isClient  bool
	net       net.Conn
	in        frameReader
	sentBytes atomic.Int64 // body bytes that all streams together have sent

	mu sync.Mutex // guards the fields below and the state of all streams
	frameWriter
	streams         map[uint32]*stream
	lastLocalStream uint32    // the highest ID that this side has opened
	lastPeerStream  uint32    // the highest ID that the peer has opened
	idleUntil       time.Time // when the idle timeout expires; zero while there are streams
	peer            settings
	sendWindow      int64 // the connection's flow-control window for sending, in bytes
	unsent          int64 // the sum of stream.unsent, in bytes
	received        int   // DATA bytes received since the last WINDOW_UPDATE for the connection
	closing         bool  // no new streams are opened
	mustNotIdle     bool  // the connection closes as soon as it has no stream, see maxIdleBlock
	sentFinalGoAway bool  // see sendFinalGoAway
	err             error // why nothing can be written any more
}

// frameReader is the state of the reader goroutine.
type frameReader struct {
	*bufio.Reader
	payload      *[]byte // the last frame's buffer from smallReadBuffers; nil while waiting for the next frame
	hasReadFrame bool
	decoder      *hpack.Decoder
	block        headerBlock
}

// headerBlock is a HEADERS frame with its CONTINUATION frames (RFC 9113 section 4.3).
type headerBlock struct {
	stream    uint32 // the block's stream, or 0 once the block is complete
	endStream bool
	size      int // compressed, in bytes
}

// readBufferSize is the size of a connection's read buffer, in bytes.
const readBufferSize = 4 << 10

// newConn returns a connection that passes each decoded header field to onField.
func newConn(nc net.Conn, limits Limits, onField func(hpack.HeaderField)) *conn {
	c := &conn{
		limits:     limits,
		net:        nc,
		streams:    map[uint32]*stream{},
		sendWindow: defaultWindow,
		in: frameReader{
			Reader:  bufio.NewReaderSize(nc, readBufferSize),
			decoder: hpack.NewDecoder(tableSize, onField),
		},
		peer: settings{maxStreams: maxStreams, initialWindow: defaultWindow},
	}
	c.writing = make(chan struct{}, 1) // a goroutine that waits for a sync.Mutex would stop the clock of synctest
	c.encoder = hpack.NewEncoder(&c.encoded)

	// Set the decoder's string limit so high that no header block can reach it, because exceeding it would fail the
	// whole connection. onField enforces the size limit instead, which only fails one stream.
	c.in.decoder.SetMaxStringLength(2 * c.maxBlock())
	return c
}

// hasFrame reports whether a whole frame can be read without blocking.
func (r *frameReader) hasFrame() bool {
	if r.Buffered() < frameHeaderSize {
		return false
	}

	header, _ := r.Peek(frameHeaderSize)
	_, size := parseFrameHeader(header)
	return r.Buffered() >= frameHeaderSize+size
}

// peekFrameHeader waits for the header of the next frame, and returns it without consuming it.
func (c *conn) peekFrameHeader() ([]byte, error) {
	switch {
	case c.in.Buffered() >= frameHeaderSize: // Peek does not block, so it needs no deadline
	case c.in.block.stream != 0: // in the middle of a header block
		c.setReadTimeout()
	default:
		c.setIdleDeadline()
	}
	return c.in.Peek(frameHeaderSize)
}

// readFrame reads the next frame, and checks that its type is allowed at this point.
func (c *conn) readFrame() (frame, error) {
	in := &c.in
	if in.payload != nil {
		smallReadBuffers.Put(in.payload)
		in.payload = nil
	}

	header, err := c.peekFrameHeader()
	if err != nil {
		return frame{}, err
	}
	f, size := parseFrameHeader(header)
	_, _ = in.Discard(len(header))
	if size > maxFrame {
		return f, connError{frameSizeError, "a frame is too large"}
	}

	in.payload = smallReadBuffers.Get().(*[]byte)
	f.payload = (*in.payload)[:size:size]
	if in.Buffered() < size {
		c.setReadTimeout()
	}
	if _, err := io.ReadFull(in.Reader, f.payload); err != nil {
		return f, err
	}

	isFirst := !in.hasReadFrame
	in.hasReadFrame = true

	isInBlock := in.block.stream != 0
	switch {
	case isFirst && (f.kind != frameSettings || f.has(flagAck)):
		return f, connError{protocolError, "the first frame must be SETTINGS"}
	case isInBlock && (f.kind != frameContinuation || f.stream != in.block.stream):
		return f, connError{protocolError, "a header block is interrupted"}
	case !isInBlock && f.kind == frameContinuation:
		return f, connError{protocolError, "CONTINUATION without HEADERS"}
	case f.kind == frameHeaders && f.stream%2 == 0:
		return f, connError{protocolError, "clients must use odd stream IDs"}
	case f.kind == frameHeaders:
		err = cmp.Or(f.removePadding(), f.removePriority())
	}
	return f, err
}

// setReadTimeout limits the time for the rest of a frame or header block.
//
// A client without streams keeps its idle timeout instead. No limit counts its connection, which the server could
// otherwise keep open forever, by always sending the beginning of the next frame.
func (c *conn) setReadTimeout() {
	if c.isClient && !c.hasStreams() {
		c.setIdleDeadline()
		return
	}
	_ = c.net.SetReadDeadline(time.Now().Add(c.limits.ReadTimeout))
}

func (c *conn) hasStreams() bool {
	c.mu.Lock()
	defer c.mu.Unlock()
	return len(c.streams) > 0
}

// setIdleDeadline sets the read deadline for the wait between two frames. There is none while streams are open, and
// otherwise it is the idle timeout. If the connection should close now, the deadline is in the past.
func (c *conn) setIdleDeadline() {
	c.mu.Lock()
	defer c.mu.Unlock()

	var deadline time.Time // stays zero while there are streams, which have their own timeouts
	switch {
	case c.err != nil, (c.closing || c.mustNotIdle) && len(c.streams) == 0:
		deadline = time.Unix(1, 0) // in the past, so that the read fails at once
	case len(c.streams) == 0:
		if c.idleUntil.IsZero() { // set it only once, so that a PING does not extend it
			c.idleUntil = time.Now().Add(c.limits.IdleTimeout)
		}
		deadline = c.idleUntil
	}
	_ = c.net.SetReadDeadline(deadline)
}

// maxBlock returns the size of the largest compressed header block. It is above the limit for the decoded fields, so
// that a large header usually fails only its stream, and not the connection.
func (c *conn) maxBlock() int { return max(maxHeaderBlock, c.limits.MaxHeaderBytes+maxFrame) }

// decodeHeaders decodes a HEADERS or CONTINUATION frame. The block is complete if the frame has flagEndHeaders.
func (c *conn) decodeHeaders(f *frame) error {
	in := &c.in
	if f.kind == frameHeaders {
		in.block = headerBlock{stream: f.stream, endStream: f.has(flagEndStream)}
	}

	in.block.size += len(f.payload)
	if in.block.size > c.maxBlock() {
		return connError{enhanceYourCalm, "a header block is too large"}
	}

	_, err := in.decoder.Write(f.payload)
	if err == nil && f.has(flagEndHeaders) {
		err = in.decoder.Close()
		in.block.stream = 0
	}
	if err != nil {
		return connError{compressionError, err.Error()}
	}
	return nil
}

// wasOpened reports whether the stream ID has been used, even if the stream is closed by now. RFC 9113 section 5.1
// calls the unused IDs "idle". conn.mu must be held.
func (c *conn) wasOpened(id uint32) bool {
	return id != 0 && id <= max(c.lastLocalStream, c.lastPeerStream)
}

// addStream opens a stream. conn.mu must be held.
func (c *conn) addStream(s *stream) {
	s.sendWindow = c.peer.initialWindow
	c.streams[s.id] = s
	c.idleUntil = time.Time{}
}

// onData appends a DATA frame to the body of its stream. It returns that stream, or nil if it is closed.
func (c *conn) onData(f *frame) (*stream, error) {
	size := len(f.payload)
	if err := f.removePadding(); err != nil {
		return nil, err
	}

	c.mu.Lock()
	defer c.mu.Unlock()
	if !c.wasOpened(f.stream) {
		return nil, connError{protocolError, "DATA before HEADERS"}
	}

	// Replenish the connection's flow-control window when data arrives, not when it is read. Otherwise, the unread data
	// of one slow stream could use up the window and block the other streams.
	c.received += size
	if c.received >= connWindow/4 {
		c.appendWindowUpdate(0, c.received)
		c.received = 0
	}

	if s := c.streams[f.stream]; s != nil {
		return s, s.receive(f, size)
	}
	return nil, nil
}

// onReset aborts the stream of a RST_STREAM frame. It returns that stream, or nil if it was already closed.
func (c *conn) onReset(f *frame) (*stream, error) {
	if len(f.payload) != resetSize {
		return nil, connError{frameSizeError, "RST_STREAM must have 4 bytes"}
	}

	c.mu.Lock()
	s := c.streams[f.stream]
	wasOpened := c.wasOpened(f.stream)
	delete(c.streams, f.stream)
	c.mu.Unlock()

	code := errorCode(binary.BigEndian.Uint32(f.payload))
	switch {
	case !wasOpened:
		return nil, connError{protocolError, "RST_STREAM before HEADERS"}
	case s == nil: // the stream is already closed
	case code == refusedStream:
		s.abort(ErrNotProcessed)
	default:
		s.abort(resetError{code})
	}
	return s, nil
}

// reset sends RST_STREAM, and aborts the stream with cause. It returns the stream, or nil if it was already closed.
func (c *conn) reset(id uint32, code errorCode, cause error) *stream {
	c.mu.Lock()
	s := c.streams[id]
	delete(c.streams, id)
	c.appendReset(id, code)
	c.flushSoon()
	c.mu.Unlock()

	if s != nil {
		s.abort(cause)
	}
	return s
}

// sendFinalGoAway sends a GOAWAY with the last accepted stream ID, and stops accepting new streams (RFC 9113 section
// 6.8). The connection closes after its last stream.
func (c *conn) sendFinalGoAway() {
	c.mu.Lock()
	if !c.closing {
		c.closing = true
		c.sentFinalGoAway = true
		c.appendGoAway(c.lastPeerStream, noError, "")
		c.flushSoon()
	}
	isIdle := len(c.streams) == 0
	c.mu.Unlock()

	if isIdle {
		c.setIdleDeadline()
	}
}

// terminate closes the connection after the read loop has failed with err. It aborts the remaining streams with cause.
func (c *conn) terminate(err, cause error) {
	c.mu.Lock()
	if e, ok := errors.AsType[connError](err); ok {
		c.appendGoAway(c.lastPeerStream, e.code, e.text)
	} else if errors.Is(err, os.ErrDeadlineExceeded) && !c.sentFinalGoAway {
		c.appendGoAway(c.lastPeerStream, noError, "")
	}

	streams := c.streams
	c.streams = map[uint32]*stream{}
	c.closing = true
	c.mu.Unlock()

	for _, s := range streams {
		s.abort(cause)
	}
	_ = c.flush() // the last response may not be written yet

	c.mu.Lock()
	c.err = net.ErrClosed
	returnOutput(c.buffers.queued)
	c.output = nil
	c.buffers.queued = nil
	c.mu.Unlock()

	_ = c.net.Close()
}
