// Package response adds what all responses of the data port share, wherever they come from: the format of errors, the
// gateway's own headers, the header rules of the configuration, and compression. It also knows the status and the
// error that are logged.
//
// A request has one [Writer]. [ProblemOf] decides what a client learns about an error.
//
// The package knows nothing about the steps of a request. Most of its tests are in tests/node/routing.
package response

import (
	"bytes"
	"errors"
	"net/netip"

	"github.com/valyala/fasthttp"

	"github.com/go-api-gateway-pro/gateway/node/pipeline/limits"
	"github.com/go-api-gateway-pro/gateway/node/pipeline/middleware"
	"github.com/go-api-gateway-pro/gateway/node/pipeline/routes"
	"github.com/go-api-gateway-pro/gateway/node/problem"
	"github.com/go-api-gateway-pro/gateway/node/server"
	"github.com/go-api-gateway-pro/gateway/proxy/compress"
	"github.com/go-api-gateway-pro/gateway/proxy/grpc"
)

// Writer writes the response to one request. The step that produces the response, such as the cache or the upstream
// call, fills in [Writer.Target], and the methods add the rest.
type Writer struct {
	http      *fasthttp.RequestCtx // has the response that the client gets
	conn      *server.Conn
	settings  *routes.Settings
	requestID string

	// target is the response that a step fills in. It is normally the client's response. During a middleware's c.Next,
	// it is a separate one; see [Writer.DivertTo].
	target *fasthttp.Response

	// These fields say what the client accepts. They are copied early, because middleware can change the request
	// header.
	isHTTP10    bool
	origin      string      // for CORS
	grpc        grpc.Format // is empty unless errors must be gRPC statuses
	compression compress.Request

	// These fields say which settings apply.
	route      *routes.Route // is nil if the request has no route
	cors       *routes.CORS
	isDocument bool // see [Writer.MarkAsDocument]

	// These fields say why the request has failed. They are for operators; the client does not learn the details.
	err          error            // is set if the gateway responds with a problem
	problem      *problem.Problem // what the client learns about err
	serviceError error            // is set if the authorization service has rejected the request
}

// Begin initializes the response to a request that has no route yet. format is the gRPC format of the request, or "".
func (r *Writer) Begin(
	httpCtx *fasthttp.RequestCtx, conn *server.Conn, s *routes.Settings, requestID string, format grpc.Format,
) {
	h := &httpCtx.Request.Header
	*r = Writer{
		http:      httpCtx,
		conn:      conn,
		settings:  s,
		requestID: requestID,
		target:    &httpCtx.Response,
		isHTTP10:  !h.IsHTTP11(),
		grpc:      format,
	}
	r.UseCORS(s.CORS)
}

// UseRoute makes the settings of a route apply to the response. format is the gRPC format of the request on this route.
func (r *Writer) UseRoute(route *routes.Route, format grpc.Format) {
	r.route = route
	r.grpc = format
	r.UseCORS(route.CORS)
}

// UseCORS replaces the CORS rules. It is for a preflight, which takes no route itself, but must be answered with the
// rules of the route that the actual request will take.
func (r *Writer) UseCORS(cors *routes.CORS) {
	r.cors = cors
	if cors.IsEnabled() && r.origin == "" {
		r.origin = originOf(&r.http.Request.Header)
	}
}

// MarkAsDocument notes that the request is for the OpenAPI document of the route's upstream.
//
// The route's response_headers and compress settings then do not apply. A document is served on every host, so headers
// meant for the route's own hosts must not make it cacheable or turn it into HTML. It also has no rate limit, so
// compression would let anybody use up CPU time and memory.
func (r *Writer) MarkAsDocument() { r.isDocument = true }

// IsDocument reports whether MarkAsDocument was called.
func (r *Writer) IsDocument() bool { return r.isDocument }

// HasCORS reports whether the gateway sets the CORS headers, instead of the upstream.
func (r *Writer) HasCORS() bool { return r.cors.IsEnabled() }

// IsHTTP10 reports whether the client speaks HTTP/1.0.
func (r *Writer) IsHTTP10() bool { return r.isHTTP10 }

// DivertTo makes the following steps fill in another response, which middleware sees before the client does.
func (r *Writer) DivertTo(target *fasthttp.Response) { r.target = target }

// StopDiverting undoes DivertTo.
func (r *Writer) StopDiverting() { r.target = &r.http.Response }

// Target returns the response that a step fills in. See [Writer.DivertTo].
func (r *Writer) Target() *fasthttp.Response { return r.target }

// Header returns the header that the client gets.
func (r *Writer) Header() *fasthttp.ResponseHeader { return &r.http.Response.Header }

// Status returns the status for logs, metrics and traces. gRPC always sends 200, so its own status is translated.
func (r *Writer) Status() int {
	h := r.Header()
	translated := grpc.HTTPStatus(h)

	switch {
	case translated == 0: // there is no gRPC status
		return h.StatusCode()
	case r.err != nil:
		return r.problem.Status
	}
	return translated
}

// Err returns the error that SetError has written, or nil.
func (r *Writer) Err() error { return r.err }

// Problem returns the problem that SetError has written, or nil.
func (r *Writer) Problem() *problem.Problem { return r.problem }

// IsRejectedByService reports whether the authorization service has rejected the request.
func (r *Writer) IsRejectedByService() bool { return r.serviceError != nil }

// Failure returns why the gateway or the authorization service has not served the request, or nil.
func (r *Writer) Failure() error {
	if r.serviceError != nil {
		return r.serviceError
	}
	return r.err
}

// ErrorForLimits returns the request's error for [limits.Result.Err]. It replaces any error of a middleware with
// [limits.ErrMiddleware], which tells the limits that the middleware may have rejected a password.
func (r *Writer) ErrorForLimits() error {
	if _, isFromMiddleware := errors.AsType[*middleware.Error](r.err); isFromMiddleware {
		return limits.ErrMiddleware
	}
	return r.err
}

// CloseConnection tells the client and the server that the connection is not used for another request.
func (r *Writer) CloseConnection() { r.http.Response.SetConnectionClose() }

// NegotiateCompression records which content coding the client accepts. It also replaces the entity tags of compressed
// responses in the request header with the upstream's original tags, see [compress.ReadRequest].
func (r *Writer) NegotiateCompression(client netip.Addr) {
	r.compression = compress.ReadRequest(&r.http.Request.Header, client)
}

// MayCompress reports whether the configuration asks for compression.
func (r *Writer) MayCompress() bool {
	return r.route != nil && r.route.Config.Compress && !r.isDocument
}

// Compress compresses the body if it is suitable and the client accepts that.
func (r *Writer) Compress(c *compress.Compressor) { c.Compress(r.compression, &r.http.Response) }

// BufferedSize returns the size of the body in bytes, or 0 if the body is a stream.
func (r *Writer) BufferedSize() int {
	if r.HasBodyStream() {
		return 0
	}
	return len(r.http.Response.Body())
}

// HasLargeBody reports whether the body is in memory, and so large that it must count towards a budget until it is
// sent.
func (r *Writer) HasLargeBody() bool { return r.BufferedSize() > server.MaxBufferedBody }

// HasBodyStream reports whether the body is read while it is sent.
func (r *Writer) HasBodyStream() bool { return r.http.Response.IsBodyStream() }

// IsEventStream reports whether the body consists of server-sent events.
func (r *Writer) IsEventStream() bool {
	return bytes.HasPrefix(r.Header().ContentType(), []byte("text/event-stream"))
}
