package proxy

import (
	"bufio"
	"bytes"
	"context"
	"errors"
	"math/rand/v2"
	"net"
	"net/netip"
	"os"
	"strconv"
	"strings"
	"sync"
	"testing"

	"github.com/valyala/fasthttp"
	"go.uber.org/goleak"

	"github.com/go-api-gateway-pro/gateway/internal/header"
	"github.com/go-api-gateway-pro/gateway/proxy/breaker"
	"github.com/go-api-gateway-pro/gateway/proxy/pool"
	"github.com/go-api-gateway-pro/gateway/tests/harness/testutil"
)

func TestMain(m *testing.M) {
	// The cleanup goroutine of the pool ends up to an idle timeout after the last connection.
	cleaner := goleak.IgnoreAnyFunction("github.com/valyala/fasthttp.(*HostClient).connsCleaner")
	// The server of fasthttp has a goroutine for the date of responses, which never ends.
	date := goleak.IgnoreAnyFunction("github.com/valyala/fasthttp.updateServerDate.func1")
	// Its worker pool has a goroutine that wakes up every ten seconds, also after the server has stopped.
	sweep := goleak.IgnoreAnyFunction("github.com/valyala/fasthttp.(*workerPool).Start.func2")
	code := m.Run()
	if code == 0 {
		if err := goleak.Find(cleaner, date, sweep); err != nil {
			os.Stderr.WriteString(err.Error() + "\n")
			code = 1
		}
	}
	os.Exit(code)
}

const ok = "HTTP/1.1 200 OK\r\nContent-Length: 2\r\n\r\nok"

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

func isTimeout(err error) bool {
	var t interface{ Timeout() bool }
	return errors.As(err, &t) && t.Timeout()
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
