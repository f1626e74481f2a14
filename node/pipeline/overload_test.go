package pipeline

import (
	"context"
	"encoding/json"
	"fmt"
	"io"
	"net/http"
	"net/http/httptest"
	"net/netip"
	"slices"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"github.com/go-api-gateway-pro/gateway/internal/reqvalue"
	"github.com/go-api-gateway-pro/gateway/node/pipeline/overload"
	adaptive "github.com/go-api-gateway-pro/gateway/proxy/overload"
	"github.com/go-api-gateway-pro/gateway/tests/harness/testutil"
)

// coordinator is another member that runs the tuner. It answers each report with the order that the test has chosen.
type coordinator struct {
	handler  func([]byte) error
	upstream string
	order    atomic.Pointer[adaptive.Order]
	report   atomic.Pointer[adaptive.Report] // the latest
}

func (*coordinator) Name() string    { return "node" }
func (*coordinator) Names() []string { return []string{"coordinator"} }

func (c *coordinator) Handle(_ string, handler func([]byte) error) func([]byte) {
	c.handler = handler
	return nil
}

func (c *coordinator) Send(_ []string, _ string, data []byte) {
	var m adaptive.Message
	_ = json.Unmarshal(data, &m)
	c.report.Store(m.Report)
	go c.sendOrder()
}

func (c *coordinator) sendOrder() {
	data, _ := json.Marshal(map[string]any{"upstream": c.upstream, "order": c.order.Load()})
	_ = c.handler(data)
}

// gated is a pipeline in front of an upstream whose behavior depends on the last segment of the path.
type gated struct {
	*coordinator

	t        *testing.T
	pipeline *Pipeline
	logs     *testutil.Buffer
	url      string
	backend  *httptest.Server
	client   *http.Client
	arrived  chan string   // the target of each request to the upstream
	proceed  chan struct{} // lets one request to /hold or /flaky get its response
	aborted  atomic.Int64  // requests to /hold that the gateway has cancelled
}

// newGated starts a pipeline. In routes, UPSTREAM stands for the URL of the upstream, and H2C for the one with HTTP/2.
func newGated(t *testing.T, routes string) *gated {
	t.Helper()
	g := &gated{coordinator: &coordinator{}, t: t, arrived: make(chan string, 10_000), proceed: make(chan struct{})}
	g.client = &http.Client{Transport: &http.Transport{}}
	g.backend = httptest.NewUnstartedServer(g)
	g.backend.Config.Protocols = new(http.Protocols)
	g.backend.Config.Protocols.SetHTTP1(true)
	g.backend.Config.Protocols.SetUnencryptedHTTP2(true)
	g.backend.Start()
	t.Cleanup(g.backend.Close)
	g.pipeline, g.logs = newTestPipelineWith(t, g.configFile(routes), time.Now, g.coordinator)
	g.upstream, g.url = g.pipeline.Snapshot().Routes[0].Upstream.Name(), serve(t, g.pipeline)
	t.Cleanup(func() { g.client.CloseIdleConnections() })
	go g.pipeline.options.Overload.Run(t.Context())
	return g
}

func (g *gated) configFile(routes string) string {
	h2c := strings.Replace(g.backend.URL, "http", "h2c", 1)
	return "routes:" + strings.NewReplacer("UPSTREAM", g.backend.URL, "H2C", h2c, "\t", "  ").Replace(routes)
}

