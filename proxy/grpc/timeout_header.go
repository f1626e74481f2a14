package grpc

import (
	"time"

	"github.com/valyala/fasthttp"

	"github.com/go-api-gateway-pro/gateway/internal/header"
)

// AcceptTimeout returns the time in the Grpc-Timeout header of a request, which the caller must enforce, or 0 if there
// is none. format is the gRPC format of the request, or "".
//
// If the request is not gRPC, or the header is invalid or repeated, it removes the header instead. Otherwise, the
// upstream could enforce a deadline that the gateway does not know. The circuit breaker and the login lockouts would
// then take a timeout that the client has caused for a failure of the upstream.
func AcceptTimeout(h *fasthttp.RequestHeader, format Format) time.Duration {
	values := header.Values(h, "Grpc-Timeout")
	if len(values) == 0 {
		return 0
	}

	var timeout time.Duration
	if len(values) == 1 && format != "" {
		timeout = ParseTimeout(values[0])
	}
	if timeout <= 0 {
		header.Del(h, "Grpc-Timeout")
		return 0
	}
	return timeout
}
