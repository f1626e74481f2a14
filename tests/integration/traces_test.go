package integration

import (
	"encoding/json"
	"fmt"
	"io"
	"math"
	"net/http"
	"net/http/httptest"
	"regexp"
	"slices"
	"strings"
	"sync"
	"testing"

	"github.com/google/go-cmp/cmp"
	collectorpb "go.opentelemetry.io/proto/otlp/collector/trace/v1"
	tracepb "go.opentelemetry.io/proto/otlp/trace/v1"
	"google.golang.org/protobuf/proto"

	"github.com/go-api-gateway-pro/gateway/tests/harness"
	"github.com/go-api-gateway-pro/gateway/tests/harness/nodetest"
	"github.com/go-api-gateway-pro/gateway/tests/harness/testutil"
)

// collector receives traces.
type collector struct {
	*httptest.Server

	mu    sync.Mutex
	spans []*tracepb.Span
}

// startCollector runs an OTLP collector until the test ends.
func startCollector(t *testing.T) *collector {
	t.Helper()
	c := &collector{}
	c.Server = httptest.NewServer(http.HandlerFunc(func(_ http.ResponseWriter, r *http.Request) {
		body, err := io.ReadAll(r.Body)
		if err != nil {
			return // a node that stops may abort its last export
		}
		var request collectorpb.ExportTraceServiceRequest
		if err := proto.Unmarshal(body, &request); err != nil {
			t.Errorf("the collector cannot decode %q: %v", body, err)
		}

		c.mu.Lock()
		defer c.mu.Unlock()
		for _, resource := range request.GetResourceSpans() {
			for _, scope := range resource.GetScopeSpans() {
				c.spans = append(c.spans, scope.GetSpans()...)
			}
		}
	}))
	t.Cleanup(c.Close)
	return c
}

// received returns all spans so far, in the order in which they ended.
func (c *collector) received() []*tracepb.Span {
	c.mu.Lock()
	defer c.mu.Unlock()
	return slices.Clone(c.spans)
}

// waitForTrace waits for the span of the request itself, which ends last. It returns the spans of the trace in the
// order in which they ended.
func (c *collector) waitForTrace(t *testing.T, id string) (spans []*tracepb.Span) {
	t.Helper()
	isOfOtherTrace := func(span *tracepb.Span) bool { return fmt.Sprintf("%x", span.GetTraceId()) != id }
	isOfRequest := func(span *tracepb.Span) bool { return span.GetKind() == tracepb.Span_SPAN_KIND_SERVER }

	testutil.Eventually(t, "the collector has the trace "+id, func() bool {
		spans = slices.DeleteFunc(c.received(), isOfOtherTrace)
		return slices.ContainsFunc(spans, isOfRequest)
	})
	return spans
}

// spanSummary is the kind and the name of a span, and its most important attributes. One that is missing is empty.
type spanSummary struct {
	Kind, Name string

	Route       string // http.route
	ResendCount string // http.request.resend_count
	Status      string // http.response.status_code
	Error       string // error.type
}

// summarize returns the summaries of spans. It leaves out authentication and the limiter if they have succeeded,
// because they then have spans only if they are slow, as they can be on a busy machine.
func summarize(spans []*tracepb.Span) (summaries []spanSummary) {
	for _, span := range spans {
		summary := spanSummary{
			Kind: strings.ToLower(strings.TrimPrefix(span.GetKind().String(), "SPAN_KIND_")),
			Name: span.GetName(),
		}
		for _, attribute := range span.GetAttributes() {
			value := attribute.GetValue()
			switch attribute.GetKey() {
			case "http.route":
				summary.Route = value.GetStringValue()
			case "http.request.resend_count":
				summary.ResendCount = fmt.Sprint(value.GetIntValue())
			case "http.response.status_code":
				summary.Status = fmt.Sprint(value.GetIntValue())
			case "error.type":
				summary.Error = value.GetStringValue()
			}
		}

		isOnlySlow := summary == spanSummary{Kind: "internal", Name: "limiter"} ||
			summary == spanSummary{Kind: "internal", Name: "auth"}
		if !isOnlySlow {
			summaries = append(summaries, summary)
		}
	}
	return summaries
}

// traceID reads the trace id from the access log line of a request.
func traceID(t *testing.T, node *harness.Node, requestID string) string {
	t.Helper()
	var text string
	testutil.Eventually(t, "the access log has the request "+requestID, func() bool {
		text = node.Log.Line(`"request_id":"`+requestID+`"`, `"bytes_in"`)
		return text != ""
	})

	var line struct {
		TraceID string `json:"trace_id"`
	}
	if err := json.Unmarshal([]byte(text), &line); err != nil {
		t.Fatal(err)
	}
	return line.TraceID
}

