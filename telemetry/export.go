package telemetry

import (
	"cmp"
	"context"
	"crypto/tls"
	"fmt"
	"net/url"
	"os"
	"strings"

	"github.com/go-logr/logr/funcr"
	"github.com/rs/zerolog"
	"go.opentelemetry.io/otel"
	"go.opentelemetry.io/otel/exporters/otlp/otlptrace/otlptracehttp"
	sdktrace "go.opentelemetry.io/otel/sdk/trace"

	"github.com/go-api-gateway-pro/gateway/internal/certfile"
	"github.com/go-api-gateway-pro/gateway/internal/envvar"
)

// isEnabled reports whether the configuration or an OTEL_* environment variable names a collector, and nothing switches
// tracing off. Unlike the OpenTelemetry SDKs, the gateway does not fall back to a collector on localhost.
func (c TraceConfig) isEnabled() bool {
	if c.IsOff || variable(envvar.OTelDisabled) == "true" || variable(envvar.OTelExporter) == "none" {
		return false
	}

	return c.Endpoint != "" ||
		variable(envvar.OTLPEndpoint) != "" ||
		variable(envvar.OTLPTracesEndpoint) != ""
}

// variable returns an environment variable, trimmed and in lower case. The OpenTelemetry specification says that enum
// values, such as "true" or "none", are case-insensitive.
func variable(name string) string { return strings.ToLower(strings.TrimSpace(os.Getenv(name))) }

// newExporter returns the official OTLP exporter. The exporter reads the OTEL_EXPORTER_OTLP_* variables itself, and the
// configuration overrides them.
func newExporter(c TraceConfig, log zerolog.Logger) (sdktrace.SpanExporter, error) {
	protocol := cmp.Or(variable(envvar.OTLPTracesProtocol), variable(envvar.OTLPProtocol))
	if protocol != "" && protocol != "http/protobuf" {
		log.Warn().Str("protocol", protocol).Msg("ignoring OTEL_EXPORTER_OTLP_PROTOCOL; " +
			"traces are sent as http/protobuf, for which collectors use port 4318")
	}

	// Parse OTEL_EXPORTER_OTLP_ENDPOINT like the setting otel.endpoint, so that it accepts host:port too.
	// OTEL_EXPORTER_OTLP_TRACES_ENDPOINT takes precedence. It is a complete URL, which the exporter reads itself.
	if c.Endpoint == "" && variable(envvar.OTLPTracesEndpoint) == "" {
		c.Endpoint = strings.TrimSpace(os.Getenv(envvar.OTLPEndpoint))
	}
	endpoint, err := c.url()
	if err != nil {
		// Validate has already accepted otel.endpoint, so the invalid value comes from the environment variable.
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

	tlsConfig, err := collectorTLS()
	if err != nil {
		return nil, err
	}
	if tlsConfig != nil {
		options = append(options, otlptracehttp.WithTLSClientConfig(tlsConfig))
	}

	exporter, err := otlptracehttp.New(context.Background(), options...)
	if err != nil {
		return nil, fmt.Errorf("cannot use otel.endpoint with the variables OTEL_EXPORTER_OTLP_*: %w", err)
	}
	return exporter, nil
}

// collectorTLS reads the certificates that the OTEL_EXPORTER_OTLP_* variables name, and returns nil if they name none.
// The exporter would read them too, but it skips what it cannot read. As there, the variables for traces take
// precedence, and a client certificate needs both of its variables.
func collectorTLS() (*tls.Config, error) {
	file := func(name string) string { return strings.TrimSpace(os.Getenv(name)) }

	caVariable := envvar.OTLPTracesCertificate
	if file(caVariable) == "" {
		caVariable = envvar.OTLPCertificate
	}
	roots, err := certfile.ReadRoots(file(caVariable))
	if err != nil {
		return nil, fmt.Errorf("%s: %w", caVariable, err)
	}

	for _, names := range []struct{ certificate, key string }{
		{envvar.OTLPTracesClientCertificate, envvar.OTLPTracesClientKey},
		{envvar.OTLPClientCertificate, envvar.OTLPClientKey},
	} {
		if file(names.certificate) == "" || file(names.key) == "" {
			continue
		}
		pair, err := certfile.ReadKeyPair(file(names.certificate), file(names.key))
		if err != nil {
			return nil, fmt.Errorf("%s: %w", names.certificate, err)
		}
		return &tls.Config{RootCAs: roots, Certificates: []tls.Certificate{*pair}}, nil
	}

	if roots == nil {
		return nil, nil // the exporter refuses an http endpoint if it has a TLS configuration
	}
	return &tls.Config{RootCAs: roots}, nil
}

// logSDKProblems sends the OpenTelemetry SDK's warnings and errors to log, without their arguments. By default, the SDK
// prints them to standard error with the offending value, which can be the API key in OTEL_EXPORTER_OTLP_HEADERS.
func logSDKProblems(log zerolog.Logger) {
	// Suppress the exporter's "parse url" warning, unless OTEL_EXPORTER_OTLP_TRACES_ENDPOINT really is invalid. The
	// exporter also warns about an ip:port in OTEL_EXPORTER_OTLP_ENDPOINT, which works because newExporter parses it.
	_, tracesURLErr := url.Parse(variable(envvar.OTLPTracesEndpoint))

	warn := func(_, text string) {
		if tracesURLErr == nil && strings.Contains(text, `"msg"="parse url"`) {
			return
		}
		if strings.Contains(text, `"msg"="create tls `) {
			return // collectorTLS has read the file, which the exporter cannot if it has a byte order mark
		}
		log.Warn().Str("error", text).Msg("OpenTelemetry reports a problem")
	}
	dropArguments := func([]any) []any { return nil }

	otel.SetLogger(funcr.New(warn, funcr.Options{Verbosity: 1, RenderArgsHook: dropArguments}))
	otel.SetErrorHandler(otel.ErrorHandlerFunc(func(err error) { warn("", err.Error()) }))
}
