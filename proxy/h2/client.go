package h2

import (
	"errors"
	"fmt"
	"net"
	"os"
	"strconv"
	"sync/atomic"
	"time"

	"github.com/valyala/fasthttp"

	"github.com/go-api-gateway-pro/gateway/internal/header"
)

// Errors of a [ClientStream].
var (
	// ErrNotProcessed means that the server has not processed the request. It is safe to retry, whatever its method.
	ErrNotProcessed = errors.New("the server did not process the request")
	// ErrRejected means that the server has reset the stream, but not because of an internal error. For example,
	// Node.js accepts at most 128 header fields.
	ErrRejected = errors.New("the server rejected the request")
	// ErrConnectionEnded means that the connection was closed before the response was complete.
	ErrConnectionEnded = errors.New("the connection has ended")
)

// maxUnsentHeaders is how many bytes of output may be queued before a connection is given up. Headers wait for no
// room, and stay queued after their requests have ended. Bodies alone fill only maxQueued.
const maxUnsentHeaders = 4 * maxQueued

// maxIdleBlock is the size in bytes of a compressed header block after which a connection is not kept idle. The HPACK
// decoder keeps a buffer of that size, and no limit counts an idle connection.
const maxIdleBlock = 32 << 10

// maxLinger is how long a client tries to send its last frames to a server that does not read. It is far shorter than
// the write timeout, because no limit counts a connection whose requests have ended.
const maxLinger = 100 * time.Millisecond

// Client is the client's side of a connection. It is safe for concurrent use.
type Client struct {
	*conn
	settingsResult chan error // receives the error, or nil, from reading the server's SETTINGS
	resetsReceived atomic.Int64

	// Only the reader goroutine uses these.
	fields       responseFields
	guard        floodGuard
	lastProgress int64 // how much had been sent when guard was emptied, see checkFlood
}

// NewClient starts an HTTP/2 connection on nc. The connection stays open until the idle timeout expires, the server
// closes it, or Close is called.
func NewClient(nc net.Conn, limits Limits) *Client {
	c := &Client{settingsResult: make(chan error, 1)}
	c.conn = newConn(writeTimeoutConn{nc, limits.WriteTimeout}, limits, c.fields.add)
	c.isClient = true

	// The idle timeout only starts after the first request, because it can be shorter than a round trip.
	c.idleUntil = time.Now().Add(limits.ReadTimeout)

	c.output = append(c.output, Preface...)
	c.appendSettings(settingPush, 0)

	go func() {
		err := c.receiveFrame()
		c.settingsResult <- err
		for err == nil {
			err = c.receiveFrame()
		}
		c.in.decoder = nil // a response that is still being read refers to the connection, and must not keep its buffer

		giveUp := time.AfterFunc(maxLinger, func() { _ = nc.Close() })
		defer giveUp.Stop()

		//nolint:errorlint // a wrapped io.EOF would mean that the response is complete
		c.terminate(err, fmt.Errorf("%w: %v", ErrConnectionEnded, err))
	}()
	return c
}

// writeTimeoutConn limits the duration of each Write.
type writeTimeoutConn struct {
	net.Conn
	timeout time.Duration
}

// Write implements [net.Conn].
func (c writeTimeoutConn) Write(b []byte) (int, error) {
	if err := c.SetWriteDeadline(time.Now().Add(c.timeout)); err != nil {
		return 0, err
	}
	return c.Conn.Write(b)
}

// WaitForSettings waits for the server's SETTINGS, which say how many concurrent requests it accepts. After the
// timeout, it closes the connection and returns [os.ErrDeadlineExceeded]. It can be called once, before the first
// request.
func (c *Client) WaitForSettings(timeout time.Duration) error {
	if err := c.flush(); err != nil { // some servers wait for the preface
		return err
	}

	select {
	case err := <-c.settingsResult:
		return err
	case <-time.After(timeout):
		c.Close()
		return os.ErrDeadlineExceeded
	}
}

// Close stops accepting requests. The connection is closed after its last stream. Only then is GOAWAY sent, because
// some servers react to it by aborting the streams that are still open.
func (c *Client) Close() {
	c.mu.Lock()
	c.closing = true
	isIdle := len(c.streams) == 0
	c.mu.Unlock()

	if isIdle {
		c.setIdleDeadline()
	}
}

// HasEnded reports whether the connection is closing or broken, and so will never accept another request.
func (c *Client) HasEnded() bool {
	c.mu.Lock()
	defer c.mu.Unlock()
	return c.closing || c.err != nil
}

