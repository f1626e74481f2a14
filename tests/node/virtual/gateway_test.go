package virtual

import (
	"bufio"
	"context"
	"io"
	"net"
	"net/http"
	"net/http/httptest"
	"net/netip"
	"strings"
	"sync"
	"sync/atomic"
	"syscall"
	"testing"
	"testing/synctest"
	"time"

	"github.com/prometheus/client_golang/prometheus"
	"github.com/rs/zerolog"
	"github.com/valyala/fasthttp"

	"github.com/go-api-gateway-pro/gateway/auth/clientip"
	"github.com/go-api-gateway-pro/gateway/auth/keys"
	"github.com/go-api-gateway-pro/gateway/internal/redisclient"
	"github.com/go-api-gateway-pro/gateway/limiter"
	"github.com/go-api-gateway-pro/gateway/node/config"
	"github.com/go-api-gateway-pro/gateway/node/pipeline"
	"github.com/go-api-gateway-pro/gateway/node/pipeline/limits"
	"github.com/go-api-gateway-pro/gateway/node/pipeline/middleware"
	"github.com/go-api-gateway-pro/gateway/node/server"
	"github.com/go-api-gateway-pro/gateway/proxy"
	"github.com/go-api-gateway-pro/gateway/proxy/cache"
	"github.com/go-api-gateway-pro/gateway/proxy/pool"
	"github.com/go-api-gateway-pro/gateway/telemetry"
	"github.com/go-api-gateway-pro/gateway/tests/harness/fakeredis"
	"github.com/go-api-gateway-pro/gateway/tests/harness/pipes"
	"github.com/go-api-gateway-pro/gateway/tests/harness/testutil"
)

// bubble is a test in virtual time, with an upstream. It takes the place of t.
type bubble struct {
	*testing.T

	// Set these before start.
	redis      func() *redisclient.Client // nil: there is no Redis
	members    int                        // the number of nodes that each gateway believes in; 0: one
	middleware middleware.Handlers

	// dialErr makes all new connections to upstreams fail, unless it is nil. It can be set at any time.
	dialErr atomic.Pointer[syscall.Errno]
	// lag is the lag by which the gateways judge the timeouts of upstreams, in nanoseconds. It can be set at any time.
	lag atomic.Int64

	received atomic.Int64 // requests to the upstream
	upstream *pipes.Listener
	socketTo string // a real port, see [server.Server.ServePipe]
}

// inBubble runs a test in virtual time. The handler serves all upstreams and authorization services, whatever their
// address. In configurations, ${UPSTREAM} is one such address.
func inBubble(t *testing.T, upstream http.HandlerFunc, test func(*bubble)) {
	t.Helper()
	// Goroutines that wait for the network or never end must start outside of the bubble.
	port := httptest.NewServer(nil)
	defer port.Close()
	new(fasthttp.ResponseHeader).Header() // starts the goroutine that updates the Date header

	synctest.Test(t, func(t *testing.T) {
		b := &bubble{T: t, upstream: pipes.Listen(), socketTo: port.Listener.Addr().String()}
		server := &http.Server{Handler: http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
			b.received.Add(1)
			upstream(w, r)
		})}
		go func() { _ = server.Serve(b.upstream) }()
		t.Cleanup(func() {
			_ = server.Close()
			time.Sleep(time.Minute) // until the goroutines of closed connections have ended
		})

		test(b)
	})
}

// dialUpstream opens a connection for a gateway, or fails with dialErr.
func (b *bubble) dialUpstream(ctx context.Context, network, addr string) (net.Conn, error) {
	if errno := b.dialErr.Load(); errno != nil {
		return nil, &net.OpError{Op: "dial", Net: network, Err: *errno}
	}
	return b.upstream.Dial(ctx, network, addr)
}

func (b *bubble) longestLag(time.Duration) time.Duration { return time.Duration(b.lag.Load()) }

// startRedis starts a fake Redis, which all gateways that start later share.
func (b *bubble) startRedis() *fakeredis.Server {
	server := fakeredis.New(b)
	b.redis = func() *redisclient.Client { return server.Connect("") }
	return server
}

// expectReceived checks how many requests the upstream has received so far.
func (b *bubble) expectReceived(want int64) {
	b.Helper()
	if got := b.received.Load(); got != want {
		b.Errorf("the upstream has received %d requests, want %d", got, want)
	}
}

// gateway is the data port of a node.
type gateway struct {
	*bubble

	log      testutil.Buffer
	limiter  *limiter.Limiter
	limits   *limits.Enforcer
	pipeline *pipeline.Pipeline
	server   *server.Server

	mu    sync.Mutex
	conns []net.Conn // the server's ends
}

