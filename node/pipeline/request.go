package pipeline

import (
	"bytes"
	"cmp"
	"context"
	"net/netip"
	"sync"
	"time"

	"github.com/valyala/fasthttp"

	"github.com/go-api-gateway-pro/gateway/auth"
	"github.com/go-api-gateway-pro/gateway/limiter"
	"github.com/go-api-gateway-pro/gateway/node/forwardauth"
	"github.com/go-api-gateway-pro/gateway/node/httpserver"
	"github.com/go-api-gateway-pro/gateway/proxy"
	"github.com/go-api-gateway-pro/gateway/proxy/cache"
	"github.com/go-api-gateway-pro/gateway/telemetry"
)

// request is everything that the steps know about one request. It is reused after the request.
type request struct {
	pipeline *Pipeline
	snapshot *Snapshot
	ctx      *fasthttp.RequestCtx

	id     string
	start  time.Time
	method string
	host   string // as sent by the client, with the port
	path   string // canonical
	client client

	route      *Route // nil: no route matches, or a built-in endpoint responds
	label      string // the route in logs, metrics and traces: a pattern, never a path
	cors       *cors
	inflight   [2]*inflightCounter // of the node and of the route
	span       telemetry.Span
	reserved   reservations
	costs      []costMeter // for limits whose cost is only known after the response
	body       requestBody
	service    forwardauth.Answer // of the authorization service
	exchange   proxy.Exchange
	middleware *middlewareCall // nil: the route has none
	outcome    outcome

	stopWaiting context.CancelFunc // for the cache; nil: the request does not wait for it

	latency time.Duration // of a WebSocket or an event stream: until it began; 0: the time until the end of the response
}

// client is who sends a request.
type client struct {
	conn      *httpserver.Conn
	http10    bool             // the protocol of the request, which is forwarded as HTTP/1.1
	grpc      proxy.GRPCFormat // as far as the client decides; see request.grpc
	ip        netip.Addr       // behind trusted proxies
	isProxied bool             // the connection is that of a trusted proxy
	principal auth.Principal
}

// outcome is what the access log says about the result of a request.
type outcome struct {
	rateLimit limiter.Decision
	waited    time.Duration // for its turn, because a limit has wait_ms
	upstream  proxy.Result
	cache     cache.Outcome // empty: the route has no cache
	err       error         // the cause; clients get a problem without details
	refusal   error         // the cause if the response is that of an authorization service, or one for Envoy
	denied    deniedBucket
	isProbe   bool // a health check or a scrape of metrics, which has succeeded
}

// Labels of requests without a route.
const (
	labelUnmatched = "unmatched"
	labelPreflight = "preflight"
)

//nolint:gochecknoglobals // a pool holds no state
var requestPool = sync.Pool{New: func() any { return new(request) }}

// newRequest starts the trace and the metrics of a request.
func (p *Pipeline) newRequest(ctx *fasthttp.RequestCtx) *request {
	req := requestPool.Get().(*request)
	header := &ctx.Request.Header
	req.pipeline, req.snapshot, req.ctx, req.client.conn = p, p.Snapshot(), ctx, httpserver.ConnOf(ctx)
	req.client.http10 = !header.IsHTTP11()
	req.start = p.options.Now()
	req.id = requestID(header.Peek("X-Request-Id"))
	req.method = httpserver.MethodName(header.Method())
	req.client.grpc = grpcFormat(header, req.client.conn.IsHTTP2())
	req.label, req.cors = labelUnmatched, req.snapshot.cors
	req.client.ip, req.client.isProxied = req.snapshot.findClient(req.client.conn, header)
	trusted := req.client.isProxied && req.snapshot.addresses.IsTrustedProxy(req.client.ip)
	req.span = p.options.Tracing.Start(string(header.Peek("Traceparent")), string(header.Peek("Tracestate")), trusted)
	p.options.Requests.InFlight().Inc()
	return req
}

