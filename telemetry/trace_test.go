package telemetry

import (
	"bytes"
	"compress/gzip"
	"context"
	"fmt"
	"io"
	"net/http"
	"net/http/httptest"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/google/go-cmp/cmp"
	"github.com/prometheus/client_golang/prometheus"
	"github.com/rs/zerolog"
	"go.opentelemetry.io/otel/attribute"
	"go.opentelemetry.io/otel/codes"
	"go.opentelemetry.io/otel/trace"
	collectorpb "go.opentelemetry.io/proto/otlp/collector/trace/v1"
	commonpb "go.opentelemetry.io/proto/otlp/common/v1"
	tracepb "go.opentelemetry.io/proto/otlp/trace/v1"
	"google.golang.org/protobuf/proto"

	"github.com/go-api-gateway-pro/gateway/tests/harness/testutil"
)

const (
	testTrace         = "0af7651916cd43dd8448eb211c80319c"
	testParent        = "00-" + testTrace + "-b7ad6b7169203331-01"
	testParentDropped = "00-" + testTrace + "-b7ad6b7169203331-00"
)

// headers has the names in lower case.
type headers map[string]string

func (h headers) Peek(name string) []byte { return []byte(h[strings.ToLower(name)]) }

// collector stores the spans that it receives.
type collector struct {
	*httptest.Server

	mu       sync.Mutex
	requests []*collectorpb.ExportTraceServiceRequest
	headers  http.Header
	path     string
}

func newCollector(tb testing.TB) *collector {
	c := &collector{}
	c.Server = httptest.NewServer(http.HandlerFunc(c.receive))
	tb.Cleanup(c.Close)
	return c
}

func (c *collector) receive(w http.ResponseWriter, r *http.Request) {
	c.mu.Lock()
	defer c.mu.Unlock()
	reader := r.Body
	if r.Header.Get("Content-Encoding") == "gzip" {
		reader, _ = gzip.NewReader(r.Body)
	}
	body, _ := io.ReadAll(reader)
	var request collectorpb.ExportTraceServiceRequest
	if err := proto.Unmarshal(body, &request); err != nil {
		http.Error(w, err.Error(), http.StatusBadRequest)
		return
	}
	c.headers = r.Header
	c.path = r.URL.Path
	c.requests = append(c.requests, &request)
}

func (c *collector) spans() []*tracepb.Span {
	c.mu.Lock()
	defer c.mu.Unlock()
	var spans []*tracepb.Span
	for _, request := range c.requests {
		for _, resource := range request.GetResourceSpans() {
			for _, scope := range resource.GetScopeSpans() {
				spans = append(spans, scope.GetSpans()...)
			}
		}
	}
	return spans
}

func newTestTracing(tb testing.TB, endpoint string, share float64) testTracing {
	tb.Helper()
	return newLoggedTracing(tb, endpoint, share, zerolog.Nop())
}

func newLoggedTracing(tb testing.TB, endpoint string, share float64, log zerolog.Logger) testTracing {
	tb.Helper()
	c := TraceConfig{Endpoint: endpoint, ServiceName: "test-gateway", SampleRatio: &share}
	traces := NewTraces(Service{Instance: "node-1", Version: "v1"}, log, prometheus.NewRegistry())
	tb.Cleanup(func() { _ = traces.Close(context.Background()) })
	return configure(tb, traces, c)
}

// testTracing is the traces of a node with one of its configurations.
type testTracing struct {
	*Traces
	*Tracing
}

// configure does what a node does when it loads a configuration.
func configure(tb testing.TB, traces *Traces, c TraceConfig) testTracing {
	tb.Helper()
	tracing, err := traces.Compile(c)
	if err != nil {
		tb.Fatal(err)
	}
	traces.Use(tracing)
	return testTracing{traces, tracing}
}

