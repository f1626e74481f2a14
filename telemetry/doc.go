// Package telemetry provides logs, metrics and traces.
//
// It never delays requests. [LogWriter] writes log lines in the background from a bounded buffer.
// [Requests] looks up a metric series once per route, method and status class, and then only uses
// atomic counters. [Traces] exports sampled spans in the background over OTLP/HTTP. For requests
// that are not sampled, it only creates a trace ID and a span ID.
//
// Trade-off: under overload, log lines and spans are dropped. They are counted in
// gateway_log_dropped_total and gateway_trace_spans_dropped_total.
//
// Spans are sent by the official exporter, otlptracehttp. It imports gRPC, whose debug pages add 13 MB to the binary
// unless it is built with the tag grpcnotrace.
//
// Its tests with whole nodes are in tests/node/operations and tests/integration, and those of its memory in
// tests/node/memory.
package telemetry
