package h2

import (
	"bufio"
	"errors"
	"fmt"
	"io"
	"net"
	"os"
	"strconv"
	"strings"
	"time"

	"github.com/valyala/fasthttp"
	"golang.org/x/net/http2/hpack"

	"github.com/go-api-gateway-pro/gateway/internal/header"
)

// ErrNotProcessed means that the server has not looked at the request. So it can be sent again, whatever its method is.
var ErrNotProcessed = errors.New("the server did not process the request")

// ErrRejected means that the server has reset the stream, but not because of an error of its own. For example, Node.js accepts at most
// 128 header fields.
var ErrRejected = errors.New("the server rejected the request")

// Client is a connection to a server. Any number of goroutines can use it.
type Client struct{ conn *conn }

// NewClient begins an HTTP/2 connection. It ends after the idle timeout, or when the server or Close ends it.
func NewClient(nc net.Conn, limits Limits) *Client {
	c := newConn(writeTimeoutConn{nc, limits.WriteTimeout}, limits)
	c.decodeWith(c.response.add)
	c.output = append(c.output, Preface...)
	c.appendSettings(settingPush, 0, settingMaxHeaderBytes, uint32(limits.MaxHeaderBytes))
	c.appendWindowUpdate(0, connWindow-defaultWindow)
	go func() { c.close(c.run()) }()
	return &Client{c}
}

