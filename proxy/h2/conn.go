package h2

import (
	"bufio"
	"bytes"
	"encoding/binary"
	"errors"
	"io"
	"net"
	"net/netip"
	"os"
	"sync"
	"sync/atomic"
	"time"

	"golang.org/x/net/http2/hpack"

	"github.com/go-api-gateway-pro/gateway/internal/budget"
)

// Limits are the limits of a connection.
type Limits struct {
	MaxHeaderBytes int
	ReadTimeout    time.Duration // for the rest of a frame, and of a header block
	WriteTimeout   time.Duration // while the other side does not accept more of a body
	IdleTimeout    time.Duration // without a request
	// Windows is the memory that the bodies on all connections may use beyond streamWindow. nil: distant clients send slowly.
	Windows *budget.Budget
}

// conn is a connection, on the side of the server or of the client.
type conn struct {
	Limits

	server *Server // nil on the side of the client
	net    net.Conn

	// Only the goroutine that reads uses these.
	reader    *bufio.Reader
	payload   []byte
	decoder   *hpack.Decoder
	block     headerBlock
	fields    fieldReader            // of requests
	response  responseFields         // for a client
	unstarted []*Stream              // requests whose handlers do not run yet
	opener    sender                 // who has opened the connection
	proxied   map[netip.Addr]*sender // clients of a proxy; nil: the opener sends all requests

	begun     chan error    // has the result of the first frame
	frames    atomic.Uint32 // that were received
	sentBytes atomic.Int64  // of all bodies
	writing   sync.Mutex    // held while the output is written; locked before mu

	mu            sync.Mutex // guards the fields below and the state of all streams
	streams       map[uint32]*stream
	lastStream    uint32     // the last one that the client has opened
	idleUntil     time.Time  // when the connection ends if there is no request before; zero: there are streams
	resets        [64]uint32 // the last streams that this side has reset
	resetCount    int        // for a client, of both sides
	silence       silence    // for a client
	maxRequests   int        // that the server accepts at the same time; for a client
	maxHeader     uint32     // bytes of a request header that the server accepts; 0: unknown; for a client
	sendWindow    int64      // bytes of all bodies that the other side accepts
	initialWindow int64      // the same for a new stream
	received      int        // bytes of bodies that the other side may send again
	encoder       *hpack.Encoder
	encoded       bytes.Buffer
	output        []byte // frames that were not written yet
	buffers       outputBuffers
	waiting       []*stream // for room in the output, in the order of their turns
	willFlush     bool      // a goroutine is about to write the output
	announced     bool      // the other side knows that the connection will end
	ending        bool      // no new streams
	err           error     // why the connection has ended
}

func newConn(nc net.Conn, limits Limits) *conn {
	c := &conn{
		Limits: limits, net: nc, reader: bufio.NewReaderSize(nc, 4<<10), begun: make(chan error, 1), streams: map[uint32]*stream{},
		sendWindow: defaultWindow, initialWindow: defaultWindow, maxRequests: maxStreams,
	}
	c.encoder = hpack.NewEncoder(&c.encoded)
	return c
}

// decodeWith makes f receive the decoded header fields.
func (c *conn) decodeWith(f func(hpack.HeaderField)) {
	c.decoder = hpack.NewDecoder(tableSize, f)
	c.decoder.SetMaxStringLength(2 * c.maxBlock()) // more than a block can contain; the fields are counted afterwards
}

// run reads frames until the connection ends.
func (c *conn) run() error {
	defer c.startHandlers()
	for isFirst := true; ; isFirst = false {
		f, err := c.readFrame()
		if err == nil && isFirst && (f.kind != frameSettings || f.has(flagAck)) {
			err = connError{protocolError, "the first frame must be SETTINGS"}
		}
		if err == nil {
			c.frames.Add(1)
			err = c.handle(&f)
		}
		if isFirst {
			c.begun <- err
		}
		var stream streamError
		if errors.As(err, &stream) {
			err = c.addStreamFault(c.reset(stream), resetFault)
		}
		if err != nil {
			return err
		}
		if err := c.checkOutput(); err != nil {
			return err
		}
	}
}

// addFault returns an error if a client has caused too many faults. Upstreams are trusted not to attack the gateway.
func (c *conn) addFault(n float64) error {
	if c.server == nil {
		return nil
	}
	return c.opener.faults.add(n)
}

// checkOutput lets the output be written. It returns an error if the client does not read it.
func (c *conn) checkOutput() error {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.flushSoon()
	if c.server != nil && len(c.output) > maxOutput {
		return connError{enhanceYourCalm, "the responses are not read"}
	}
	return nil
}

func (c *conn) readPreface() error {
	c.setReadTimeout()
	preface := make([]byte, len(Preface))
	if _, err := io.ReadFull(c.reader, preface); err != nil {
		return err
	}
	c.mu.Lock()
	c.appendSettings(settingMaxStreams, maxStreams, settingMaxHeaderBytes, uint32(c.MaxHeaderBytes))
	c.appendWindowUpdate(0, connWindow-defaultWindow)
	c.flushSoon()
	c.mu.Unlock()
	if string(preface) != Preface {
		return connError{protocolError, "the connection begins with another text"}
	}
	return nil
}

// readFrame reads the next frame. While no request is in progress, the other side may take the idle timeout for it.
func (c *conn) readFrame() (frame, error) {
	header, err := c.peekFrameHeader()
	if err != nil {
		return frame{}, err
	}
	f, size := parseFrameHeader(header)
	_, _ = c.reader.Discard(len(header))
	if size > maxFrame {
		return f, connError{frameSizeError, "a frame is too large"}
	}
	if cap(c.payload) < size {
		c.payload = make([]byte, size)
	}
	f.payload = c.payload[:size]
	if c.reader.Buffered() < size {
		c.startHandlers()
		c.setReadTimeout()
	}
	_, err = io.ReadFull(c.reader, f.payload)
	return f, err
}