// attributes renders a span's attributes as key=value.
func attributes(list []*commonpb.KeyValue) map[string]string {
	got := map[string]string{}
	for _, kv := range list {
		switch v := kv.GetValue().GetValue().(type) {
		case *commonpb.AnyValue_StringValue:
			got[kv.GetKey()] = v.StringValue
		case *commonpb.AnyValue_IntValue:
			got[kv.GetKey()] = fmt.Sprint(v.IntValue)
		case *commonpb.AnyValue_BoolValue:
			got[kv.GetKey()] = fmt.Sprint(v.BoolValue)
		default:
			got[kv.GetKey()] = fmt.Sprint(kv.GetValue())
		}
	}
	return got
}

func TestTracingExports(t *testing.T) {
	t.Parallel()
	c := newCollector(t)
	tracing := newTestTracing(t, c.URL, 1)

	span := tracing.Start(headers{"traceparent": testParent, "tracestate": "vendor=1"}, true)
	_, child := tracing.Tracer().Start(span.Context(), "upstream", trace.WithSpanKind(trace.SpanKindClient))
	child.AddEvent("retry", trace.WithAttributes(attribute.Bool("first", true)))
	child.End()
	span.End(SpanEnd{
		Method:    "GET",
		Route:     "/users/{id}",
		Path:      "/users/7",
		Scheme:    "http",
		Client:    "1.2.3.4",
		UserAgent: "curl/8",
		Status:    502,
		Host:      "api.example:8080",
		ErrorCode: "upstream_connect",
	})
	if err := tracing.Close(t.Context()); err != nil {
		t.Fatal(err)
	}

	if c.path != "/v1/traces" || c.headers.Get("Content-Type") != "application/x-protobuf" {
		t.Errorf("posted to %s as %s", c.path, c.headers.Get("Content-Type"))
	}
	spans := c.spans()
	if len(spans) != 2 {
		t.Fatalf("%d spans", len(spans))
	}
	up := spans[0]
	server := spans[1]

	if server.GetName() != "GET /users/{id}" || server.GetKind() != tracepb.Span_SPAN_KIND_SERVER {
		t.Errorf("got %q, %s", server.GetName(), server.GetKind())
	}
	want := map[string]string{
		"http.request.method":       "GET",
		"http.route":                "/users/{id}",
		"url.path":                  "/users/7",
		"url.scheme":                "http",
		"client.address":            "1.2.3.4",
		"user_agent.original":       "curl/8",
		"http.response.status_code": "502",
		"server.address":            "api.example",
		"server.port":               "8080",
		"error.type":                "upstream_connect",
		"gateway.error_code":        "upstream_connect",
	}
	if diff := cmp.Diff(want, attributes(server.GetAttributes())); diff != "" {
		t.Error(diff)
	}
	if server.GetStatus().GetCode() != tracepb.Status_STATUS_CODE_ERROR {
		t.Errorf("status %s", server.GetStatus())
	}

	got := fmt.Sprintf("%x-%x %s", server.GetTraceId(), server.GetParentSpanId(), server.GetTraceState())
	if got != testTrace+"-b7ad6b7169203331 vendor=1" {
		t.Errorf("got %s", got)
	}
	if server.GetFlags() != 0x301 || up.GetFlags() != 0x101 {
		t.Errorf("flags %x and %x", server.GetFlags(), up.GetFlags())
	}
	if !bytes.Equal(up.GetParentSpanId(), server.GetSpanId()) || up.GetKind() != tracepb.Span_SPAN_KIND_CLIENT {
		t.Errorf("the child is %s", up)
	}
	if len(up.GetEvents()) != 1 || attributes(up.GetEvents()[0].GetAttributes())["first"] != "true" {
		t.Errorf("events %s", up.GetEvents())
	}

	if server.GetStartTimeUnixNano() == 0 || server.GetEndTimeUnixNano() < server.GetStartTimeUnixNano() {
		t.Errorf("from %d to %d", server.GetStartTimeUnixNano(), server.GetEndTimeUnixNano())
	}

	resource := attributes(c.requests[0].GetResourceSpans()[0].GetResource().GetAttributes())
	if resource["service.name"] != "test-gateway" ||
		resource["service.instance.id"] != "node-1" ||
		resource["service.version"] != "v1" {
		t.Errorf("resource %v", resource)
	}
}

