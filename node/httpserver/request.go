package httpserver

import (
	"bytes"
	"fmt"
	"strings"

	"github.com/valyala/fasthttp"

	"github.com/go-api-gateway-pro/gateway/internal/httptoken"
	"github.com/go-api-gateway-pro/gateway/node/problem"
)

// Causes for the access log. They do not quote the request, which may contain secrets.
var (
	errRequestLine = fmt.Errorf("%w: the method, the target or the host is invalid", problem.BadRequest)
	errHeaderLine  = fmt.Errorf("%w: a header line is invalid", problem.BadRequest)
	errTwoLengths  = fmt.Errorf("%w: the request has both Content-Length and Transfer-Encoding", problem.BadRequest)
)

// Bounds for the parts of a header. Each part needs about 80 bytes once fasthttp has parsed it, and a client can send one
// in two bytes.
const (
	maxHeaderLines       = 200 // Apache, Envoy and HAProxy allow 100
	maxCookies           = 400 // browsers keep 180 for a domain
	maxConnectionOptions = 32  // real clients send up to 4
)

var (
	errTooManyLines   = fmt.Errorf("%w: more than %d header lines", problem.HeadersTooLarge, maxHeaderLines)
	errTooManyCookies = fmt.Errorf("%w: more than %d cookies", problem.HeadersTooLarge, maxCookies)
	errTooManyOptions = fmt.Errorf("%w: more than %d options in Connection", problem.HeadersTooLarge, maxConnectionOptions)
)

// checkHeaderParts applies these bounds.
func checkHeaderParts(h *fasthttp.RequestHeader) error {
	switch {
	case bytes.Count(h.RawHeaders(), []byte("\n")) > maxHeaderLines+1: // the last line is empty
		return errTooManyLines
	case countParts(h.PeekAll(fasthttp.HeaderCookie), ';') > maxCookies:
		return errTooManyCookies
	case countParts(h.PeekAll(fasthttp.HeaderConnection), ',') > maxConnectionOptions:
		return errTooManyOptions
	}
	return nil
}

func countParts(lines [][]byte, separator byte) (n int) {
	for _, line := range lines {
		n += 1 + bytes.Count(line, []byte{separator})
	}
	return n
}

// validate rejects requests that fasthttp accepts but that another server may read differently. The gateway
// writes the request anew when it forwards it, so upstreams only see one form.
func validate(r *fasthttp.Request) error {
	h := &r.Header
	if protocol := string(h.Protocol()); protocol != "HTTP/1.1" && protocol != "HTTP/1.0" {
		return problem.HTTPVersion
	}
	if !httptoken.IsMethod(h.Method()) || !isValidHost(h.Host()) || !isValidTarget(h.RequestURI(), h.Host()) && !IsServerOptions(h) {
		return errRequestLine
	}
	if HasTrailers(h) {
		return problem.Trailers
	}
	if err := checkHeaderParts(h); err != nil {
		return err
	}
	return validateHeaderLines(h.RawHeaders())
}

// HasTrailers reports whether a request has trailers or declares them. The gateway rejects these requests, because
// fasthttp accepts trailers that other servers read differently, and hides how they were written.
func HasTrailers(h *fasthttp.RequestHeader) bool { return len(h.PeekTrailerKeys()) > 0 }

// MethodName returns a method as a string. Common ones need no memory.
func MethodName(method []byte) string {
	switch string(method) {
	case "GET":
		return "GET"
	case "POST":
		return "POST"
	case "PUT":
		return "PUT"
	case "DELETE":
		return "DELETE"
	case "PATCH":
		return "PATCH"
	case "HEAD":
		return "HEAD"
	case "OPTIONS":
		return "OPTIONS"
	case "TRACE":
		return "TRACE"
	case "CONNECT":
		return "CONNECT"
	}
	return string(method)
}

// IsServerOptions reports whether a request asks for the methods of the whole server ("OPTIONS *", RFC 9110 section
// 9.3.7).
func IsServerOptions(h *fasthttp.RequestHeader) bool {
	return h.IsOptions() && string(h.RequestURI()) == "*"
}

// isValidHost accepts a host with an optional port (RFC 3986 section 3.2.2), and no host at all. User information is
// not allowed, because fasthttp would turn it into an Authorization header.
func isValidHost(host []byte) bool {
	for _, b := range host {
		isAlphanumeric := '0' <= b && b <= '9' || 'a' <= b|0x20 && b|0x20 <= 'z'
		if !isAlphanumeric && strings.IndexByte("-._~%!$&'()*+;=:[]", b) < 0 {
			return false
		}
	}
	return true
}

// isValidTarget accepts a path, and an absolute URL if its host equals the Host header. RFC 9112 section 3.2.2
// prefers the host of the URL, but other servers use the Host header. Without a Host header, fasthttp would read
// the part after two slashes as the host.
func isValidTarget(target, host []byte) bool {
	if target[0] == '/' {
		return len(host) > 0 || !bytes.HasPrefix(target, []byte("//"))
	}
	_, authority, isURL := bytes.Cut(target, []byte("://"))
	if !isURL {
		return false
	}
	if i := bytes.IndexAny(authority, "/?#"); i >= 0 {
		authority = authority[:i]
	}
	return bytes.EqualFold(authority, host)
}

// validateHeaderLines checks the header as it was received. It rejects lines that do not end in CRLF or continue
// the line before (RFC 9112 section 5.2), names with white space, and requests that have both Content-Length and
// Transfer-Encoding (section 6.3).
func validateHeaderLines(raw []byte) error {
	hasLength, hasEncoding := false, false
	for len(raw) > 0 {
		end := bytes.IndexByte(raw, '\n')
		if end < 1 || raw[end-1] != '\r' {
			return errHeaderLine
		}
		line := raw[:end-1]
		raw = raw[end+1:]
		if len(line) == 0 {
			break
		}
		name := line[:max(0, bytes.IndexByte(line, ':'))]
		if len(name) == 0 || bytes.ContainsAny(name, " \t") {
			return errHeaderLine
		}
		switch len(name) {
		case len("Content-Length"):
			hasLength = hasLength || bytes.EqualFold(name, []byte("Content-Length"))
		case len("Transfer-Encoding"):
			hasEncoding = hasEncoding || bytes.EqualFold(name, []byte("Transfer-Encoding"))
		}
	}
	if hasLength && hasEncoding {
		return errTwoLengths
	}
	return nil
}
