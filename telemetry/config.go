package telemetry

import (
	"errors"
	"fmt"
	"maps"
	"net"
	"net/url"
	"slices"
	"strings"

	"github.com/rs/zerolog"
	"golang.org/x/net/http/httpguts"

	"github.com/go-api-gateway-pro/gateway/internal/check"
	"github.com/go-api-gateway-pro/gateway/internal/secret"
)

// Values of [LogConfig.Access].
const (
	AccessAll    = "all"
	AccessErrors = "errors"
	AccessOff    = "off"
)

const tracesPath = "/v1/traces"

// LogConfig configures logging.
type LogConfig struct {
	// Level is the minimum level: debug, info, warn or error, in any case.
	Level string `yaml:"level"`
	// Access selects the requests in the access log: all, errors (status 400 and above) or off.
	Access string `yaml:"access" is:"off"`
	// AccessSampleRatio is the fraction of successful requests (status below 400) to log, 0 to 1. Errors
	// are always logged.
	AccessSampleRatio float64 `yaml:"access_sample_ratio" needs:"access: all"`
	// SkipProbes leaves successful health checks and scrapes of metrics out of the access log.
	SkipProbes bool `yaml:"skip_probes"`
}

// DefaultLogConfig logs all requests, and messages from level info.
func DefaultLogConfig() LogConfig {
	return LogConfig{Level: zerolog.LevelInfoValue, Access: AccessAll, AccessSampleRatio: 1}
}

// Validate returns all problems joined.
func (c LogConfig) Validate() error {
	_, levelErr := c.level()
	return errors.Join(
		levelErr,
		check.OneOf("access", c.Access, AccessAll, AccessErrors, AccessOff),
		check.Between("access_sample_ratio", c.AccessSampleRatio, 0, 1),
	)
}

// level parses Level. If that is invalid, it returns the level info and an error. It also accepts upper case and
// "warning", because the variable LOG_LEVEL is often shared with other programs that use those spellings.
func (c LogConfig) level() (zerolog.Level, error) {
	switch strings.ToLower(c.Level) {
	case "debug":
		return zerolog.DebugLevel, nil
	case "info":
		return zerolog.InfoLevel, nil
	case "warn", "warning":
		return zerolog.WarnLevel, nil
	case "error":
		return zerolog.ErrorLevel, nil
	}
	return zerolog.InfoLevel, check.OneOf("level", c.Level, "debug", "info", "warn", "error")
}

// LogsAccess reports whether to write an access log line for a response status. rand returns a
// random number in [0, 1) for sampling.
func (c LogConfig) LogsAccess(status int, rand func() float64) bool {
	if status >= 400 {
		return c.Access != AccessOff
	}
	if c.Access != AccessAll {
		return false
	}
	return c.AccessSampleRatio >= 1 || rand() < c.AccessSampleRatio
}

// TraceConfig configures tracing. Empty fields fall back to the standard OTEL_* environment variables. The zero value
// is valid.
type TraceConfig struct {
	// Endpoint is the OTLP/HTTP address of the collector: host:port or an http or https URL. /v1/traces is added unless
	// the path ends with it. Without an endpoint, tracing is off.
	Endpoint string `yaml:"endpoint"`
	// Headers are sent to the collector, for example its API key.
	Headers map[string]secret.String `yaml:"headers"`
	// ServiceName is the service.name attribute of all spans. The default is api-gateway.
	ServiceName string `yaml:"service_name"`
	// SampleRatio is the fraction of requests to trace, 0 to 1. The default is 0.01. Upstreams receive the sampling
	// decision, so it applies to all services behind the gateway. The ratio also applies to requests that arrive
	// already sampled, unless they originate from TrustedCallers or from a trusted proxy itself.
	SampleRatio *float64 `yaml:"sample_ratio"`
	// TrustedCallers are the addresses and networks of clients whose sampling decision is kept.
	TrustedCallers []string `yaml:"trusted_callers"`
	// IsOff turns tracing off, even if the OTEL_* environment variables name a collector.
	IsOff bool `yaml:"-"`
}

// Validate returns all problems joined.
func (c TraceConfig) Validate() error {
	var problems []error
	if _, err := c.url(); err != nil {
		problems = append(problems, check.Errorf("endpoint", "%w", err))
	}

	for _, name := range slices.Sorted(maps.Keys(c.Headers)) {
		switch {
		case !httpguts.ValidHeaderFieldName(name):
			problems = append(problems, check.Errorf("headers", "must have header names as keys, got %q", name))
		case !httpguts.ValidHeaderFieldValue(string(c.Headers[name])):
			problems = append(problems,
				check.Errorf("headers."+name, "must not contain line breaks or control characters"))
		}
	}

	if c.SampleRatio != nil {
		problems = append(problems, check.Between("sample_ratio", *c.SampleRatio, 0, 1))
	}
	return errors.Join(problems...)
}

// url returns the URL for exporting spans, or "" if Endpoint is empty.
func (c TraceConfig) url() (string, error) {
	text := c.Endpoint
	if text == "" {
		return "", nil
	}
	if strings.Contains(text, "@") {
		return "", errors.New("must not contain a user or password; use headers")
	}

	// host:port is short for http://host:port.
	if !strings.Contains(text, "://") {
		if _, _, err := net.SplitHostPort(text); err != nil {
			return "", fmt.Errorf("must be host:port or an http(s) URL, got %q", secret.InURL(c.Endpoint))
		}
		text = "http://" + text
	}

	u, err := url.Parse(text)
	if err != nil {
		return "", errors.New("must be host:port or an http(s) URL, got one that cannot be parsed")
	}
	isHTTP := u.Scheme == "http" || u.Scheme == "https"
	hasQueryOrFragment := u.RawQuery != "" || u.Fragment != ""
	if !isHTTP || u.Hostname() == "" || hasQueryOrFragment {
		return "", fmt.Errorf("must be host:port or an http(s) URL without a query, got %q", secret.InURL(c.Endpoint))
	}

	u.Path = strings.TrimSuffix(strings.TrimRight(u.Path, "/"), tracesPath) + tracesPath
	return u.String(), nil
}
