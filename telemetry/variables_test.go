package telemetry

import (
	"bytes"
	"encoding/pem"
	"net/http"
	"net/http/httptest"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"github.com/prometheus/client_golang/prometheus"
	"github.com/rs/zerolog"

	"github.com/go-api-gateway-pro/gateway/internal/secret"
	"github.com/go-api-gateway-pro/gateway/tests/harness/testutil"
)

// traceWithVariables ends one request with these headers, and returns the log.
func traceWithVariables(t *testing.T, c TraceConfig, h headers, variables ...string) string {
	t.Helper()
	for _, v := range variables {
		name, value, _ := strings.Cut(v, "=")
		t.Setenv(name, value)
	}
	var log bytes.Buffer
	tracing := configure(t, NewTraces(Service{}, zerolog.New(&log), prometheus.NewRegistry()), c)
	tracing.Start(h, false).End(SpanEnd{Method: "GET", Status: 200})
	if err := tracing.Close(t.Context()); err != nil {
		t.Fatal(err)
	}
	return log.String()
}

func TestHostedCollector(t *testing.T) {
	c := &collector{}
	c.Server = httptest.NewTLSServer(http.HandlerFunc(c.receive))
	defer c.Close()

	ca := filepath.Join(t.TempDir(), "ca.pem")
	certificate := pem.EncodeToMemory(&pem.Block{Type: "CERTIFICATE", Bytes: c.Certificate().Raw})
	if err := os.WriteFile(ca, certificate, 0o600); err != nil {
		t.Fatal(err)
	}

	f := func(file TraceConfig, want string) {
		t.Helper()
		t.Run(testutil.CaseName(want), func(t *testing.T) {
			t.Helper()
			c.requests = nil
			log := traceWithVariables(t, file, nil,
				"OTEL_EXPORTER_OTLP_ENDPOINT="+c.URL+"/otlp",
				"OTEL_EXPORTER_OTLP_CERTIFICATE="+ca,
				"OTEL_EXPORTER_OTLP_HEADERS=Authorization=Basic%20a,malformed-secret",
				"OTEL_EXPORTER_OTLP_COMPRESSION=gzip",
				"OTEL_SERVICE_NAME=edge",
				"OTEL_RESOURCE_ATTRIBUTES=team=web,service.version=7",
				"OTEL_TRACES_SAMPLER=always_on")

			warnsWithoutSecret := strings.Contains(log, "parse headers") && !strings.Contains(log, "malformed-secret")
			if len(c.requests) != 1 || !warnsWithoutSecret {
				t.Fatalf("got %d batches and the log %s", len(c.requests), log)
			}

			r := attributes(c.requests[0].GetResourceSpans()[0].GetResource().GetAttributes())
			got := []string{
				c.path, c.headers.Get("Authorization"), c.headers.Get("Content-Encoding"),
				r["service.name"], r["team"], r["service.version"],
			}
			if strings.Join(got, "|") != want {
				t.Errorf("got %q, want %s", got, want)
			}
		})
	}

	f(TraceConfig{}, "/otlp/v1/traces|Basic a|gzip|edge|web|7")
	f(TraceConfig{
		Endpoint:    c.URL + "/file",
		ServiceName: "mine",
		Headers:     map[string]secret.String{"Authorization": "Bearer b"},
	}, "/file/v1/traces|Bearer b|gzip|mine|web|7")
}

