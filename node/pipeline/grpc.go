package pipeline

import (
	"context"

	"github.com/go-api-gateway-pro/gateway/internal/header"
	"github.com/go-api-gateway-pro/gateway/proxy/grpc"
)

// grpc returns the gRPC format of the request, or "" if it is not gRPC. Without a route, only the client is known.
// Clients choose their content type, so it must never decide alone: gRPC errors have HTTP status 200.
func (req *request) grpc() grpc.Format {
	if req.sent.grpc != "" && (req.route == nil || req.route.ServesGRPC()) {
		return req.sent.grpc
	}
	return ""
}

// completeGRPCError adds the error details that are derived from the other response headers.
func (req *request) completeGRPCError() {
	format := req.grpc()
	if req.outcome.err == nil || format == "" {
		return
	}
	p := problemOf(req.outcome.err)
	grpc.SetRetryInfo(&req.http.Response.Header, p.Status, p.Title)
	if format != grpc.Native {
		format.SetStatusBody(&req.http.Response)
	}
}

// status returns the status of the response for logs, metrics and traces. gRPC always sends 200, so its own
// status is translated.
func (req *request) status() int {
	h := &req.http.Response.Header
	status := grpc.HTTPStatus(h)
	switch {
	case status == 0:
		return h.StatusCode()
	case req.outcome.err != nil:
		return problemOf(req.outcome.err).Status
	}
	return status
}

// applyGRPCTimeout gives the context the deadline of a gRPC client, or removes the header. An upstream that obeyed a
// deadline unknown to the gateway would get the blame for it, from the circuit breaker and from login lockouts.
func (req *request) applyGRPCTimeout() {
	h := &req.http.Request.Header
	switch values := h.PeekAll("Grpc-Timeout"); {
	case len(values) == 1 && req.grpc() != "" && grpc.ParseTimeout(values[0]) > 0:
		req.ctx, req.cancel = context.WithDeadline(req.ctx, req.start.Add(grpc.ParseTimeout(values[0])))
	case len(values) > 0:
		header.Del(h, "Grpc-Timeout")
	}
}
