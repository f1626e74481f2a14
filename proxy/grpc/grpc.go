// Package grpc has what a proxy must know about gRPC and gRPC-Web: content types, statuses, timeouts and the framing of
// messages. It works on headers and bytes, and knows no connections. See PROTOCOL-HTTP2.md and PROTOCOL-WEB.md in
// github.com/grpc/grpc.
package grpc

import (
	"bytes"
	"strconv"
	"time"

	"github.com/valyala/fasthttp"
)

// Format is the wire format of a call, as the prefix of its content type.
type Format string

// Browsers use gRPC-Web, because they cannot read trailers. There, the last message of the body contains them.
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

	// HealthPath is the standard health service. Its response is Serving if the server is healthy.
	HealthPath = "/grpc.health.v1.Health/Check"
	// Serving is the message HealthCheckResponse{status: SERVING}.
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

// ParseTimeout parses a grpc-timeout header: up to eight digits and a unit. It returns 0 for anything else.
func ParseTimeout(value []byte) time.Duration {
	if len(value) < 2 || len(value) > 9 {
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
	number, err := strconv.ParseUint(string(value[:len(value)-1]), 10, 32)
	if err != nil {
		return 0
	}
	unit := units[value[len(value)-1]]
	return time.Duration(min(float64(number)*float64(unit), float64(24*365*time.Hour)))
}
