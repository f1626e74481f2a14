package pipeline

import (
	"context"
	"time"

	"github.com/go-api-gateway-pro/gateway/internal/header"
	"github.com/go-api-gateway-pro/gateway/proxy/grpc"
)

// applyGRPCTimeout gives the context the deadline in the Grpc-Timeout header. If the request is not gRPC, or the header
// is invalid or repeated, it removes the header. Otherwise the upstream could obey a deadline that the gateway does not
// know, and the circuit breaker and the login lockouts would blame the upstream for the timeout.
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
