//go:build linux

package main

import (
	"cmp"
	"fmt"
	"net"
	"net/http"
	"net/http/httptest"
	"strconv"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/go-api-gateway-pro/gateway/internal/testutil"
	"github.com/go-api-gateway-pro/gateway/tests/bench/benchenv"
	"github.com/go-api-gateway-pro/gateway/tests/harness"
)

const (
	defaultCacheMiB = 256
	largeBody       = 2 << 20 // bytes
	cacheToken      = "a-token-for-the-admin-port"
)

// cacheBench measures the cache of the gateway.
type cacheBench struct {
	tb    testing.TB
	env   *benchenv.Env
	zeros []byte      // for bodies
	hangs atomic.Bool // the upstream does not respond
}

// cacheNode is a gateway with a cache.
type cacheNode struct {
	*benchenv.Proxy
	admin, gossip string // host:port
}

// measureCache prints a table, and fails if a figure misses its target.
func measureCache(tb testing.TB, env *benchenv.Env) {
	b := &cacheBench{tb: tb, zeros: make([]byte, largeBody)}
	upstream := httptest.NewServer(b)
	tb.Cleanup(upstream.Close)
	b.env = env.WithUpstream(upstream.Listener.Addr().String())
	fmt.Print(benchenv.Conditions("go run ./tests/bench/proxies -cache"), "\n| | measured | target |\n|---|---|---|\n")
	f := func(name string, value, most float64) {
		fmt.Printf("| %s | %s | ≤ %g |\n", name, threeDigits(value), most)
		if value > most && !*quick {
			tb.Errorf("missed target: %s", name)
		}
	}
	f("CPU per hit of 1 KiB, beside `proxy_cache` of nginx", b.hitBesideNginx(1<<10), 1)
	f("the same with 16 KiB", b.hitBesideNginx(16<<10), 1.1)
	f("slowest of 20 purges on three nodes, ms", b.purge(), 100)
	memory := func(name string, mib float64) { fmt.Printf("| %s | %s | |\n", name, threeDigits(mib)) }
	for _, mib := range []int{64, defaultCacheMiB} {
		withURLs, withBodies := b.memory(mib, nil, duration(), stallStream)
		memory(fmt.Sprintf("most memory with a full cache of %d MiB, MiB", mib), withURLs)
		memory("the same, and also 1,000 large bodies at once", withBodies)
	}
	_, overHTTP2 := b.memory(defaultCacheMiB, env.Certificate(), duration(), stallSocket)
	memory("the same over HTTP/2 with TLS, without a length", overHTTP2)
	f("p99 while the upstream hangs, after the first timeout, ms", b.hangingUpstream(), 10)
}

// ServeHTTP is the upstream. The query has the size and the lifetime of the response, and whether it is chunked.
func (b *cacheBench) ServeHTTP(w http.ResponseWriter, r *http.Request) {
	if b.hangs.Load() {
		<-r.Context().Done()
		return
	}
	size, _ := strconv.Atoi(r.FormValue("bytes")) // 0 if it is missing
	w.Header().Set("Cache-Control", "max-age="+cmp.Or(r.FormValue("seconds"), "600"))
	if r.FormValue("chunked") != "true" {
		w.Header().Set("Content-Length", strconv.Itoa(size))
	}
	_, _ = w.Write(b.zeros[:size]) // the client checks what arrives
}

// startNode starts a node whose route has a timeout. join is the gossip address of another one, or empty. cert can be nil.
func (b *cacheBench) startNode(cacheMiB int, timeout time.Duration, join string, cert *benchenv.Certificate) cacheNode {
	addr, n := b.env.Addr(), cacheNode{admin: b.env.Addr(), gossip: b.env.Addr()}
	port := func(addr string) string { return strings.TrimPrefix(addr, "127.0.0.1:") }
	config := b.env.File("cache-"+addr+".yaml", fmt.Sprintf(`
server: {host: 127.0.0.1, port: %s, cache_bytes: %d, write_timeout_ms: 60000, trusted_proxies: [127.0.0.1]%s}
admin: {port: %s, token: %q}
cluster: {bind: %q, join: [%q]}
log: {access: "off"}
routes: [{path: "/*", upstream: "http://%s", timeout_ms: %d, connections: {max: 2048}, cache: {stale_if_error_s: 3600}}]
`, port(addr), cacheMiB<<20, tlsSetting(cert), port(n.admin), cacheToken, n.gossip, join, b.env.Upstream, timeout.Milliseconds()))
	n.Proxy = b.env.StartProxy(addr, b.env.Build("./cmd/gateway"), "-config", config)
	return n
}

