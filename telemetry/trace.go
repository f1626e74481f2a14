package telemetry

import (
	"context"
	"fmt"
	"math/rand/v2"
	"strings"

	"github.com/prometheus/client_golang/prometheus"
	"github.com/rs/zerolog"
	"go.opentelemetry.io/otel/attribute"
	"go.opentelemetry.io/otel/propagation"
	"go.opentelemetry.io/otel/sdk/resource"
	sdktrace "go.opentelemetry.io/otel/sdk/trace"
	"go.opentelemetry.io/otel/trace"
	"go.opentelemetry.io/otel/trace/noop"

	"github.com/go-api-gateway-pro/gateway/internal/metric"
)

const (
	tracerName      = "gateway"
	maxAttributes   = 64   // per span
	maxAttributeLen = 2048 // bytes; paths can be as long as the header limit
)

// Tracing creates request spans and exports the sampled ones. It is safe for concurrent use.
type Tracing struct {
	tracer      trace.Tracer
	propagator  propagation.TraceContext
	sampleRatio float64
	rand        func() float64 // in [0, 1)
	spans       *spanQueue     // nil if tracing is off
}

// Service is the process that creates the spans.
type Service struct {
	Instance string // name of the node
	Version  string
}

// NewTracing returns the tracing for a valid TraceConfig. If an endpoint is configured, it starts
// the exporter, which must be closed. The collector need not be available. NewTracing panics if its
// metric is already registered.
func NewTracing(c TraceConfig, service Service, log zerolog.Logger, reg prometheus.Registerer) (*Tracing, error) {
	if err := c.Validate(); err != nil {
		return nil, fmt.Errorf("invalid tracing configuration: %w", err)
	}
	dropped := metric.Counter(reg, "gateway_trace_spans_dropped_total", "Recorded spans that could not be exported.")
	endpoint, _ := c.url() // Validate has checked it
	if endpoint == "" {
		return &Tracing{tracer: noop.NewTracerProvider().Tracer(tracerName)}, nil
	}
	spans := newSpanQueue(newExporter(endpoint, log, dropped), dropped)
	return &Tracing{
		tracer:      newProvider(c.ServiceName, service, spans).Tracer(tracerName),
		sampleRatio: c.SampleRatio,
		rand:        rand.Float64,
		spans:       spans,
	}, nil
}

func newProvider(name string, service Service, spans sdktrace.SpanProcessor) *sdktrace.TracerProvider {
	limits := sdktrace.NewSpanLimits()
	limits.AttributeCountLimit = maxAttributes
	limits.AttributeValueLengthLimit = maxAttributeLen
	return sdktrace.NewTracerProvider(
		sdktrace.WithSpanProcessor(spans),
		sdktrace.WithRawSpanLimits(limits),
		sdktrace.WithSampler(sdktrace.ParentBased(sdktrace.AlwaysSample())), // Start has already decided
		sdktrace.WithResource(resource.NewSchemaless(
			attribute.String("service.name", name),
			attribute.String("service.version", service.Version),
			attribute.String("service.instance.id", service.Instance),
		)),
	)
}

// Enabled reports whether spans are exported.
func (t *Tracing) Enabled() bool { return t.spans != nil }

// Propagated returns the IDs that upstreams receive in traceparent. Without tracing they are invalid, and the client's header
// passes unchanged. One that the gateway made up would say "not sampled", and switch off tracing in all services behind it.
func (t *Tracing) Propagated(s Span) trace.SpanContext {
	if !t.Enabled() {
		return trace.SpanContext{}
	}
	return s.SpanContext()
}

// Tracer creates child spans of a [Span] in the context. It is never nil.
func (t *Tracing) Tracer() trace.Tracer { return t.tracer }

// Start creates the span of a request from its traceparent and tracestate headers, which may be
// empty. The span must be ended. An invalid traceparent starts a new trace.
//
// If the caller does not record the trace, it is not recorded here either. If a trusted caller
// records it, it is always recorded. For other callers, SampleRatio applies to each request, so
// that clients cannot force tracing.
//
// A span that is not recorded still has a trace ID for the log.
func (t *Tracing) Start(parent, state string, trusted bool) Span {
	remote := t.parse(parent, state)
	switch {
	case !remote.IsValid() && t.Enabled() && t.sampled():
		return t.startRecordingSpan(context.Background())
	case !remote.IsValid():
		return nonRecordingSpan(newSpanContext())
	case !t.Enabled():
		return nonRecordingSpan(remote)
	case remote.IsSampled() && (trusted || t.sampled()):
		return t.startRecordingSpan(trace.ContextWithRemoteSpanContext(context.Background(), remote))
	}
	return nonRecordingSpan(remote.WithTraceFlags(remote.TraceFlags().WithSampled(false)))
}

func (t *Tracing) sampled() bool { return t.rand() < t.sampleRatio }

func (t *Tracing) parse(parent, state string) trace.SpanContext {
	if parent == "" {
		return trace.SpanContext{}
	}
	if state != "" {
		state = strings.Clone(state) // the trace state keeps substrings
	}
	ctx := t.propagator.Extract(context.Background(), propagation.MapCarrier{"traceparent": parent, "tracestate": state})
	return trace.SpanContextFromContext(ctx)
}

func (t *Tracing) startRecordingSpan(ctx context.Context) Span {
	ctx, span := t.tracer.Start(ctx, "request", trace.WithSpanKind(trace.SpanKindServer))
	return Span{ids: span.SpanContext(), ctx: ctx, span: span, tracer: t.tracer}
}

// nonRecordingSpan returns a span that only carries IDs. It does not allocate.
func nonRecordingSpan(ids trace.SpanContext) Span { return Span{ids: ids} }

func newSpanContext() trace.SpanContext {
	return trace.NewSpanContext(trace.SpanContextConfig{TraceID: randomTraceID(), SpanID: randomSpanID()})
}

// Close exports the remaining spans and stops. If ctx ends first, they are dropped and counted.
func (t *Tracing) Close(ctx context.Context) error {
	if !t.Enabled() {
		return nil
	}
	// The shutdown of the provider would do nothing if ctx has already ended.
	if err := t.spans.Shutdown(ctx); err != nil {
		return fmt.Errorf("cannot flush traces: %w", err)
	}
	return nil
}