func TestVariablesDecideWhatIsRecorded(t *testing.T) {
	type testCase struct {
		ratio     *float64 // otel.sample_ratio
		parent    string
		variables []string
		wantSpans int
	}
	f := func(tc testCase) {
		t.Run(strings.Join(tc.variables, " "), func(t *testing.T) {
			c := newCollector(t)
			file := TraceConfig{Endpoint: c.URL, SampleRatio: tc.ratio}
			traceWithVariables(t, file, headers{"traceparent": tc.parent}, tc.variables...)
			if got := len(c.spans()); got != tc.wantSpans {
				t.Errorf("got %d spans, want %d", got, tc.wantSpans)
			}
		})
	}

	const sampler = "OTEL_TRACES_SAMPLER="
	f(testCase{ratio: new(1.0), variables: []string{"OTEL_SDK_DISABLED=TRUE"}, wantSpans: 0})
	f(testCase{ratio: new(1.0), variables: []string{"OTEL_SDK_DISABLED=false"}, wantSpans: 1})
	f(testCase{ratio: new(1.0), variables: []string{"OTEL_TRACES_EXPORTER=none"}, wantSpans: 0})
	f(testCase{ratio: new(1.0), variables: []string{sampler + "always_off"}, wantSpans: 1})
	f(testCase{ratio: new(0.0), variables: []string{sampler + "always_on"}, wantSpans: 0})
	f(testCase{parent: testParentDropped, variables: []string{sampler + "always_on"}, wantSpans: 1})
	f(testCase{parent: testParent, variables: []string{sampler + "always_off"}, wantSpans: 0})
	f(testCase{parent: testParent, variables: []string{sampler + "parentbased_always_off"}, wantSpans: 1})
	f(testCase{variables: []string{sampler + "traceidratio", "OTEL_TRACES_SAMPLER_ARG=1"}, wantSpans: 1})
	f(testCase{variables: []string{sampler + "parentbased_traceidratio", "OTEL_TRACES_SAMPLER_ARG=0"}, wantSpans: 0})
}

func TestUnknownNamesAreReported(t *testing.T) {
	log := traceWithVariables(t, TraceConfig{Endpoint: newCollector(t).URL}, nil,
		"OTEL_TRACES_SAMPLER=xray",
		"OTEL_PROPAGATORS=jaeger",
		"OTEL_EXPORTER_OTLP_PROTOCOL=grpc")
	for _, want := range []string{"ignoring OTEL_TRACES_SAMPLER", `"name":"jaeger"`, `"protocol":"grpc"`} {
		if !strings.Contains(log, want) {
			t.Errorf("got the log %s, want %s", log, want)
		}
	}
}

func TestEndpointVariableIsReadLikeTheKey(t *testing.T) {
	for _, form := range []string{
		"localhost:PORT",
		"127.0.0.1:PORT",
		"http://localhost:PORT/",
		"http://localhost:PORT/v1/traces",
	} {
		t.Run(form, func(t *testing.T) {
			c := newCollector(t)
			endpoint := strings.Replace(form, "PORT", c.URL[strings.LastIndex(c.URL, ":")+1:], 1)
			file := TraceConfig{SampleRatio: new(1.0)}
			log := traceWithVariables(t, file, nil, "OTEL_EXPORTER_OTLP_ENDPOINT="+endpoint)
			if len(c.spans()) != 1 || c.path != "/v1/traces" || log != "" {
				t.Errorf("got %d spans at %s, and the log %s", len(c.spans()), c.path, log)
			}
		})
	}

	t.Setenv("OTEL_EXPORTER_OTLP_ENDPOINT", "collector")
	_, err := NewTraces(Service{}, zerolog.Nop(), prometheus.NewRegistry()).Compile(TraceConfig{})
	want := `OTEL_EXPORTER_OTLP_ENDPOINT must be host:port or an http(s) URL, got "collector"`
	if err == nil || err.Error() != want {
		t.Errorf("got %v, want %s", err, want)
	}
}

func TestOffWinsOverTheEndpointVariable(t *testing.T) {
	t.Setenv("OTEL_EXPORTER_OTLP_ENDPOINT", "http://127.0.0.1:4318")
	if !(TraceConfig{}).isEnabled() || (TraceConfig{IsOff: true}).isEnabled() {
		t.Error("the variable must enable tracing, unless the file says otel: off")
	}
}

func TestInvalidTracesEndpointIsReported(t *testing.T) {
	file := TraceConfig{Endpoint: newCollector(t).URL}
	log := traceWithVariables(t, file, nil, "OTEL_EXPORTER_OTLP_TRACES_ENDPOINT=127.0.0.1:4318")
	if !strings.Contains(log, "parse url") {
		t.Errorf("got the log %q, want a warning", log)
	}
}
