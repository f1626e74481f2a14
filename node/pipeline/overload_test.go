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

// overloadProtectionTest is a pipeline with overload protection. The behavior of its upstream depends on the last
// segment of the path.
type overloadProtectionTest struct {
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

// newOverloadProtectionTest starts a pipeline. In routes, UPSTREAM stands for the URL of the upstream, and H2C for its
// URL with HTTP/2.
func newOverloadProtectionTest(t *testing.T, routes string) *overloadProtectionTest {
	t.Helper()
	o := &overloadProtectionTest{
		coordinator: &coordinator{},
		t:           t,
		arrived:     make(chan string, 10_000),
		proceed:     make(chan struct{}),
	}
	o.client = &http.Client{Transport: &http.Transport{}}

	o.backend = httptest.NewUnstartedServer(o)
	o.backend.Config.Protocols = new(http.Protocols)
	o.backend.Config.Protocols.SetHTTP1(true)
	o.backend.Config.Protocols.SetUnencryptedHTTP2(true)
	o.backend.Start()
	t.Cleanup(o.backend.Close)

	o.pipeline, o.logs = newTestPipelineWith(t, o.configFile(routes), time.Now, o.coordinator)
	o.upstream = o.pipeline.Snapshot().Routes[0].Upstream.Name()
	o.url = serve(t, o.pipeline)
	t.Cleanup(func() { o.client.CloseIdleConnections() })
	go o.pipeline.options.Overload.Run(t.Context())
	return o
}

func (o *overloadProtectionTest) configFile(routes string) string {
	h2c := strings.Replace(o.backend.URL, "http", "h2c", 1)
	return "routes:" + strings.NewReplacer("UPSTREAM", o.backend.URL, "H2C", h2c, "\t", "  ").Replace(routes)
}

func (o *overloadProtectionTest) ServeHTTP(w http.ResponseWriter, r *http.Request) {
	o.arrived <- r.RequestURI
	_, _ = io.Copy(io.Discard, r.Body)
	flush := http.NewResponseController(w).Flush
	switch name := r.URL.Path[strings.LastIndex(r.URL.Path, "/"):]; name {
	case "/hold", "/flaky":
		select {
		case <-o.proceed:
		case <-r.Context().Done():
			o.aborted.Add(1)
		case <-o.t.Context().Done():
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

// evidence says whether experiments have proven the overload. Only then does wait_ms reject requests.
type evidence bool

const (
	unproven evidence = false
	proven   evidence = true
)

// limitToOne lets one request run at a time.
func (o *overloadProtectionTest) limitToOne(e evidence) {
	o.order.Store(&adaptive.Order{Experiment: 1, Limit: 1, Collect: true, Reject: e == proven})
	o.sendOrder()
}

// occupy sets a limit of one, and gives the permit to a request that finishes when proceed says so.
func (o *overloadProtectionTest) occupy(e evidence) {
	o.limitToOne(e)
	o.get("/hold")
	for <-o.arrived != "/hold" {
		continue
	}
}

func (o *overloadProtectionTest) status() overload.Status {
	return append(o.pipeline.options.Overload.Limited(), overload.Status{})[0]
}

// requestCount is how many requests hold a permit, and how many are queued for one.
type requestCount struct{ running, waiting int }

func (o *overloadProtectionTest) waitFor(want requestCount) {
	o.t.Helper()

	what := fmt.Sprintf("%d requests in flight, %d queued", want.running, want.waiting)
	testutil.Eventually(o.t, what, func() bool {
		s := o.status()
		return s.Running == want.running && s.Waiting == want.waiting
	})
}

// send begins a request. The body of its response is not read. After an error, the status is 0.
func (o *overloadProtectionTest) send(
	ctx context.Context, method, target string, body io.Reader, headers ...string,
) <-chan *http.Response {
	r, _ := http.NewRequestWithContext(ctx, method, o.url+target, body)
	for pair := range slices.Chunk(headers, 2) {
		r.Header.Set(pair[0], pair[1])
	}

	response := make(chan *http.Response, 1)
	go func() {
		resp, err := o.client.Do(r)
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

func (o *overloadProtectionTest) get(target string, headers ...string) <-chan *http.Response {
	return o.send(o.t.Context(), http.MethodGet, target, nil, headers...)
}

func (o *overloadProtectionTest) expect(response <-chan *http.Response, status int) http.Header {
	o.t.Helper()
	resp := <-response
	if resp.StatusCode != status {
		o.t.Fatalf("got status %d, want %d; the log is\n%s", resp.StatusCode, status, o.logs)
	}
	return resp.Header
}

// cohortOfSize returns the cohort that the node reports once this many requests have finished.
func (o *overloadProtectionTest) cohortOfSize(ended float64) adaptive.Cohort {
	o.t.Helper()
	testutil.Eventually(o.t, "the requests are reported", func() bool {
		return o.report.Load() != nil && o.report.Load().Cohort.Ended == ended
	})
	return o.report.Load().Cohort
}

// stalledBody returns a request body that stops after 20 KB, until the test ends.
func (o *overloadProtectionTest) stalledBody() io.Reader {
	rest, w := io.Pipe()
	context.AfterFunc(o.t.Context(), func() { w.CloseWithError(context.Canceled) })
	return io.MultiReader(strings.NewReader(strings.Repeat("\x00", 20_000)), rest)
}

const routeWithOverloadProtection = ` [{path: "/*", upstream: "UPSTREAM", overload: {}}]`

func TestGateOrdersByPriorityAndCaller(t *testing.T) {
	t.Parallel()
	o := newOverloadProtectionTest(t, `
	- {path: "/*", upstream: "UPSTREAM", overload: {fair_by: "header:X-Tenant"}}
	- {path: "/high/*", upstream: "UPSTREAM", overload: {priority: high}}
	- {path: "/low/*", upstream: "UPSTREAM", overload: {priority: low, fair_by: "cookie:session"}}`)

	o.occupy(unproven)
	for i, target := range []string{"/low/hold?a", "/hold?heavy", "/hold?heavy", "/hold?light", "/high/hold?a"} {
		_, tenant, _ := strings.Cut(target, "?")
		o.get(target, "X-Tenant", tenant, "Cookie", "session=secret")
		o.waitFor(requestCount{running: 1, waiting: i + 1})
	}
	if got := fmt.Sprint(o.status().Callers); !strings.HasPrefix(got, "[{header:heavy 0 2} {hash:") {
		t.Errorf("got the callers %s, want the heavy one first, and then a hash for the cookie", got)
	}

	for _, want := range []string{"/high/hold?a", "/hold?heavy", "/hold?light", "/hold?heavy", "/low/hold?a"} {
		o.proceed <- struct{}{}
		if got := <-o.arrived; got != want {
			t.Errorf("got %s, want %s", got, want)
		}
	}
}

func TestGateRejectionIsRefunded(t *testing.T) {
	t.Parallel()
	o := newOverloadProtectionTest(t, `
	- {path: "/*", upstream: "UPSTREAM", breaker: {failures: 1, open_ms: 3600000}}
	- {path: "/once", upstream: "UPSTREAM", overload: {wait_ms: 1}, rate_limit: {quota: 1, per: day}}`)

	o.occupy(proven) // on the route without the key
	for i := range 2 {
		if h := o.expect(o.get("/once"), 503); h.Get("Retry-After") != "1" {
			t.Errorf("got Retry-After %q, want 1", h.Get("Retry-After"))
		}
		testutil.Eventually(t, "the rejection is logged", func() bool {
			return o.logs.Count("overload.wait_ms") == i+1
		})
	}

	o.proceed <- struct{}{}
	o.waitFor(requestCount{running: 0, waiting: 0})
	o.expect(o.get("/once"), 200)

	o.order.Store(&adaptive.Order{})
	testutil.Eventually(t, "the end is logged", func() bool { return o.logs.Count("overload protection ended") == 1 })
	if n := o.logs.Count("overload protection started"); n != 1 {
		t.Errorf("the beginning is logged %d times, want once", n)
	}
}

func TestGateAndCache(t *testing.T) {
	t.Parallel()
	o := newOverloadProtectionTest(t, ` [{path: "/*", upstream: "UPSTREAM", overload: {wait_ms: 1}, cache: {}}]`)
	o.expect(o.get("/fresh"), 200)
	o.expect(o.get("/stale"), 200)

	o.occupy(proven)
	o.expect(o.get("/fresh"), 200)
	o.expect(o.get("/stale"), 200)
	o.expect(o.get("/unknown"), 503)
	if rejected := o.status().Rejected; rejected != 2 || len(o.arrived) > 0 {
		t.Errorf("%d requests were rejected and %d forwarded, want 2 and 0", rejected, len(o.arrived))
	}
}

func TestRetryKeepsItsPermit(t *testing.T) {
	t.Parallel()
	o := newOverloadProtectionTest(t,
		` [{path: "/*", upstream: "UPSTREAM", overload: {}, retry: {attempts: 1, backoff_ms: 1}}]`)

	o.limitToOne(unproven)
	o.get("/flaky")
	<-o.arrived
	o.get("/other")
	o.waitFor(requestCount{running: 1, waiting: 1})
	o.proceed <- struct{}{}
	if got := <-o.arrived; got != "/flaky" {
		t.Errorf("got %s, want the retry", got)
	}
}

func TestBackupDoesNotWaitForThePrimary(t *testing.T) {
	t.Parallel()
	backup := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, _ *http.Request) { w.WriteHeader(202) }))
	defer backup.Close()
	o := newOverloadProtectionTest(t, `
	- {path: "/*", upstreams: [{url: "UPSTREAM"}, {url: "`+backup.URL+`", backup: true}],
	   overload: {}, timeout_ms: 3600000}`)

	o.occupy(unproven)
	waiting := o.get("/a")
	o.waitFor(requestCount{running: 1, waiting: 1})

	if _, err := o.pipeline.options.Backends.Override(o.upstream, "open", time.Hour); err != nil {
		t.Fatal(err)
	}
	o.expect(waiting, 202)
	o.expect(o.get("/b"), 202)
	if s := o.status(); s.Running != 1 || s.Queued != 1 {
		t.Errorf("got %+v, want that only the first request has waited", s)
	}
}

func TestAbandonedRequestKeepsItsPermitUnderALimit(t *testing.T) {
	t.Parallel()
	testutil.RequireDisconnectDetection(t)
	o := newOverloadProtectionTest(t,
		` [{path: "/*", upstream: "UPSTREAM", overload: {}, retry: {attempts: 1, backoff_ms: 1}}]`)
	ctx, leave := context.WithCancel(t.Context())
	o.send(ctx, http.MethodGet, "/hold", nil)
	<-o.arrived
	leave()
	testutil.Eventually(t, "the request without a limit is cancelled", func() bool {
		return o.aborted.Load() == 1 && o.logs.Count(`"status":499`) == 1
	})

	o.useHTTP2() // so the gateway sees the cancellations in order
	o.limitToOne(unproven)
	abandon := func(target string) {
		running, leave := context.WithCancel(t.Context())
		response := o.send(running, http.MethodGet, target, nil)
		<-o.arrived
		leave()
		<-response

		waiting, leave := context.WithCancel(t.Context())
		o.send(waiting, http.MethodGet, "/a", nil)
		o.waitFor(requestCount{running: 1, waiting: 1})
		leave()
		o.waitFor(requestCount{running: 1, waiting: 0})
		o.proceed <- struct{}{}
		o.waitFor(requestCount{running: 0, waiting: 0})
	}

	abandon("/hold")
	if c := o.cohortOfSize(1); c.Lost != 1 {
		t.Errorf("got %+v, want that the response without a client counts as lost", c)
	}

	abandon("/flaky")
	if o.aborted.Load() != 1 || len(o.arrived) > 0 {
		t.Errorf("got %d cancelled and %d further requests, want 1 and no retry", o.aborted.Load(), len(o.arrived))
	}
}

func (o *overloadProtectionTest) useHTTP2() {
	protocols := new(http.Protocols)
	protocols.SetUnencryptedHTTP2(true)
	o.client.CloseIdleConnections()
	o.client = &http.Client{Transport: &http.Transport{Protocols: protocols}}
}

// An upload is queued like any request, so it cannot bypass overload protection.
func TestUploadsWaitButDoNotBlock(t *testing.T) {
	t.Parallel()

	type upload struct {
		routes  string
		isHTTP2 bool
		headers []string // names and values
	}
	f := func(name string, c upload) {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			o := newOverloadProtectionTest(t, c.routes)
			if c.isHTTP2 {
				o.useHTTP2()
			}

			o.occupy(unproven)
			for range 3 {
				o.send(t.Context(), http.MethodPost, "/a/upload", o.stalledBody(), c.headers...)
			}
			o.waitFor(requestCount{running: 1, waiting: 3})

			o.proceed <- struct{}{}
			o.expect(o.get("/a"), 200)
			if cohort := o.cohortOfSize(5); cohort.Samples != 2 {
				t.Errorf("got %v samples, want 2 from the requests without a body", cohort.Samples)
			}

			testutil.Eventually(t, "a fast upload gives a sample", func() bool {
				body := strings.NewReader(strings.Repeat("\x00", 20_000))
				<-o.send(t.Context(), http.MethodPost, "/a/work", body, c.headers...)
				return o.report.Load().Cohort.Samples > 2
			})
		})
	}

	f("HTTP/1.1", upload{routes: routeWithOverloadProtection})
	f("HTTP/2", upload{routes: routeWithOverloadProtection, isHTTP2: true})
	f("gRPC", upload{
		routes:  ` [{path: "/*", upstream: "H2C", overload: {}}]`,
		isHTTP2: true,
		headers: []string{"Content-Type", "application/grpc", "TE", "trailers"},
	})
}

func TestSlowReadersAndStreamsDoNotBlock(t *testing.T) {
	t.Parallel()
	o := newOverloadProtectionTest(t, routeWithOverloadProtection)

	o.limitToOne(unproven)
	o.expect(o.get("/endless?type=video/mp4"), 200)
	o.expect(o.get("/endless?type=text/event-stream"), 200)
	o.expect(o.send(t.Context(), http.MethodPost, "/thinking", nil), 200)
	o.expect(o.get("/socket", "Connection", "Upgrade", "Upgrade", "websocket",
		"Sec-WebSocket-Version", "13", "Sec-WebSocket-Key", "dGhlIHNhbXBsZSBub25jZQ=="), 101)
	if s := o.status(); s.Running != 0 || s.Queued != 0 {
		t.Errorf("got %+v, want that the permits were released with the headers", s)
	}
}

func TestErrorsAreNoSamples(t *testing.T) {
	t.Parallel()
	o := newOverloadProtectionTest(t, routeWithOverloadProtection)

	o.limitToOne(unproven)
	o.expect(o.get("/missing"), 404)
	o.expect(o.get("/a"), 200)
	if c := o.cohortOfSize(2); c.Samples != 1 {
		t.Errorf("got %v samples, want 1", c.Samples)
	}
}

func TestGateSurvivesReloads(t *testing.T) {
	t.Parallel()
	o := newOverloadProtectionTest(t, routeWithOverloadProtection)
	reload := func(routes string) {
		s, err := o.pipeline.Compile(parse(t, o.configFile(routes)))
		if err != nil {
			t.Fatal(err)
		}
		o.pipeline.Use(s)
	}

	o.occupy(unproven)
	reload(` [{path: "/new", upstream: "UPSTREAM", overload: {priority: low}}]`)
	waiting := o.get("/new")
	o.waitFor(requestCount{running: 1, waiting: 1})
	reload(` [{path: "/new", upstream: "UPSTREAM"}]`)
	o.expect(waiting, 200)
}

func TestWaitAtTheGateEnds(t *testing.T) {
	t.Parallel()
	o := newOverloadProtectionTest(t, `
	- {path: "/*", upstream: "UPSTREAM", overload: {}, timeout_ms: 3600000}
	- {path: "/short", upstream: "UPSTREAM", timeout_ms: 1}`)

	o.occupy(unproven)
	o.expect(o.get("/short"), 503)
	waiting := o.get("/a")
	o.waitFor(requestCount{running: 1, waiting: 1})
	o.pipeline.options.Overload.EndWaits(0)
	o.expect(waiting, 503)
}

func TestShadowOnlyReports(t *testing.T) {
	t.Parallel()
	o := newOverloadProtectionTest(t, ` [{path: "/*", upstream: "UPSTREAM", overload: {shadow: true, wait_ms: 1}}]`)
	for range 20 {
		o.expect(o.get("/a"), 200)
		<-o.arrived
	}

	hold := func(n int) {
		for range n {
			o.get("/hold")
			<-o.arrived
		}
	}
	hold(10)
	testutil.Eventually(t, "the alarm is logged", func() bool {
		return o.logs.Count("protection started", `"shadow":true`) == 1
	})

	hold(20)
	if s := o.status(); s.Queued == 0 || s.Rejected > 0 || o.report.Load() != nil {
		t.Errorf("got %+v and the report %v, want requests that would have waited, and no report", s, o.report.Load())
	}
}

type noValues struct{}

func (noValues) Value(reqvalue.Name) string { return "" }

// It is not parallel, because allocations are counted for the whole process.
func TestGateWithoutAlarmAllocatesNothing(t *testing.T) {
	p, _ := newTestPipeline(t, `routes: [{path: "/*", upstream: "http://127.0.0.1:1", overload: {}}]`)
	route := p.Snapshot().Routes[0]
	permit := new(overload.Permit)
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
	o := newOverloadProtectionTest(t, `
	- {path: "/*", upstream: "UPSTREAM", overload: {}}
	- {path: "/off/*", upstream: "UPSTREAM", overload: off}
	- {path: "/other/*", upstream: "UPSTREAM"}`)

	o.occupy(unproven)
	o.expect(o.get("/off/a"), 200)
	waiting := o.get("/other/a")
	testutil.Eventually(t, "the wait is logged", func() bool {
		return o.logs.Count("requests wait for overload protection") == 1
	})
	o.proceed <- struct{}{}
	o.expect(waiting, 200)
}
