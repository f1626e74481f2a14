package server

import (
	"bufio"
	"bytes"
	"crypto/tls"
	"errors"
	"fmt"
	"io"
	"net"

	"github.com/valyala/fasthttp"

	"github.com/go-api-gateway-pro/gateway/internal/tlslimit"
	"github.com/go-api-gateway-pro/gateway/node/problem"
)

// errProxyHeader is the error for a PROXY protocol header where a request or a TLS handshake should begin.
var errProxyHeader = fmt.Errorf("%w: a PROXY protocol header needs server.proxy_protocol, "+
	"and its sender in server.trusted_proxies", problem.BadRequest)

// readRequest reads and validates a request, apart from a body that is streamed. It returns io.EOF if none has begun.
func (x *session) readRequest() error {
	h := &x.ctx.Request.Header
	err := x.conn.markBusy(readHeader(x.reader, h))

	x.isHead = h.IsHead()
	x.isHTTP11 = h.IsHTTP11()
	x.mustClose = h.ConnectionClose()
	if err != nil {
		return err
	}
	return x.readBody()
}

// readHeader reads and validates the request line and the header fields.
func readHeader(reader *bufio.Reader, h *fasthttp.RequestHeader) error {
	fields, err := awaitHeader(reader)
	if err != nil {
		return err
	}

	h.SetNoDefaultContentType(true)
	if err := h.Read(reader); err != nil {
		return err
	}
	if fields > maxHeaderLines {
		return errTooManyLines // only now, so that the response has the request's ID, and no body for HEAD
	}

	// This rejects a malformed host, and control characters in the target. Its result is not used, see splitTarget.
	uri := fasthttp.AcquireURI()
	defer fasthttp.ReleaseURI(uri)
	if uri.Parse(h.Host(), h.RequestURI()) != nil {
		return errRequestLine
	}
	return Validate(h)
}

// awaitHeader waits until reader has buffered a complete header, and returns the number of its fields. It consumes and
// parses nothing, because a parsed line takes 70 bytes of memory, and a client can send one in four bytes.
func awaitHeader(reader *bufio.Reader) (fields int, err error) {
	hasRequestLine := false
	lineStart := 0

	for searched := 0; fields <= maxHeaderLines; {
		_, err := reader.Peek(searched + 1)
		text, _ := reader.Peek(reader.Buffered())

		switch {
		case err != nil && len(bytes.Trim(text, "\r\n")) == 0:
			return 0, io.EOF // some clients send an empty line after a body (RFC 9112 section 2.2)
		case errors.Is(err, bufio.ErrBufferFull):
			return 0, problem.HeadersTooLarge
		case err != nil:
			return 0, unexpected(err)
		}

		for {
			length := bytes.IndexByte(text[searched:], '\n')
			if length < 0 {
				searched = len(text)
				break
			}
			line := text[lineStart : searched+length]
			searched += length + 1
			lineStart = searched

			isEmpty := len(line) == 0 || string(line) == "\r"
			switch {
			case hasRequestLine && isEmpty:
				return fields, nil
			case hasRequestLine:
				fields++
			case bytes.Contains(line, []byte(" HTTP/")):
				hasRequestLine = true
			case !isEmpty && looksLikeProxyHeader(text):
				return 0, errProxyHeader
			case !isEmpty:
				return 0, errRequestLine // a client of another protocol will not send an empty line
			}
		}
	}
	return 0, errTooManyLines
}

// looksLikeProxyHeader reports whether data begins like version 1 or 2 of the PROXY protocol. It needs only five bytes,
// because a TLS error has no more.
func looksLikeProxyHeader(data []byte) bool {
	return bytes.HasPrefix(data, []byte("PROXY")) || bytes.HasPrefix(data, []byte("\r\n\r\n\x00"))
}

// readBody reads a body of up to MaxBufferedBody, and attaches any other as a stream.
func (x *session) readBody() error {
	req := &x.ctx.Request
	size := req.Header.ContentLength()
	isStreamed := size == chunked || size > MaxBufferedBody

	// A client that sends "Expect: 100-continue" waits before it sends the body (RFC 9110 section 10.1.1). It gets the
	// final response instead if no route accepts that size.
	isWaiting := req.MayContinue()
	isRefused := (isStreamed || isWaiting) && size > x.server.maxBodyBytes()
	if isRefused {
		x.mustClose = true
	} else if isWaiting {
		x.conn.startWriteTimeout()
		if _, err := io.WriteString(x.conn, "HTTP/1.1 100 Continue\r\n\r\n"); err != nil {
			return net.ErrClosed
		}
	}

	if isStreamed || isRefused {
		x.body.begin(x.reader, size)
		req.SetBodyStream(&x.body, size)
		return nil
	}

	const parsesForms = false
	return req.ContinueReadBody(x.reader, MaxBufferedBody, parsesForms)
}

// classifyReadError maps an error from reading a request to the [problem.Problem] for the response. It drops the text
// of fasthttp's errors, which quote the request and so may contain secrets.
func classifyReadError(err error) error {
	if _, isProblem := errors.AsType[*problem.Problem](err); isProblem {
		return err
	}

	if notTLS, ok := errors.AsType[tls.RecordHeaderError](err); ok {
		if looksLikeProxyHeader(notTLS.RecordHeader[:]) {
			return errProxyHeader
		}
		return fmt.Errorf("%w: %w", problem.BadRequest, notTLS)
	}
	if untrusted, ok := errors.AsType[*tls.CertificateVerificationError](err); ok {
		return fmt.Errorf("%w: %w", problem.BadRequest, untrusted)
	}
	if errors.Is(err, tlslimit.ErrTooLarge) {
		return fmt.Errorf("%w: %w", problem.BadRequest, tlslimit.ErrTooLarge)
	}

	if isTimeout(err) {
		return problem.RequestTimeout
	}
	return problem.BadRequest
}
