package proxy

import (
	"bufio"
	"bytes"
	"context"
	"errors"
	"math/rand/v2"
	"net"
	"net/http"
	"net/http/httptest"
	"net/netip"
	"strconv"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/prometheus/client_golang/prometheus"
	"github.com/valyala/fasthttp"
	"go.opentelemetry.io/otel/trace"

	"github.com/go-api-gateway-pro/gateway/internal/header"
	"github.com/go-api-gateway-pro/gateway/proxy/breaker"
	"github.com/go-api-gateway-pro/gateway/proxy/pool"
	"github.com/go-api-gateway-pro/gateway/proxy/transport"
	"github.com/go-api-gateway-pro/gateway/tests/harness/testutil"
)

// testTimeout only limits tests that would block.
const testTimeout = testutil.Timeout

func newTestProxy(t *testing.T, o pool.Options) *Proxy {
	t.Helper()
	p := newProxy(o)
	t.Cleanup(p.Close)
	return p
}

// newProxy returns a proxy with the default timeouts, and the same random numbers in every run. The caller closes it.
func newProxy(o pool.Options) *Proxy {
	if o.Rand == nil {
		var mu sync.Mutex
		source := rand.New(rand.NewPCG(1, 2))
		o.Rand = func() float64 {
			mu.Lock()
			defer mu.Unlock()
			return source.Float64()
		}
	}
	return New(o)
}

// end closes b and waits until the cleanup goroutines of its connection pools have ended.
func end(b *Proxy) {
	b.Close()
	time.Sleep(3 * transport.MaxConnAge)
}

func configFor(url string, change ...func(*UpstreamConfig)) UpstreamConfig {
	c := DefaultUpstreamConfig()
	c.URL = url
	c.Breaker = &breaker.Config{}
	c.Breaker.SetDefaults()
	c.Connections = &pool.ConnectionsConfig{}
	c.Connections.SetDefaults()
	c.Connections.IdleTimeoutMS = int(testTimeout.Milliseconds())
	c.Connections.ConnectTimeoutMS = int(testTimeout.Milliseconds())
	c.TimeoutMS = int(testTimeout.Milliseconds())
	c.Retry.BackoffMS = 1
	for _, f := range change {
		f(&c)
	}
	return c
}

func attempts(n int) func(*UpstreamConfig) {
	return func(c *UpstreamConfig) { c.Retry.Attempts = n }
}

func balance(policy string) func(*UpstreamConfig) {
	return func(c *UpstreamConfig) { c.Balance = policy }
}

func several(urls ...WeightedURL) func(*UpstreamConfig) {
	return func(c *UpstreamConfig) { c.URL, c.Upstreams = "", urls }
}

const ok = "HTTP/1.1 200 OK\r\nContent-Length: 2\r\n\r\nok"

func isTimeout(err error) bool {
	var t interface{ Timeout() bool }
	return errors.As(err, &t) && t.Timeout()
}

// newExchange parses a request like the server.
func newExchange(t testing.TB, raw string) *Exchange {
	t.Helper()
	ex := &Exchange{
		Request:  &fasthttp.Request{},
		Response: &fasthttp.Response{},
		Host:     "shop.example",
		Client: Client{Forwarded: header.Forwarded{
			IP:     netip.MustParseAddr("203.0.113.9"),
			Peer:   netip.MustParseAddr("10.0.0.7"),
			Scheme: "http",
			Host:   "shop.example",
			Port:   "80",
		}},
	}
	if err := ex.Request.Read(bufio.NewReader(strings.NewReader(raw))); err != nil {
		t.Fatal(err)
	}
	path, _, _ := bytes.Cut(ex.Request.Header.RequestURI(), []byte("?"))
	ex.Path, ex.Query = string(path), string(ex.Request.Header.RequestURI()[len(path):])
	return ex
}

func get(path string, headers ...string) string { return request("GET", path, headers...) }

func request(method, path string, headers ...string) string {
	lines := append([]string{method + " " + path + " HTTP/1.1", "Host: shop.example"}, headers...)
	return strings.Join(lines, "\r\n") + "\r\n\r\n"
}

func forward(t *testing.T, u *Forwarder, ex *Exchange) Result {
	t.Helper()
	res, err := u.Forward(t.Context(), ex)
	if err != nil {
		t.Fatal(err)
	}
	return res
}

// forwardCancellable returns a function that cancels the exchange, as a client disconnect does.
func forwardCancellable(t *testing.T, u *Forwarder, ex *Exchange) context.CancelFunc {
	t.Helper()
	ctx, cancel := context.WithCancel(t.Context())
	if _, err := u.Forward(ctx, ex); err != nil {
		t.Fatal(err)
	}
	return cancel
}

func status(code int) string {
	return "HTTP/1.1 " + strconv.Itoa(code) + " X\r\nContent-Length: 1\r\n\r\nx"
}