func (g *gated) ServeHTTP(w http.ResponseWriter, r *http.Request) {
	g.arrived <- r.RequestURI
	_, _ = io.Copy(io.Discard, r.Body)
	flush := http.NewResponseController(w).Flush
	switch name := r.URL.Path[strings.LastIndex(r.URL.Path, "/"):]; name {
	case "/hold", "/flaky":
		select {
		case <-g.proceed:
		case <-r.Context().Done():
			g.aborted.Add(1)
		case <-g.t.Context().Done():
		}
		if name == "/flaky" {
			w.WriteHeader(http.StatusServiceUnavailable)
		}
	case "/work":
		time.Sleep(50 * time.Millisecond)
	case "/missing":
		w.WriteHeader(http.StatusNotFound)
	case "/fresh":
		w.Header().Set("Cache-Control", "max-age=3600")
	case "/stale":
		w.Header().Set("Cache-Control", "max-age=0, stale-if-error=3600")
		w.Header().Set("ETag", `"1"`)
	case "/endless":
		w.Header().Set("Content-Type", r.URL.Query().Get("type"))
		for part := make([]byte, 1<<16); flush() == nil && r.Context().Err() == nil; {
			_, _ = w.Write(part)
		}
	case "/thinking":
		w.Header().Set("Content-Type", "text/event-stream")
		_ = flush()
		<-r.Context().Done()
	case "/socket":
		conn, _, _ := http.NewResponseController(w).Hijack()
		defer conn.Close()
		_, _ = io.WriteString(conn, "HTTP/1.1 101 Switching Protocols\r\nConnection: Upgrade\r\nUpgrade: websocket\r\n"+
			"Sec-WebSocket-Accept: s3pPLMBiTxaQ9kYGzzhZRbK+xOo=\r\n\r\n")
		_, _ = io.Copy(io.Discard, conn)
	}
}

// limitToOne lets one request run at a time. reject says whether the overload is proven.
func (g *gated) limitToOne(reject bool) {
	g.order.Store(&adaptive.Order{Experiment: 1, Limit: 1, Collect: true, Reject: reject})
	g.sendOrder()
}

// occupy sets a limit of one, and gives the permit to a request that ends when proceed says so.
func (g *gated) occupy(reject bool) {
	g.limitToOne(reject)
	g.get("/hold")
	for <-g.arrived != "/hold" {
		continue
	}
}

func (g *gated) status() overload.Status {
	return append(g.pipeline.options.Overload.Limited(), overload.Status{})[0]
}

func (g *gated) waitFor(running, waiting int) {
	g.t.Helper()
	testutil.Eventually(g.t, fmt.Sprintf("%d requests in flight, %d queued", running, waiting), func() bool {
		s := g.status()
		return s.Running == running && s.Waiting == waiting
	})
}

// send begins a request. The body of its response is not read. After an error, the status is 0.
func (g *gated) send(ctx context.Context, method, target string, body io.Reader, headers ...string) <-chan *http.Response {
	r, _ := http.NewRequestWithContext(ctx, method, g.url+target, body)
	for pair := range slices.Chunk(headers, 2) {
		r.Header.Set(pair[0], pair[1])
	}
	response := make(chan *http.Response, 1)
	go func() {
		resp, err := g.client.Do(r)
		if err != nil {
			response <- &http.Response{Body: http.NoBody}
			return
		}
		response <- resp
		<-ctx.Done()
		resp.Body.Close()
	}()
	return response
}

func (g *gated) get(target string, headers ...string) <-chan *http.Response {
	return g.send(g.t.Context(), http.MethodGet, target, nil, headers...)
}

func (g *gated) expect(response <-chan *http.Response, status int) http.Header {
	g.t.Helper()
	resp := <-response
	if resp.StatusCode != status {
		g.t.Fatalf("got status %d, want %d; the log is\n%s", resp.StatusCode, status, g.logs)
	}
	return resp.Header
}

// cohort returns what the gate reports once this many requests have ended.
func (g *gated) cohort(ended float64) adaptive.Cohort {
	g.t.Helper()
	testutil.Eventually(g.t, "the requests are reported", func() bool {
		return g.report.Load() != nil && g.report.Load().Cohort.Ended == ended
	})
	return g.report.Load().Cohort
}

// stalledBody returns a request body that stops after 20 KB, until the test ends.
func (g *gated) stalledBody() io.Reader {
	rest, w := io.Pipe()
	context.AfterFunc(g.t.Context(), func() { w.CloseWithError(context.Canceled) })
	return io.MultiReader(strings.NewReader(strings.Repeat("\x00", 20_000)), rest)
}

const protectedRoute = ` [{path: "/*", upstream: "UPSTREAM", overload: {}}]`