// The access log and the exemplar of the latency histogram have the trace id of a request, and the
// trace has a span for each attempt.
func TestTraceHasEveryAttempt(t *testing.T) {
	t.Parallel()
	traces := startCollector(t)
	node := startNode(t, harness.Config{
		Otel:     traces.URL,
		Upstream: harness.StartUpstream(t).URL,
		Sections: `
jwt_query: jwt
routes:
  - path: "/users/*"
    upstream: ${UPSTREAM}
    auth_required: true
    retry: {attempts: 2, backoff_ms: 1}
`,
	})

	// The upstream fails twice with a 503, and the route allows two retries. No span may show the query.
	token := harness.Token(t, "u")
	resp := node.Get("/users/1?fail=2&token=hidden&jwt="+token, "Accept", "text/event-stream", "X-Request-ID", "traced")
	if resp.Status != http.StatusOK {
		t.Fatalf("got status %d, want 200", resp.Status)
	}

	id := traceID(t, node, "traced")
	want := []spanSummary{
		{Kind: "client", Name: "GET", Status: "503", Error: "503"},
		{Kind: "client", Name: "GET", ResendCount: "1", Status: "503", Error: "503"},
		{Kind: "client", Name: "GET", ResendCount: "2", Status: "200"},
		{Kind: "server", Name: "GET /users/*", Route: "/users/*", Status: "200"},
	}
	if diff := cmp.Diff(want, summarize(traces.waitForTrace(t, id))); diff != "" {
		t.Errorf("spans differ (-want +got):\n%s", diff)
	}

	// The 1 is the count of the bucket. Only the OpenMetrics format has exemplars.
	exemplar := regexp.MustCompile(
		`http_request_duration_seconds_bucket\{route="/users/\*",le="[^"]+"\} 1 # \{trace_id="` + id + `"\}`)
	page := node.MetricsPage("Accept", "application/openmetrics-text;version=1.0.0").Body
	if !exemplar.MatchString(page) {
		t.Errorf("no exemplar has the trace id %s", id)
	}

	for _, span := range traces.received() {
		if strings.Contains(span.String(), "hidden") || strings.Contains(span.String(), token) {
			t.Errorf("a span reveals the query: %s", span)
		}
	}
}

// A step that fails has a span of its own, which names the error. A health check has no trace. [summarize] leaves out
// the spans of auth and the limiter if they have succeeded.
func TestTraceShowsFailedStep(t *testing.T) {
	t.Parallel()
	traces := startCollector(t)
	config := harness.Config{
		Otel:     traces.URL,
		Upstream: harness.StartUpstream(t).URL,
		Sections: `
routes:
  - {path: "/open/*", upstream: "${UPSTREAM}", rate_limit: {rps: 1000, key_by: ip}}
  - {path: "/users/*", upstream: "${UPSTREAM}", auth_required: true}
  - {path: /dead, upstream: "http://127.0.0.1:1", retry: {attempts: 0}}
`,
	}
	local := harness.Start(t, config.YAML()) // has no Redis in its file, so its limiter does not fail
	config.Redis = "127.0.0.1:1"             // nothing listens there
	withoutRedis := harness.Start(t, config.YAML())

	tests := []struct {
		requestID string
		node      *harness.Node
		path      string
		want      []spanSummary
	}{
		{
			requestID: "ok",
			node:      local,
			path:      "/open/1",
			want: []spanSummary{
				{Kind: "client", Name: "GET", Status: "200"},
				{Kind: "server", Name: "GET /open/*", Route: "/open/*", Status: "200"},
			},
		},
		{
			requestID: "no-token",
			node:      local,
			path:      "/users/1",
			want: []spanSummary{
				{Kind: "internal", Name: "auth", Error: "token-missing"},
				{Kind: "server", Name: "GET /users/*", Route: "/users/*", Status: "401"},
			},
		},
		{
			requestID: "no-route",
			node:      local,
			path:      "/unknown",
			want:      []spanSummary{{Kind: "server", Name: "GET", Status: "404"}},
		},
		{
			requestID: "connect-failed",
			node:      local,
			path:      "/dead",
			want: []spanSummary{
				{Kind: "client", Name: "GET", Error: "connect_failed"},
				{Kind: "server", Name: "GET /dead", Route: "/dead", Status: "502", Error: "upstream-failed"},
			},
		},
		{
			requestID: "redis-down",
			node:      withoutRedis,
			path:      "/open/1",
			want: []spanSummary{
				{Kind: "internal", Name: "limiter", Error: "redis_down"},
				{Kind: "client", Name: "GET", Status: "200"},
				{Kind: "server", Name: "GET /open/*", Route: "/open/*", Status: "200"},
			},
		},
	}

	local.Get("/health")         // first, so that its span would arrive before the others
	for _, test := range tests { // before the subtests, so that one export has all traces
		test.node.Get(test.path, "X-Request-ID", test.requestID)
	}

	for _, test := range tests {
		t.Run(test.requestID, func(t *testing.T) {
			id := traceID(t, test.node, test.requestID)
			if diff := cmp.Diff(test.want, summarize(traces.waitForTrace(t, id))); diff != "" {
				t.Errorf("spans differ (-want +got):\n%s", diff)
			}
		})
	}

	for _, span := range traces.received() {
		if strings.Contains(span.GetName(), "/health") {
			t.Errorf("health checks are traced: %s", span)
		}
	}
}

