package pipeline

import (
	"io"
	"net/netip"
	"testing"
	"time"

	"github.com/valyala/fasthttp"

	"github.com/go-api-gateway-pro/gateway/auth"
	"github.com/go-api-gateway-pro/gateway/internal/header"
	"github.com/go-api-gateway-pro/gateway/internal/requestid"
	"github.com/go-api-gateway-pro/gateway/limiter"
	"github.com/go-api-gateway-pro/gateway/node/config"
	"github.com/go-api-gateway-pro/gateway/node/pipeline/callers"
	"github.com/go-api-gateway-pro/gateway/node/pipeline/limits"
	"github.com/go-api-gateway-pro/gateway/node/pipeline/routes"
	"github.com/go-api-gateway-pro/gateway/node/server"
	"github.com/go-api-gateway-pro/gateway/proxy"
	"github.com/go-api-gateway-pro/gateway/telemetry"
)

// benchmarkRequest returns a request after its response.
func benchmarkRequest() *request {
	cfg := config.Default()
	accessLog := telemetry.NewAccessLog(io.Discard, telemetry.NewLogLevel(cfg.Log))

	req := &request{
		pipeline:  &Pipeline{options: Options{AccessLog: accessLog}},
		settings:  &routes.Settings{Log: cfg.Log},
		http:      &fasthttp.RequestCtx{},
		span:      new(telemetry.Tracing).Start(&fasthttp.RequestHeader{}, false),
		id:        requestid.New(),
		start:     time.Now(),
		label:     "/api/users/*",
		Method:    "GET",
		Path:      "/api/users/1",
		Client:    header.Forwarded{IP: netip.MustParseAddr("192.0.2.1")},
		conn:      &server.Conn{},
		caller:    callers.New(),
		principal: auth.Principal{User: "alice"},
		outcome: outcome{
			upstream: proxy.Result{Upstream: "192.0.2.2:8080", Tries: 1},
		},
		limits: &limits.Reservations{Decision: limiter.Decision{
			Allowed:   true,
			Remaining: 9,
			Source:    limiter.SourceLease,
			Limit: &limiter.Limit{
				ID:       "/api/users/*",
				Scope:    limiter.ScopeUser,
				Rate:     10,
				Capacity: 10,
				Period:   time.Second,
			},
		}},
	}
	req.body.Begin(&req.http.Request)
	req.response.Begin(req.http, req.conn, req.settings, req.id, "")
	return req
}

// BenchmarkAccessLine formats one line of the access log.
func BenchmarkAccessLine(b *testing.B) {
	req := benchmarkRequest()
	b.ReportAllocs()
	for b.Loop() {
		req.writeAccessLog(200, time.Millisecond)
	}
}

// BenchmarkResponseHeaders sets the headers of the gateway on a response of an upstream.
func BenchmarkResponseHeaders(b *testing.B) {
	req := benchmarkRequest()
	req.response.UseCORS(routes.NewCORS(config.CORS{AllowOrigins: []string{"https://app.example"}}))
	h := &req.http.Response.Header
	const isPreflight = false

	b.ReportAllocs()
	for b.Loop() {
		h.Reset()
		h.Set("Content-Type", "application/json")
		h.Set("Cache-Control", "no-store")
		req.response.SetOwnHeaders(req.limits, nil, isPreflight)
	}
}
