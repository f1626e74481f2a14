package pipeline

import (
	"context"
	"time"

	"github.com/go-api-gateway-pro/gateway/internal/header"
	"github.com/go-api-gateway-pro/gateway/proxy/grpc"
)

// applyGRPCTimeout sets the deadline of the request context from the Grpc-Timeout header.
//
// If the request is not gRPC, or the header is invalid or repeated, it removes the header instead. Otherwise, the
// upstream could enforce a deadline that the gateway does not know. The circuit breaker and the login lockouts would
// then take a timeout that the client has caused for a failure of the upstream.
func (req *request) applyGRPCTimeout() {
	h := &req.http.Request.Header
	values := h.PeekAll("Grpc-Timeout")
	if len(values) == 0 {
		return
	}

	var timeout time.Duration
	if len(values) == 1 && req.grpc != "" {
		timeout = grpc.ParseTimeout(values[0])
	}
	if timeout <= 0 {
		header.Del(h, "Grpc-Timeout")
		return
	}

	req.ctx, req.cancel = context.WithDeadline(req.ctx, req.start.Add(timeout))
}
