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
	canceled          = 1
	invalidArgument   = 3
	deadlineExceeded  = 4
	permissionDenied  = 7
	resourceExhausted = 8
	unimplemented     = 12
	internal          = 13
	unavailable       = 14
	unauthenticated   = 16
)

// codeOf returns the gRPC status code for an HTTP status that the gateway has produced itself.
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
		return canceled
	case 502, 503:
		return unavailable
	}
	return internal
}

// httpStatuses maps each gRPC status code to the equivalent HTTP status. It follows google.rpc.Code.
//
//nolint:gochecknoglobals // a constant
var httpStatuses = [...]int{
	0:  200, // OK
	1:  499, // CANCELLED
	2:  500, // UNKNOWN
	3:  400, // INVALID_ARGUMENT
	4:  504, // DEADLINE_EXCEEDED
	5:  404, // NOT_FOUND
	6:  409, // ALREADY_EXISTS
	7:  403, // PERMISSION_DENIED
	8:  429, // RESOURCE_EXHAUSTED
	9:  400, // FAILED_PRECONDITION
	10: 409, // ABORTED
	11: 400, // OUT_OF_RANGE
	12: 501, // UNIMPLEMENTED
	13: 500, // INTERNAL
	14: 503, // UNAVAILABLE
	15: 500, // DATA_LOSS
	16: 401, // UNAUTHENTICATED
}

// HTTPStatus returns the HTTP status that is equivalent to the grpc-status of a response. It returns 0 if the response
// has no grpc-status. Servers usually send it as a trailer, so it is often missing until the body has been read.
func HTTPStatus(h *fasthttp.ResponseHeader) int {
	if !bytes.HasPrefix(h.ContentType(), []byte(Native)) { // this also matches gRPC-Web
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

// SetError makes h the header of a gRPC error response without a body (Trailers-Only in the gRPC protocol). The HTTP
// status becomes 200, and the error is reported in grpc-message and in the grpc-status that corresponds to httpStatus.
func (f Format) SetError(h *fasthttp.ResponseHeader, httpStatus int, message string) {
	h.SetStatusCode(fasthttp.StatusOK)
	h.SetContentType(string(f))
	h.Set("Grpc-Status", strconv.Itoa(codeOf(httpStatus)))
	h.Set("Grpc-Message", encodeMessage(message))
}

// ErrorTrailers is like [Format.SetError] for a response that has begun. It returns the trailers, in lower case.
func ErrorTrailers(httpStatus int, message string) map[string]string {
	return map[string]string{
		"grpc-status":  strconv.Itoa(codeOf(httpStatus)),
		"grpc-message": encodeMessage(message),
	}
}

// encodeMessage percent-encodes a grpc-message if it has a "%" or anything but printable ASCII. The gateway's own
// messages never do, but messages from middleware can.
func encodeMessage(text string) string {
	needsEscape := func(r rune) bool { return r < ' ' || r > '~' || r == '%' }
	if strings.ContainsFunc(text, needsEscape) {
		return url.PathEscape(text)
	}
	return text
}

// SetRetryInfo copies the delay in an error's Retry-After header into Grpc-Status-Details-Bin as a
// google.rpc.RetryInfo, where gRPC clients can read it. httpStatus and message must be the ones given to
// [Format.SetError]. It does nothing unless Retry-After is a number of seconds.
func SetRetryInfo(h *fasthttp.ResponseHeader, httpStatus int, message string) {
	seconds, err := strconv.Atoi(string(h.Peek(fasthttp.HeaderRetryAfter)))
	if err != nil {
		return
	}

	// Encode the nested protobuf messages from the inside out. The comments name the fields.
	delay := appendNumber(nil, 1, uint64(seconds)) // google.protobuf.Duration.seconds
	retryInfo := appendBytes(nil, 1, delay)        // google.rpc.RetryInfo.retry_delay

	const typeURL = "type.googleapis.com/google.rpc.RetryInfo"
	detail := appendBytes(nil, 1, []byte(typeURL)) // google.protobuf.Any.type_url
	detail = appendBytes(detail, 2, retryInfo)     // google.protobuf.Any.value

	status := appendNumber(nil, 1, uint64(codeOf(httpStatus))) // google.rpc.Status.code
	status = appendBytes(status, 2, []byte(message))           // google.rpc.Status.message
	status = appendBytes(status, 3, detail)                    // google.rpc.Status.details

	h.Set("Grpc-Status-Details-Bin", base64.RawStdEncoding.EncodeToString(status))
}