func (c *conn) peekFrameHeader() ([]byte, error) {
	if c.reader.Buffered() < frameHeaderSize {
		c.startHandlers()
		if c.block.stream != 0 { // the rest of a header block
			c.setReadTimeout()
		} else {
			c.setFrameDeadline()
		}
	}
	for {
		header, err := c.reader.Peek(frameHeaderSize)
		// A client may have opened a stream just when the idle timeout ended.
		if c.server != nil || !errors.Is(err, os.ErrDeadlineExceeded) || c.stopIfIdle() {
			return header, err
		}
		c.setFrameDeadline()
	}
}

// stopIfIdle lets no streams be opened if there are none.
func (c *conn) stopIfIdle() bool {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.ending = c.ending || len(c.streams) == 0
	return c.ending
}

// idleDeadline returns when the connection ends if there is no request before. It is zero if the connection is in use, or ends anyway.
func (c *conn) idleDeadline() time.Time {
	c.mu.Lock()
	defer c.mu.Unlock()
	if c.ending {
		return time.Time{}
	}
	return c.idleUntil
}

// addStream adds a stream. The connection is locked.
func (c *conn) addStream(s *stream) {
	c.streams[s.id] = s
	c.idleUntil = time.Time{}
}

// setReadTimeout sets the time that the other side may take for the rest of what it has begun.
func (c *conn) setReadTimeout() { _ = c.net.SetReadDeadline(time.Now().Add(c.ReadTimeout)) }

// setFrameDeadline sets the time until which the next frame must begin.
func (c *conn) setFrameDeadline() {
	var deadline time.Time // none while requests are in progress: their handlers have timeouts
	c.mu.Lock()
	defer c.mu.Unlock()
	switch {
	case c.err != nil, c.ending && len(c.streams) == 0:
		deadline = time.Unix(1, 0)
	case len(c.streams) == 0:
		if c.idleUntil.IsZero() { // frames such as PING do not extend it
			c.idleUntil = time.Now().Add(c.IdleTimeout)
		}
		deadline = c.idleUntil
	}
	_ = c.net.SetReadDeadline(deadline)
}

// handle handles a frame. Unknown ones are ignored (RFC 9113 section 5.5).
func (c *conn) handle(f *frame) error {
	if c.block.stream != 0 && (f.kind != frameContinuation || f.stream != c.block.stream) {
		return connError{protocolError, "a header block is interrupted"}
	}
	switch f.kind {
	case frameData:
		return c.onData(f)
	case frameHeaders:
		return c.onHeaders(f)
	case frameContinuation:
		return c.onContinuation(f)
	case frameReset:
		return c.onReset(f)
	case frameSettings:
		return c.onSettings(f)
	case framePing:
		return c.onPing(f)
	case frameWindowUpdate:
		return c.onWindowUpdate(f)
	case framePriority:
		return c.onPriority(f)
	case framePushPromise:
		return connError{protocolError, "PUSH_PROMISE is not allowed"}
	case frameGoAway:
		return c.onGoAway(f)
	default:
		return c.addFault(priorityFault)
	}
}

// onData appends to the body of a stream.
func (c *conn) onData(f *frame) error {
	size := len(f.payload)
	if err := f.removePadding(); err != nil {
		return err
	}
	c.mu.Lock()
	defer c.mu.Unlock()
	if f.stream == 0 || f.stream > c.lastStream {
		return connError{protocolError, "DATA before HEADERS"}
	}
	// The window of the connection is given back at once. Otherwise, streams would have to wait for each other.
	if c.received += size; c.received >= connWindow/4 {
		c.appendWindowUpdate(0, c.received)
		c.received = 0
	}
	s := c.streams[f.stream]
	if s == nil && c.server == nil {
		return nil // the response was not wanted
	}
	if s == nil || s.bodyEnded {
		return streamError{f.stream, streamClosed}
	}
	if size == 0 && !f.has(flagEndStream) {
		if err := c.addStreamFault(s, emptyFault); err != nil {
			return err
		}
	}
	return s.receive(f, size)
}

func (c *conn) endBody(id uint32) error {
	c.mu.Lock()
	defer c.mu.Unlock()
	if s := c.streams[id]; s != nil {
		return s.endBody()
	}
	return nil
}

func (c *conn) onReset(f *frame) error {
	if len(f.payload) != 4 {
		return connError{frameSizeError, "RST_STREAM must have 4 bytes"}
	}
	c.mu.Lock()
	if f.stream == 0 || f.stream > c.lastStream {
		c.mu.Unlock()
		return connError{protocolError, "RST_STREAM before HEADERS"}
	}
	s := c.streams[f.stream]
	delete(c.streams, f.stream)
	if c.server == nil {
		c.resetCount++
	}
	c.mu.Unlock()
	switch code := errorCode(binary.BigEndian.Uint32(f.payload)); {
	case s == nil:
	case code == refusedStream:
		s.abort(ErrNotProcessed)
	default:
		s.abort(resetError{code})
	}
	return c.addStreamFault(s, resetFault)
}

// reset ends a stream because of an error of the other side. It returns nil if the stream has ended before.
func (c *conn) reset(e streamError) *stream { return c.resetBecause(e, e) }

// resetBecause ends a stream. Those who use it get the cause.
func (c *conn) resetBecause(e streamError, cause error) *stream {
	c.mu.Lock()
	s := c.streams[e.stream]
	delete(c.streams, e.stream)
	c.appendReset(e.stream, e.code)
	c.flushSoon()
	c.mu.Unlock()
	if s != nil {
		s.abort(cause)
	}
	return s
}
