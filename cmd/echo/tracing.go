package main

import (
	"context"
	"fmt"
	"net/http"
	"os"
	"time"

	"go.opentelemetry.io/otel/attribute"
	"go.opentelemetry.io/otel/exporters/otlp/otlptrace/otlptracehttp"
	"go.opentelemetry.io/otel/propagation"
	"go.opentelemetry.io/otel/sdk/resource"
	sdktrace "go.opentelemetry.io/otel/sdk/trace"
	"go.opentelemetry.io/otel/trace"
)

// withTracing makes a handler continue the sampled traces of its callers, as a real service behind the gateway would.
// It does nothing unless OTEL_EXPORTER_OTLP_ENDPOINT is set. flush exports the last spans, within a timeout.
func withTracing(ctx context.Context, next http.Handler, service string) (
	_ http.Handler, flush func(timeout time.Duration), err error,
) {
	if os.Getenv("OTEL_EXPORTER_OTLP_ENDPOINT") == "" {
		return next, func(time.Duration) {}, nil
	}

	exporter, err := otlptracehttp.New(ctx)
	if err != nil {
		return nil, nil, fmt.Errorf("cannot export traces (check OTEL_EXPORTER_OTLP_ENDPOINT): %w", err)
	}

	provider := sdktrace.NewTracerProvider(
		sdktrace.WithBatcher(exporter),
		sdktrace.WithResource(resource.NewSchemaless(attribute.String("service.name", service))),
		sdktrace.WithSampler(sdktrace.ParentBased(sdktrace.NeverSample())), // health checks start no trace
	)
	tracer := provider.Tracer("echo")

	handler := http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		parent := propagation.TraceContext{}.Extract(r.Context(), propagation.HeaderCarrier(r.Header))
		_, span := tracer.Start(parent, r.Method, trace.WithSpanKind(trace.SpanKindServer))
		defer span.End()

		next.ServeHTTP(w, r)
	})

	flush = func(timeout time.Duration) {
		ctx, cancel := context.WithTimeout(context.WithoutCancel(ctx), timeout)
		defer cancel()

		if err := provider.Shutdown(ctx); err != nil {
			fmt.Fprintln(os.Stderr, "echo: cannot export the last spans:", err)
		}
	}
	return handler, flush, nil
}
