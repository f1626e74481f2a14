// Package transport sends one request to one address and reads the response, over HTTP/1.1 (RFC 9112) or HTTP/2
// (RFC 9113). It only replaces connections that an earlier request has spoiled, and knows neither routes nor other
// addresses. Each round trip returns an [Outcome] that tells the caller how far the request got, so that it can retry.
//
// # Rules
//
//  1. An HTTP/1.1 connection is reused only after an ordinary exchange (see isOrdinary) in which both messages were
//     complete, and if no further byte has arrived. Otherwise the next client could receive a response that is not its
//     own. An upstream may also leave a request's body unread: see unread_body.go.
//  2. A connection that has carried an NTLM or Negotiate login is never reused, with either protocol.
//  3. A connection that is abandoned early, or replaced after a failure, is closed with a TCP reset, so that it leaves
//     no local port in TIME_WAIT. A WebSocket gets a normal end instead, see conn.prepareClose.
//  4. Clients share HTTP/2 connections, unless one of them could harm the others, see http2Conn.
//  5. A request's deadline applies until the response header arrives. Streamed bodies may take any time, as long as
//     they do not stall for the idle timeout.
//  6. A connection gets new requests for at most a minute, and for at most a second if a request has failed on it, see
//     lifetime. Requests and streams in progress are not affected.
//
// # Trade-offs
//
// Each connection costs a handshake per minute, or per second while its server fails.
//
// A response of up to 64 KiB is buffered, so it is either complete or an error that can be retried. A larger one is
// streamed. That needs little memory, but the client may receive an incomplete message.
package transport

import (
	"context"
	"errors"
	"io"
	"net"
	"net/netip"
	"strings"
	"time"

	"github.com/prometheus/client_golang/prometheus"
	"github.com/rs/zerolog"
	"github.com/valyala/fasthttp"

	"github.com/go-api-gateway-pro/gateway/internal/budget"
	"github.com/go-api-gateway-pro/gateway/internal/header"
	"github.com/go-api-gateway-pro/gateway/internal/metric"
	"github.com/go-api-gateway-pro/gateway/proxy/h2"
	"github.com/go-api-gateway-pro/gateway/proxy/rewrite"
)

const (
	// MaxBufferedBody is the size in bytes up to which responses of known length are buffered.
	MaxBufferedBody = 64 << 10
	// MaxResponseHeader is the maximum size of a response header in bytes. It is much larger than the default for
	// request headers, because responses can repeat what the client has sent.
	MaxResponseHeader = 256 << 10
	// maxInterim limits the 1xx responses before the final one. Some servers send one every few seconds while they
	// work.
	maxInterim = 1000
	// maxInterimBytes is the memory above which a 1xx response is dropped, because no budget counts it while a client
	// does not read. Such a response is only a hint.
	maxInterimBytes = 32 << 10
	// maxSmallBody is the size in bytes up to which a request body is assumed to fit into socket buffers and flow
	// control windows, so that writing it does not block.
	maxSmallBody = 16 << 10
)

// Transport holds the connections to one address. It is safe for concurrent use.
type Transport interface {
	// RoundTrip sends req, only once unless it has MayRepeat, and replaces resp with the response. If the result has a
	// Body or a Tunnel, the caller must close it, and leave the bytes of the request body unchanged until then.
	// Canceling ctx aborts the round trip, including a Body that is still being read.
	RoundTrip(ctx context.Context, req Request, resp *fasthttp.Response) Result
	// IdleConns returns the number of HTTP/1.1 connections that wait for a request.
	IdleConns() int
	// SetMaxIdle replaces [Options.MaxIdle]. The connections that are open get no further requests.
	SetMaxIdle(time.Duration)
	// Close closes idle connections. Round trips in progress still finish.
	Close()
}

// Options configure a [Transport].
type Options struct {
	// Addr is the ip:port to connect to.
	Addr string
	// Scheme is http or https.
	Scheme string
	// Dial connects to Addr within the timeout. It returns the connection c, which may use TLS, and the underlying TCP
	// socket.
	Dial func(timeout time.Duration) (c, socket net.Conn, err error)
	// MaxIdle is how long a connection without requests stays open. If it is 0, each request has its own connection.
	MaxIdle time.Duration
	// Rand returns a random number in [0, 1), which spreads the ends of connections.
	Rand func() float64
	// Tunnels tracks the WebSockets.
	Tunnels *Tunnels

	windows *budget.Budget // bounds the memory of HTTP/2 flow control
	log     *zerolog.Logger
}

// SharedOptions returns options with the parts that all transports of a node share. The caller adds the other fields.
// Panics are written to log, and r may be nil. For maxWindowBytes, see [h2.NewWindows].
func SharedOptions(log *zerolog.Logger, r prometheus.Registerer, maxWindowBytes int) Options {
	active := metric.Gauge(r, "gateway_websockets_active", "Active WebSocket connections.")
	return Options{
		Tunnels: &Tunnels{active: active, running: map[*Tunnel]struct{}{}},
		windows: h2.NewWindows(maxWindowBytes),
		log:     log,
	}
}