// HadRequests reports whether the connection has accepted a request.
func (c *Client) HadRequests() bool {
	c.mu.Lock()
	defer c.mu.Unlock()
	return c.lastLocalStream > 0
}

// AcceptsHeader reports whether a request header fits the server's SETTINGS_MAX_HEADER_LIST_SIZE. A larger one could
// make the server close the connection, which would fail the other requests on it too.
func (c *Client) AcceptsHeader(h *fasthttp.RequestHeader) bool {
	const (
		fieldOverhead    = 32      // RFC 9113 section 6.5.2
		pseudoHeaderSize = 256     // an allowance for the pseudo-header fields other than :path
		ampleLimit       = 1 << 20 // more than a client can send to the gateway
	)

	c.mu.Lock()
	limit := c.peer.maxHeaderBytes
	c.mu.Unlock()

	if limit == 0 || limit >= ampleLimit {
		return true
	}

	size := len(h.RequestURI()) + pseudoHeaderSize
	for name, value := range header.Fields(h) {
		size += len(name) + len(value) + fieldOverhead
	}
	return size <= int(limit)
}

// Open sends a request's header, and also its body unless the body is a stream. It returns nil if the connection cannot
// take another request now. Otherwise, the caller must close the stream. timeout limits how long sending the body may
// make no progress.
func (c *Client) Open(req *fasthttp.Request, scheme string, timeout time.Duration) *ClientStream {
	firstPart := maxFrame // how much of the body must be sent without waiting
	length := max(req.Header.ContentLength(), 0)
	if !req.IsBodyStream() {
		firstPart = len(req.Body())
		length = firstPart
	}

	c.mu.Lock()

	if len(c.output) > maxUnsentHeaders {
		c.mu.Unlock()
		c.Close()
		return nil
	}

	// Stop using a connection after many streams were reset. Some servers close it after 100 resets. Others keep
	// working on the requests that were reset, and make new ones wait for them.
	resets := c.resetsSent + int(c.resetsReceived.Load())
	if resets > min(c.peer.maxStreams, maxStreams)/2 {
		c.closing = true
	}

	isFull := len(c.streams) >= c.peer.maxStreams || c.lastLocalStream >= maxStreamID-1
	// Other requests may have used up the connection's flow-control window. This body would then have to wait until the
	// server has read theirs. That includes streams that were reset: Go 1.27 keeps their part until the handler
	// returns.
	wouldBlock := (len(c.streams) > 0 || resets > 0) && c.sendWindow < int64(firstPart)
	// Bodies that are still being sent may yet use it up. A body of unknown length claims nothing, or each gRPC stream
	// would need a connection of its own.
	wouldCompete := firstPart > 0 && c.unsent > 0 && c.sendWindow-c.unsent < int64(max(firstPart, length))
	if c.closing || c.err != nil || isFull || wouldBlock || wouldCompete {
		c.mu.Unlock()
		return nil
	}

	c.lastLocalStream += 1 + c.lastLocalStream%2 // the next odd number
	s := &ClientStream{stream: c.newStream(c.lastLocalStream), isHead: req.Header.IsHead()}
	s.owner = s
	s.sentAll = firstPart == 0
	s.setUnsent(int64(length))
	c.addStream(&s.stream)
	if len(c.streams) == 1 {
		_ = c.net.SetReadDeadline(time.Time{}) // cancel the idle timeout
	}

	c.encodeRequest(req, scheme)
	c.appendBlock(s.id, s.sentAll)

	if s.sentAll || req.IsBodyStream() {
		c.unlockAndFlush()
		return s
	}

	c.mu.Unlock()
	_ = s.send(req.Body(), true, timeout) // ReadNextHeader returns the error
	return s
}

// encodeRequest encodes the header block of a request.
func (c *Client) encodeRequest(req *fasthttp.Request, scheme string) {
	h := &req.Header
	c.encodeField(":method", string(h.Method()))
	c.encodeField(":scheme", scheme)
	c.encodeField(":authority", string(h.Host()))
	c.encodeField(":path", string(h.RequestURI()))

	for name, value := range header.Fields(h) {
		if !header.ClassOf(name).Has(header.HopByHop | header.Framing) {
			c.encodeField(lowerCase(name), string(value))
		}
	}

	c.encodeField("te", "trailers")

	switch length := h.ContentLength(); {
	case req.IsBodyStream() && length >= 0:
		c.encodeField("content-length", strconv.Itoa(length))
	case !req.IsBodyStream() && len(req.Body()) > 0:
		c.encodeField("content-length", strconv.Itoa(len(req.Body())))
	}
}

