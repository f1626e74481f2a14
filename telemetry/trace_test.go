package telemetry

import (
	"bytes"
	"fmt"
	"testing"
	"time"
	"unsafe"

	"github.com/google/go-cmp/cmp"
	"github.com/prometheus/client_golang/prometheus"
	"github.com/rs/zerolog"
	"go.opentelemetry.io/otel/attribute"
	"go.opentelemetry.io/otel/codes"
	"go.opentelemetry.io/otel/trace"
	tracepb "go.opentelemetry.io/proto/otlp/trace/v1"

	"github.com/go-api-gateway-pro/gateway/tests/harness/testutil"
)

func TestCollectorGetsTheSpansOfARequest(t *testing.T) {
	t.Parallel()
	collector := newCollector(t)
	tracing := newTracing(t, collector.URL)

	// The request continues a caller's trace, and has a child span for its upstream.
	span := tracing.Start(headers{"traceparent": sampledParent, "tracestate": "vendor=1"}, trusted)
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
	tracing.flushAndClose(t)

	if collector.path != "/v1/traces" || collector.headers.Get("Content-Type") != "application/x-protobuf" {
		t.Errorf("posted to %s as %s, want /v1/traces and protobuf",
			collector.path, collector.headers.Get("Content-Type"))
	}
	spans := collector.spans()
	if len(spans) != 2 {
		t.Fatalf("got %d spans, want 2", len(spans))
	}
	// Spans arrive in the order in which they ended.
	upstream := spans[0]
	server := spans[1]

	// The server span describes the request.
	if server.GetName() != "GET /users/{id}" || server.GetKind() != tracepb.Span_SPAN_KIND_SERVER {
		t.Errorf("got %q of the kind %s, want a server span named after the route", server.GetName(), server.GetKind())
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
		t.Errorf("attributes differ (-want +got):\n%s", diff)
	}
	if server.GetStatus().GetCode() != tracepb.Status_STATUS_CODE_ERROR {
		t.Errorf("got the status %s, want an error", server.GetStatus())
	}
	if start, end := server.GetStartTimeUnixNano(), server.GetEndTimeUnixNano(); start == 0 || end < start {
		t.Errorf("the span lasts from %d to %d", start, end)
	}

	// Its parent is the caller's span.
	gotParent := fmt.Sprintf("00-%x-%x-01", server.GetTraceId(), server.GetParentSpanId())
	if gotParent != sampledParent || server.GetTraceState() != "vendor=1" {
		t.Errorf("got the parent %s and the state %q, want %s and vendor=1",
			gotParent, server.GetTraceState(), sampledParent)
	}
	const sampled, knowsIfRemote, hasRemoteParent = 0x001, 0x100, 0x200 // span flags of OTLP
	if got, want := server.GetFlags(), uint32(sampled|knowsIfRemote|hasRemoteParent); got != want {
		t.Errorf("the server span has the flags %#x, want %#x", got, want)
	}

	// The upstream span is its child.
	if got, want := upstream.GetFlags(), uint32(sampled|knowsIfRemote); got != want {
		t.Errorf("the upstream span has the flags %#x, want %#x", got, want)
	}
	isChild := bytes.Equal(upstream.GetParentSpanId(), server.GetSpanId())
	if !isChild || upstream.GetKind() != tracepb.Span_SPAN_KIND_CLIENT {
		t.Errorf("got %s, want a client span below the server span", upstream)
	}
	events := upstream.GetEvents()
	if len(events) != 1 || attributes(events[0].GetAttributes())["first"] != "true" {
		t.Errorf("got the events %s, want the retry", events)
	}

	// The resource names the node.
	resource := attributes(collector.requests[0].GetResourceSpans()[0].GetResource().GetAttributes())
	wantResource := map[string]string{
		"service.name":        "test-gateway",
		"service.instance.id": "node-1",
		"service.version":     "v1",
	}
	for key, want := range wantResource {
		if resource[key] != want {
			t.Errorf("%s is %q, want %q", key, resource[key], want)
		}
	}
}