func TestGateOrdersByPriorityAndCaller(t *testing.T) {
	t.Parallel()
	g := newGated(t, `
	- {path: "/*", upstream: "UPSTREAM", overload: {fair_by: "header:X-Tenant"}}
	- {path: "/high/*", upstream: "UPSTREAM", overload: {priority: high}}
	- {path: "/low/*", upstream: "UPSTREAM", overload: {priority: low, fair_by: "cookie:session"}}`)
	g.occupy(false)
	for i, target := range []string{"/low/hold?a", "/hold?heavy", "/hold?heavy", "/hold?light", "/high/hold?a"} {
		_, tenant, _ := strings.Cut(target, "?")
		g.get(target, "X-Tenant", tenant, "Cookie", "session=secret")
		g.waitFor(1, i+1)
	}
	if got := fmt.Sprint(g.status().Callers); !strings.HasPrefix(got, "[{header:heavy 0 2} {hash:") {
		t.Errorf("got the callers %s, want the heavy one first, and then a hash for the cookie", got)
	}
	for _, want := range []string{"/high/hold?a", "/hold?heavy", "/hold?light", "/hold?heavy", "/low/hold?a"} {
		g.proceed <- struct{}{}
		if got := <-g.arrived; got != want {
			t.Errorf("got %s, want %s", got, want)
		}
	}
}

func TestGateRejectionIsRefunded(t *testing.T) {
	t.Parallel()
	g := newGated(t, `
	- {path: "/*", upstream: "UPSTREAM", breaker: {failures: 1, open_ms: 3600000}}
	- {path: "/once", upstream: "UPSTREAM", overload: {wait_ms: 1}, rate_limit: {quota: 1, per: day}}`)
	g.occupy(true) // on the route without the key
	for i := range 2 {
		if h := g.expect(g.get("/once"), 503); h.Get("Retry-After") != "1" {
			t.Errorf("got Retry-After %q, want 1", h.Get("Retry-After"))
		}
		testutil.Eventually(t, "the rejection is logged", func() bool { return g.logs.Count("overload.wait_ms") == i+1 })
	}
	g.proceed <- struct{}{}
	g.waitFor(0, 0)
	g.expect(g.get("/once"), 200)
	g.order.Store(&adaptive.Order{})
	testutil.Eventually(t, "the end is logged", func() bool { return g.logs.Count("overload protection ended") == 1 })
	if n := g.logs.Count("overload protection started"); n != 1 {
		t.Errorf("the beginning is logged %d times, want once", n)
	}
}

func TestGateAndCache(t *testing.T) {
	t.Parallel()
	g := newGated(t, ` [{path: "/*", upstream: "UPSTREAM", overload: {wait_ms: 1}, cache: {}}]`)
	g.expect(g.get("/fresh"), 200)
	g.expect(g.get("/stale"), 200)
	g.occupy(true)
	g.expect(g.get("/fresh"), 200)
	g.expect(g.get("/stale"), 200)
	g.expect(g.get("/unknown"), 503)
	if rejected := g.status().Rejected; rejected != 2 || len(g.arrived) > 0 {
		t.Errorf("%d requests were rejected and %d forwarded, want 2 and 0", rejected, len(g.arrived))
	}
}

func TestRetryKeepsItsPermit(t *testing.T) {
	t.Parallel()
	g := newGated(t, ` [{path: "/*", upstream: "UPSTREAM", overload: {}, retry: {attempts: 1, backoff_ms: 1}}]`)
	g.limitToOne(false)
	g.get("/flaky")
	<-g.arrived
	g.get("/other")
	g.waitFor(1, 1)
	g.proceed <- struct{}{}
	if got := <-g.arrived; got != "/flaky" {
		t.Errorf("got %s, want the retry", got)
	}
}

func TestBackupDoesNotWaitForThePrimary(t *testing.T) {
	t.Parallel()
	backup := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, _ *http.Request) { w.WriteHeader(202) }))
	defer backup.Close()
	g := newGated(t, `
	- {path: "/*", upstreams: [{url: "UPSTREAM"}, {url: "`+backup.URL+`", backup: true}], overload: {}, timeout_ms: 3600000}`)
	g.occupy(false)
	waiting := g.get("/a")
	g.waitFor(1, 1)
	if _, err := g.pipeline.options.Backends.Override(g.upstream, "open", time.Hour); err != nil {
		t.Fatal(err)
	}
	g.expect(waiting, 202)
	g.expect(g.get("/b"), 202)
	if s := g.status(); s.Running != 1 || s.Queued != 1 {
		t.Errorf("got %+v, want that only the first request has waited", s)
	}
}

