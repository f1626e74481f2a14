package proxy

import (
	"bytes"
	"encoding/hex"
	"maps"
	"net/netip"
	"slices"
	"strconv"

	"go.opentelemetry.io/otel/attribute"
	"go.opentelemetry.io/otel/codes"
	"go.opentelemetry.io/otel/trace"

	"github.com/go-api-gateway-pro/gateway/internal/header"
	"github.com/go-api-gateway-pro/gateway/proxy/transport"
)

// startSpan starts the client span of one attempt and sets traceparent and tracestate (W3C Trace Context). If the
// request is not traced it returns nil, but still forwards the parent's trace context.
func (f *forwardCall) startSpan(c *candidate) (span trace.Span) {
	h := &f.out.Header
	ids := f.ex.Trace
	if f.tracer != nil && trace.SpanFromContext(f.ctx).IsRecording() {
		_, span = f.tracer.Start(f.ctx, string(h.Method()),
			trace.WithSpanKind(trace.SpanKindClient), trace.WithAttributes(f.attributes(c)...))
		ids = span.SpanContext()
	}
	if ids.IsValid() && f.ex.Injector != nil {
		headers := f.ex.Injector(ids)
		header.Del(h, slices.Collect(maps.Keys(headers))...)
		for name, value := range headers {
			if value != "" {
				h.Set(name, value)
			}
		}
	} else if ids.IsValid() {
		var buffer [traceparentLen]byte
		h.SetCanonical([]byte("Traceparent"), appendTraceparent(buffer[:0], ids))
		if ids.TraceState().Len() > 0 {
			h.Set("Tracestate", ids.TraceState().String())
		}
	}
	return span
}

const traceparentLen = len("00-00000000000000000000000000000000-0000000000000000-00")

// appendTraceparent takes half the time of the OpenTelemetry propagator, and it runs for every request.
func appendTraceparent(b []byte, ids trace.SpanContext) []byte {
	id := ids.TraceID()
	span := ids.SpanID()
	flags := ids.TraceFlags() & (trace.FlagsSampled | trace.FlagsRandom)
	b = hex.AppendEncode(append(b, "00-"...), id[:])
	b = hex.AppendEncode(append(b, '-'), span[:])
	return hex.AppendEncode(append(b, '-'), []byte{byte(flags)})
}

func (f *forwardCall) attributes(c *candidate) []attribute.KeyValue {
	path, _, _ := bytes.Cut(f.out.Header.RequestURI(), []byte("?")) // the query may contain secrets
	url := c.upstream.url
	out := []attribute.KeyValue{
		attribute.String("http.request.method", string(f.out.Header.Method())),
		attribute.String("url.full", url.Scheme()+"://"+url.authority+string(path)),
		attribute.String("server.address", url.Host),
		attribute.Int("server.port", int(url.Port)),
	}
	if peer, err := netip.ParseAddrPort(c.Addr); err == nil {
		out = append(out, attribute.String("network.peer.address", peer.Addr().String()),
			attribute.Int("network.peer.port", int(peer.Port())))
	}
	if resent := f.result.Tries - 1; resent > 0 {
		out = append(out, attribute.Int("http.request.resend_count", resent))
	}
	return out
}

func endSpan(span trace.Span, r *transport.Result) {
	if span == nil {
		return
	}
	if r.Outcome != transport.Answered {
		span.SetAttributes(attribute.String("error.type", r.Outcome.String()))
		span.SetStatus(codes.Error, "")
	} else {
		span.SetAttributes(attribute.Int("http.response.status_code", r.Status))
		if r.Status >= 400 {
			span.SetAttributes(attribute.String("error.type", strconv.Itoa(r.Status)))
			span.SetStatus(codes.Error, "")
		}
	}
	span.End()
}