func TestSpanIsNamedAfterItsRouteAndFailsOnlyOn5xx(t *testing.T) {
	t.Parallel()
	type testCase struct {
		end           SpanEnd
		wantName      string
		wantErrorType string
		wantStatus    codes.Code
	}
	f := func(test testCase) {
		t.Helper()
		t.Run(testutil.CaseName(test.wantName), func(t *testing.T) {
			t.Helper()
			collector := newCollector(t)
			tracing := newTracing(t, collector.URL)

			tracing.Start(headers{}, untrusted).End(test.end)
			tracing.flushAndClose(t)

			span := collector.spans()[0]
			status := codes.Unset
			if span.GetStatus().GetCode() == tracepb.Status_STATUS_CODE_ERROR {
				status = codes.Error
			}
			got := attributes(span.GetAttributes())["error.type"]
			if span.GetName() != test.wantName || got != test.wantErrorType || status != test.wantStatus {
				t.Errorf("got the name %q, error type %q and status %s; want %q, %q and %s",
					span.GetName(), got, status, test.wantName, test.wantErrorType, test.wantStatus)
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
	// An unknown method is replaced, so that clients cannot invent span names.
	f(testCase{end: SpanEnd{Method: "BREW", Route: "/a", Status: 200}, wantName: "HTTP /a", wantStatus: codes.Unset})
}

// fasthttp reuses the buffers of a request long before its span is exported.
func TestSpanCopiesItsInput(t *testing.T) {
	t.Parallel()
	collector := newCollector(t)
	tracing := newTracing(t, collector.URL)

	buffer := []byte("/secret")
	tracing.Start(headers{}, untrusted).End(SpanEnd{Method: "GET", Path: aliased(buffer), Status: 200})
	copy(buffer, "xxxxxxx")
	tracing.flushAndClose(t)

	if got := attributes(collector.spans()[0].GetAttributes())["url.path"]; got != "/secret" {
		t.Errorf("got the path %q, want /secret", got)
	}
}

// Each request has a trace ID for its upstream and the log. A valid traceparent is continued, with its tracestate.
func TestTraceContextOfTheCallerIsContinued(t *testing.T) {
	t.Parallel()
	collector := newCollector(t)

	type testCase struct {
		endpoint    string // empty if tracing is off
		ratio       float64
		parent      string
		wantTrace   string // empty if a new trace must start
		wantSampled bool
	}
	f := func(test testCase) {
		t.Helper()
		t.Run(testutil.CaseName(test.ratio, test.parent, test.wantSampled), func(t *testing.T) {
			t.Helper()
			tracing := newSampledTracing(t, test.endpoint, test.ratio)
			if tracing.Enabled() != (test.endpoint != "") {
				t.Errorf("with the endpoint %q: got enabled %t", test.endpoint, tracing.Enabled())
			}

			span := tracing.Start(headers{"traceparent": test.parent, "tracestate": "vendor=1"}, untrusted)
			defer span.End(SpanEnd{Method: "GET", Status: 200})

			forwarded := span.SpanContext()
			if !forwarded.IsValid() || forwarded.TraceID().String() != span.TraceID() {
				t.Errorf("the upstream gets %v, want the trace %s", forwarded, span.TraceID())
			}

			wantState := ""
			if test.wantTrace != "" {
				wantState = "vendor=1"
				if span.TraceID() != test.wantTrace {
					t.Errorf("got the trace %s, want %s", span.TraceID(), test.wantTrace)
				}
			}
			if got := forwarded.TraceState().String(); got != wantState {
				t.Errorf("got the tracestate %q, want %q", got, wantState)
			}
			if span.Sampled() != test.wantSampled {
				t.Errorf("got sampled %t, want %t", span.Sampled(), test.wantSampled)
			}
		})
	}

	// Tracing is off, and the headers are forwarded unchanged.
	f(testCase{ratio: 1})
	f(testCase{ratio: 1, parent: sampledParent, wantTrace: testTrace, wantSampled: true})
	f(testCase{ratio: 1, parent: unsampledParent, wantTrace: testTrace})
	// These parents are invalid, the second for its trace ID of zeros, so a new trace starts.
	f(testCase{ratio: 1, parent: "00-junk"})
	f(testCase{ratio: 1, parent: "00-00000000000000000000000000000000-b7ad6b7169203331-01"})

	// Tracing is on. The ratio decides, unless the caller does not sample.
	const invalidVersion = "ff-" + testTrace + "-b7ad6b7169203331-01"
	f(testCase{endpoint: collector.URL, ratio: 1, wantSampled: true})
	f(testCase{endpoint: collector.URL, ratio: 0})
	f(testCase{endpoint: collector.URL, ratio: 1, parent: sampledParent, wantTrace: testTrace, wantSampled: true})
	f(testCase{endpoint: collector.URL, ratio: 0, parent: sampledParent, wantTrace: testTrace})
	f(testCase{endpoint: collector.URL, ratio: 1, parent: unsampledParent, wantTrace: testTrace})
	f(testCase{endpoint: collector.URL, ratio: 1, parent: invalidVersion, wantSampled: true})
}

// Only a trusted caller can force sampling, but every caller can turn it off.
func TestSampleRatioAppliesUnlessTheParentDecides(t *testing.T) {
	t.Parallel()
	const requests = 4000
	const byRatio = requests / 4 // the sample ratio is 0.25
	const noise = 200            // 7 standard deviations of 27
	tracing := newSampledTracing(t, newCollector(t).URL, 0.25)

	always := func(parent string) func() string { return func() string { return parent } }
	tests := []struct {
		name        string
		trusted     bool
		parent      func() string // the traceparent of the next request
		wantSampled int
		tolerance   int
	}{
		{name: "no parent", parent: always(""), wantSampled: byRatio, tolerance: noise},
		{name: "trusted, no parent", trusted: true, parent: always(""), wantSampled: byRatio, tolerance: noise},
		{
			name:        "sampled parents with random IDs",
			parent:      func() string { return "00-" + randomTraceID().String() + "-b7ad6b7169203331-01" },
			wantSampled: byRatio,
			tolerance:   noise,
		},
		{
			// The gateway draws its own random number, so a caller gains nothing by choosing the ID.
			name:        "a trace ID that the sampler of the SDK would always select",
			parent:      always("00-00000000000000000000000000000001-b7ad6b7169203331-01"),
			wantSampled: byRatio,
			tolerance:   noise,
		},
		{name: "trusted, sampled parent", trusted: true, parent: always(sampledParent), wantSampled: requests},
		{name: "trusted, unsampled parent", trusted: true, parent: always(unsampledParent), wantSampled: 0},
		{name: "unsampled parent", parent: always(unsampledParent), wantSampled: 0},
	}
	for _, test := range tests {
		t.Run(test.name, func(t *testing.T) {
			sampled := 0
			for range requests {
				if tracing.Start(headers{"traceparent": test.parent()}, test.trusted).Sampled() {
					sampled++
				}
			}

			if sampled < test.wantSampled-test.tolerance || sampled > test.wantSampled+test.tolerance {
				t.Errorf("%d of %d requests are sampled, want %d ± %d",
					sampled, requests, test.wantSampled, test.tolerance)
			}
		})
	}
}

// If a trace is not sampled, its headers say so, even if the client asked for sampling. Otherwise upstreams
// would record every request.
func TestForcedFlagIsNotPassedOn(t *testing.T) {
	t.Parallel()
	tracing := newSampledTracing(t, newCollector(t).URL, 0.5) // samples if the random number is below 0.5

	type testCase struct {
		random    float64 // the number that the sampling draws
		trusted   bool
		wantFlags string // "01" means sampled
	}
	f := func(test testCase) {
		t.Helper()
		t.Run(testutil.CaseName(test.random, test.trusted), func(t *testing.T) {
			t.Helper()
			tracing.rand = func() float64 { return test.random }
			span := tracing.Start(headers{"traceparent": sampledParent}, test.trusted)
			if got := span.SpanContext().TraceFlags().String(); got != test.wantFlags {
				t.Errorf("passes on flags %s, want %s", got, test.wantFlags)
			}
			span.End(SpanEnd{Method: "GET", Status: 200})
		})
	}

	f(testCase{random: 0.49, wantFlags: "01"})
	f(testCase{random: 0.5, wantFlags: "00"})
	f(testCase{random: 0.5, trusted: true, wantFlags: "01"}) // only a trusted caller can force it
}

// A step is slow from MinStepDuration on, which is 5 ms. Its last argument is the type of its error, if it has failed.
func TestOnlySlowOrFailedStepsBecomeSpans(t *testing.T) {
	t.Parallel()
	collector := newCollector(t)
	tracing := newTracing(t, collector.URL)

	start := time.Unix(1_700_000_000, 0)
	server := tracing.Start(headers{}, untrusted)
	server.Step("fast", start, start.Add(MinStepDuration-1), "")
	server.Step("slow", start, start.Add(MinStepDuration), "")
	server.Step("failed", start, start.Add(time.Nanosecond), "redis_down")
	server.End(SpanEnd{Method: "GET", Status: 200})

	// In a request that is not sampled, not even such a step is recorded.
	unsampled := tracing.Start(headers{"traceparent": unsampledParent}, trusted)
	unsampled.Step("unrecorded", start, start.Add(time.Hour), "failed")

	tracing.flushAndClose(t)
	spans := collector.spans()
	if len(spans) != 3 {
		t.Fatalf("got %d spans, want the slow step, the failed step and the server span", len(spans))
	}

	type step struct {
		name      string
		errorType string
		took      time.Duration
	}
	f := func(span *tracepb.Span, want step) {
		t.Helper()
		t.Run(testutil.CaseName(want.name), func(t *testing.T) {
			t.Helper()
			errorType := attributes(span.GetAttributes())["error.type"]
			isChildOfServer := bytes.Equal(span.GetParentSpanId(), spans[2].GetSpanId())
			if span.GetName() != want.name || errorType != want.errorType || !isChildOfServer {
				t.Errorf("got %s, want %+v as a child of the server span", span, want)
			}

			failed := span.GetStatus().GetCode() == tracepb.Status_STATUS_CODE_ERROR
			if failed != (want.errorType != "") {
				t.Errorf("%s has status %s", want.name, span.GetStatus())
			}

			took := span.GetEndTimeUnixNano() - span.GetStartTimeUnixNano()
			if took != uint64(want.took) || span.GetStartTimeUnixNano() != uint64(start.UnixNano()) {
				t.Errorf("%s took %d ns from %d, want %s from %d",
					want.name, took, span.GetStartTimeUnixNano(), want.took, start.UnixNano())
			}
		})
	}

	f(spans[0], step{name: "slow", took: MinStepDuration})
	f(spans[1], step{name: "failed", errorType: "redis_down", took: time.Nanosecond})
}

func TestTracingRejectsInvalidConfig(t *testing.T) {
	t.Parallel()
	_, err := NewTraces(Service{}, zerolog.Nop(), prometheus.NewRegistry()).Compile(TraceConfig{Endpoint: "x"})
	if err == nil {
		t.Error("an endpoint without a port is accepted")
	}
}

func BenchmarkStartEnd(b *testing.B) {
	collector := newCollector(b)

	type testCase struct {
		endpoint string
		parent   string
		ratio    float64
	}
	f := func(name string, test testCase) {
		b.Run(name, func(b *testing.B) {
			tracing := newSampledTracing(b, test.endpoint, test.ratio)
			h := headers{"traceparent": test.parent}
			b.ReportAllocs()
			for b.Loop() {
				span := tracing.Start(h, untrusted)
				span.End(SpanEnd{Method: "GET", Route: "/a", Path: "/a", Status: 200})
			}
		})
	}

	f("off", testCase{})
	f("off, parent", testCase{parent: sampledParent})
	f("unsampled", testCase{endpoint: collector.URL})
	f("unsampled, parent", testCase{endpoint: collector.URL, parent: unsampledParent})
	f("sampled", testCase{endpoint: collector.URL, ratio: 1})
}

// aliased returns a string over a buffer, as fasthttp does.
func aliased(buffer []byte) string { return unsafe.String(unsafe.SliceData(buffer), len(buffer)) }