func TestAbandonedRequestKeepsItsPermitUnderALimit(t *testing.T) {
	t.Parallel()
	g := newGated(t, ` [{path: "/*", upstream: "UPSTREAM", overload: {}, retry: {attempts: 1, backoff_ms: 1}}]`)
	ctx, leave := context.WithCancel(t.Context())
	g.send(ctx, http.MethodGet, "/hold", nil)
	<-g.arrived
	leave()
	testutil.Eventually(t, "the request without a limit is cancelled", func() bool {
		return g.aborted.Load() == 1 && g.logs.Count(`"status":499`) == 1
	})

	g.useHTTP2() // so the gateway sees the cancellations in order
	g.limitToOne(false)
	abandon := func(target string) {
		running, leave := context.WithCancel(t.Context())
		response := g.send(running, http.MethodGet, target, nil)
		<-g.arrived
		leave()
		<-response
		waiting, leave := context.WithCancel(t.Context())
		g.send(waiting, http.MethodGet, "/a", nil)
		g.waitFor(1, 1)
		leave()
		g.waitFor(1, 0)
		g.proceed <- struct{}{}
		g.waitFor(0, 0)
	}
	abandon("/hold")
	if c := g.cohort(1); c.Lost != 1 {
		t.Errorf("got %+v, want that the response without a client counts as lost", c)
	}
	abandon("/flaky")
	if g.aborted.Load() != 1 || len(g.arrived) > 0 {
		t.Errorf("got %d cancelled and %d further requests, want 1 and no retry", g.aborted.Load(), len(g.arrived))
	}
}

func (g *gated) useHTTP2() {
	protocols := new(http.Protocols)
	protocols.SetUnencryptedHTTP2(true)
	g.client.CloseIdleConnections()
	g.client = &http.Client{Transport: &http.Transport{Protocols: protocols}}
}

// An upload is queued like any request, so it cannot bypass the gate.
func TestUploadsWaitButDoNotBlock(t *testing.T) {
	t.Parallel()
	f := func(name, routes string, isHTTP2 bool, headers ...string) {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			g := newGated(t, routes)
			if isHTTP2 {
				g.useHTTP2()
			}
			g.occupy(false)
			for range 3 {
				g.send(t.Context(), http.MethodPost, "/a/upload", g.stalledBody(), headers...)
			}
			g.waitFor(1, 3)
			g.proceed <- struct{}{}
			g.expect(g.get("/a"), 200)
			if c := g.cohort(5); c.Samples != 2 {
				t.Errorf("got %v samples, want 2 from the requests without a body", c.Samples)
			}
			testutil.Eventually(t, "a fast upload gives a sample", func() bool {
				<-g.send(t.Context(), http.MethodPost, "/a/work", strings.NewReader(strings.Repeat("\x00", 20_000)), headers...)
				return g.report.Load().Cohort.Samples > 2
			})
		})
	}
	f("HTTP/1.1", protectedRoute, false)
	f("HTTP/2", protectedRoute, true)
	f("gRPC", ` [{path: "/*", upstream: "H2C", overload: {}}]`, true, "Content-Type", "application/grpc", "TE", "trailers")
}

func TestSlowReadersAndStreamsDoNotBlock(t *testing.T) {
	t.Parallel()
	g := newGated(t, protectedRoute)
	g.limitToOne(false)
	g.expect(g.get("/endless?type=video/mp4"), 200)
	g.expect(g.get("/endless?type=text/event-stream"), 200)
	g.expect(g.send(t.Context(), http.MethodPost, "/thinking", nil), 200)
	g.expect(g.get("/socket", "Connection", "Upgrade", "Upgrade", "websocket",
		"Sec-WebSocket-Version", "13", "Sec-WebSocket-Key", "dGhlIHNhbXBsZSBub25jZQ=="), 101)
	if s := g.status(); s.Running != 0 || s.Queued != 0 {
		t.Errorf("got %+v, want that the permits were released with the headers", s)
	}
}

