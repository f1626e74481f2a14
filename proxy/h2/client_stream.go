package h2

import (
	"bufio"
	"cmp"
	"io"
	"net"
	"os"
	"slices"
	"strconv"
	"strings"
	"time"

	"github.com/valyala/fasthttp"
	"golang.org/x/net/http2/hpack"

	"github.com/go-api-gateway-pro/gateway/internal/header"
)

const (
	// maxInterim limits the number of 1xx responses to a request.
	maxInterim = 1000
	// maxUnreadInterim is how many 1xx responses are queued for a slow reader. Further ones are dropped.
	maxUnreadInterim = 8
	// maxInterimSize is the size in bytes above which a 1xx response is dropped instead of being queued.
	maxInterimSize = 32 << 10
	// maxTrailers limits the trailers of a response, in bytes, because they stay in memory until the client has read
	// the body. Most gRPC clients accept 8 to 16 KiB.
	maxTrailers = 64 << 10
)

// ClientStream is a request to a server, and the response to it.
type ClientStream struct {
	stream
	isHead bool

	// conn.mu guards the fields below.
	headerDeadline time.Time
	interim        []responseHeader // 1xx responses that were not read yet
	interimCount   int              // including responses that were read or dropped
	final          responseHeader
	trailers       []hpack.HeaderField
}

// SendBody sends a streamed request body while it reads it. It returns early if the stream is closed. timeout limits
// the time without progress.
func (s *ClientStream) SendBody(body io.Reader, timeout time.Duration) error {
	const unknownLength = -1

	if err := s.sendFrom(body, unknownLength, timeout, canceled); err != nil {
		return err
	}
	return s.sendEndStream(timeout)
}

// SetHeaderDeadline sets the deadline for ReadNextHeader. It also applies to a call in progress.
func (s *ClientStream) SetHeaderDeadline(t time.Time) {
	s.conn.mu.Lock()
	defer s.conn.mu.Unlock()
	s.headerDeadline = t
	wake(s.readable)
}

// ReadNextHeader waits for the next 1xx response or the final response, and copies its header to h. It returns
// [os.ErrDeadlineExceeded] after the header deadline, or the reason if the stream was aborted.
func (s *ClientStream) ReadNextHeader(h *fasthttp.ResponseHeader) error {
	for {
		s.conn.mu.Lock()
		next := s.final
		length := int(s.length)
		err := s.err
		deadline := s.headerDeadline
		isInterim := len(s.interim) > 0
		if isInterim {
			next = s.interim[0]
			s.interim = s.interim[1:]
		} else if length < 0 && s.bodyEnded && !s.isHead && len(s.trailers) == 0 {
			length = s.body.Len() // the whole body has arrived, so its length is known after all
		}
		s.conn.mu.Unlock()

		switch {
		case next.status != 0:
			next.copyTo(h)
			if !isInterim {
				h.SetContentLength(length)
			}
			return nil
		case err != nil:
			return err
		case !waitUntil(s.readable, deadline):
			return os.ErrDeadlineExceeded
		}
	}
}

// CopyTrailers adds the response's trailers to h. Call it after the body was read.
func (s *ClientStream) CopyTrailers(h *fasthttp.ResponseHeader) {
	s.conn.mu.Lock()
	defer s.conn.mu.Unlock()

	for _, f := range s.trailers {
		if h.AddTrailer(f.Name) == nil { // some fields must not be trailers
			h.Add(f.Name, f.Value)
		}
	}
}

// IsReused reports whether the connection had earlier requests. If so, a failure may only mean that the server closed
// the idle connection just as this request was sent.
func (s *ClientStream) IsReused() bool { return s.id > 1 }

// Abort resets the stream. Any goroutine can call it.
func (s *ClientStream) Abort() { s.reset(canceled) }

// Close releases the stream. If the request or the response is incomplete, it resets the stream and returns false.
func (s *ClientStream) Close() (isComplete bool) {
	s.conn.mu.Lock()
	isComplete = s.bodyEnded && s.sentAll
	s.err = cmp.Or(s.err, net.ErrClosed)
	s.releaseWindow()
	s.setUnsent(0)
	s.removeAndUnlock(!isComplete, canceled)
	wake(s.writable) // makes SendBody return
	return isComplete
}

// responseHeader is a decoded header block from the server.
type responseHeader struct {
	status int // 0 if there is no :status field
	list   []hpack.HeaderField
}

// copyTo replaces the content of h with the status and the fields of r. fasthttp ignores a Date that is set through its
// API, so copyTo keeps the server's Date by letting h parse a minimal HTTP/1.1 response that contains it.
func (r *responseHeader) copyTo(h *fasthttp.ResponseHeader) {
	if i := slices.IndexFunc(r.list, func(f hpack.HeaderField) bool { return f.Name == "date" }); i >= 0 {
		text := "HTTP/1.1 200 OK\r\nDate: " + r.list[i].Value + "\r\n\r\n"
		_ = h.Read(bufio.NewReaderSize(strings.NewReader(text), len(text)))
	} else {
		h.Reset()
		h.SetNoDefaultContentType(true)
	}

	h.SetStatusCode(r.status)
	for _, f := range r.list {
		h.Add(f.Name, f.Value)
	}
}

// responseFields collects the decoded fields of a response, or of its trailers.
type responseFields struct {
	responseHeader
	maxSize   int
	size      int
	length    int64 // the Content-Length, or -1 if it is unknown
	malformed bool
}

// add is the HPACK decoder's callback. It validates one field and stores it.
func (r *responseFields) add(f hpack.HeaderField) {
	r.size += int(f.Size())
	if r.malformed || r.size > r.maxSize || len(r.list) > header.MaxResponseFields {
		return
	}

	var err error
	f.Value = strings.Trim(f.Value, " \t") // as an HTTP/1.1 parser does
	switch {
	case !isFieldValue(f.Value):
		r.malformed = true
	case f.Name == ":status":
		isMisplaced := r.status != 0 || len(r.list) > 0
		r.malformed = isMisplaced || len(f.Value) != 3 || f.Value[0] < '1'
		r.status, err = strconv.Atoi(f.Value)
	case !isFieldName(f.Name):
		r.malformed = true
	case isConnectionField(f.Name), f.Name == "trailer": // some servers send these fields; ignore them
	case f.Name == "content-length":
		r.length, err = strconv.ParseInt(f.Value, 10, 62)
	default:
		r.list = append(r.list, f)
	}
	r.malformed = r.malformed || err != nil || r.length < -1
}
