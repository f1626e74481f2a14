// Package grpc has what a proxy must know about gRPC and gRPC-Web: content types, statuses, timeouts and the framing of
// messages. It works only on headers and bytes, and does no I/O. See PROTOCOL-HTTP2.md and PROTOCOL-WEB.md in
// github.com/grpc/grpc.
//
// Most of its tests are in tests/node/protocols.
package grpc

import (
	"bytes"
	"strconv"
	"time"

	"github.com/valyala/fasthttp"
)

// Format is the wire format of a call: gRPC or one of the two forms of gRPC-Web. Its value is the call's content type
// without a suffix such as "+proto".
type Format string

// The formats. Browsers cannot read trailers, so they use gRPC-Web, which sends the trailers as the last message of
// the body.
const (
	Native  Format = "application/grpc"
	Web     Format = "application/grpc-web"
	WebText Format = "application/grpc-web-text" // the body is base64
)

// FormatOf returns the format of a content type, or "" if it is not a gRPC content type.
func FormatOf(contentType []byte) Format {
	for _, format := range []Format{Native, Web, WebText} {
		rest, found := bytes.CutPrefix(contentType, []byte(format))
		if found && (len(rest) == 0 || rest[0] == '+' || rest[0] == ';') {
			return format
		}
	}
	return ""
}

const (
	// PrefixSize is the size in bytes of the prefix of each message: the compressed flag and the length.
	PrefixSize = 5

	// HealthPath is the path of the standard health service. A healthy server responds with Serving.
	HealthPath = "/grpc.health.v1.Health/Check"
	// Serving is the encoded message HealthCheckResponse{status: SERVING}.
	Serving = "\x08\x01"
)

// RequestFormat returns the format of a request, or "" if it is not a gRPC call. Calls are POST requests. Native gRPC
// needs HTTP/2, gRPC-Web does not.
func RequestFormat(h *fasthttp.RequestHeader, isHTTP2 bool) Format {
	if !h.IsPost() {
		return ""
	}

	format := FormatOf(h.ContentType())
	if format == Native && !isHTTP2 {
		return ""
	}
	return format
}

// ParseTimeout parses a grpc-timeout header, which has up to eight digits and a unit. It returns 0 for anything else.
// The result is at most one year.
func ParseTimeout(value []byte) time.Duration {
	const (
		maxDigits  = 8
		maxTimeout = 365 * 24 * time.Hour
	)

	digits := len(value) - 1
	if digits < 1 || digits > maxDigits {
		return 0
	}

	number, err := strconv.ParseUint(string(value[:digits]), 10, 32)
	if err != nil {
		return 0
	}

	units := map[byte]time.Duration{
		'H': time.Hour,
		'M': time.Minute,
		'S': time.Second,
		'm': time.Millisecond,
		'u': time.Microsecond,
		'n': time.Nanosecond,
	}
	unit := units[value[digits]] // 0 for an unknown unit

	// Multiply as floats, because eight digits of hours overflow a Duration.
	return time.Duration(min(float64(number)*float64(unit), float64(maxTimeout)))
}
