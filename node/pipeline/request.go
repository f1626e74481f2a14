package pipeline

import (
	"bytes"
	"cmp"
	"context"
	"errors"
	"net/netip"
	"sync"
	"time"

	"github.com/valyala/fasthttp"

	"github.com/go-api-gateway-pro/gateway/auth"
	"github.com/go-api-gateway-pro/gateway/node/pipeline/forwardauth"
	"github.com/go-api-gateway-pro/gateway/node/pipeline/gate"
	"github.com/go-api-gateway-pro/gateway/node/pipeline/limits"
	"github.com/go-api-gateway-pro/gateway/node/pipeline/middleware"
	"github.com/go-api-gateway-pro/gateway/node/pipeline/routes"
	"github.com/go-api-gateway-pro/gateway/node/server"
	"github.com/go-api-gateway-pro/gateway/proxy"
	"github.com/go-api-gateway-pro/gateway/proxy/cache"
	"github.com/go-api-gateway-pro/gateway/proxy/compress"
	"github.com/go-api-gateway-pro/gateway/proxy/grpc"
	"github.com/go-api-gateway-pro/gateway/telemetry"
)

// request is everything that the steps know about one request. It is reused after the request.
type request struct {
	// Set when the request begins.
	server.Request
	pipeline  *Pipeline
	snapshot  *routes.Snapshot
	conn      *server.Conn
	http      *fasthttp.RequestCtx
	id        string
	start     time.Time
	sent      sent
	limitAddr netip.Addr // key for per-client limits; see [clientip.Resolver.LimitAddr]
	span      telemetry.Span
	// ctx ends when the client disconnects, a deadline passes, the drain ends, or the request is finished.
	ctx    context.Context
	cancel context.CancelFunc
	dryRun *DryRun // nil: a client has sent the request

	// Set by the steps, in order.
	route       *routes.Route // nil: no route matches, or a built-in endpoint responds
	isDocument  bool          // only the route's access rules apply, see authorizeReader
	label       string        // the route in logs, metrics and traces: a pattern, never a path
	cors        *routes.CORS
	destination string // see [request.readDestination]
	compression compress.Request
	held        held
	principal   auth.Principal
	service     forwardauth.Answer // from the authorization service
	middleware  *middleware.Call   // nil: none has run
	limits      limits.Reservations
	body        requestBody
	permit      gate.Permit
	exchange    proxy.Exchange
	outcome     outcome

	isGuardedPreflight bool // see [request.forwardGuardedPreflight]

	// What a middleware can change for the steps after it.
	response     *fasthttp.Response // to fill in; without middleware, the response of http
	deadline     time.Time          // for the upstream's response; zero: timeout_ms starts at forwarding
	cacheVariant string             // is added to the cache key
}

// held is what a request has taken from the budgets of the node, until it ends.
type held struct {
	inflight bool // counted towards server.max_in_flight
	memory   int  // bytes of server.max_buffered_bytes
}

// sent holds the request header values that are needed at the end. They are copied first, because
// middleware can change the header.
type sent struct {
	isHTTP10     bool
	grpc         grpc.Format // what the client claims; see request.grpc
	origin       string      // for CORS
	keyParameter string      // value of the parameter in api_key_auth.query
	queryKey     string      // keyParameter if it is a key of the gateway, see [request.takeQueryKey]

	hasUnverifiedCookie bool // see [auth.Credentials.HasUnverifiedCookie]
}

// outcome is what the access log and the metrics say about the result of a request.
type outcome struct {
	waited   time.Duration // in queues, because a limit has wait_ms or the upstream is overloaded
	latency  time.Duration // until a WebSocket or an event stream began; 0 for other responses
	upstream proxy.Result
	cache    cache.Outcome // empty: the route has no cache
	err      error         // the cause, which the problem response does not reveal
	denial   error         // why the authorization service has denied it in a response of its own
	isProbe  bool          // a successful health check or metrics scrape

	hasFailed bool // see [limits.Result.HasFailed]
}

// Labels of requests without a route.
const (
	LabelUnmatched = "unmatched"
	labelPreflight = "preflight"
	labelHTTPPort  = "http_port" // redirects to https, and ACME challenges
)

//nolint:gochecknoglobals // a pool holds no state
var requestPool = sync.Pool{New: func() any { return new(request) }}

// newRequest starts the context, the trace and the metrics of a request.
func (p *Pipeline) newRequest(httpCtx *fasthttp.RequestCtx, r server.Request) *request {
	req := requestPool.Get().(*request)
	h := &httpCtx.Request.Header
	req.begin(p, p.Snapshot(), httpCtx, r)
	trusted := (r.IsProxied && req.snapshot.Proxies.IsTrustedProxy(r.Client.IP)) || p.trustedCallers.Contains(r.Client.IP)
	req.span = p.options.Tracing.Start(h, trusted)
	req.ctx, req.cancel = context.WithCancel(req.span.Context())
	req.conn.CancelOnDisconnect(req.cancel, req.start)
	p.options.Requests.InFlight().Inc()
	return req
}

// begin initializes the request. It has no other side effects.
func (req *request) begin(p *Pipeline, s *routes.Snapshot, httpCtx *fasthttp.RequestCtx, r server.Request) {
	h := &httpCtx.Request.Header
	req.Request = r
	req.pipeline = p
	req.snapshot = s
	req.http, req.response, req.conn = httpCtx, &httpCtx.Response, server.ConnOf(httpCtx)
	req.id, req.start = requestID(h.Peek("X-Request-Id")), p.options.Now()
	req.sent = sent{isHTTP10: !h.IsHTTP11(), grpc: grpc.RequestFormat(h, req.conn.IsHTTP2()), origin: originOf(h)}
	req.takeQueryKey()
	req.label = LabelUnmatched
	req.cors = req.snapshot.CORS
	req.limitAddr = req.snapshot.Proxies.LimitAddr(req.Client.IP)
}