// isStreaming reports whether the response continues after the handler has returned: its body is a stream, or the
// connection was taken over.
func (req *request) isStreaming() bool {
	return req.ctx.Response.IsBodyStream() || req.ctx.Hijacked()
}

type requestKey struct{}

// finishAfterLastByte lets fasthttp call Close when the response has been sent.
func (req *request) finishAfterLastByte() {
	if req.exchange.Tunnel != nil || bytes.HasPrefix(req.ctx.Response.Header.ContentType(), []byte("text/event-stream")) {
		req.latency = req.pipeline.options.Now().Sub(req.start) // they stay open as long as the client likes
		req.client.conn.StayOpen()
	}
	if req.grpc() == "" { // its status can come last
		req.settleLogin()
	}
	req.ctx.SetUserValue(requestKey{}, req)
}

// Close implements [io.Closer] for finishAfterLastByte.
func (req *request) Close() error {
	req.finish()
	return nil
}

// finish writes the access log, the metrics and the trace of a request, and releases it.
func (req *request) finish() {
	p := req.pipeline
	req.client.conn.EndRequest(req.isBodyUnread())
	took, status := p.options.Now().Sub(req.start), req.status()
	latency := cmp.Or(req.latency, took) - req.outcome.waited // a wait that the configuration asks for is no slow response
	req.settle(took)
	req.metrics().Observe(req.method, status, latency, req.span.Exemplar())
	req.endSpan()
	p.Stats.observe(status, latency)
	p.options.Requests.InFlight().Dec()
	req.writeAccessLog(took)
	req.release()
}

func (req *request) release() {
	req.releaseInflight()
	if req.stopWaiting != nil {
		req.stopWaiting()
	}
	if req.middleware != nil {
		req.middleware.release()
	}
	headers, reserved, buffered := req.exchange.Headers, req.reserved.list, req.body.buffered
	clear(headers)
	clear(reserved)
	*req = request{exchange: proxy.Exchange{Headers: headers[:0]}, reserved: reservations{list: reserved[:0]}, body: requestBody{buffered: buffered[:0]}}
	requestPool.Put(req)
}

func (req *request) metrics() *telemetry.Route {
	if req.route != nil {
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
		Method: req.method, Path: req.loggedPath(), Scheme: req.scheme(), Host: req.host,
		Client: req.client.ip.String(), UserAgent: string(req.ctx.Request.Header.UserAgent()),
		Status: req.status(),
	}
	if req.label != labelUnmatched && req.label != labelPreflight {
		end.Route = req.label
	}
	if req.outcome.err != nil {
		end.ErrorType = problemOf(req.outcome.err).Code
	}
	req.span.End(end)
}

func (req *request) scheme() string {
	if req.ctx.IsTLS() {
		return "https"
	}
	return "http"
}

// ProxiedClient implements the function of [httpserver.Options].
func (p *Pipeline) ProxiedClient(conn *httpserver.Conn, header *fasthttp.RequestHeader) netip.Addr {
	snapshot := p.Snapshot()
	ip, isProxied := snapshot.findClient(conn, header)
	if !isProxied {
		return netip.Addr{}
	}
	return cmp.Or(snapshot.LimitAddr(ip), ip) // it has no such address if it is a trusted proxy itself
}

// RespondInvalid responds to a request that could not be read. It is counted and logged like any other.
func (p *Pipeline) RespondInvalid(ctx *fasthttp.RequestCtx, err error) {
	req := requestPool.Get().(*request)
	defer req.release()
	req.pipeline, req.snapshot, req.ctx, req.client.conn = p, p.Snapshot(), ctx, httpserver.ConnOf(ctx)
	req.start, req.id, req.method, req.label = p.options.Now(), newRequestID(), "OTHER", labelUnmatched
	req.client.ip = req.client.conn.IP()
	req.span = p.options.Tracing.Start("", "", false)
	req.respondWithError(req.snapshot.refusals.explain(err))
	ctx.Response.Header.Set("X-Request-Id", req.id)
	req.metrics().Observe(req.method, req.status(), 0, "")
	req.writeAccessLog(0)
}