// testServer is an upstream that records the exact requests that it receives.
type testServer struct {
	url    string
	addr   string
	answer func(n int, head string) string

	mu    sync.Mutex
	heads []string
	conns int
	open  map[net.Conn]bool
	wg    sync.WaitGroup
}

// startTestServer responds to the n-th request, starting with 1, with the result of answer. If that is "" or has
// the header "Connection: close", it closes the connection.
func startTestServer(t *testing.T, answer func(n int, head string) string) *testServer {
	t.Helper()
	l, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	b := &testServer{
		url:    "http://" + l.Addr().String(),
		addr:   l.Addr().String(),
		answer: answer,
		open:   map[net.Conn]bool{},
	}
	b.wg.Go(func() {
		for {
			c, err := l.Accept()
			if err != nil {
				return
			}
			b.mu.Lock()
			b.conns++
			b.open[c] = true
			b.mu.Unlock()
			b.wg.Go(func() { b.serve(c) })
		}
	})
	t.Cleanup(func() {
		_ = l.Close()
		b.closeConns()
		b.wg.Wait()
	})
	return b
}

// newMemoryBackend returns a backend without a network, for tests in a bubble. Clients connect with dial.
func newMemoryBackend(answer func(n int, head string) string) *testServer {
	return &testServer{url: "http://192.0.2.1", answer: answer}
}

func (b *testServer) dial(context.Context, string, string) (net.Conn, error) {
	client, server := net.Pipe()
	go b.serve(server)
	return client, nil
}

func always(response string) func(int, string) string {
	return func(int, string) string { return response }
}

func (b *testServer) serve(c net.Conn) {
	defer c.Close()
	r := bufio.NewReader(c)
	for {
		head, err := readHead(r)
		if err != nil {
			return
		}
		b.mu.Lock()
		b.heads = append(b.heads, head)
		n := len(b.heads)
		b.mu.Unlock()
		response := b.answer(n, head)
		if response == "" {
			return
		}
		if _, err := c.Write([]byte(response)); err != nil || strings.Contains(response, "Connection: close") {
			return
		}
	}
}

// readHead reads one request and returns it. An empty line separates its body.
func readHead(r *bufio.Reader) (string, error) {
	var head strings.Builder
	length := 0
	for {
		line, err := r.ReadString('\n')
		if err != nil {
			return "", err
		}
		if value, ok := strings.CutPrefix(line, "Content-Length: "); ok {
			length, _ = strconv.Atoi(strings.TrimSpace(value))
		}
		head.WriteString(strings.TrimRight(line, "\r\n") + "\n")
		if strings.TrimSpace(line) == "" {
			break
		}
	}
	body := make([]byte, length)
	for i := range body {
		c, err := r.ReadByte()
		if err != nil {
			return "", err
		}
		body[i] = c
	}
	return head.String() + string(body), nil
}

// closeConns closes all connections of the backend.
func (b *testServer) closeConns() {
	b.mu.Lock()
	defer b.mu.Unlock()
	for c := range b.open {
		_ = c.Close()
	}
	clear(b.open)
}

func (b *testServer) received() []string {
	b.mu.Lock()
	defer b.mu.Unlock()
	return append([]string(nil), b.heads...)
}

func (b *testServer) connections() int {
	b.mu.Lock()
	defer b.mu.Unlock()
	return b.conns
}

// last returns the last request that was received.
func (b *testServer) last(t *testing.T) string {
	t.Helper()
	all := b.received()
	if len(all) == 0 {
		t.Fatal("the upstream received nothing")
	}
	return all[len(all)-1]
}

// hold returns a backend that responds only after the returned function is called.
func hold(t *testing.T) (*testServer, func()) {
	t.Helper()
	release := make(chan struct{})
	up := startTestServer(t, func(int, string) string { <-release; return ok })
	return up, sync.OnceFunc(func() { close(release) })
}

// http2Upstream is a server of Go's standard library that speaks only HTTP/2. It returns its URL and counts its
// connections.
func http2Upstream(t *testing.T, useTLS bool, handler http.HandlerFunc) (url string, connections *atomic.Int32) {
	t.Helper()
	server := httptest.NewUnstartedServer(handler)
	server.Config.Protocols = new(http.Protocols)
	server.Config.Protocols.SetUnencryptedHTTP2(!useTLS)
	server.Config.Protocols.SetHTTP2(useTLS)
	connections = new(atomic.Int32)
	server.Config.ConnState = func(_ net.Conn, state http.ConnState) {
		if state == http.StateNew {
			connections.Add(1)
		}
	}
	t.Cleanup(server.Close)
	if useTLS {
		server.EnableHTTP2 = true
		server.StartTLS()
		return "h2://" + server.Listener.Addr().String(), connections
	}
	server.Start()
	return "h2c://" + server.Listener.Addr().String(), connections
}

// fakeNetwork is a network of upstreams in memory. Tests can change the response of each address and count
// its requests.
type fakeNetwork struct {
	mu     sync.Mutex
	status map[string]int // by address; 0 rejects and closes connections, -1 never responds
	asked  map[string][]string
}

