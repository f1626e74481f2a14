package telemetry

import (
	"math"
	"strings"
	"testing"

	"github.com/go-api-gateway-pro/gateway/internal/secret"
	"github.com/go-api-gateway-pro/gateway/tests/harness/testutil"
)

func TestDefaultsAreValid(t *testing.T) {
	t.Parallel()
	if err := DefaultLogConfig().Validate(); err != nil {
		t.Errorf("log: %v", err)
	}
	if err := (TraceConfig{}).Validate(); err != nil {
		t.Errorf("otel: %v", err)
	}
}

func TestLogConfigValidate(t *testing.T) {
	t.Parallel()
	f := func(config LogConfig, want string) {
		t.Helper()
		t.Run(testutil.CaseName(config), func(t *testing.T) {
			t.Helper()
			if err := config.Validate(); err == nil || err.Error() != want {
				t.Errorf("got  %v\nwant %s", err, want)
			}
		})
	}

	f(LogConfig{Level: "info", Access: "some"}, `access: must be one of all, errors, off, got "some"`)
	f(LogConfig{Level: "LOUD", Access: "off"}, `level: must be one of debug, info, warn, error, got "LOUD"`)
	f(LogConfig{Level: "info", Access: "all", AccessSampleRatio: 1.5},
		"access_sample_ratio: must be between 0 and 1, got 1.5")
	f(LogConfig{Level: "info", Access: "all", AccessSampleRatio: -1},
		"access_sample_ratio: must be between 0 and 1, got -1")
	f(LogConfig{Level: "info", Access: "all", AccessSampleRatio: math.NaN()},
		"access_sample_ratio: must be between 0 and 1, got NaN")
	// All problems are reported at once.
	f(LogConfig{},
		`level: must be one of debug, info, warn, error, got ""`+"\n"+`access: must be one of all, errors, off, got ""`)
}

func TestAccessLogSamplesOnlySuccessfulRequests(t *testing.T) {
	t.Parallel()
	type testCase struct {
		access     string
		ratio      float64
		status     int
		random     float64 // the number that the sampling draws
		wantLogged bool
	}
	f := func(test testCase) {
		t.Helper()
		t.Run(testutil.CaseName(test.access, test.ratio, test.random, test.status), func(t *testing.T) {
			t.Helper()
			config := LogConfig{Access: test.access, AccessSampleRatio: test.ratio}
			if got := config.LogsAccess(test.status, func() float64 { return test.random }); got != test.wantLogged {
				t.Errorf("%+v: got logged %t", test, got)
			}
		})
	}

	// With "all", a request below 400 is logged if the random number is below the ratio. Errors are always logged.
	f(testCase{access: AccessAll, ratio: 1, status: 200, random: 0.99, wantLogged: true})
	f(testCase{access: AccessAll, ratio: 0.1, status: 200, random: 0.09, wantLogged: true})
	f(testCase{access: AccessAll, ratio: 0.1, status: 399, random: 0.1, wantLogged: false})
	f(testCase{access: AccessAll, ratio: 0.1, status: 400, random: 0.99, wantLogged: true})
	f(testCase{access: AccessAll, ratio: 0, status: 200, random: 0, wantLogged: false})
	f(testCase{access: AccessAll, ratio: 0, status: 502, random: 0.99, wantLogged: true})

	f(testCase{access: AccessErrors, ratio: 1, status: 399, random: 0, wantLogged: false})
	f(testCase{access: AccessErrors, ratio: 1, status: 400, random: 0.99, wantLogged: true})
	f(testCase{access: AccessErrors, ratio: 0, status: 502, random: 0.99, wantLogged: true})

	f(testCase{access: AccessOff, ratio: 1, status: 500, random: 0, wantLogged: false})
	f(testCase{access: AccessOff, ratio: 1, status: 200, random: 0, wantLogged: false})
}

func TestTraceConfigValidate(t *testing.T) {
	t.Parallel()
	f := func(change func(*TraceConfig), want string) {
		t.Helper()
		t.Run(testutil.CaseName(want), func(t *testing.T) {
			t.Helper()
			c := TraceConfig{}
			change(&c)
			if err := c.Validate(); err == nil || err.Error() != want {
				t.Errorf("got  %v\nwant %s", err, want)
			}
		})
	}

	endpoint := func(e string) func(*TraceConfig) { return func(c *TraceConfig) { c.Endpoint = e } }
	f(endpoint("jaeger"), `endpoint: must be host:port or an http(s) URL, got "jaeger"`)
	f(endpoint("grpc://jaeger:4317"),
		`endpoint: must be host:port or an http(s) URL without a query, got "grpc://jaeger:4317"`)
	f(endpoint(":4318"), `endpoint: must be host:port or an http(s) URL without a query, got ":4318"`)
	f(endpoint("http://jaeger?a=b"),
		`endpoint: must be host:port or an http(s) URL without a query, got "http://jaeger?a=b"`)
	f(endpoint("http://ja\x7f"), `endpoint: must be host:port or an http(s) URL, got one that cannot be parsed`)

	header := func(name string, value secret.String) func(*TraceConfig) {
		return func(c *TraceConfig) { c.Headers = map[string]secret.String{name: value} }
	}
	f(header("a b", "x"), `headers: must have header names as keys, got "a b"`)
	f(header("Key", "hidden\n"), "headers.Key: must not contain line breaks or control characters")

	f(func(c *TraceConfig) { c.SampleRatio = new(1.1) }, "sample_ratio: must be between 0 and 1, got 1.1")
	f(func(c *TraceConfig) { c.SampleRatio = new(-1.0) }, "sample_ratio: must be between 0 and 1, got -1")
	f(func(c *TraceConfig) { c.SampleRatio = new(math.NaN()) }, "sample_ratio: must be between 0 and 1, got NaN")
}

func TestEndpointWithPasswordIsRejectedWithoutShowingIt(t *testing.T) {
	t.Parallel()
	err := TraceConfig{Endpoint: "http://me:hidden@jaeger:4318", ServiceName: "x"}.Validate()

	if err == nil || strings.Contains(err.Error(), "hidden") {
		t.Errorf("got %v, want an error without the password", err)
	}
}

func TestEndpointIsCompletedToTheTracesURL(t *testing.T) {
	t.Parallel()
	f := func(endpoint, want string) {
		t.Helper()
		t.Run(testutil.CaseName(endpoint), func(t *testing.T) {
			t.Helper()
			if got, err := (TraceConfig{Endpoint: endpoint}).url(); got != want || err != nil {
				t.Errorf("%q: got %q, %v, want %q", endpoint, got, err, want)
			}
		})
	}

	f("", "")
	f("jaeger:4318", "http://jaeger:4318/v1/traces")
	f("[::1]:4318", "http://[::1]:4318/v1/traces")
	f("http://jaeger:4318", "http://jaeger:4318/v1/traces")
	f("https://vendor/otlp", "https://vendor/otlp/v1/traces")
	f("https://jaeger/", "https://jaeger/v1/traces")
	f("https://collector/otlp/v1/traces", "https://collector/otlp/v1/traces")
}