func TestSpanEnd(t *testing.T) {
	t.Parallel()
	type testCase struct {
		end           SpanEnd
		wantName      string
		wantErrorType string
		wantStatus    codes.Code
	}
	f := func(tc testCase) {
		t.Helper()
		t.Run(testutil.CaseName(tc.wantName), func(t *testing.T) {
			t.Helper()
			c := newCollector(t)
			tracing := newTestTracing(t, c.URL, 1)
			tracing.Start(headers{}, false).End(tc.end)
			if err := tracing.Close(t.Context()); err != nil {
				t.Fatal(err)
			}

			s := c.spans()[0]
			status := codes.Unset
			if s.GetStatus().GetCode() == tracepb.Status_STATUS_CODE_ERROR {
				status = codes.Error
			}
			got := attributes(s.GetAttributes())["error.type"]
			if s.GetName() != tc.wantName || got != tc.wantErrorType || status != tc.wantStatus {
				t.Errorf("got %q, %q, %s", s.GetName(), got, status)
			}
		})
	}

	f(testCase{end: SpanEnd{Method: "GET", Route: "/a", Status: 200}, wantName: "GET /a", wantStatus: codes.Unset})
	f(testCase{end: SpanEnd{Method: "GET", Status: 404}, wantName: "GET", wantStatus: codes.Unset})
	f(testCase{
		end:        SpanEnd{Method: "PUT", Route: "/a", Status: 429, ErrorCode: "rate_limited"},
		wantName:   "PUT /a",
		wantStatus: codes.Unset,
	})
	f(testCase{
		end:           SpanEnd{Method: "GET", Route: "/a", Status: 500},
		wantName:      "GET /a",
		wantErrorType: "500",
		wantStatus:    codes.Error,
	})
	f(testCase{end: SpanEnd{Method: "BREW", Route: "/a", Status: 200}, wantName: "HTTP /a", wantStatus: codes.Unset})
}

func TestSpanCopiesItsInput(t *testing.T) {
	t.Parallel()
	c := newCollector(t)
	tracing := newTestTracing(t, c.URL, 1)
	buffer := []byte("/secret")
	tracing.Start(headers{}, false).End(SpanEnd{Method: "GET", Path: aliased(buffer), Status: 200})
	copy(buffer, "xxxxxxx")
	if err := tracing.Close(t.Context()); err != nil {
		t.Fatal(err)
	}
	if got := attributes(c.spans()[0].GetAttributes())["url.path"]; got != "/secret" {
		t.Errorf("got %q", got)
	}
}