func newFakeNetwork(addrs ...string) *fakeNetwork {
	w := &fakeNetwork{status: map[string]int{}, asked: map[string][]string{}}
	for _, a := range addrs {
		w.status[a] = 200
	}
	return w
}

func (w *fakeNetwork) set(addr string, status int) {
	w.mu.Lock()
	defer w.mu.Unlock()
	w.status[addr] = status
}

func (w *fakeNetwork) heads(addr string) []string {
	w.mu.Lock()
	defer w.mu.Unlock()
	return append([]string(nil), w.asked[addr]...)
}

func (w *fakeNetwork) dial(_ context.Context, _, addr string) (net.Conn, error) {
	w.mu.Lock()
	defer w.mu.Unlock()
	if w.status[addr] == 0 {
		return nil, errors.New("refused")
	}
	client, server := net.Pipe()
	go w.serve(server, addr)
	return client, nil
}

func (w *fakeNetwork) serve(c net.Conn, addr string) {
	defer c.Close()
	r := bufio.NewReader(c)
	for {
		head, err := readHead(r)
		if err != nil {
			return
		}
		w.mu.Lock()
		w.asked[addr] = append(w.asked[addr], head)
		status := w.status[addr]
		w.mu.Unlock()
		switch {
		case status < 0:
			continue
		case status == 0:
			return
		}
		header := ""
		if status == 429 {
			header = "Retry-After: 3600\r\n"
		}
		response := "HTTP/1.1 " + strconv.Itoa(status) + " X\r\n" + header + "Content-Length: 0\r\n\r\n"
		if _, err := c.Write([]byte(response)); err != nil {
			return
		}
	}
}

const (
	backendA = "192.0.2.1:80"
	backendB = "192.0.2.2:80"
)

// checkedBackends returns an upstream "users" that has two addresses and a health check every second.
func checkedBackends(w *fakeNetwork, reg prometheus.Registerer) (*Proxy, *Forwarder) {
	b := newProxy(pool.Options{
		Dial:       w.dial,
		Registerer: reg,
		Rand:       func() float64 { return 0.5 },
		Resolve: func(context.Context, string) ([]netip.Addr, error) {
			return []netip.Addr{netip.MustParseAddr("192.0.2.1"), netip.MustParseAddr("192.0.2.2")}, nil
		},
	})
	u := b.Forwarder("", configFor("http://users", balance("round_robin"), func(c *UpstreamConfig) {
		c.HealthCheck = &pool.HealthCheckConfig{Path: "/health?full", IntervalMS: 1000, TimeoutMS: 300}
		c.Breaker.Failures = 1000
	}))
	synctest.Wait()
	b.Retain([]*Forwarder{u})
	return b, u
}

// names is a resolver that tests can change while it is used.
type names struct {
	mu    sync.Mutex
	ips   []netip.Addr
	err   error
	calls int
}

func (n *names) set(err error, ips ...string) {
	n.mu.Lock()
	defer n.mu.Unlock()
	n.err = err
	n.ips = nil
	for _, ip := range ips {
		n.ips = append(n.ips, netip.MustParseAddr(ip))
	}
}

func (n *names) resolve(context.Context, string) ([]netip.Addr, error) {
	n.mu.Lock()
	defer n.mu.Unlock()
	n.calls++
	return append([]netip.Addr(nil), n.ips...), n.err
}

func (n *names) lookups() int {
	n.mu.Lock()
	defer n.mu.Unlock()
	return n.calls
}

// field returns all values of a header field, joined by " | ".
func field(head, name string) string {
	var values []string
	for line := range strings.SplitSeq(head, "\n") {
		if key, value, ok := strings.Cut(line, ": "); ok && strings.EqualFold(key, name) {
			values = append(values, value)
		}
	}
	return strings.Join(values, " | ")
}

func addrsOf(u *Forwarder) string {
	var out []string
	for _, e := range *u.upstreams[0].Backends() {
		out = append(out, e.Addr)
	}
	return strings.Join(out, " ")
}

func checkBreaker(t *testing.T, b *Proxy, want string) {
	t.Helper()
	if s := b.Breakers()[0]; s.State != want {
		t.Errorf("the breaker is %s, want %s", s.State, want)
	}
}

// sumOf returns the sum of all series of a metric.
func sumOf(t *testing.T, reg *prometheus.Registry, name string) float64 {
	t.Helper()
	families, err := reg.Gather()
	if err != nil {
		t.Fatal(err)
	}
	sum := 0.0
	for _, f := range families {
		if f.GetName() != name {
			continue
		}
		for _, m := range f.Metric {
			sum += m.GetCounter().GetValue() + m.GetGauge().GetValue()
		}
	}
	return sum
}

func identifiers(n byte) trace.SpanContext {
	return trace.NewSpanContext(trace.SpanContextConfig{
		TraceID:    trace.TraceID{n},
		SpanID:     trace.SpanID{n},
		TraceFlags: trace.FlagsSampled,
	})
}