// Request is a message for the upstream, with the settings of its round trip.
type Request struct {
	*fasthttp.Request
	// Deadline is when the response header must have arrived. It is extended while a request body is streamed.
	Deadline time.Time
	// ConnectTimeout limits opening a connection, including the handshakes of TLS and HTTP/2. If it is 0, only Deadline
	// does.
	ConnectTimeout time.Duration
	// IdleTimeout limits how long a streamed body or a tunnel may stall.
	IdleTimeout time.Duration
	// Client is the client's address. HTTP/2 uses it to move a client that could harm others to its own connection.
	Client netip.Addr
	// ID is the request ID for the log.
	ID string
	// Upgrade means that the request asks for a WebSocket. A 101 response is then accepted, and sets [Result.Tunnel].
	Upgrade bool
	// AlwaysStream makes even a small HTTP/2 response a streamed [Result.Body], instead of being buffered.
	AlwaysStream bool
	// IsRetry means that the request has failed before. If it fails again, its connection gets no further requests.
	IsRetry bool
	// MayRepeat allows sending the request again on a new connection, if the response may not be its own. It must be
	// false if there is a body stream.
	MayRepeat bool
	// Interim receives the 1xx responses before the final one. If it is nil, they are dropped.
	Interim InterimSender
	// StopBody interrupts a Read of the body stream that is waiting for the client. It is called if the response
	// finishes before the request does. It is required if there is a body stream.
	StopBody func()
	// BodyStart is the beginning of the body stream, which still returns these bytes. Without it, a stream of known
	// length is the last request on its HTTP/1.1 connection.
	BodyStart []byte
}

// hasLargeBuffer reports whether the body is in memory, but so large that sending it blocks unless the upstream reads.
// Such a body is sent while watching for an early response, as a streamed body is. But sending it never waits for the
// client, so the deadline is not extended, and a failure counts against the upstream.
func (r *Request) hasLargeBuffer() bool { return !r.IsBodyStream() && len(r.Body()) > maxSmallBody }

// InterimSender passes 1xx responses of the upstream to the client.
type InterimSender interface {
	// SendInterim receives a copy of the header without hop-by-hop fields. If the request has a body, the call can
	// come from another goroutine, but it returns before the round trip finishes.
	SendInterim(h *fasthttp.ResponseHeader)
}

// passInterim forwards a 1xx response to the client, unless to is nil. It drops 100 Continue, because the gateway has
// already answered the client's Expect: 100-continue itself. It also drops a 101, which is not a valid interim response
// here. It empties h for the next response.
func passInterim(to InterimSender, h *fasthttp.ResponseHeader) {
	defer rewrite.RenewHeader(h) // otherwise, h could grow with each of maxInterim responses

	if to == nil || h.StatusCode() <= fasthttp.StatusSwitchingProtocols {
		return
	}

	// Work on a copy, because the next response is read into h.
	interim := new(fasthttp.Response)
	h.CopyTo(&interim.Header)
	if header.MemoryOf(&interim.Header) > maxInterimBytes || header.CheckResponse(&interim.Header) != nil {
		return
	}

	interim.Header.SetNoDefaultContentType(true)
	rewrite.CleanResponse(interim)

	// With any of these headers, a client would wait for a body.
	interim.Header.Del(fasthttp.HeaderContentLength)
	interim.Header.Del(fasthttp.HeaderTransferEncoding)
	interim.Header.Del(fasthttp.HeaderTrailer)

	to.SendInterim(&interim.Header)
}

// hasConnectionAuth reports whether a request uses NTLM, Negotiate or Kerberos, which authenticate the whole connection
// instead of one request (RFC 4559). That connection must not carry another request, or another client would act as
// this user (traefik/traefik#13902).
func hasConnectionAuth(h *fasthttp.RequestHeader) bool {
	for _, value := range header.Values(h, "Authorization") {
		for _, scheme := range []string{"NTLM", "Negotiate", "Kerberos"} {
			if len(value) >= len(scheme) && strings.EqualFold(string(value[:len(scheme)]), scheme) {
				return true
			}
		}
	}
	return false
}

// BodyError means that reading the client's request body failed. A request's body stream must wrap its read errors in a
// BodyError. Any other error is treated as a failure of the upstream.
type BodyError struct{ Err error }

func (e *BodyError) Error() string { return "cannot read request body: " + e.Err.Error() }

// Unwrap returns the cause.
func (e *BodyError) Unwrap() error { return e.Err }

