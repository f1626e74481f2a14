//go:build linux

package main

import (
	"cmp"
	"fmt"
	"net"
	"net/http"
	"net/http/httptest"
	"os"
	"strconv"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/go-api-gateway-pro/gateway/tests/harness"
	"github.com/go-api-gateway-pro/gateway/tests/harness/testutil"
	"github.com/go-api-gateway-pro/gateway/tests/system/bench/benchenv"
	"github.com/go-api-gateway-pro/gateway/tests/system/bench/results"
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

func newCacheBench(tb testing.TB, env *benchenv.Env) *cacheBench {
	b := &cacheBench{tb: tb, zeros: make([]byte, largeBody)}
	upstream := httptest.NewServer(b)
	tb.Cleanup(upstream.Close)
	b.env = env.WithUpstream(upstream.Listener.Addr().String())
	return b
}

// measureCache prints a table of what cannot be compared with other proxies.
func measureCache(tb testing.TB, env *benchenv.Env) {
	b := newCacheBench(tb, env)
	run := results.Begin(tb, "", "go run -C tests/system ./bench/proxies -cache")

	report := &results.Report{Progress: os.Stdout}
	report.AddParagraph("%s", run.Conditions)
	report.BeginTable("", "measured")
	row := func(name string, value float64) { report.AddRow(name, results.Number(value)) }

	row("slowest of 20 purges on three nodes, ms", b.purge())
	for _, mib := range []int{64, defaultCacheMiB} {
		withURLs, withBodies := b.memory(mib, nil, duration(), stallStream)
		row(fmt.Sprintf("peak memory with a full cache of %d MiB, MiB", mib), withURLs)
		row("… and 1,000 concurrent large downloads", withBodies)
	}
	_, overHTTP2 := b.memory(defaultCacheMiB, env.Certificate(), duration(), stallSocket)
	row("… over HTTP/2 with TLS, without Content-Length", overHTTP2)
	row("p99 while the upstream hangs, after the first timeout, ms", b.hangingUpstream())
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

// config returns the configuration of a node whose route has a cache and a timeout. cert can be nil.
func (b *cacheBench) config(cacheMiB int, timeout time.Duration, cert *benchenv.Certificate) harness.Config {
	const server = "max_cache_bytes: %d, write_timeout_ms: 60000, trusted_proxies: [127.0.0.1]%s"
	const sections = `
log: {access: "off"}
routes:
  - path: "/*"
    upstream: "http://%s"
    timeout_ms: %d
    connections: {max: 2048}
    cache: {stale_if_error_s: 3600}
`
	return harness.Config{
		Server:   fmt.Sprintf(server, cacheMiB<<20, tlsSetting(cert)),
		Token:    cacheToken,
		Bind:     "127.0.0.1:0",
		Sections: fmt.Sprintf(sections, b.env.Upstream, timeout.Milliseconds()),
	}
}

// load sends rate requests per second; 0: as many as possible.
func (b *cacheBench) load(p *benchenv.Proxy, d time.Duration, rate float64, path func() string) benchenv.Latency {
	request := func(int) []byte { return []byte("GET " + path() + " HTTP/1.1\r\nHost: " + p.Addr + "\r\n\r\n") }
	return benchenv.Load{Addrs: []string{p.Addr}, Rate: rate, Duration: d, Request: request}.Run(b.tb)
}

// hitScenarios compares cache hits with nginx's proxy_cache.
func (b *cacheBench) hitScenarios() []scenario {
	proxies := startIfInstalled(b.env, nameNginx, func(addr string) []string {
		return b.env.Nginx(addr, "proxy_cache pages; "+benchenv.NginxForwards,
			"proxy_cache_path pages keys_zone=pages:1m;")
	})
	gateway := b.env.StartGateway("", b.config(defaultCacheMiB, time.Minute, nil))
	proxies = append(proxies, proxy{name: nameBare, Proxy: gateway})
	hit := func(kib int) scenario {
		path := fmt.Sprint("/page?bytes=", kib<<10)
		name := fmt.Sprintf("cache hit, %d KiB", kib)
		return scenario{name, []string{cpuPerRequest}, proxies, 5, func(p proxy) []float64 {
			harness.Request(b.tb, "GET", "http://"+p.Addr+path, "") // fills the cache
			var hits int
			used := p.cpuDuring(func() {
				hits = b.load(p.Proxy, duration(), 0, func() string { return path }).Requests
			})
			return []float64{float64(used.Microseconds()) / float64(hits)}
		}}
	}
	return []scenario{hit(1), hit(16)}
}

// purge returns the longest time in milliseconds until a response was purged from all nodes.
func (b *cacheBench) purge() (slowest float64) {
	cluster := b.env.StartCluster(3, "", b.config(defaultCacheMiB, time.Minute, nil))
	defer cluster.Kill()

	isHit := func(n *harness.Node) bool {
		return strings.Contains(n.Get("/page").Header.Get("Cache-Status"), "hit")
	}
	for range roundsOr(20) {
		for _, n := range cluster.Nodes {
			testutil.Eventually(b.tb, "the response is stored", func() bool { return isHit(n) })
		}

		start := time.Now()
		cluster.Nodes[0].AdminRequest("POST", "/cache/purge", `{"path": "/page"}`)
		for _, n := range cluster.Nodes {
			testutil.Eventually(b.tb, "the response is purged", func() bool { return !isHit(n) })
		}
		slowest = max(slowest, benchenv.Milliseconds(time.Since(start)))
	}
	return slowest
}

// memory returns the peak memory of the process in MiB. With a certificate, it measures the most expensive downloads.
// It requests unique URLs for 15 units of time before them, and for 5 while they are open.
func (b *cacheBench) memory(
	cacheMiB int, cert *benchenv.Certificate, unit time.Duration, stall stall,
) (withURLs, withBodies float64) {
	n := b.env.StartGateway("", b.config(cacheMiB, time.Minute, cert))
	defer n.Kill()
	var urls atomic.Int64
	path := func() string { return fmt.Sprintf("/invented/%d?bytes=2000", urls.Add(1)) }
	large := "http://" + n.Addr + "/large?"
	inventURLs := func(d time.Duration) { b.load(n, d, 0, path) }
	if cert != nil {
		large = "https://" + n.Addr + "/large?chunked=true&"
		inventURLs = func(d time.Duration) { b.loadOverTLS(n, 2*d, path) }
	}
	inventURLs(15 * unit)
	withURLs = n.PeakMiB()
	b.downloadAtOnce(large, stall, func() { inventURLs(5 * unit) })
	return withURLs, n.PeakMiB()
}

// loadOverTLS sends as many requests as possible, for bodies of 2,000 bytes.
func (b *cacheBench) loadOverTLS(p *benchenv.Proxy, d time.Duration, path func() string) {
	client := newClient(nil)
	end := time.Now().Add(d)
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

// downloadAtOnce loads 1,000 large bodies, whose URLs begin with base. It calls meanwhile when all have begun, and none
// has ended.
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

// stallSocket is a client with a large window on a slow link, such as a browser on a phone. Writes of the gateway
// block.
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
	n := b.env.StartGateway("", b.config(defaultCacheMiB, 2*time.Second, nil))
	defer n.Kill()
	n.Node.Get(path)
	b.hangs.Store(true)
	time.Sleep(2 * time.Second) // the response is stale
	n.Node.Get(path)            // the first timeout
	return benchenv.Milliseconds(b.load(n, 10*duration(), 2000, func() string { return path }).P99)
}
