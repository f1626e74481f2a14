package telemetry

import (
	"cmp"
	"context"
	"fmt"
	"net/url"
	"os"
	"strings"

	"github.com/go-logr/logr/funcr"
	"github.com/rs/zerolog"
	"go.opentelemetry.io/otel"
	"go.opentelemetry.io/otel/exporters/otlp/otlptrace/otlptracehttp"
	sdktrace "go.opentelemetry.io/otel/sdk/trace"
)

// isEnabled reports whether the configuration or a standard variable names a collector, and nothing switches tracing
// off. Unlike an SDK, the gateway does not fall back to localhost.
func (c TraceConfig) isEnabled() bool {
	if c.IsOff || variable("OTEL_SDK_DISABLED") == "true" || variable("OTEL_TRACES_EXPORTER") == "none" {
		return false
	}

	return c.Endpoint != "" ||
		variable("OTEL_EXPORTER_OTLP_ENDPOINT") != "" ||
		variable("OTEL_EXPORTER_OTLP_TRACES_ENDPOINT") != ""
}

// variable returns an environment variable in lower case, because the specification ignores the case of enumerations.
func variable(name string) string { return strings.ToLower(strings.TrimSpace(os.Getenv(name))) }

// newExporter returns the official OTLP exporter. The exporter reads the OTEL_EXPORTER_OTLP_* variables itself, and the
// configuration overrides them.
func newExporter(c TraceConfig, log zerolog.Logger) (sdktrace.SpanExporter, error) {
	protocol := cmp.Or(variable("OTEL_EXPORTER_OTLP_TRACES_PROTOCOL"), variable("OTEL_EXPORTER_OTLP_PROTOCOL"))
	if protocol != "" && protocol != "http/protobuf" {
		log.Warn().Str("protocol", protocol).Msg("ignoring OTEL_EXPORTER_OTLP_PROTOCOL; " +
			"traces are sent as http/protobuf, for which collectors use port 4318")
	}

	// OTEL_EXPORTER_OTLP_ENDPOINT is read like otel.endpoint, so it can be host:port too. The variable for traces is a
	// complete URL, and is left to the exporter.
	if c.Endpoint == "" && variable("OTEL_EXPORTER_OTLP_TRACES_ENDPOINT") == "" {
		c.Endpoint = strings.TrimSpace(os.Getenv("OTEL_EXPORTER_OTLP_ENDPOINT"))
	}
	endpoint, err := c.url()
	if err != nil {
		// Validate has checked otel.endpoint, so the variable is to blame.
		return nil, fmt.Errorf("OTEL_EXPORTER_OTLP_ENDPOINT %w", err)
	}

	var options []otlptracehttp.Option
	if endpoint != "" {
		options = append(options, otlptracehttp.WithEndpointURL(endpoint))
	}
	if len(c.Headers) > 0 {
		headers := map[string]string{}
		for name, value := range c.Headers {
			headers[name] = string(value)
		}
		options = append(options, otlptracehttp.WithHeaders(headers))
	}

	exporter, err := otlptracehttp.New(context.Background(), options...)
	if err != nil {
		return nil, fmt.Errorf("cannot use otel.endpoint with the variables OTEL_EXPORTER_OTLP_*: %w", err)
	}
	return exporter, nil
}

// logSDKProblems sends OpenTelemetry's warnings to the log. By default, the SDK prints them to standard error together
// with their input, which can be the API key in OTEL_EXPORTER_OTLP_HEADERS.
func logSDKProblems(log zerolog.Logger) {
	// The exporter cannot parse an ip:port in OTEL_EXPORTER_OTLP_ENDPOINT, but newExporter reads that variable itself.
	// So a complaint about a URL only matters if OTEL_EXPORTER_OTLP_TRACES_ENDPOINT is invalid.
	_, tracesURLErr := url.Parse(variable("OTEL_EXPORTER_OTLP_TRACES_ENDPOINT"))

	warn := func(_, text string) {
		if tracesURLErr == nil && strings.Contains(text, `"msg"="parse url"`) {
			return
		}
		log.Warn().Str("error", text).Msg("OpenTelemetry reports a problem")
	}
	dropArguments := func([]any) []any { return nil }

	otel.SetLogger(funcr.New(warn, funcr.Options{Verbosity: 1, RenderArgsHook: dropArguments}))
	otel.SetErrorHandler(otel.ErrorHandlerFunc(func(err error) { warn("", err.Error()) }))
}
