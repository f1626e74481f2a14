package telemetry

import (
	"context"
	"strings"

	"github.com/rs/zerolog"
	"go.opentelemetry.io/contrib/propagators/b3"
	"go.opentelemetry.io/otel/propagation"
	"go.opentelemetry.io/otel/trace"

	"github.com/go-api-gateway-pro/gateway/internal/envvar"
	"github.com/go-api-gateway-pro/gateway/internal/spanattr"
)

// RequestHeader is the header of a client's request. *fasthttp.RequestHeader implements it.
type RequestHeader interface {
	Peek(name string) []byte
	PeekCanonical(name []byte) []byte
}

var traceparent = []byte("Traceparent") //nolint:gochecknoglobals // a constant

// newPropagator returns the propagators that OTEL_PROPAGATORS lists. It returns nil for the default, W3C Trace Context
// alone, for which the gateway has a fast path. Baggage needs no propagator, because the gateway forwards that header
// like any other.
func newPropagator(log zerolog.Logger) propagation.TextMapPropagator {
	var list []propagation.TextMapPropagator
	hasW3C := false
	hasB3 := false
	hasOther := false // a valid name that needs no propagator

	for name := range strings.SplitSeq(variable(envvar.OTelPropagators), ",") {
		name = strings.TrimSpace(name)
		switch name {
		case "tracecontext":
			list = append(list, propagation.TraceContext{})
			hasW3C = true
		case "b3":
			list = append(list, b3Propagator{b3.New(b3.WithInjectEncoding(b3.B3SingleHeader))})
			hasB3 = true
		case "b3multi":
			list = append(list, b3Propagator{b3.New(b3.WithInjectEncoding(b3.B3MultipleHeader))})
			hasB3 = true
		case "baggage", "none":
			hasOther = true
		case "": // the variable is unset, or has an empty list element
		default:
			log.Warn().Str("name", name).
				Msg("ignoring a name in OTEL_PROPAGATORS; allowed are tracecontext, baggage, b3, b3multi and none")
		}
	}

	// Without B3, W3C Trace Context is used if it is listed, or if nothing valid is listed.
	usesOnlyW3C := !hasB3 && (hasW3C || !hasOther)
	if usesOnlyW3C {
		return nil
	}
	return propagation.NewCompositeTextMapPropagator(list...)
}

// b3Propagator wraps a B3 propagator so that Fields lists the headers of both B3 formats, single and multiple.
// [Tracing.Injector] then removes all of the client's B3 headers that it does not overwrite. The wrapped propagator
// reads both formats but writes only one, so an upstream would otherwise get the client's parent span ID or debug flag
// together with the gateway's IDs.
type b3Propagator struct{ propagation.TextMapPropagator }

// Fields implements [propagation.TextMapPropagator].
func (b3Propagator) Fields() []string {
	return []string{"b3", "x-b3-traceid", "x-b3-spanid", "x-b3-parentspanid", "x-b3-sampled", "x-b3-flags"}
}

// extract returns the caller's span context from the request header. It is invalid if the request has none.
func (t *Tracing) extract(h RequestHeader) trace.SpanContext {
	propagator := t.propagator
	if propagator == nil {
		if len(h.PeekCanonical(traceparent)) == 0 {
			return trace.SpanContext{}
		}
		propagator = propagation.TraceContext{}
	}

	ctx := propagator.Extract(context.Background(), requestCarrier{header: h})
	return trace.SpanContextFromContext(ctx)
}

// requestCarrier adapts a request header to [propagation.TextMapCarrier]. Extracting only calls Get, so the embedded
// MapCarrier stays nil. It is only there to supply the interface's other methods.
type requestCarrier struct {
	propagation.MapCarrier

	header RequestHeader
}

// Get implements [propagation.TextMapCarrier]. It ignores a very long value, because each span keeps its tracestate.
// W3C Trace Context asks for 512 characters (section 3.3.1.5).
func (c requestCarrier) Get(name string) string {
	value := c.header.Peek(name)
	if len(value) > spanattr.MaxLen {
		return ""
	}
	return string(value)
}

// Injector returns a function that creates the trace headers for an upstream request, in the formats of
// OTEL_PROPAGATORS. An empty value means that the client's header of that name must be removed. For the default, W3C
// Trace Context, Injector returns nil, and the caller writes traceparent and tracestate itself.
func (t *Tracing) Injector() func(trace.SpanContext) map[string]string {
	propagator := t.propagator
	if propagator == nil {
		return nil
	}

	return func(ids trace.SpanContext) map[string]string {
		headers := propagation.MapCarrier{}
		for _, name := range propagator.Fields() {
			headers[name] = ""
		}

		propagator.Inject(trace.ContextWithSpanContext(context.Background(), ids), headers)
		return headers
	}
}