// load sends so many requests per second; 0: as many as possible.
func (b *cacheBench) load(p *benchenv.Proxy, d time.Duration, rate float64, path func() string) benchenv.Latency {
	request := func(int) []byte { return []byte("GET " + path() + " HTTP/1.1\r\nHost: " + p.Addr + "\r\n\r\n") }
	return benchenv.Load{Addrs: []string{p.Addr}, Rate: rate, Duration: d, Request: request}.Run(b.tb)
}

func (b *cacheBench) hitBesideNginx(size int) float64 {
	addr, path := b.env.Addr(), fmt.Sprint("/page?bytes=", size)
	nginx := b.env.StartProxy(addr, b.env.Nginx(addr, "proxy_cache pages; "+benchenv.NginxForwards, "proxy_cache_path pages keys_zone=pages:1m;")...)
	defer nginx.Stop()
	gateway := b.startNode(defaultCacheMiB, time.Minute, "", nil)
	defer gateway.Stop()
	cpu := func(p *benchenv.Proxy) float64 {
		harness.Request(b.tb, "GET", "http://"+p.Addr+path, "") // it is stored
		var hits int
		used := proxy{Proxy: p}.cpuDuring(func() { hits = b.load(p, duration(), 0, func() string { return path }).Requests })
		return used.Seconds() / float64(hits)
	}
	var ratios []float64
	for range roundsOr(7) {
		ratios = append(ratios, cpu(gateway.Proxy)/cpu(nginx))
	}
	return benchenv.Quartiles(ratios).Median
}

// purge returns the longest time in milliseconds until no node has had the page.
func (b *cacheBench) purge() (slowest float64) {
	first := b.startNode(defaultCacheMiB, time.Minute, "", nil)
	nodes := []cacheNode{first, b.startNode(defaultCacheMiB, time.Minute, first.gossip, nil), b.startNode(defaultCacheMiB, time.Minute, first.gossip, nil)}
	admin := func(method, path, body string) string {
		return harness.Request(b.tb, method, "http://"+first.admin+path, body, "Authorization", "Bearer "+cacheToken).Body
	}
	isHit := func(n cacheNode) bool {
		return strings.Contains(harness.Request(b.tb, "GET", "http://"+n.Addr+"/page", "").Header.Get("Cache-Status"), "hit")
	}
	testutil.Eventually(b.tb, "the cluster has three members", func() bool { return strings.Count(admin("GET", "/cluster", ""), `"uptime_s"`) == 3 })
	for range roundsOr(20) {
		for _, n := range nodes {
			testutil.Eventually(b.tb, "the page is stored", func() bool { return isHit(n) })
		}
		start := time.Now()
		admin("POST", "/cache/purge", `{"path": "/page"}`)
		for _, n := range nodes {
			testutil.Eventually(b.tb, "the page is purged", func() bool { return !isHit(n) })
		}
		slowest = max(slowest, benchenv.Milliseconds(time.Since(start)))
	}
	for _, n := range nodes {
		n.Stop()
	}
	return slowest
}

// memory returns the most memory of the process in MiB. With a certificate, it measures the most expensive downloads. It invents URLs for
// 15 units of time before them, and for 5 while they are open.
func (b *cacheBench) memory(cacheMiB int, cert *benchenv.Certificate, unit time.Duration, stall stall) (withURLs, withBodies float64) {
	n := b.startNode(cacheMiB, time.Minute, "", cert)
	defer n.Stop()
	var urls atomic.Int64
	path := func() string { return fmt.Sprintf("/invented/%d?bytes=2000", urls.Add(1)) }
	large, inventURLs := "http://"+n.Addr+"/large?", func(d time.Duration) { b.load(n.Proxy, d, 0, path) }
	if cert != nil {
		large, inventURLs = "https://"+n.Addr+"/large?chunked=true&", func(d time.Duration) { b.loadOverTLS(n.Proxy, 2*d, path) }
	}
	inventURLs(15 * unit)
	withURLs = n.PeakMiB()
	b.downloadAtOnce(large, stall, func() { inventURLs(5 * unit) })
	return withURLs, n.PeakMiB()
}