// Body is a streamed response body. It owns its connection or HTTP/2 stream until it is closed.
type Body interface {
	// Read returns available data without waiting for more.
	io.Reader
	// CopyTrailers adds the trailer fields to a header, after Read has returned io.EOF.
	CopyTrailers(to *fasthttp.ResponseHeader)
	// WaitForUpload returns when the request body has been sent. Only HTTP/2 sends both bodies at the same time.
	WaitForUpload()
	// Close must be called exactly once.
	Close()
}

// Outcome says how far a request got. It determines whether the request can be retried.
type Outcome uint8

// The outcomes from DialFailed to FailedBeforeWrite mean that nothing was sent. NoFreeConn and ClientLimited let a
// caller that limits connections report its own rejections as outcomes.
const (
	Answered             Outcome = iota // response received; its body may still be streaming
	DialFailed                          // no connection
	NoFreeConn                          // all connections are in use
	ClientLimited                       // the client has too many connections
	FailedBeforeWrite                   // connection failed before any byte was written
	FailedBeforeResponse                // connection failed before the first byte of the response
	Malformed                           // invalid or incomplete response
	HeaderTooLarge                      // the response header exceeds MaxResponseHeader or [header.CheckResponse]
	ClientBodyFailed                    // reading the client's request body failed
	RequestTooLarge                     // the upstream does not accept so large a request header
	TimedOut                            // the deadline passed
	Aborted                             // the client disconnected
	NumOutcomes
)

// String returns the name of the outcome in metrics, traces and errors.
func (o Outcome) String() string {
	return [NumOutcomes]string{
		Answered:             "answered",
		DialFailed:           "connect_failed",
		NoFreeConn:           "busy",
		ClientLimited:        "client_limit",
		FailedBeforeWrite:    "unsent",
		FailedBeforeResponse: "reset",
		Malformed:            "malformed",
		HeaderTooLarge:       "header_too_large",
		ClientBodyFailed:     "unread",
		RequestTooLarge:      "request_too_large",
		TimedOut:             "timeout",
		Aborted:              "aborted",
	}[o]
}

// IsUpstreamFailure reports whether the upstream is down, broken or too slow. HeaderTooLarge does not count, because a
// client can cause it by sending a value that the upstream repeats. Nor do the gateway's own connection limits.
func (o Outcome) IsUpstreamFailure() bool {
	return o == DialFailed || (FailedBeforeWrite <= o && o <= Malformed) || o == TimedOut
}

// IsRejection reports whether the request was rejected before any of it was sent, because it did not get a working
// connection. The cause can be the upstream or one of the gateway's own connection limits.
func (o Outcome) IsRejection() bool { return DialFailed <= o && o <= FailedBeforeWrite }

// Result is the outcome of a round trip with its details.
type Result struct {
	Outcome Outcome
	// StaleConn means that the request was sent on a pooled connection that the upstream had already closed. Servers
	// close idle connections routinely, so this does not count as a failure of the upstream.
	StaleConn bool
	// Inconclusive means that a failure says nothing about the upstream, because the client may have caused it.
	Inconclusive bool
	// Status is set if the outcome is Answered. For gRPC, it is the HTTP equivalent of grpc-status.
	Status int
	// Err is set for all other outcomes.
	Err error
	// Body is set if the response is streamed.
	Body Body
	// Tunnel is set if the status is 101.
	Tunnel *Tunnel
	// ConnectTime is how long it took to get a connection, including the TLS handshake. It is set if the outcome is
	// Answered.
	ConnectTime time.Duration

	// wroteNothing means that no byte of the request was written. It is needed for outcomes that can occur both before
	// and after the write, such as TimedOut.
	wroteNothing bool
	// wasConnecting means that the outcome is TimedOut because the deadline passed before there was a connection.
	wasConnecting bool
	// wasRepeated means that the request had been sent on another connection before.
	wasRepeated bool
}

// CouldNotConnect reports whether the attempt to open a connection has failed or timed out. Nothing was read from the
// request's body then.
func (r *Result) CouldNotConnect() bool { return r.Outcome == DialFailed || r.wasConnecting }

// HasConnectTimedOut reports whether [Request.ConnectTimeout] has expired.
func (r *Result) HasConnectTimedOut() bool { return r.Outcome == DialFailed && isTimeout(r.Err) }

// WasSent reports whether the upstream may have received the request, or a part of it.
func (r *Result) WasSent() bool {
	return r.wasRepeated || (!r.wroteNothing && !r.Outcome.IsRejection())
}

// dialFailure returns the Result for a request that got no connection. The outcome is TimedOut if the request's
// deadline has passed, and DialFailed otherwise.
func dialFailure(err error, deadline time.Time) Result {
	if time.Until(deadline) <= 0 {
		return Result{Outcome: TimedOut, Err: err, wroteNothing: true, wasConnecting: true}
	}
	return Result{Outcome: DialFailed, Err: err}
}

func isTimeout(err error) bool {
	var t interface{ Timeout() bool }
	return errors.As(err, &t) && t.Timeout()
}
