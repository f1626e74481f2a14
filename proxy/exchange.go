package proxy

import (
	"context"
	"errors"
	"fmt"
	"net/netip"
	"time"

	"github.com/valyala/fasthttp"
	"go.opentelemetry.io/otel/trace"

	"github.com/go-api-gateway-pro/gateway/internal/header"
	"github.com/go-api-gateway-pro/gateway/internal/reqvalue"
	"github.com/go-api-gateway-pro/gateway/proxy/breaker"
	"github.com/go-api-gateway-pro/gateway/proxy/grpc"
	"github.com/go-api-gateway-pro/gateway/proxy/transport"
)

// Errors of [Forwarder.Forward]. Each error wraps exactly one of them, or context.Canceled if the client disconnected,
// or a *[BodyError]. It also wraps the cause, which must be logged but never sent to the client.
var (
	// ErrNoBackend means that no address is known or no connection is free. The status is 503.
	ErrNoBackend = errors.New("no backend available")
	// ErrCircuitOpen means that the breakers of all backends are open. The error is an *[OpenError]. The status is 503.
	ErrCircuitOpen = errors.New("circuit breaker open")
	// ErrClientLimit means that the client has too many connections to the upstream. The status is 429.
	ErrClientLimit = errors.New("too many upstream connections for one client")
	// ErrHeaderTooLarge means that the upstream does not accept a request header of this size. The status is 431.
	ErrHeaderTooLarge = transport.ErrRequestTooLarge
	// ErrTimeout means that the deadline passed. The status is 504.
	ErrTimeout = errors.New("upstream timed out")
	// ErrUpstream means that the upstream refused the connection, closed it early or sent an
	// invalid response. The status is 502.
	ErrUpstream = errors.New("upstream failed")
)

// OpenError wraps [ErrCircuitOpen].
type OpenError struct {
	Upstream string
	// RetryAfter is the time until the next probe, at least 1 s.
	RetryAfter time.Duration

	settings breaker.Config
}

func (e *OpenError) Error() string {
	text := fmt.Sprintf("cannot forward to %s: %v, breaker.failures is %d, breaker.open_ms is %d", e.Upstream, ErrCircuitOpen, e.settings.Failures, e.settings.OpenMS)
	if e.settings.FailureRatio > 0 {
		text += fmt.Sprintf(", breaker.failure_ratio is %g", e.settings.FailureRatio)
	}
	return text
}

// Unwrap returns [ErrCircuitOpen].
func (e *OpenError) Unwrap() error { return ErrCircuitOpen }

// Header is one header field.
type Header struct{ Name, Value string }

// BodyError is the error that the body stream of a request must return.
type BodyError = transport.BodyError

// Exchange is one request and its response. Forward resets Response, so set response headers after it.
// It does not change the header of Request, which package server has cleaned, and does not read its target.
//
// A request with a body stream is sent only once. If Response has a body stream after Forward, the
// exchange lasts until that stream is closed. Over HTTP/2, both bodies are sent at the same time. If the
// response ends first, the method Stop of the request body is called, which must end a Read in progress.
type Exchange struct {
	Request  *fasthttp.Request
	Response *fasthttp.Response
	// Host is the Host header of the client. Path is canonical, see [router.CanonicalPath]. Query is empty or begins
	// with "?".
	Host, Path, Query string
	// PublicPath is the canonical path that the client asked for, if the route has rewritten it to Path.
	PublicPath string
	// Destination is the path to which a WebDAV request copies or moves a file, in the same form as Path. It is empty
	// for other requests.
	Destination string
	Client      Client
	// RequestID is sent as X-Request-ID.
	RequestID string
	// Trace is sent as traceparent and tracestate if the attempt has no span of its own. If it is
	// invalid, the client's headers are forwarded.
	Trace trace.SpanContext
	// Injector returns the headers to send instead of traceparent and tracestate, such as B3 headers. An empty value
	// removes the client's header. It may be nil.
	Injector func(trace.SpanContext) map[string]string
	// Headers are set on the request. Client headers with the same or a confusable name are removed.
	Headers []Header
	// Values has the request values that [Forwarder.Values] names.
	Values reqvalue.Values
	// HashKey is the request value that [Forwarder.HashBy] names. If it is empty, the address of the client is used.
	HashKey string
	// Remove lists more client headers to remove.
	Remove []string
	// RemoveCookie is the name of a cookie to remove, or "".
	RemoveCookie string
	// Upgrade requests a WebSocket, see [IsWebSocketUpgrade].
	Upgrade bool
	// Deadline is when the upstream must have responded. If it is zero, timeout_ms applies. Missing it counts for the
	// breaker. Missing only the deadline of the context does not, because the client has chosen that one.
	Deadline time.Time
	// Wanted is for a call whose context outlives its client: once Wanted is cancelled, no attempt begins.
	// It can be nil.
	Wanted context.Context
	// GRPC is the gRPC format of the request. It is empty for other requests.
	GRPC grpc.Format
	// Interim receives the 1xx responses before the final one. If it is nil, they are dropped.
	Interim transport.InterimSender
	// OnBody is called with each part of a streamed response that is read. It can be nil.
	OnBody func(part []byte)

	Output
}

// Output is what an exchange produces besides its response. All other fields of [Exchange] are input.
type Output struct {
	// Tunnel is set if the upstream has accepted a WebSocket with status 101. The caller must run or close it.
	Tunnel *transport.Tunnel
	// BytesSent is the size of a streamed response. BodyErr is set if it ended early. Both are valid after the stream
	// is closed.
	BytesSent int64
	BodyErr   error
	// IsCutShort reports, after the stream is closed, that OnBody has not seen the end of the body.
	IsCutShort bool
}

// Client is what the gateway knows about the client of a request.
type Client struct {
	header.Forwarded
	// LimitAddr is the address under which the connections of the client are counted, see
	// [pool.ConnectionsConfig]. If it is invalid, they are not counted.
	LimitAddr netip.Addr
}

// ReadToEnd lets OnBody receive a streamed response to its end, even if the body is closed before, as long as the
// context lasts. It must be called after Forward, and only if the response has a body stream. It waits until the
// request was sent, because a client could still abort the upload.
func (ex *Exchange) ReadToEnd() {
	body := ex.Response.BodyStream().(*responseBody)
	body.needsRest = true
	body.source.WaitForUpload()
}

// Result describes the attempts of an exchange. It is also valid on errors.
type Result struct {
	// Upstream is the ip:port of the last attempt, or "".
	Upstream string
	// IsBackup reports whether the last attempt went to a backup.
	IsBackup bool
	// Status is the status of the last attempt, or its equivalent for gRPC. It is 0 without a response.
	Status int
	// Tries is the number of attempts. A pooled connection that turned out to be closed does not count.
	Tries int
	// Took is the time of all attempts, each from connecting to the response header, or to the end of a body that is
	// not streamed. Waited is the time in the queue for a free connection. Neither includes the backoff.
	Took, Waited time.Duration
	// WasSent reports whether an upstream may have received the request.
	WasSent bool
	// HasUpstreamFailed reports that the last attempt got no response because the upstream is down, broken or too slow.
	HasUpstreamFailed bool
	// MissedRetry reports that the last attempt would have been repeated if the request body were not a stream.
	MissedRetry bool
}
