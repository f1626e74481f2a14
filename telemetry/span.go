package telemetry

import (
	"context"
	"encoding/hex"
	"net"
	"net/http"
	"strconv"
	"strings"
	"time"

	"go.opentelemetry.io/otel/attribute"
	"go.opentelemetry.io/otel/codes"
	"go.opentelemetry.io/otel/trace"

	"github.com/go-api-gateway-pro/gateway/internal/spanattr"
)

// MinStepDuration is how long a step of a request must take to get a child span, see [Span.Step]. Failed steps always
// get one.
const MinStepDuration = 5 * time.Millisecond

// Span is the span of one request, created by [Tracing.Start]. [Span.End] must be called exactly once.
type Span struct {
	ids trace.SpanContext

	// The fields below are nil if the span is not recorded.
	ctx    context.Context
	span   trace.Span
	tracer trace.Tracer // for child spans
}

// SpanEnd describes a finished request. Its strings may refer to request buffers, because
// [Span.End] copies them.
type SpanEnd struct {
	Method    string
	Route     string // route template, or "" if no route matched
	Host      string // requested host, optionally with port
	Path      string
	Scheme    string // http or https
	Client    string // IP address
	UserAgent string
	Status    int
	ErrorCode string // the code of the gateway's own error or refusal, or ""

	RequestID string // the value of X-Request-ID
	Limit     string // the name of the limit that has refused the request, or ""
}

// Context returns a context with the span. It has no deadline and is never canceled.
func (s Span) Context() context.Context {
	if s.ctx == nil {
		return context.Background()
	}
	return s.ctx
}

// SpanContext returns the trace and span IDs.
func (s Span) SpanContext() trace.SpanContext { return s.ids }

// WithoutRecording returns a span with the same IDs that is not exported.
func (s Span) WithoutRecording() Span {
	return nonRecordingSpan(s.ids.WithTraceFlags(s.ids.TraceFlags().WithSampled(false)))
}

// TraceID returns the trace ID in hex.
func (s Span) TraceID() string { return s.ids.TraceID().String() }

// AppendTraceID appends the trace ID in hex to b.
func (s Span) AppendTraceID(b []byte) []byte {
	id := s.ids.TraceID()
	return hex.AppendEncode(b, id[:])
}

// Sampled reports whether the trace is recorded, either here or by the caller.
func (s Span) Sampled() bool { return s.ids.IsSampled() }

// Recorded reports whether this gateway records the span.
func (s Span) Recorded() bool { return s.span != nil }

// Exemplar returns the trace ID to attach to a metric as an exemplar, or "" if the span is not recorded.
func (s Span) Exemplar() string {
	if !s.Recorded() {
		return ""
	}
	return s.TraceID()
}

// Step adds a child span for a finished part of the request if it took at least [MinStepDuration]
// or failed. errorType is a short, stable identifier, or "" if the step succeeded.
func (s Span) Step(name string, start, end time.Time, errorType string) {
	if !s.Recorded() {
		return
	}
	failed := errorType != ""
	if !failed && end.Sub(start) < MinStepDuration {
		return
	}

	_, step := s.tracer.Start(s.ctx, name, trace.WithTimestamp(start))
	if failed {
		step.SetAttributes(attribute.String("error.type", errorType))
		step.SetStatus(codes.Error, "")
	}
	step.End(trace.WithTimestamp(end))
}

// End sets the name and the attributes of the span, and finishes it.
func (s Span) End(e SpanEnd) {
	if !s.Recorded() {
		return
	}

	method := spanMethod(e.Method)
	s.span.SetName(spanName(method, e.Route))
	s.span.SetAttributes(e.attributes(method)...)
	if e.Status >= http.StatusInternalServerError {
		s.span.SetStatus(codes.Error, "")
	}

	s.span.End()
}

// attributes returns the span's attributes, following the OpenTelemetry semantic conventions for HTTP.
func (e SpanEnd) attributes(method string) []attribute.KeyValue {
	list := make([]attribute.KeyValue, 0, 15)
	add := func(key attribute.Key, value string) {
		if value != "" {
			list = append(list, key.String(spanattr.Clean(value)))
		}
	}
	host, port := e.hostPort()

	add("http.request.method", method)
	if method != e.Method {
		add("http.request.method_original", e.Method)
	}
	add("http.route", e.Route)
	add("url.path", e.Path)
	add("url.scheme", e.Scheme)
	add("server.address", host)
	add("client.address", e.Client)
	add("user_agent.original", e.UserAgent)
	add("error.type", e.errorType())

	// The conventions have no names for these.
	add("gateway.request_id", e.RequestID)
	add("gateway.error_code", e.ErrorCode)
	add("gateway.limit_name", e.Limit)

	if n, err := strconv.Atoi(port); err == nil {
		list = append(list, attribute.Int("server.port", n))
	}
	return append(list, attribute.Int("http.response.status_code", e.Status))
}

func (e SpanEnd) hostPort() (host, port string) {
	if host, port, err := net.SplitHostPort(e.Host); err == nil {
		return host, port
	}
	return strings.Trim(e.Host, "[]"), ""
}

// errorType returns the attribute error.type. It is empty for statuses below 500, because a 4xx is the client's error
// and not the server's.
func (e SpanEnd) errorType() string {
	switch {
	case e.Status < http.StatusInternalServerError:
		return ""
	case e.ErrorCode == "":
		return strconv.Itoa(e.Status)
	}
	return e.ErrorCode
}

// spanMethod returns the method for a span's name and attributes. Unknown methods become "_OTHER", so that clients
// cannot create arbitrary span names.
func spanMethod(method string) string {
	if known := methods[methodIndex(method)]; known != "OTHER" {
		return known
	}
	return "_OTHER"
}

func spanName(method, route string) string {
	if method == "_OTHER" {
		method = "HTTP"
	}
	if route == "" {
		return method
	}
	return method + " " + route
}