// detachedContext returns a context for an upstream call that outlives its client: others wait for the response, or its
// cost is still to be read. It has the trace of the request, and only ends with cancel.
func (req *request) detachedContext() (ctx context.Context, cancel context.CancelFunc) {
	return context.WithCancel(context.WithoutCancel(req.ctx))
}

// isStreaming reports whether the response continues after the handler has returned: its body is a stream, or the
// connection was taken over.
func (req *request) isStreaming() bool {
	return req.http.Response.IsBodyStream() || req.http.Hijacked()
}

type requestKey struct{}

// finishAfterLastByte lets fasthttp call Close when the response has been sent.
func (req *request) finishAfterLastByte() {
	if req.exchange.Tunnel != nil || bytes.HasPrefix(req.http.Response.Header.ContentType(), []byte("text/event-stream")) {
		req.outcome.latency = req.pipeline.options.Now().Sub(req.start) // they stay open as long as the client likes
		req.conn.StayOpen()
	}
	if req.grpc() == "" { // the gRPC status can arrive in the trailers
		req.limits.SettleLogin(limits.Result{
			Status: req.status(),
			Header: &req.http.Response.Header,
			Err:    req.errorForLimits(),
		})
	}
	req.http.SetUserValue(requestKey{}, req)
}

// afterSend makes fasthttp call f when the response has been sent or has failed. By then, req is reused.
func (req *request) afterSend(f closeFunc) { req.http.SetUserValue(&f, f) }

type closeFunc func()

func (f closeFunc) Close() error { f(); return nil }

// Close implements [io.Closer] for finishAfterLastByte.
func (req *request) Close() error {
	return req.catchPanic(func() error { req.finish(); return nil })
}

// finish writes the access log, the metrics and the trace of a request, and releases it.
func (req *request) finish() {
	p := req.pipeline
	req.conn.EndRequest(req.isBodyUnread())
	took := p.options.Now().Sub(req.start)
	status := req.status()
	latency := cmp.Or(req.outcome.latency, took) - req.outcome.waited // configured queueing does not count as latency
	received, sent := req.bodySizes()
	req.limits.Settle(limits.Result{
		Status:       status,
		Header:       &req.http.Response.Header,
		Err:          req.errorForLimits(),
		WasSent:      req.outcome.upstream.WasSent,
		BytesSent:    sent,
		Took:         took,
		RequestBytes: received,
		IsCutShort:   req.exchange.IsCutShort,
		IsAbandoned:  req.isAbandoned(status),
		HasFailed:    req.outcome.hasFailed,
		Method:       req.Method,
		Query:        req.Query,
	})
	req.metrics().Observe(req.Method, status, latency, req.span.Exemplar())
	req.endSpan()
	p.options.Requests.InFlight().Dec()
	req.writeAccessLog(took)
	req.recordRefusal(took)
	server.DropTrailers(req.http)
	req.release()
}

// isAbandoned reports whether the request got no status, although the upstream is not to blame. Clients have many ways to
// cause that, and an attacker can tell a wrong password from the delay.
func (req *request) isAbandoned(status int) bool {
	upstream := &req.outcome.upstream
	err := req.outcome.err
	if (upstream.WasSent && upstream.Status == 0 && !upstream.HasUpstreamFailed) || errors.Is(err, context.Canceled) {
		return true
	}
	// A gRPC client sets a deadline, which the upstream may notice first. And its status comes after the response header.
	deadline, hasDeadline := req.ctx.Deadline()
	hasEnded := req.ctx.Err() != nil || (hasDeadline && !time.Now().Before(deadline))
	hasNoStatus := err != nil || (req.exchange.IsCutShort && req.exchange.BytesSent == 0)
	return req.grpc() != "" && ((hasEnded && hasNoStatus) || (hasDeadline && err == nil && status == fasthttp.StatusGatewayTimeout))
}

func (req *request) release() {
	req.cancel()
	req.permit.Release()
	req.releaseInflight()
	req.middleware.Release()
	req.releaseMemory()
	headers := req.exchange.Headers
	remove := req.exchange.Remove
	buffered := req.body.buffered
	if req.body.isShared || cap(buffered) > maxReplayableBody {
		buffered = nil
	}
	clear(headers)
	req.limits.Reset()
	*req = request{
		exchange: proxy.Exchange{Headers: headers[:0], Remove: remove[:0]},
		limits:   req.limits,
		body:     requestBody{buffered: buffered[:0]},
	}
	requestPool.Put(req)
}

func (req *request) metrics() *telemetry.Route {
	if req.route != nil && !req.isDocument {
		return req.route.Metrics
	}
	return req.pipeline.options.Requests.Route(req.label)
}

func (req *request) endSpan() {
	if !req.span.Sampled() {
		req.span.End(telemetry.SpanEnd{})
		return
	}
	end := telemetry.SpanEnd{
		Method:    req.Method,
		Path:      req.Path,
		Scheme:    req.Client.Scheme,
		Host:      req.Host,
		Client:    req.Client.IP.String(),
		UserAgent: string(req.http.Request.Header.UserAgent()),
		Status:    req.status(),
	}
	if req.label != LabelUnmatched && req.label != labelPreflight && req.label != labelHTTPPort {
		end.Route = req.label
	}
	if req.outcome.err != nil {
		end.ErrorType = problemOf(req.outcome.err).Code
	}
	req.span.End(end)
}