func TestTraceContext(t *testing.T) {
	t.Parallel()
	c := newCollector(t)

	type testCase struct {
		endpoint    string // empty if tracing is off
		ratio       float64
		parent      string
		wantTrace   string // empty if a new trace must start
		wantSampled bool
	}
	f := func(tc testCase) {
		t.Helper()
		t.Run(testutil.CaseName(tc.ratio, tc.parent, tc.wantSampled), func(t *testing.T) {
			t.Helper()
			tracing := newTestTracing(t, tc.endpoint, tc.ratio)
			if tracing.Enabled() != (tc.endpoint != "") {
				t.Errorf("enabled: %v", tracing.Enabled())
			}

			span := tracing.Start(headers{"traceparent": tc.parent, "tracestate": "vendor=1"}, false)
			ids := span.SpanContext()
			state := ids.TraceState().String()
			if !ids.IsValid() || ids.TraceID().String() != span.TraceID() {
				t.Errorf("%s: sent %v for %s", tc.parent, ids, span.TraceID())
			}
			if tc.wantTrace != "" && (span.TraceID() != tc.wantTrace || state != "vendor=1") {
				t.Errorf("%s: trace %s, sent %v", tc.parent, span.TraceID(), state)
			}
			if tc.wantTrace == "" && state != "" {
				t.Errorf("%s: sent %v", tc.parent, state)
			}
			if span.Sampled() != tc.wantSampled {
				t.Errorf("%s: sampled %v", tc.parent, span.Sampled())
			}
			span.End(SpanEnd{Method: "GET", Status: 200})
		})
	}

	// Tracing is off, and the headers are forwarded unchanged.
	f(testCase{ratio: 1})
	f(testCase{ratio: 1, parent: testParent, wantTrace: testTrace, wantSampled: true})
	f(testCase{ratio: 1, parent: testParentDropped, wantTrace: testTrace})
	f(testCase{ratio: 1, parent: "00-junk"})
	f(testCase{ratio: 1, parent: "00-00000000000000000000000000000000-b7ad6b7169203331-01"})

	f(testCase{endpoint: c.URL, ratio: 1, wantSampled: true})
	f(testCase{endpoint: c.URL, ratio: 0})
	f(testCase{endpoint: c.URL, ratio: 1, parent: testParent, wantTrace: testTrace, wantSampled: true})
	f(testCase{endpoint: c.URL, ratio: 0, parent: testParent, wantTrace: testTrace})
	f(testCase{endpoint: c.URL, ratio: 1, parent: testParentDropped, wantTrace: testTrace})
	f(testCase{endpoint: c.URL, ratio: 1, parent: "ff-" + testTrace + "-b7ad6b7169203331-01", wantSampled: true})
}

func TestSampleRatio(t *testing.T) {
	t.Parallel()
	tracing := newTestTracing(t, newCollector(t).URL, 0.25)

	type testCase struct {
		trusted      bool
		parent       func() string
		wantQuarters int // how many of every four requests are sampled
	}
	f := func(c testCase) {
		t.Helper()
		t.Run(testutil.CaseName(c.trusted, c.wantQuarters), func(t *testing.T) {
			t.Helper()
			const n = 4000
			sampled := 0
			for range n {
				if tracing.Start(headers{"traceparent": c.parent()}, c.trusted).Sampled() {
					sampled++
				}
			}

			if sampled < n*c.wantQuarters/4-200 || sampled > n*c.wantQuarters/4+200 { // 7 standard deviations
				t.Errorf("%d of %d sampled", sampled, n)
			}
		})
	}

	f(testCase{parent: func() string { return "" }, wantQuarters: 1})
	f(testCase{trusted: true, parent: func() string { return "" }, wantQuarters: 1})
	f(testCase{
		parent:       func() string { return "00-" + randomTraceID().String() + "-b7ad6b7169203331-01" },
		wantQuarters: 1,
	})
	// Clients cannot force sampling with a trace ID that the sampler of the SDK would always select.
	f(testCase{
		parent:       func() string { return "00-00000000000000000000000000000001-b7ad6b7169203331-01" },
		wantQuarters: 1,
	})
	f(testCase{trusted: true, parent: func() string { return testParent }, wantQuarters: 4})
	f(testCase{trusted: true, parent: func() string { return testParentDropped }, wantQuarters: 0})
	f(testCase{parent: func() string { return testParentDropped }, wantQuarters: 0})
}