// receiveFrame reads and handles the next frame. If it returns an error, the connection must be closed.
func (c *Client) receiveFrame() error {
	_, err := c.peekFrameHeader()
	// If Open has added a stream just as the idle timeout expired, the connection is not idle after all, so keep
	// reading.
	for errors.Is(err, os.ErrDeadlineExceeded) && !c.closeIfIdle() {
		_, err = c.peekFrameHeader()
	}
	if err != nil {
		return err
	}

	f, err := c.readFrame()
	if err == nil {
		err = c.handle(&f)
	}
	if e, ok := errors.AsType[streamError](err); ok {
		c.reset(e.stream, e.code, e)
	} else if err != nil {
		return err
	}

	c.mu.Lock()
	defer c.mu.Unlock()
	c.flushSoon()
	return c.checkFlood(&f)
}

// closeIfIdle stops accepting requests if there is no stream, or if a write has failed. It reports whether it has.
func (c *Client) closeIfIdle() bool {
	c.mu.Lock()
	defer c.mu.Unlock()

	isIdle := len(c.streams) == 0 || c.err != nil
	c.closing = c.closing || isIdle
	return isIdle
}

// handle processes one frame from the server. Frames for a closed stream are ignored, because nobody waits for that
// response any more.
func (c *Client) handle(f *frame) (err error) {
	switch f.kind {
	case frameHeaders, frameContinuation:
		if f.kind == frameHeaders {
			c.fields = responseFields{maxSize: c.limits.MaxHeaderBytes, length: -1}
		}
		err = c.decodeHeaders(f)
		if err == nil && f.has(flagEndHeaders) {
			err = c.onHeaderBlock(f.stream)
			c.fields = responseFields{} // an idle connection must not keep them
		}
	case frameData:
		_, err = c.onData(f)
	case frameReset:
		c.resetsReceived.Add(1)
		_, err = c.onReset(f)
	default:
		err = c.onControl(f)
		if err == nil && f.kind == frameGoAway {
			c.onGoAway(uint31(f.payload))
		}
	}
	return err
}

// onHeaderBlock passes a 1xx response, the final header or the trailers to their stream.
func (c *Client) onHeaderBlock(id uint32) error {
	c.mu.Lock()
	defer c.mu.Unlock()

	if !c.wasOpened(id) {
		return connError{protocolError, "a response without a request"}
	}
	if c.in.block.size > maxIdleBlock {
		c.mustNotIdle = true
	}
	if c.streams[id] == nil {
		return nil
	}

	s := c.streams[id].owner.(*ClientStream)
	fields := &c.fields
	endStream := c.in.block.endStream
	isInterim := 100 <= fields.status && fields.status < 200
	isTrailer := s.final.status != 0
	hasStatus := fields.status != 0
	canHaveBody := !s.isHead && fields.status != fasthttp.StatusNoContent && fields.status != fasthttp.StatusNotModified

	switch {
	case len(fields.list) > header.MaxResponseFields:
		s.err = header.ErrTooManyFields
		return streamError{id, canceled}
	case fields.size > fields.maxSize, isTrailer && fields.size > maxTrailers:
		s.err = header.ErrResponseTooLarge
		return streamError{id, canceled}
	case fields.malformed,
		isTrailer == hasStatus, // trailers must not have a status, and all other blocks must
		isInterim && endStream,
		isTrailer && !endStream:
		return streamError{id, protocolError}
	case isInterim:
		s.interimCount++
		if s.interimCount > maxInterim {
			return streamError{id, enhanceYourCalm}
		}
		if len(s.interim) < maxUnreadInterim && fields.size <= maxInterimSize {
			s.interim = append(s.interim, fields.responseHeader)
		}
	case isTrailer:
		s.trailers = fields.list
	case endStream && fields.length > 0 && canHaveBody:
		return streamError{id, protocolError} // the declared body is missing (RFC 9113 section 8.1.1)
	default:
		s.final = fields.responseHeader
		s.length = fields.length
		if !endStream {
			s.remaining = fields.length
		}
	}

	wake(s.readable)
	if endStream {
		return s.endBody()
	}
	return nil
}

// onGoAway stops accepting requests, and aborts the streams with IDs above last, which the server has not processed.
func (c *Client) onGoAway(last uint32) {
	var unprocessed []*stream
	c.mu.Lock()
	c.closing = true
	for id, s := range c.streams {
		if id > last {
			unprocessed = append(unprocessed, s)
			delete(c.streams, id)
		}
	}
	c.mu.Unlock()

	for _, s := range unprocessed {
		s.abort(ErrNotProcessed)
	}
}