func TestErrorsAreNoSamples(t *testing.T) {
	t.Parallel()
	g := newGated(t, protectedRoute)
	g.limitToOne(false)
	g.expect(g.get("/missing"), 404)
	g.expect(g.get("/a"), 200)
	if c := g.cohort(2); c.Samples != 1 {
		t.Errorf("got %v samples, want 1", c.Samples)
	}
}

func TestGateSurvivesReloads(t *testing.T) {
	t.Parallel()
	g := newGated(t, protectedRoute)
	reload := func(routes string) {
		s, err := g.pipeline.Compile(parse(t, g.configFile(routes)))
		if err != nil {
			t.Fatal(err)
		}
		g.pipeline.Use(s)
	}
	g.occupy(false)
	reload(` [{path: "/new", upstream: "UPSTREAM", overload: {priority: low}}]`)
	waiting := g.get("/new")
	g.waitFor(1, 1)
	reload(` [{path: "/new", upstream: "UPSTREAM"}]`)
	g.expect(waiting, 200)
}

func TestWaitAtTheGateEnds(t *testing.T) {
	t.Parallel()
	g := newGated(t, `
	- {path: "/*", upstream: "UPSTREAM", overload: {}, timeout_ms: 3600000}
	- {path: "/short", upstream: "UPSTREAM", timeout_ms: 1}`)
	g.occupy(false)
	g.expect(g.get("/short"), 503)
	waiting := g.get("/a")
	g.waitFor(1, 1)
	g.pipeline.options.Overload.EndWaits(0)
	g.expect(waiting, 503)
}

func TestShadowOnlyReports(t *testing.T) {
	t.Parallel()
	g := newGated(t, ` [{path: "/*", upstream: "UPSTREAM", overload: {shadow: true, wait_ms: 1}}]`)
	for range 20 {
		g.expect(g.get("/a"), 200)
		<-g.arrived
	}
	hold := func(n int) {
		for range n {
			g.get("/hold")
			<-g.arrived
		}
	}
	hold(10)
	testutil.Eventually(t, "the alarm is logged", func() bool { return g.logs.Count("protection started", `"shadow":true`) == 1 })
	hold(20)
	if s := g.status(); s.Queued == 0 || s.Rejected > 0 || g.report.Load() != nil {
		t.Errorf("got %+v and the report %v, want requests that would have waited, and no report", s, g.report.Load())
	}
}

type noValues struct{}

func (noValues) Value(reqvalue.Name) string { return "" }

// It is not parallel, because allocations are counted for the whole process.
func TestGateWithoutAlarmAllocatesNothing(t *testing.T) {
	p, _ := newTestPipeline(t, `routes: [{path: "/*", upstream: "http://127.0.0.1:1", overload: {}}]`)
	route, permit := p.Snapshot().Routes[0], new(overload.Permit)
	testutil.Eventually(t, "the address is known", func() bool { return !route.Upstream.ArePrimariesDown() })
	allocations := testing.AllocsPerRun(100, func() {
		permit.Begin(route.Overload, noValues{}, netip.IPv6Loopback())
		_ = permit.Acquire(nil)
		permit.Release()
	})
	if allocations > 0 {
		t.Errorf("got %v allocations, want none", allocations)
	}
}

func TestOverloadOffBypassesTheGate(t *testing.T) {
	t.Parallel()
	g := newGated(t, `
	- {path: "/*", upstream: "UPSTREAM", overload: {}}
	- {path: "/off/*", upstream: "UPSTREAM", overload: off}
	- {path: "/other/*", upstream: "UPSTREAM"}`)
	g.occupy(false)
	g.expect(g.get("/off/a"), 200)
	waiting := g.get("/other/a")
	testutil.Eventually(t, "the wait is logged", func() bool { return g.logs.Count("requests wait for overload protection") == 1 })
	g.proceed <- struct{}{}
	g.expect(waiting, 200)
}
