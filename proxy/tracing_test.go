package proxy

import (
	"context"
	"fmt"
	"strings"
	"sync"
	"testing"

	"github.com/google/go-cmp/cmp"
	"go.opentelemetry.io/otel/attribute"
	"go.opentelemetry.io/otel/codes"
	"go.opentelemetry.io/otel/trace"
	"go.opentelemetry.io/otel/trace/noop"
)

// tracer records its spans.
type tracer struct {
	noop.Tracer
	mu    sync.Mutex
	spans []*span
}

// span records what the gateway does with it. As a parent, it makes the gateway trace a request, because it is
// recording.
type span struct {
	noop.Span
	name  string
	ids   trace.SpanContext
	attrs []attribute.KeyValue
	code  codes.Code
	ended int
}

func (s *span) IsRecording() bool                      { return true }
func (s *span) SpanContext() trace.SpanContext         { return s.ids }
func (s *span) SetAttributes(kv ...attribute.KeyValue) { s.attrs = append(s.attrs, kv...) }
func (s *span) SetStatus(code codes.Code, _ string)    { s.code = code }
func (s *span) End(...trace.SpanEndOption)             { s.ended++ }

// Start records a span. The n-th span has the IDs of spanContext(n).
func (t *tracer) Start(ctx context.Context, name string, opts ...trace.SpanStartOption) (context.Context, trace.Span) {
	t.mu.Lock()
	defer t.mu.Unlock()
	c := trace.NewSpanStartConfig(opts...)
	s := &span{name: name, attrs: c.Attributes(), ids: spanContext(byte(len(t.spans) + 1))}
	t.spans = append(t.spans, s)
	return trace.ContextWithSpan(ctx, s), s
}

// String returns the name and status of the span, and its attributes about the request, the response and the error.
func (s *span) String() string {
	out := []string{s.name, s.code.String()}
	for _, kv := range s.attrs {
		if strings.HasPrefix(string(kv.Key), "http.r") || kv.Key == "error.type" {
			out = append(out, string(kv.Key)+"="+kv.Value.String())
		}
	}
	return strings.Join(out, " ")
}

func TestEachAttemptHasASpan(t *testing.T) {
	t.Parallel()
	upstream := startUpstream(t, inOrder(hangUp, statusResponse(503), okResponse))
	route := newTestRoute(t, upstream.url, withRetries(2))
	recorder := &tracer{}
	exchange := newExchange(t, get("/", "Traceparent: 00-old")) // which must be replaced
	exchange.Tracer = recorder
	withParent := trace.ContextWithSpan(t.Context(), &span{})

	if _, err := route.Forward(withParent, exchange); err != nil {
		t.Fatal(err)
	}

	// A hang-up counts as "reset". The status of a span that has succeeded stays Unset.
	want := []string{
		"GET Error http.request.method=GET error.type=reset",
		"GET Error http.request.method=GET http.request.resend_count=1 http.response.status_code=503 error.type=503",
		"GET Unset http.request.method=GET http.request.resend_count=2 http.response.status_code=200",
	}
	if len(recorder.spans) != len(want) {
		t.Fatalf("got %d spans, want %d", len(recorder.spans), len(want))
	}
	for i, attempt := range recorder.spans {
		if attempt.String() != want[i] || attempt.ended != 1 {
			t.Errorf("got %s, ended %d times, want %s, ended once", attempt, attempt.ended, want[i])
		}

		// The upstream sees the span of its own attempt as the parent.
		wantParent := fmt.Sprintf("00-%s-%s-01", attempt.ids.TraceID(), attempt.ids.SpanID())
		if got := headerValue(upstream.received()[i], "Traceparent"); got != wantParent {
			t.Errorf("attempt %d has sent the traceparent %s, want %s", i, got, wantParent)
		}
	}
}

// A query can contain secrets.
func TestSpanNamesTheUpstreamAndThePathButNotTheQuery(t *testing.T) {
	t.Parallel()
	upstream := startUpstream(t, always(okResponse))
	recorder := &tracer{}
	exchange := newExchange(t, get("/a/b?token=secret"))
	exchange.Tracer = recorder
	withParent := trace.ContextWithSpan(t.Context(), &span{})

	if _, err := newTestRoute(t, upstream.url).Forward(withParent, exchange); err != nil {
		t.Fatal(err)
	}

	got := map[attribute.Key]string{}
	for _, attr := range recorder.spans[0].attrs {
		got[attr.Key] = attr.Value.String()
	}
	host, port, _ := strings.Cut(upstream.addr, ":")
	want := map[attribute.Key]string{
		"http.request.method":       "GET",
		"http.response.status_code": "200",
		"url.full":                  upstream.url + "/a/b",
		"server.address":            host,
		"server.port":               port,
		"network.peer.address":      host,
		"network.peer.port":         port,
	}
	if diff := cmp.Diff(want, got); diff != "" {
		t.Errorf("attributes (-want +got):\n%s", diff)
	}
}

func TestNoSpanWithoutRecordingParent(t *testing.T) {
	t.Parallel()
	upstream := startUpstream(t, always(okResponse))
	recorder := &tracer{}
	exchange := newExchange(t, get("/"))
	exchange.Tracer = recorder

	forward(t, newTestRoute(t, upstream.url), exchange) // with a context that has no span

	if got := len(recorder.spans); got != 0 {
		t.Errorf("got %d spans, want none", got)
	}
}
