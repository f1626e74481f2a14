package telemetry

import (
	"context"
	"fmt"
	"math/rand/v2"
	"slices"
	"strings"

	"github.com/prometheus/client_golang/prometheus"
	"github.com/rs/zerolog"
	"go.opentelemetry.io/otel/attribute"
	"go.opentelemetry.io/otel/propagation"
	"go.opentelemetry.io/otel/sdk/resource"
	sdktrace "go.opentelemetry.io/otel/sdk/trace"
	"go.opentelemetry.io/otel/trace"
	"go.opentelemetry.io/otel/trace/noop"

	"github.com/go-api-gateway-pro/gateway/internal/envvar"
	"github.com/go-api-gateway-pro/gateway/internal/metric"
	"github.com/go-api-gateway-pro/gateway/internal/spanattr"
)

const (
	defaultSampleRatio = 0.01

	tracerName    = "gateway"
	maxAttributes = 64 // per span
)

// Traces exports the spans of a node. It survives reloads: all configurations share its queue, so a reload neither
// waits for a collector nor loses the spans of requests in progress. It is safe for concurrent use.
type Traces struct {
	service Service
	log     zerolog.Logger
	spans   *spanQueue
}

// Tracing creates the request spans of one configuration. With the zero value, tracing is off. It is safe for
// concurrent use.
type Tracing struct {
	tracer      trace.Tracer
	propagator  propagation.TextMapPropagator // nil for the default, W3C Trace Context
	sdkSamples  bool                          // the SDK samples by OTEL_TRACES_SAMPLER; sampleRatio is unused
	sampleRatio float64
	rand        func() float64 // returns a random number in [0, 1)
	destination *destination   // nil if tracing is off
}

// Service is the process that creates the spans.
type Service struct {
	Instance string // name of the node
	Version  string
}

// NewTraces returns a Traces, which must be closed. It starts nothing until a configuration turns tracing on. It panics
// if its metric is already registered.
func NewTraces(service Service, log zerolog.Logger, reg prometheus.Registerer) *Traces {
	dropped := metric.Counter(reg, "gateway_trace_spans_dropped_total", "Recorded spans that could not be exported.")
	return &Traces{service: service, log: log, spans: newSpanQueue(log, dropped)}
}

// Compile returns the tracing for a configuration. It opens no connection and starts no goroutine, so the result can
// simply be discarded. Pass it to [Traces.Use] before it creates spans.
func (t *Traces) Compile(c TraceConfig) (*Tracing, error) {
	if err := c.Validate(); err != nil {
		return nil, fmt.Errorf("invalid tracing configuration: %w", err)
	}

	if !c.isEnabled() {
		return &Tracing{tracer: noop.NewTracerProvider().Tracer(tracerName)}, nil
	}

	logSDKProblems(t.log)
	exporter, err := newExporter(c, t.log)
	if err != nil {
		return nil, err
	}

	tracing := &Tracing{
		propagator:  newPropagator(t.log),
		sampleRatio: defaultSampleRatio,
		rand:        rand.Float64,
		destination: &destination{SpanExporter: exporter, config: c},
	}
	if c.SampleRatio != nil {
		tracing.sampleRatio = *c.SampleRatio
	} else {
		tracing.sdkSamples = hasSamplerVariable(t.log)
	}

	limits := sdktrace.NewSpanLimits()
	limits.AttributeCountLimit = maxAttributes
	limits.AttributeValueLengthLimit = spanattr.MaxLen

	options := []sdktrace.TracerProviderOption{
		sdktrace.WithSpanProcessor(t.spans),
		sdktrace.WithRawSpanLimits(limits),
		sdktrace.WithResource(newResource(c.ServiceName, t.service)),
	}
	if !tracing.sdkSamples {
		// Start makes the sampling decision, so the SDK must record every span that reaches it.
		options = append(options, sdktrace.WithSampler(sdktrace.AlwaysSample()))
	}

	tracing.tracer = sdktrace.NewTracerProvider(options...).Tracer(tracerName)
	return tracing, nil
}

// Use sends all spans to the collector of tracing from now on, including the queued ones. If tracing is off, the
// remaining spans still go to the previous collector. Use never waits for a collector.
func (t *Traces) Use(tracing *Tracing) {
	if tracing.Enabled() {
		t.spans.sendTo(tracing.destination)
	}
}

