package integration

import (
	"encoding/json"
	"fmt"
	"io"
	"math"
	"net/http"
	"net/http/httptest"
	"regexp"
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

// waitForTrace waits for the span of the request itself, which ends last. It returns the spans of the
// trace in the order in which they ended.
func (c *collector) waitForTrace(t *testing.T, id string) []string {
	t.Helper()
	var found []string
	testutil.Eventually(t, "the collector has the trace "+id, func() bool {
		c.mu.Lock()
		defer c.mu.Unlock()
		found = nil
		for _, span := range c.spans {
			if fmt.Sprintf("%x", span.GetTraceId()) != id {
				continue
			}
			// Authentication and the limiter also have spans if they are slow, as they can be on a busy machine.
			if text := describe(span); text != "internal limiter" && text != "internal auth" {
				found = append(found, text)
			}
			if span.GetKind() == tracepb.Span_SPAN_KIND_SERVER {
				return true
			}
		}
		return false
	})
	return found
}

// describe returns the kind and the name of a span, and its most important attributes.
func describe(span *tracepb.Span) string {
	kind := strings.ToLower(strings.TrimPrefix(span.GetKind().String(), "SPAN_KIND_"))
	out := kind + " " + span.GetName()
	for _, key := range []string{"http.route", "http.request.resend_count", "http.response.status_code", "error.type"} {
		for _, kv := range span.GetAttributes() {
			if kv.GetKey() != key {
				continue
			}
			if text := kv.GetValue().GetStringValue(); text != "" {
				out += " " + text
			} else {
				out += fmt.Sprint(" ", kv.GetValue().GetIntValue())
			}
		}
	}
	return out
}

// traceID reads the trace id from the access log line of a request.
func traceID(t *testing.T, n *harness.Node, requestID string) string {
	t.Helper()
	var text string
	testutil.Eventually(t, "the access log has the request "+requestID, func() bool {
		text = n.Log.Line(`"request_id":"`+requestID+`"`, `"bytes_in"`)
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
	c := startCollector(t)
	upstream := harness.StartUpstream(t)
	n := harness.Start(t, harness.Config{
		Otel: c.URL,
		Routes: []string{
			`path: "/users/*", upstream: "` + upstream.URL + `", auth_required: true, retry: {attempts: 2, backoff_ms: 1}`,
		},
	}.YAML())

	resp := n.Get("/users/1?fail=2&token=hidden", "Authorization", bearer(t, "u"), "X-Request-ID", "traced")
	if resp.Status != http.StatusOK {
		t.Fatalf("got status %d, want 200", resp.Status)
	}

	id := traceID(t, n, "traced")
	want := []string{
		"client GET 503 503",
		"client GET 1 503 503",
		"client GET 2 200",
		"server GET /users/* /users/* 200",
	}
	if diff := cmp.Diff(want, c.waitForTrace(t, id)); diff != "" {
		t.Errorf("spans differ (-want +got):\n%s", diff)
	}

	exemplar := regexp.MustCompile(
		`http_request_duration_seconds_bucket\{route="/users/\*",le="[^"]+"\} 1 # \{trace_id="` + id + `"\}`)
	page := n.MetricsPage("Accept", "application/openmetrics-text;version=1.0.0").Body
	if !exemplar.MatchString(page) {
		t.Errorf("no exemplar has the trace id %s", id)
	}

	c.mu.Lock()
	defer c.mu.Unlock()
	for _, span := range c.spans {
		if strings.Contains(span.String(), "hidden") {
			t.Errorf("a span reveals the query: %s", span)
		}
	}
}

// Steps that succeed quickly have no span of their own. Steps that fail have one.
func TestTraceShowsFailedStep(t *testing.T) {
	t.Parallel()
	c := startCollector(t)
	upstream := harness.StartUpstream(t)
	config := harness.Config{
		Otel: c.URL,
		Routes: []string{
			`path: "/open/*", upstream: "` + upstream.URL + `", rate_limit: {rps: 1000, key_by: ip}`,
			`path: "/users/*", upstream: "` + upstream.URL + `", auth_required: true`,
			`path: "/dead", upstream: "http://127.0.0.1:1", retry: {attempts: 0}`,
		},
	}
	local := harness.Start(t, config.YAML())
	config.Redis = "127.0.0.1:1"
	withoutRedis := harness.Start(t, config.YAML())

	tests := []struct {
		requestID string
		node      *harness.Node
		path      string
		want      []string
	}{
		{
			requestID: "ok",
			node:      local,
			path:      "/open/1",
			want:      []string{"client GET 200", "server GET /open/* /open/* 200"},
		},
		{
			requestID: "no-token",
			node:      local,
			path:      "/users/1",
			want:      []string{"internal auth token-missing", "server GET /users/* /users/* 401"},
		},
		{
			requestID: "no-route",
			node:      local,
			path:      "/unknown",
			want:      []string{"server GET 404"},
		},
		{
			requestID: "connect-failed",
			node:      local,
			path:      "/dead",
			want:      []string{"client GET connect_failed", "server GET /dead /dead 502 upstream-failed"},
		},
		{
			requestID: "redis-down",
			node:      withoutRedis,
			path:      "/open/1",
			want:      []string{"internal limiter redis_down", "client GET 200", "server GET /open/* /open/* 200"},
		},
	}

	local.Get("/health")
	for _, tt := range tests { // before the subtests, so that one export has all traces
		tt.node.Get(tt.path, "X-Request-ID", tt.requestID)
	}

	for _, tt := range tests {
		t.Run(tt.requestID, func(t *testing.T) {
			id := traceID(t, tt.node, tt.requestID)
			if diff := cmp.Diff(tt.want, c.waitForTrace(t, id)); diff != "" {
				t.Errorf("spans differ (-want +got):\n%s", diff)
			}
		})
	}

	c.mu.Lock()
	defer c.mu.Unlock()
	for _, span := range c.spans {
		if strings.Contains(span.GetName(), "/health") {
			t.Errorf("health checks are traced: %s", span)
		}
	}
}

// The spans of a slow request have the same durations as the fields of its log line.
func TestTraceAgreesWithAccessLog(t *testing.T) {
	t.Parallel()
	c := startCollector(t)
	upstream := harness.StartUpstream(t)
	n := harness.Start(t, harness.Config{
		Otel: c.URL,
		Routes: []string{`path: "/*", upstream: "` + upstream.URL + `", ` +
			`forward_auth: {url: "` + upstream.URL + `/check?delay_ms=20", timeout_ms: 30000}, ` +
			`rate_limit: {rps: 1, burst: 1, key_by: global, wait_ms: 30000}`},
	}.YAML())

	// On a busy machine, the token may be back before the next request arrives.
	var line map[string]any
	requests := 0
	testutil.Eventually(t, "a request has waited in the queue", func() bool {
		requests++
		id := fmt.Sprint("request-", requests)
		n.Get("/", "X-Request-ID", id)
		_, line = nodetest.ParseLogLine(t, nodetest.WaitForLog(t, n, `"request_id":"`+id+`"`))
		return line["queue_ms"].(float64) > 10
	})
	id := line["trace_id"].(string)
	c.waitForTrace(t, id)

	c.mu.Lock()
	defer c.mu.Unlock()
	spanMS := map[string]float64{}
	for _, span := range c.spans {
		if fmt.Sprintf("%x", span.GetTraceId()) == id {
			spanMS[span.GetName()] += float64(span.GetEndTimeUnixNano()-span.GetStartTimeUnixNano()) / 1e6
		}
	}

	// The log has whole microseconds, and spans have the time of the wall clock.
	for _, step := range []string{"auth", "queue"} {
		if logged := line[step+"_ms"].(float64); logged < 10 || math.Abs(spanMS[step]-logged) > logged/10 {
			t.Errorf("the span %s takes %g ms, and the log says %g ms", step, spanMS[step], logged)
		}
	}
}

// A trace can be found by what a client reports: the request ID, and the code of the error.
func TestSpanHasRequestIDAndRefusal(t *testing.T) {
	t.Parallel()
	c := startCollector(t)
	n := harness.Start(t, harness.Config{
		Otel:   c.URL,
		Routes: []string{`path: /a, respond: {}, rate_limit: {name: daily, rate: 1, per: day, burst: 1, key_by: ip}`},
	}.YAML())

	f := func(requestID string, want map[string]string) {
		t.Helper()
		n.Get("/a", "X-Request-ID", requestID)
		id := traceID(t, n, requestID)
		c.waitForTrace(t, id)

		c.mu.Lock()
		defer c.mu.Unlock()
		got := map[string]string{}
		for _, span := range c.spans {
			for _, kv := range span.GetAttributes() {
				if name, isOwn := strings.CutPrefix(kv.GetKey(), "gateway."); isOwn && fmt.Sprintf("%x", span.GetTraceId()) == id {
					got[name] = kv.GetValue().GetStringValue()
				}
			}
		}
		if diff := cmp.Diff(want, got); diff != "" {
			t.Errorf("attributes differ (-want +got):\n%s", diff)
		}
	}
	f("served", map[string]string{"request_id": "served"})
	f("refused", map[string]string{"request_id": "refused", "error_code": "rate-limited", "limit_name": "daily"})
}
