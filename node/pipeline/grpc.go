package pipeline

import (
	"context"
	"encoding/base64"
	"net/url"
	"strconv"
	"strings"
	"time"

	"github.com/valyala/fasthttp"
	"google.golang.org/protobuf/encoding/protowire"

	"github.com/go-api-gateway-pro/gateway/node/problem"
	"github.com/go-api-gateway-pro/gateway/proxy"
)

// Statuses of gRPC that the gateway sends itself.
const (
	grpcCancelled         = 1
	grpcInvalidArgument   = 3
	grpcDeadlineExceeded  = 4
	grpcPermissionDenied  = 7
	grpcResourceExhausted = 8
	grpcUnimplemented     = 12
	grpcInternal          = 13
	grpcUnavailable       = 14
	grpcUnauthenticated   = 16
)

// grpcStatus returns the status that gRPC clients get for a problem.
func grpcStatus(p *problem.Problem) int {
	switch p.Status {
	case 400:
		return grpcInvalidArgument
	case 401:
		return grpcUnauthenticated
	case 403:
		return grpcPermissionDenied
	case 404, 405:
		return grpcUnimplemented
	case 408, 504:
		return grpcDeadlineExceeded
	case 413, 429, 431:
		return grpcResourceExhausted
	case 499:
		return grpcCancelled
	case 502, 503:
		return grpcUnavailable
	}
	return grpcInternal
}

// grpcFormat returns how a request calls gRPC, or "" if it cannot be a call. Calls are POST requests, and those of gRPC-Web do not
// need HTTP/2.
func grpcFormat(h *fasthttp.RequestHeader, isHTTP2 bool) proxy.GRPCFormat {
	if !h.IsPost() {
		return ""
	}
	format := proxy.GRPCFormatOf(h.ContentType())
	if format == proxy.GRPC && !isHTTP2 {
		return ""
	}
	return format
}

// servesGRPC reports whether the route leads to a server that can speak gRPC.
func (r *Route) servesGRPC() bool {
	return r.upstream != nil && r.upstream.UsesHTTP2() || r.respond != nil && r.respond.RateLimitService
}

// grpc returns how the request calls gRPC, or "" if it is not a call. Without a route, only the client is known. Clients choose
// their content type, so it must never decide alone: the errors of gRPC have the status 200.
func (req *request) grpc() proxy.GRPCFormat {
	if req.sent.grpc != "" && (req.route == nil || req.route.servesGRPC()) {
		return req.sent.grpc
	}
	return ""
}

// respondWithGRPCStatus sends a problem as gRPC does: with status 200, and without a message.
func (req *request) respondWithGRPCStatus(p *problem.Problem) {
	h := &req.ctx.Response.Header
	h.SetStatusCode(fasthttp.StatusOK)
	h.SetContentType(string(req.grpc()))
	h.Set("Grpc-Status", strconv.Itoa(grpcStatus(p)))
	h.Set("Grpc-Message", encodeGRPCMessage(p.Title))
}

// encodeGRPCMessage encodes what a header cannot contain. That is only needed for messages of middleware.
func encodeGRPCMessage(text string) string {
	if strings.ContainsFunc(text, func(r rune) bool { return r < ' ' || r > '~' || r == '%' }) {
		return url.PathEscape(text)
	}
	return text
}

// completeGRPCError adds to an error what follows from the other headers of the response.
func (req *request) completeGRPCError() {
	format := req.grpc()
	if req.outcome.err == nil || format == "" {
		return
	}
	req.setRetryInfo()
	if format != proxy.GRPC {
		format.SetStatusBody(&req.ctx.Response)
	}
}

// setRetryInfo repeats Retry-After as a google.rpc.RetryInfo, which gRPC clients can read.
func (req *request) setRetryInfo() {
	h := &req.ctx.Response.Header
	seconds, err := strconv.Atoi(string(h.Peek(fasthttp.HeaderRetryAfter)))
	if err != nil {
		return
	}
	p := problemOf(req.outcome.err)
	duration := appendNumber(nil, 1, uint64(seconds))
	retryInfo := appendBytes(nil, 1, duration)
	detail := appendBytes(appendBytes(nil, 1, []byte("type.googleapis.com/google.rpc.RetryInfo")), 2, retryInfo)
	status := appendNumber(nil, 1, uint64(grpcStatus(p)))
	status = appendBytes(appendBytes(status, 2, []byte(p.Title)), 3, detail)
	h.Set("Grpc-Status-Details-Bin", base64.RawStdEncoding.EncodeToString(status))
}

func appendBytes(b []byte, field protowire.Number, value []byte) []byte {
	return protowire.AppendBytes(protowire.AppendTag(b, field, protowire.BytesType), value)
}

// status returns the status of the response for logs, metrics and traces. gRPC always sends 200, so its own status is translated.
func (req *request) status() int {
	h := &req.ctx.Response.Header
	status := proxy.HTTPStatusFromGRPC(h)
	switch {
	case status == 0:
		return h.StatusCode()
	case req.outcome.err != nil:
		return problemOf(req.outcome.err).Status
	}
	return status
}

// applyGRPCTimeout gives the context the deadline of a gRPC client, if there is one.
func (req *request) applyGRPCTimeout() {
	if req.grpc() == "" {
		return
	}
	if timeout := parseGRPCTimeout(req.ctx.Request.Header.Peek("Grpc-Timeout")); timeout > 0 {
		req.context, req.cancel = context.WithDeadline(req.context, req.start.Add(timeout))
	}
}

// parseGRPCTimeout parses up to eight digits and a unit. It returns 0 for anything else.
func parseGRPCTimeout(value []byte) time.Duration {
	if len(value) < 2 || len(value) > 9 {
		return 0
	}
	units := map[byte]time.Duration{
		'H': time.Hour, 'M': time.Minute, 'S': time.Second, 'm': time.Millisecond, 'u': time.Microsecond, 'n': time.Nanosecond,
	}
	number, err := strconv.ParseUint(string(value[:len(value)-1]), 10, 32)
	if err != nil {
		return 0
	}
	unit := units[value[len(value)-1]]
	return time.Duration(min(float64(number)*float64(unit), float64(24*365*time.Hour)))
}