// If a trace is not sampled, its headers say so, even if the client asked for sampling. Otherwise upstreams
// would record every request.
func TestForcedFlagIsNotPassedOn(t *testing.T) {
	t.Parallel()
	tracing := newTestTracing(t, newCollector(t).URL, 0.5)

	type testCase struct {
		random    float64 // the number that the sampling draws
		trusted   bool
		wantFlags string
	}
	f := func(c testCase) {
		t.Helper()
		t.Run(testutil.CaseName(c.random, c.trusted), func(t *testing.T) {
			t.Helper()
			tracing.rand = func() float64 { return c.random }
			span := tracing.Start(headers{"traceparent": testParent}, c.trusted)
			if got := span.SpanContext().TraceFlags().String(); got != c.wantFlags {
				t.Errorf("passes on flags %s, want %s", got, c.wantFlags)
			}
			span.End(SpanEnd{Method: "GET", Status: 200})
		})
	}

	f(testCase{random: 0.49, wantFlags: "01"})
	f(testCase{random: 0.5, wantFlags: "00"})
	f(testCase{random: 0.5, trusted: true, wantFlags: "01"})
}

func TestStep(t *testing.T) {
	t.Parallel()
	c := newCollector(t)
	tracing := newTestTracing(t, c.URL, 1)

	at := time.Unix(1_700_000_000, 0)
	server := tracing.Start(headers{}, false)
	server.Step("fast", at, at.Add(MinStepDuration-1), "")
	server.Step("slow", at, at.Add(MinStepDuration), "")
	server.Step("failed", at, at.Add(1), "redis_down")
	tracing.Start(headers{"traceparent": testParentDropped}, true).Step("unrecorded", at, at.Add(time.Hour), "failed")
	server.End(SpanEnd{Method: "GET", Status: 200})

	if err := tracing.Close(t.Context()); err != nil {
		t.Fatal(err)
	}
	spans := c.spans()
	if len(spans) != 3 {
		t.Fatalf("%d spans", len(spans))
	}

	type step struct {
		name      string
		errorType string
		took      time.Duration
	}
	f := func(s *tracepb.Span, want step) {
		t.Helper()
		t.Run(testutil.CaseName(want.name), func(t *testing.T) {
			t.Helper()
			errorType := attributes(s.GetAttributes())["error.type"]
			isChildOfServer := bytes.Equal(s.GetParentSpanId(), spans[2].GetSpanId())
			if s.GetName() != want.name || errorType != want.errorType || !isChildOfServer {
				t.Errorf("got %s", s)
			}

			failed := s.GetStatus().GetCode() == tracepb.Status_STATUS_CODE_ERROR
			if failed != (want.errorType != "") {
				t.Errorf("%s has status %s", want.name, s.GetStatus())
			}

			took := s.GetEndTimeUnixNano() - s.GetStartTimeUnixNano()
			if took != uint64(want.took) || s.GetStartTimeUnixNano() != uint64(at.UnixNano()) {
				t.Errorf("%s took %d ns", want.name, took)
			}
		})
	}

	f(spans[0], step{name: "slow", took: MinStepDuration})
	f(spans[1], step{name: "failed", errorType: "redis_down", took: 1})
}

func TestTracingRejectsInvalidConfig(t *testing.T) {
	t.Parallel()
	_, err := NewTraces(Service{}, zerolog.Nop(), prometheus.NewRegistry()).Compile(TraceConfig{Endpoint: "x"})
	if err == nil {
		t.Error("accepted")
	}
}

func BenchmarkStartEnd(b *testing.B) {
	c := newCollector(b)

	type testCase struct {
		endpoint string
		parent   string
		ratio    float64
	}
	f := func(name string, tc testCase) {
		b.Run(name, func(b *testing.B) {
			tracing := newTestTracing(b, tc.endpoint, tc.ratio)
			h := headers{"traceparent": tc.parent}
			b.ReportAllocs()
			for b.Loop() {
				span := tracing.Start(h, false)
				span.End(SpanEnd{Method: "GET", Route: "/a", Path: "/a", Status: 200})
			}
		})
	}

	f("off", testCase{})
	f("off, parent", testCase{parent: testParent})
	f("unsampled", testCase{endpoint: c.URL})
	f("unsampled, parent", testCase{endpoint: c.URL, parent: testParentDropped})
	f("sampled", testCase{endpoint: c.URL, ratio: 1})
}