// start runs a gateway with this configuration until the test ends.
func (b *bubble) start(text string) *gateway {
	b.Helper()
	cfg := b.parse(text)

	g := &gateway{bubble: b}
	registry := prometheus.NewRegistry()
	g.buildPipeline(cfg, registry)

	milliseconds := func(n int) time.Duration { return time.Duration(n) * time.Millisecond }
	s := g.pipeline.Snapshot()
	var err error
	g.server, err = server.Listen(server.Options{
		MaxConns:       func() int { return 1 << 20 },
		MaxWindowBytes: 64 << 20,
		Addr:           "127.0.0.1:0",
		Timeouts: func() server.Timeouts {
			return server.Timeouts{
				Read:  milliseconds(cfg.Server.ReadTimeoutMS),
				Write: milliseconds(cfg.Server.WriteTimeoutMS),
				Idle:  milliseconds(cfg.Server.IdleTimeoutMS),
			}
		},
		MaxHeaderBytes: cfg.Server.MaxHeaderBytes,
		LimitAddr:      func(client netip.Addr) netip.Addr { return s.Proxies.LimitAddr(client) },
		MaxBodyBytes:   func() int { return s.MaxBodyBytes },
		Proxies:        func() *clientip.Resolver { return s.Proxies },
		Handler:        g.pipeline.Handle,
		Log:            zerolog.New(&g.log),
		Registerer:     registry,
	})
	b.must(err)

	go g.server.WatchDisconnects(b.Context())
	go g.pipeline.WatchCallers(b.Context())
	b.Cleanup(func() {
		g.drain(0)
		b.must(g.server.Close())
		if b.Failed() {
			b.Logf("log of the gateway:\n%s", g.log.Tail())
		}
	})

	synctest.Wait()
	return g
}

// buildPipeline wires the pipeline and its parts, as a node does.
func (g *gateway) buildPipeline(cfg *config.Config, registry *prometheus.Registry) {
	log := zerolog.New(&g.log)

	options := limiter.Options{Log: log, Registerer: registry, Size: func() int { return max(g.members, 1) }}
	if g.redis != nil {
		options.Redis = g.redis()
	}
	g.limiter = limiter.New(options)
	jwtKeys := keys.New(keys.Options{Log: log, Registerer: registry})
	g.limits = limits.NewEnforcer(g.limiter, nil, nil, log, time.Now)
	backends := proxy.New(pool.Options{Log: log, Registerer: registry, Dial: g.dialUpstream, Lag: g.longestLag})
	responses := cache.New(cache.Options{
		MaxBytes:      cfg.Server.MaxCacheBytes,
		IsClientError: pipeline.IsClientError,
		Log:           log,
	})
	for _, stop := range []func(){g.limiter.Close, g.limits.Close, jwtKeys.Close, backends.Close, responses.Close} {
		g.Cleanup(stop)
	}

	g.pipeline = pipeline.New(pipeline.Options{
		Now:        time.Now,
		Requests:   telemetry.NewRequests(registry),
		Backends:   backends,
		Keys:       jwtKeys,
		Registry:   registry,
		Cache:      responses,
		Log:        log,
		AccessLog:  telemetry.NewAccessLog(&g.log, telemetry.NewLogLevel(cfg.Log)),
		Limits:     g.limits,
		Middleware: middleware.NewSet(g.middleware),
	}, cfg)
	g.use(cfg)
}

// parse returns a valid configuration.
func (b *bubble) parse(text string) *config.Config {
	b.Helper()
	lookup := func(name string) (string, bool) { return "http://192.0.2.1", name == "UPSTREAM" }
	cfg, err := config.Parse([]byte(text), lookup)
	b.must(err)
	return cfg
}

// reload replaces the configuration of the pipeline. The server keeps its settings.
func (g *gateway) reload(text string) { g.use(g.parse(text)) }

// use compiles a configuration, and puts it into effect.
func (g *gateway) use(cfg *config.Config) {
	snapshot, err := g.pipeline.Compile(cfg)
	g.must(err)
	g.pipeline.Use(snapshot)
}

// must ends the test if there is an error.
func (b *bubble) must(err error) {
	b.Helper()
	if err != nil {
		b.Fatal(err)
	}
}