// loadOverTLS sends as many requests as possible, for bodies of 2,000 bytes.
func (b *cacheBench) loadOverTLS(p *benchenv.Proxy, d time.Duration, path func() string) {
	client, end := newClient(nil), time.Now().Add(d)
	var streams sync.WaitGroup
	for range 16 {
		streams.Go(func() {
			for time.Now().Before(end) {
				if err := get(client, "https://"+p.Addr+path(), 2000); err != nil {
					b.tb.Error(err)
					return
				}
			}
		})
	}
	streams.Wait()
}

// downloadAtOnce loads 1,000 large bodies, whose URLs begin with base. It calls meanwhile when all have begun, and none has ended.
func (b *cacheBench) downloadAtOnce(base string, stall stall, meanwhile func()) {
	var begun, downloads sync.WaitGroup
	mayRead := make(chan struct{})
	defer downloads.Wait()
	defer close(mayRead)
	begun.Add(1000)
	for i := range 1000 {
		client := stall(mayRead)
		client.Transport = parallelClient{client.Transport, fmt.Sprintf("192.0.2.%d", i%250), &begun, mayRead}
		downloads.Go(func() {
			if err := get(client, fmt.Sprintf("%sbytes=%d&file=%d", base, largeBody, i), largeBody); err != nil {
				b.tb.Error(err)
			}
		})
	}
	begun.Wait()
	meanwhile()
}

// stall returns a client that receives only the beginning of a body until mayRead is closed.
type stall func(mayRead <-chan struct{}) *http.Client

// stallStream is a client with a small window for HTTP/2. With a large one, it would hold the whole body.
func stallStream(<-chan struct{}) *http.Client {
	client := newClient(nil)
	client.Transport.(*http.Transport).HTTP2 = &http.HTTP2Config{MaxReceiveBufferPerStream: 64 << 10}
	return client
}

// stallSocket is a client with a large window on a slow link, such as a browser on a phone. Writes of the gateway block.
func stallSocket(mayRead <-chan struct{}) *http.Client {
	return newClient(func(c *net.TCPConn) net.Conn { return &stalledConn{Conn: c, mayRead: mayRead} })
}

type stalledConn struct {
	net.Conn

	mayRead  <-chan struct{}
	received int // bytes
}

// Read implements [net.Conn].
func (c *stalledConn) Read(p []byte) (int, error) {
	if c.received > 100<<10 {
		<-c.mayRead
	}
	n, err := c.Conn.Read(p)
	c.received += n
	return n, err
}

// parallelClient sends one request as a proxy does for a client. A single client would only get a part of the memory.
type parallelClient struct {
	next    http.RoundTripper
	client  string
	begun   *sync.WaitGroup // of all clients
	mayRead <-chan struct{}
}

// RoundTrip implements [http.RoundTripper]. It returns when the client may read the body.
func (p parallelClient) RoundTrip(r *http.Request) (*http.Response, error) {
	r.Header.Set("X-Forwarded-For", p.client)
	resp, err := p.next.RoundTrip(r)
	p.begun.Done()
	<-p.mayRead
	return resp, err
}

// hangingUpstream returns the p99 in milliseconds. The load fails for any response but a 200.
func (b *cacheBench) hangingUpstream() float64 {
	const path = "/page?bytes=1024&seconds=1"
	n := b.startNode(defaultCacheMiB, 2*time.Second, "", nil)
	defer n.Stop()
	harness.Request(b.tb, "GET", "http://"+n.Addr+path, "")
	b.hangs.Store(true)
	time.Sleep(2 * time.Second)                             // the page is stale
	harness.Request(b.tb, "GET", "http://"+n.Addr+path, "") // the first timeout
	return benchenv.Milliseconds(b.load(n.Proxy, 10*duration(), 2000, func() string { return path }).P99)
}