// The spans of a slow request have the same durations as the fields of its log line.
func TestTraceAgreesWithAccessLog(t *testing.T) {
	t.Parallel()
	traces := startCollector(t)
	node := startNode(t, harness.Config{
		Otel:     traces.URL,
		Upstream: harness.StartUpstream(t).URL,
		Sections: `
routes:
  - path: "/*"
    upstream: ${UPSTREAM}
    forward_auth: {url: "${UPSTREAM}/check?delay_ms=20", timeout_ms: 30000}
    rate_limit: {rps: 1, burst: 1, key_by: global, wait_ms: 30000}
`,
	})

	// Authentication takes 20 ms, and the second request also waits for a token. On a busy machine, the token may be
	// back before it arrives, so more requests may be needed. Both steps must take well over the 5 ms from which a step
	// gets a span (MinStepDuration).
	var line map[string]any
	requests := 0
	testutil.Eventually(t, "a request has waited in the queue", func() bool {
		requests++
		id := fmt.Sprint("request-", requests)
		node.Get("/", "X-Request-ID", id)
		_, line = nodetest.ParseLogLine(t, nodetest.WaitForLog(t, node, `"request_id":"`+id+`"`))
		return line["queue_ms"].(float64) > 10
	})

	spanMS := map[string]float64{}
	for _, span := range traces.waitForTrace(t, line["trace_id"].(string)) {
		spanMS[span.GetName()] += float64(span.GetEndTimeUnixNano()-span.GetStartTimeUnixNano()) / 1e6
	}

	// The log has whole microseconds, and spans have the time of the wall clock, so they may differ. A tenth is slack.
	for _, step := range []string{"auth", "queue"} {
		logged := line[step+"_ms"].(float64)
		if logged < 10 {
			t.Errorf("the log says that %s took %g ms, want at least 10", step, logged)
		}
		if math.Abs(spanMS[step]-logged) > logged/10 {
			t.Errorf("the span %s takes %g ms, and the log says %g ms", step, spanMS[step], logged)
		}
	}
}

// A trace can be found by what a client reports: the request ID, and the code of the error.
func TestSpanHasRequestIDAndRefusal(t *testing.T) {
	t.Parallel()
	traces := startCollector(t)
	node := startNode(t, harness.Config{
		Otel: traces.URL,
		Sections: `
routes:
  - path: /a
    respond: {}
    rate_limit: {name: daily, rate: 1, per: day, burst: 1, key_by: ip}
`,
	})

	// f sends a request, and compares the attributes of its trace that begin with "gateway.".
	f := func(requestID string, want map[string]string) {
		t.Helper()
		node.Get("/a", "X-Request-ID", requestID)

		got := map[string]string{}
		for _, span := range traces.waitForTrace(t, traceID(t, node, requestID)) {
			for _, attribute := range span.GetAttributes() {
				if name, isOwn := strings.CutPrefix(attribute.GetKey(), "gateway."); isOwn {
					got[name] = attribute.GetValue().GetStringValue()
				}
			}
		}
		if diff := cmp.Diff(want, got); diff != "" {
			t.Errorf("the attributes of %s differ (-want +got):\n%s", requestID, diff)
		}
	}

	f("served", map[string]string{"request_id": "served"}) // takes the only token
	f("refused", map[string]string{"request_id": "refused", "error_code": "rate-limited", "limit_name": "daily"})
}