// WaitForSettings waits until the server has said how many requests it accepts at the same time. It can be called once, before the
// first request.
func (c *Client) WaitForSettings(timeout time.Duration) error {
	if err := c.conn.flush(); err != nil { // some servers wait for the preface
		return err
	}
	timer := time.NewTimer(timeout)
	defer timer.Stop()
	select {
	case err := <-c.conn.begun:
		return err
	case <-timer.C:
		c.Close()
		return os.ErrDeadlineExceeded
	}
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

// Close lets the connection end with its last stream.
func (c *Client) Close() { c.conn.refuseStreams() }

// HasEnded reports whether the connection accepts no further requests, and never will.
func (c *Client) HasEnded() bool {
	c.conn.mu.Lock()
	defer c.conn.mu.Unlock()
	return c.conn.ending || c.conn.err != nil
}

// HadRequests reports whether the connection has accepted a request.
func (c *Client) HadRequests() bool {
	c.conn.mu.Lock()
	defer c.conn.mu.Unlock()
	return c.conn.lastStream > 0
}

// ClientStream is a request to a server, and the response to it.
type ClientStream struct {
	stream

	isHead bool
	isUsed bool // the connection had requests before

	headerDeadline time.Time // guarded by conn.mu
}

// AcceptsHeader reports whether the server accepts a request header of this size. Otherwise, it could end the connection.
func (c *Client) AcceptsHeader(h *fasthttp.RequestHeader) bool {
	c.conn.mu.Lock()
	limit := c.conn.maxHeader
	c.conn.mu.Unlock()
	if limit == 0 || limit >= 1<<20 { // more than a client can send to the gateway
		return true
	}
	size := len(h.RequestURI()) + requestLineSize
	for name, value := range header.Fields(h) {
		size += len(name) + len(value) + fieldOverhead
	}
	return size <= int(limit)
}

const (
	fieldOverhead   = 32  // of each field (RFC 9113 section 6.5.2)
	requestLineSize = 256 // of :method and so on, without the path
)

// Open sends the header of a request, and its body unless that is a stream. It returns nil if the connection does not accept
// another request now. The caller must close the stream. timeout limits the time for the body.
func (c *Client) Open(req *fasthttp.Request, scheme string, timeout time.Duration) *ClientStream {
	conn := c.conn
	conn.mu.Lock()
	if !conn.roomAvailableFor(req) {
		conn.mu.Unlock()
		return nil
	}
	id := conn.lastStream + 1 + conn.lastStream%2 // odd numbers
	s := &ClientStream{stream: conn.newStream(id), isHead: req.Header.IsHead(), isUsed: conn.lastStream > 0}
	s.sendWindow = conn.initialWindow
	conn.lastStream = id
	conn.addStream(&s.stream)
	if len(conn.streams) == 1 {
		_ = conn.net.SetReadDeadline(time.Time{}) // it was idle
	}
	if frames := conn.frames.Load(); frames != conn.silence.frames || conn.silence.since.IsZero() {
		conn.silence = silence{frames: frames, since: time.Now()}
	}
	hasBody := req.IsBodyStream() || len(req.Body()) > 0
	conn.appendBlock(id, conn.encodeRequest(req, scheme), !hasBody)
	s.sentAll = !hasBody
	if !hasBody || req.IsBodyStream() {
		conn.unlockAndFlush()
		return s
	}
	conn.mu.Unlock()
	_ = s.send(req.Body(), true, timeout) // after an error, there is no response
	return s
}

// roomAvailableFor reports whether the request can be sent now. Its body must not have to wait until the server has read those of other
// requests. The connection is locked.
func (c *conn) roomAvailableFor(req *fasthttp.Request) bool {
	// Some servers end a connection after 100 resets. Others finish requests that were reset before they begin new ones.
	if c.resetCount > min(c.maxRequests, maxStreams)/2 {
		c.ending = true
	}
	if c.ending || c.err != nil || len(c.streams) >= c.maxRequests || c.lastStream >= maxStreamID-1 {
		return false
	}
	body := maxFrame // of a stream
	if !req.IsBodyStream() {
		body = len(req.Body())
	}
	return len(c.streams) == 0 || c.sendWindow >= int64(body)
}

// SendBody sends a body while it is read. It ends early if the response is complete. timeout limits the time without progress.
func (s *ClientStream) SendBody(body io.Reader, timeout time.Duration) error {
	buffer := getReadBuffer(-1)
	defer putReadBuffer(buffer)
	for {
		n, err := body.Read(*buffer)
		if n > 0 {
			if err := s.send((*buffer)[:n], false, timeout); err != nil {
				return err
			}
		}
		if errors.Is(err, io.EOF) {
			return s.send(nil, true, timeout)
		}
		if err != nil {
			s.reset(cancelled)
			return err
		}
	}
}

// SetHeaderDeadline sets the time until which ReadHeader waits, also if it is waiting already.
func (s *ClientStream) SetHeaderDeadline(t time.Time) {
	s.conn.mu.Lock()
	defer s.conn.mu.Unlock()
	s.headerDeadline = t
	wake(s.readable)
}

// ReadHeader waits for the header of the final response.
func (s *ClientStream) ReadHeader(h *fasthttp.ResponseHeader) error {
	for {
		if err := s.ReadNextHeader(h); err != nil || h.StatusCode() >= fasthttp.StatusOK {
			return err
		}
	}
}

// ReadNextHeader waits for the header of the next 1xx response, or of the final one.
func (s *ClientStream) ReadNextHeader(h *fasthttp.ResponseHeader) error {
	for {
		s.conn.mu.Lock()
		status, err, deadline := s.status, s.err, s.headerDeadline
		interim := s.takeInterim()
		s.conn.mu.Unlock()
		switch {
		case interim != nil:
			copyFields(h, interim.status, interim.header)
			return nil
		case status != 0:
			s.copyHeader(h)
			return nil
		case err != nil:
			return err
		case !waitUntil(s.readable, deadline):
			s.checkSilence()
			return os.ErrDeadlineExceeded
		}
	}
}

// silence is a time in which requests were sent, but nothing has arrived.
type silence struct {
	frames uint32 // that had arrived before
	since  time.Time
}

// maxSilence is how long a server may send nothing before a request that times out is taken as a sign that it is gone.
const maxSilence = time.Second

// checkSilence lets no further requests use a connection to a server that may be gone.
func (s *ClientStream) checkSilence() {
	c := s.conn
	c.mu.Lock()
	isSilent := c.silence.frames == c.frames.Load() && time.Since(c.silence.since) >= maxSilence
	c.mu.Unlock()
	if isSilent {
		c.refuseStreams()
	}
}

func copyFields(h *fasthttp.ResponseHeader, status int, fields []hpack.HeaderField) {
	copyDate(h, fields)
	h.SetStatusCode(status)
	for _, f := range fields {
		h.Add(f.Name, f.Value)
	}
}

func (s *ClientStream) copyHeader(h *fasthttp.ResponseHeader) {
	copyFields(h, s.status, s.header)
	s.conn.mu.Lock()
	defer s.conn.mu.Unlock()
	switch {
	case s.length >= 0:
		h.SetContentLength(int(s.length))
	case s.bodyEnded && !s.isHead && len(s.trailers) == 0:
		h.SetContentLength(s.body.Len())
	default:
		h.SetContentLength(-1)
	}
}

// copyDate keeps the Date of the server, which fasthttp can only parse: h.Add ignores it. Without one, fasthttp adds the current time.
func copyDate(h *fasthttp.ResponseHeader, fields []hpack.HeaderField) {
	for _, f := range fields {
		if strings.EqualFold(f.Name, "Date") {
			text := "HTTP/1.1 200 OK\r\nDate: " + f.Value + "\r\n\r\n"
			_ = h.Read(bufio.NewReaderSize(strings.NewReader(text), len(text)))
			return
		}
	}
	h.Reset()
	h.SetNoDefaultContentType(true)
}

// CopyTrailers adds the trailers of the response to its header, after the body was read.
func (s *ClientStream) CopyTrailers(h *fasthttp.ResponseHeader) {
	s.conn.mu.Lock()
	defer s.conn.mu.Unlock()
	for _, f := range s.trailers {
		if h.AddTrailer(f.Name) == nil { // some fields must not be trailers
			h.Add(f.Name, f.Value)
		}
	}
}

// IsReused reports whether the connection had requests before. The server may have closed it just when this one was sent.
func (s *ClientStream) IsReused() bool { return s.isUsed }

// Abort ends the stream. Any goroutine can call it.
func (s *ClientStream) Abort() { s.reset(cancelled) }

// Close ends the stream. If the request or the response is incomplete, the server learns that the rest is not wanted, and Close
// returns false.
func (s *ClientStream) Close() (isComplete bool) {
	c := s.conn
	c.mu.Lock()
	isComplete = s.bodyEnded && s.sentAll
	if c.streams[s.id] == &s.stream {
		delete(c.streams, s.id)
		if !isComplete {
			c.appendReset(s.id, cancelled)
		}
	}
	if s.err == nil {
		s.err = net.ErrClosed
	}
	s.releaseWindow()
	isLast := len(c.streams) == 0
	c.flushSoon()
	c.mu.Unlock()
	wake(s.writable) // ends SendBody
	if isLast {
		c.setFrameDeadline()
	}
	return isComplete
}

// responseFields collects the decoded fields of a response, or of its trailers.
type responseFields struct {
	maxSize   int
	size      int
	status    int   // 0: trailers
	length    int64 // -1: unknown
	list      []hpack.HeaderField
	malformed bool
}

// add is called for each field.
func (r *responseFields) add(f hpack.HeaderField) {
	if r.size += int(f.Size()); r.malformed || r.size > r.maxSize {
		return
	}
	var err error
	f.Value = strings.Trim(f.Value, " \t") // as a parser of HTTP/1.1 does
	switch {
	case !isFieldValue(f.Value):
		r.malformed = true
	case f.Name == ":status":
		r.malformed = r.status != 0 || len(r.list) > 0 || len(f.Value) != 3
		r.status, err = strconv.Atoi(f.Value)
	case !isFieldName(f.Name):
		r.malformed = true
	case isConnectionField(f.Name), f.Name == "trailer": // some servers send them
	case f.Name == "content-length":
		r.length, err = strconv.ParseInt(f.Value, 10, 62)
	default:
		r.list = append(r.list, f)
	}
	r.malformed = r.malformed || err != nil || r.status < 0 || r.length < -1
}

// receiveHeader passes the header or the trailers of a response to their stream.
func (c *conn) receiveHeader(b *headerBlock) error {
	r := &c.response
	c.mu.Lock()
	defer c.mu.Unlock()
	if b.stream > c.lastStream {
		return connError{protocolError, "a response without a request"}
	}
	s := c.streams[b.stream]
	if s == nil {
		return nil // it was closed
	}
	if r.size > r.maxSize {
		s.err = ErrHeaderTooLarge
		return streamError{b.stream, cancelled}
	}
	isInterim, isTrailer := 100 <= r.status && r.status < 200, s.status != 0
	if r.malformed || isTrailer != (r.status == 0) || isInterim && b.endStream || isTrailer && !b.endStream {
		return streamError{b.stream, protocolError}
	}
	switch {
	case isInterim:
		return s.addInterim(interimResponse{r.status, r.list})
	case isTrailer:
		s.trailers = r.list
	default:
		s.status, s.header, s.length = r.status, r.list, r.length
		if !b.endStream {
			s.remaining = r.length
		}
	}
	wake(s.readable)
	if b.endStream {
		return s.endBody()
	}
	return nil
}

// ErrHeaderTooLarge means that the header of the response is larger than [Limits.MaxHeaderBytes].
var ErrHeaderTooLarge = errors.New("response header is too large")

// encodeRequest returns the header block of a request.
func (c *conn) encodeRequest(req *fasthttp.Request, scheme string) []byte {
	h := &req.Header
	c.encoded.Reset()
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
	return c.encoded.Bytes()
}

// ErrConnectionEnded means that the connection has ended before the response.
var ErrConnectionEnded = errors.New("the connection has ended")

// endedError never wraps io.EOF, which would mean that the response is complete.
func endedError(cause error) error { return fmt.Errorf("%w: %v", ErrConnectionEnded, cause) } //nolint:errorlint // see above