// hasSamplerVariable reports whether OTEL_TRACES_SAMPLER names a sampler that the SDK knows. For any other name, it
// logs a warning and returns false, because the SDK would fall back to recording every request.
func hasSamplerVariable(log zerolog.Logger) bool {
	name := variable(envvar.OTelSampler)
	known := []string{"always_on", "always_off", "traceidratio"}
	if slices.Contains(known, strings.TrimPrefix(name, "parentbased_")) {
		return true
	}

	if name != "" {
		log.Warn().Str("name", name).Msg("ignoring OTEL_TRACES_SAMPLER; " +
			"allowed are always_on, always_off and traceidratio, also after parentbased_")
	}
	return false
}

// newResource returns the OpenTelemetry resource that identifies this process in its spans. Environment variables
// override the default attributes. name is the setting otel.service_name, which overrides both.
func newResource(name string, service Service) *resource.Resource {
	options := []resource.Option{
		resource.WithTelemetrySDK(),
		resource.WithAttributes(
			attribute.String("service.name", "api-gateway"),
			attribute.String("service.version", service.Version),
			attribute.String("service.instance.id", service.Instance),
		),
		resource.WithFromEnv(),
	}
	if name != "" {
		options = append(options, resource.WithAttributes(attribute.String("service.name", name)))
	}

	described, _ := resource.New(context.Background(), options...) // the provider reports invalid variables
	return described
}

// Enabled reports whether spans are exported.
func (t *Tracing) Enabled() bool { return t.destination != nil }

// Propagated returns the span context to send to upstreams in traceparent. If tracing is off, it returns an invalid
// one, and the client's header passes unchanged. A header from the gateway would then always say "not sampled", and
// switch off tracing in all services behind it.
func (t *Tracing) Propagated(s Span) trace.SpanContext {
	if !t.Enabled() {
		return trace.SpanContext{}
	}
	return s.SpanContext()
}

// Tracer returns the tracer for children of the [Span] in a context.
func (t *Tracing) Tracer() trace.Tracer { return t.tracer }

// Start creates the span of a request from its trace headers. Without valid headers, it starts a
// new trace. [Span.End] must be called when the request has finished.
//
// If the caller does not record the trace, it is not recorded here either. If a trusted caller
// records it, it is always recorded. For other callers, SampleRatio applies to each request, so
// that clients cannot force tracing. A sampler from OTEL_TRACES_SAMPLER replaces these rules.
//
// A span that is not recorded still has a trace ID for the log.
func (t *Tracing) Start(h RequestHeader, trusted bool) Span {
	remote := t.extract(h)
	if t.sdkSamples {
		return t.startSpan(trace.ContextWithRemoteSpanContext(context.Background(), remote))
	}

	// The request starts a new trace.
	if !remote.IsValid() {
		if t.Enabled() && t.sampled() {
			return t.startSpan(context.Background())
		}
		return nonRecordingSpan(newSpanContext())
	}

	// The request continues the caller's trace.
	if !t.Enabled() {
		return nonRecordingSpan(remote)
	}
	if remote.IsSampled() && (trusted || t.sampled()) {
		return t.startSpan(trace.ContextWithRemoteSpanContext(context.Background(), remote))
	}
	return nonRecordingSpan(remote.WithTraceFlags(remote.TraceFlags().WithSampled(false)))
}

// sampled makes a random decision, which is true with the probability sampleRatio.
func (t *Tracing) sampled() bool { return t.rand() < t.sampleRatio }

// startSpan starts a server span in the SDK, as a child of the span in ctx, if any. The SDK's sampler may still decide
// not to record it.
func (t *Tracing) startSpan(ctx context.Context) Span {
	ctx, span := t.tracer.Start(ctx, "request", trace.WithSpanKind(trace.SpanKindServer))
	if !span.IsRecording() {
		return nonRecordingSpan(span.SpanContext())
	}
	return Span{ids: span.SpanContext(), ctx: ctx, span: span, tracer: t.tracer}
}

// nonRecordingSpan returns a span that only carries IDs. It does not allocate.
func nonRecordingSpan(ids trace.SpanContext) Span { return Span{ids: ids} }

// newSpanContext returns random IDs for a new trace that is not sampled.
func newSpanContext() trace.SpanContext {
	return trace.NewSpanContext(trace.SpanContextConfig{TraceID: randomTraceID(), SpanID: randomSpanID()})
}

// Close exports the remaining spans and stops. If ctx is done first, they are dropped and counted.
func (t *Traces) Close(ctx context.Context) error {
	// Shut down the queue directly, because the provider's Shutdown does nothing if ctx is already done.
	if err := t.spans.Shutdown(ctx); err != nil {
		return fmt.Errorf("cannot flush traces: %w", err)
	}
	return nil
}
