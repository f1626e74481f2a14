package grpc

import (
	"bytes"
	"encoding/base64"
	"net/url"
	"strconv"
	"strings"

	"github.com/valyala/fasthttp"
)

// The gRPC status codes that the gateway sends itself.
const (
	cancelled         = 1
	invalidArgument   = 3
	deadlineExceeded  = 4
	permissionDenied  = 7
	resourceExhausted = 8
	unimplemented     = 12
	internal          = 13
	unavailable       = 14
	unauthenticated   = 16
)

// codeOf returns the code that gRPC clients get for an HTTP status of the gateway.
func codeOf(httpStatus int) int {
	switch httpStatus {
	case 400:
		return invalidArgument
	case 401:
		return unauthenticated
	case 403:
		return permissionDenied
	case 404, 405:
		return unimplemented
	case 408, 504:
		return deadlineExceeded
	case 413, 429, 431:
		return resourceExhausted
	case 499:
		return cancelled
	case 502, 503:
		return unavailable
	}
	return internal
}

// httpStatuses maps each gRPC status code to the equivalent HTTP status. It follows google.rpc.Code.
//
//nolint:gochecknoglobals // a constant
var httpStatuses = [...]int{200, 499, 500, 400, 504, 404, 409, 403, 429, 400, 409, 400, 501, 500, 503, 500, 401}

// HTTPStatus returns the HTTP status that is equivalent to the grpc-status of a response. It returns 0 if the response
// has none, or not yet: servers usually send it as a trailer.
func HTTPStatus(h *fasthttp.ResponseHeader) int {
	if !bytes.HasPrefix(h.ContentType(), []byte(Native)) { // also gRPC-Web
		return 0
	}
	value := h.Peek("Grpc-Status")
	if len(value) == 0 {
		return 0
	}
	code, err := strconv.Atoi(string(value))
	if err != nil || code < 0 || code >= len(httpStatuses) {
		return fasthttp.StatusInternalServerError
	}
	return httpStatuses[code]
}

// SetError turns a header into a Trailers-Only response: its HTTP status is 200, and its grpc-status corresponds to
// httpStatus.
func (f Format) SetError(h *fasthttp.ResponseHeader, httpStatus int, message string) {
	h.SetStatusCode(fasthttp.StatusOK)
	h.SetContentType(string(f))
	h.Set("Grpc-Status", strconv.Itoa(codeOf(httpStatus)))
	h.Set("Grpc-Message", encodeMessage(message))
}

// encodeMessage percent-encodes a grpc-message. Only messages from middleware need that.
func encodeMessage(text string) string {
	if strings.ContainsFunc(text, func(r rune) bool { return r < ' ' || r > '~' || r == '%' }) {
		return url.PathEscape(text)
	}
	return text
}

// SetRetryInfo repeats the Retry-After of an error as a google.rpc.RetryInfo, which gRPC clients can read.
func SetRetryInfo(h *fasthttp.ResponseHeader, httpStatus int, message string) {
	seconds, err := strconv.Atoi(string(h.Peek(fasthttp.HeaderRetryAfter)))
	if err != nil {
		return
	}
	retryInfo := appendBytes(nil, 1, appendNumber(nil, 1, uint64(seconds)))
	detail := appendBytes(appendBytes(nil, 1, []byte("type.googleapis.com/google.rpc.RetryInfo")), 2, retryInfo)
	status := appendNumber(nil, 1, uint64(codeOf(httpStatus)))
	status = appendBytes(appendBytes(status, 2, []byte(message)), 3, detail)
	h.Set("Grpc-Status-Details-Bin", base64.RawStdEncoding.EncodeToString(status))
}
