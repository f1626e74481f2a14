package operations

import (
	"fmt"
	"net/http"
	"slices"
	"strings"
	"testing"

	"go.opentelemetry.io/otel/propagation"
	sdktrace "go.opentelemetry.io/otel/sdk/trace"

	"github.com/go-api-gateway-pro/gateway/tests/harness"
	"github.com/go-api-gateway-pro/gateway/tests/harness/nodetest"
	"github.com/go-api-gateway-pro/gateway/tests/harness/testutil"
)

// The trace context of a caller.
const (
	callerTrace = "0af7651916cd43dd8448eb211c80319c"
	callerSpan  = "b7ad6b7169203331"
	callerW3C   = "00-" + callerTrace + "-" + callerSpan + "-01" // a traceparent with the flag "sampled"
)

const tracedRoute = `
routes: [{path: /x, upstream: "${UPSTREAM}"}]
`

// A service with the SDK's default sampler records a trace if the gateway has sampled it.
func TestGatewayDecidesForServicesBehindIt(t *testing.T) {
	t.Parallel()
	const recorded, dropped = "recorded", "dropped"
	f := func(otel, want string, headers ...string) {
		t.Helper()
		t.Run(testutil.CaseName(otel), func(t *testing.T) {
			t.Helper()
			node, service := nodetest.Start(t, otel+tracedRoute)
			service.Handle(func(w http.ResponseWriter, r *http.Request) {
				ctx := propagation.TraceContext{}.Extract(r.Context(), propagation.HeaderCarrier(r.Header))
				_, span := sdktrace.NewTracerProvider().Tracer("service").Start(ctx, "work")
				defer span.End()
				if span.IsRecording() {
					fmt.Fprint(w, recorded)
				} else {
					fmt.Fprint(w, dropped)
				}
			})

			if got := node.Get("/x", headers...).Body; got != want {
				t.Errorf("%s %v: the service's span is %s, want %s", otel, headers, got, want)
			}
		})
	}

	f(`otel: {}`, recorded) // without tracing, the service decides for itself
	f(`otel: {endpoint: "127.0.0.1:1", sample_ratio: 1}`, recorded)
	f(`otel: {endpoint: "127.0.0.1:1", sample_ratio: 0}`, dropped)

	// Only a trusted caller overrides the ratio, in either direction.
	const unsampled = "00-" + callerTrace + "-" + callerSpan + "-00"
	f(`otel: {endpoint: "127.0.0.1:1", sample_ratio: 0, trusted_callers: [10.0.0.0/8]}`, dropped,
		"Traceparent", callerW3C)
	f(`otel: {endpoint: "127.0.0.1:1", sample_ratio: 0, trusted_callers: [127.0.0.1]}`, recorded,
		"Traceparent", callerW3C)
	f(`otel: {endpoint: "127.0.0.1:1", sample_ratio: 1, trusted_callers: [127.0.0.1]}`, dropped,
		"Traceparent", unsampled)
}

// OTEL_PROPAGATORS selects the formats in which the trace context reaches the upstream. Baggage always passes.
func TestPropagatorsSelectTheTraceHeaders(t *testing.T) {
	t.Parallel()
	// The ratio is empty, as in the included config.yaml.
	config := nodetest.ConfigFile(`
otel:
  endpoint: 127.0.0.1:1
  sample_ratio: ${OTEL_SAMPLE_RATIO:-}
` + tracedRoute)
	forward := func(t *testing.T, propagators string, headers ...string) http.Header {
		t.Helper()
		node := harness.StartProcess(t, config, "UPSTREAM="+harness.StartUpstream(t).URL,
			"OTEL_PROPAGATORS="+propagators, "OTEL_TRACES_SAMPLER=always_on")
		return nodetest.Received(t, node.Get("/x", append(headers, "Baggage", "a=b")...)).Headers
	}
	check := func(t *testing.T, received, want http.Header) {
		t.Helper()
		want["Baggage"] = []string{"a=b"}
		for name, values := range want {
			if got := received.Values(name); !slices.Equal(got, values) {
				t.Errorf("the upstream received %s: %q, want %q", name, got, values)
			}
		}
	}

	t.Run("b3", func(t *testing.T) {
		// The caller uses B3's multiple headers, and the gateway writes the single one. The caller's span and debug
		// flag must not reach the upstream beside it. The suffixes -1 and -01 mean "sampled".
		received := forward(t, "tracecontext,baggage,b3",
			"X-B3-TraceId", callerTrace, "X-B3-SpanId", callerSpan, "X-B3-Flags", "1")

		ids := strings.TrimSuffix(received.Get("B3"), "-1") // of the trace and the span
		if !strings.HasPrefix(ids, callerTrace) || strings.Contains(ids, callerSpan) {
			t.Errorf("got B3: %s, want the caller's trace and the gateway's span", ids)
		}
		check(t, received, http.Header{"Traceparent": {"00-" + ids + "-01"}, "X-B3-Flags": nil, "X-B3-SpanId": nil})
	})

	t.Run("b3multi", func(t *testing.T) {
		// The other way round: the caller's single header is replaced by multiple ones.
		received := forward(t, "b3multi", "B3", callerTrace+"-"+callerSpan+"-1")

		check(t, received, http.Header{
			"X-B3-TraceId": {callerTrace},
			"X-B3-Sampled": {"1"},
			"B3":           nil,
			"Traceparent":  nil,
		})
	})

	t.Run("none", func(t *testing.T) {
		// Without a propagator, the caller's header passes unchanged.
		received := forward(t, "none", "Traceparent", callerW3C)

		check(t, received, http.Header{"Traceparent": {callerW3C}})
	})
}

func TestMetricsAreCompressed(t *testing.T) {
	t.Parallel()
	node, _ := nodetest.Start(t, tracedRoute, nodetest.PublicMetrics)

	resp := node.Get("/metrics", "Accept-Encoding", "gzip")

	// Every gzip stream begins with these two bytes.
	if resp.Header.Get("Content-Encoding") != "gzip" || !strings.HasPrefix(resp.Body, "\x1f\x8b") {
		t.Errorf("got %v, want gzip", resp.Header)
	}
}