// drain does what a node does when it stops: it lets requests finish until the timeout, and aborts the rest.
func (g *gateway) drain(timeout time.Duration) {
	ctx, cancel := context.WithTimeout(context.Background(), timeout)
	defer cancel()

	g.server.Shutdown(ctx)
	g.mu.Lock()
	for _, pipe := range g.conns {
		_ = pipe.Close() // the server has only closed the sockets
	}
	g.mu.Unlock()
	g.pipeline.FinishRequests(ctx, time.Second)
}

// pipeEnd closes the socket of its connection too, so that the server sees that the client has left.
type pipeEnd struct {
	net.Conn

	socket net.Conn
}

func (p pipeEnd) Close() error {
	_ = p.socket.Close() // the other end may have closed it
	return p.Conn.Close()
}

// connect opens a connection to the gateway. It has the signature of [http.Transport.DialContext].
func (g *gateway) connect(context.Context, string, string) (net.Conn, error) {
	socket, err := net.Dial("tcp", g.socketTo)
	if err != nil {
		return nil, err
	}

	client, server := net.Pipe()
	g.mu.Lock()
	defer g.mu.Unlock()
	g.conns = append(g.conns, pipeEnd{server, socket})
	go g.server.ServePipe(pipeEnd{server, socket}, socket.(*net.TCPConn))
	return pipeEnd{client, socket}, nil
}

// dial opens a connection and sends text. It returns when the gateway has done all that takes no time.
func (g *gateway) dial(text string) (net.Conn, *bufio.Reader) {
	g.Helper()
	conn, err := g.connect(g.Context(), "", "")
	g.must(err)
	go func() { _, _ = io.WriteString(conn, text) }() // the gateway may never read all of it
	synctest.Wait()
	return conn, bufio.NewReader(conn)
}

// protocol is what a client speaks.
type protocol string

const (
	overHTTP1 protocol = "HTTP/1.1"
	overHTTP2 protocol = "HTTP/2"
)

// client returns a client for which every URL leads to this gateway.
func (g *gateway) client(p protocol) *http.Client {
	transport := &http.Transport{DialContext: g.connect, Protocols: new(http.Protocols)}
	transport.Protocols.SetHTTP1(p == overHTTP1)
	transport.Protocols.SetUnencryptedHTTP2(p == overHTTP2)
	return &http.Client{Transport: transport, Timeout: time.Hour}
}

// send sends a request on a new connection, reads as much of the response as arrives, and returns the status. headers
// alternate between names and values.
func (g *gateway) send(method, path, body string, headers ...string) int {
	req, _ := http.NewRequestWithContext(g.Context(), method, "http://a"+path, strings.NewReader(body))
	for i := 0; i < len(headers); i += 2 {
		req.Header.Set(headers[i], headers[i+1])
	}

	client := g.client(overHTTP1)
	defer client.CloseIdleConnections()
	resp, err := client.Do(req)
	if err != nil {
		g.Errorf("%s %s: %v", method, path, err)
		return 0
	}
	defer resp.Body.Close()

	_, _ = io.Copy(io.Discard, resp.Body)
	return resp.StatusCode
}

// get is [gateway.send] for a GET request.
func (g *gateway) get(path string, headers ...string) int {
	return g.send(http.MethodGet, path, "", headers...)
}

// expectResponse reads the header of the next response, which must have this status.
func (g *gateway) expectResponse(r *bufio.Reader, status int) *http.Response {
	g.Helper()
	resp, err := http.ReadResponse(r, nil)
	g.must(err)
	if resp.StatusCode != status {
		g.Fatalf("got status %d, want %d", resp.StatusCode, status)
	}
	return resp
}

// expectLog checks that one line of the gateway's log, which includes the access log, contains all parts.
func (g *gateway) expectLog(parts ...string) {
	g.Helper()
	synctest.Wait()
	if g.log.Line(parts...) == "" {
		g.Errorf("the log has no line with %q", parts)
	}
}

// refund gives tokens back to a caller, as POST /limits/NAME does.
func (g *gateway) refund(limit, caller string, tokens int) {
	synctest.Wait()
	found := testutil.Must(g.pipeline.Snapshot().Limits.LookUp(limit, caller))
	testutil.Must(g.limits.Refund(found, tokens))
}

// everybody is the only caller of a limit with key_by: global.
const everybody = ""

// expectUsed checks how many tokens a caller has used of the limit with this name.
func (g *gateway) expectUsed(limit, caller string, want int) {
	g.Helper()
	synctest.Wait()
	found := testutil.Must(g.pipeline.Snapshot().Limits.LookUp(limit, caller))
	if got := testutil.Must(g.limits.State(found)).Used; got != want {
		g.Errorf("caller %q has used %d of the limit %q, want %d", caller, got, limit, want)
	}
}
