package proxy

import (
	"bytes"
	"encoding/hex"
	"net/netip"
	"strconv"

	"github.com/valyala/fasthttp"
	"go.opentelemetry.io/otel/attribute"
	"go.opentelemetry.io/otel/codes"
	"go.opentelemetry.io/otel/trace"
)

// startSpan starts the client span of one attempt and sets the trace headers. If the request is not
// traced it returns nil, but still forwards the parent's trace context.
func (f *forwardCall) startSpan(c *candidate) (span trace.Span) {
	h, ids := &f.ex.outbound.Header, f.ex.Trace
	if tracer := f.backends.options.Tracer; tracer != nil && trace.SpanFromContext(f.ctx).IsRecording() {
		_, span = tracer.Start(f.ctx, string(h.Method()),
			trace.WithSpanKind(trace.SpanKindClient), trace.WithAttributes(f.attributes(c)...))
		ids = span.SpanContext()
	}
	if ids.IsValid() {
		setTrace(h, ids)
	}
	return span
}

// setTrace sets traceparent and tracestate (W3C Trace Context). It replaces those of an earlier
// attempt.
func setTrace(h *fasthttp.RequestHeader, ids trace.SpanContext) {
	var buffer [traceparentLen]byte
	h.SetCanonical([]byte("Traceparent"), appendTraceparent(buffer[:0], ids))
	if ids.TraceState().Len() > 0 {
		h.Set("Tracestate", ids.TraceState().String())
	}
}

const traceparentLen = len("00-00000000000000000000000000000000-0000000000000000-00")

// appendTraceparent takes half the time of the OpenTelemetry propagator, and it runs for every
// request.
func appendTraceparent(b []byte, ids trace.SpanContext) []byte {
	id, span := ids.TraceID(), ids.SpanID()
	flags := ids.TraceFlags() & (trace.FlagsSampled | trace.FlagsRandom)
	b = hex.AppendEncode(append(b, "00-"...), id[:])
	b = hex.AppendEncode(append(b, '-'), span[:])
	return hex.AppendEncode(append(b, '-'), []byte{byte(flags)})
}

func (f *forwardCall) attributes(c *candidate) []attribute.KeyValue {
	out := []attribute.KeyValue{
		attribute.String("http.request.method", string(f.ex.outbound.Header.Method())),
		attribute.String("url.full", f.url(c)),
		attribute.String("server.address", c.pool.key.host),
		attribute.Int("server.port", int(c.pool.key.port)),
	}
	if peer, err := netip.ParseAddrPort(c.addr); err == nil {
		out = append(out, attribute.String("network.peer.address", peer.Addr().String()),
			attribute.Int("network.peer.port", int(peer.Port())))
	}
	if resent := f.result.Tries - 1; resent > 0 {
		out = append(out, attribute.Int("http.request.resend_count", resent))
	}
	return out
}

// url returns the URL of the attempt without the query, which may contain secrets.
func (f *forwardCall) url(c *candidate) string {
	path, _, _ := bytes.Cut(f.ex.outbound.Header.RequestURI(), []byte("?"))
	return c.pool.key.scheme() + "://" + c.upstream.address.authority + string(path)
}

func endSpan(span trace.Span, r attemptResult) {
	if span == nil {
		return
	}
	if r.outcome != answered {
		span.SetAttributes(attribute.String("error.type", r.outcome.String()))
		span.SetStatus(codes.Error, "")
	} else {
		span.SetAttributes(attribute.Int("http.response.status_code", r.status))
		if r.status >= 400 {
			span.SetAttributes(attribute.String("error.type", strconv.Itoa(r.status)))
			span.SetStatus(codes.Error, "")
		}
	}
	span.End()
}
