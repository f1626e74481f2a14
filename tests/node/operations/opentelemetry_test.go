package operations

import (
	"fmt"
	"net/http"
	"strings"
	"testing"

	"go.opentelemetry.io/otel/propagation"
	sdktrace "go.opentelemetry.io/otel/sdk/trace"

	"github.com/go-api-gateway-pro/gateway/tests/harness"
	"github.com/go-api-gateway-pro/gateway/tests/harness/nodetest"
	"github.com/go-api-gateway-pro/gateway/tests/harness/testutil"
)

const (
	callerTrace = "0af7651916cd43dd8448eb211c80319c"
	callerSpan  = "b7ad6b7169203331"
	callerW3C   = "00-" + callerTrace + "-" + callerSpan + "-01"
	tracedRoute = "\nroutes: [{path: /x, upstream: \"${UPSTREAM}\"}]\n"
)

// The service uses the SDK with its default sampler.
func TestGatewayDecidesForServicesBehindIt(t *testing.T) {
	t.Parallel()
	f := func(otel string, want bool, headers ...string) {
		t.Helper()
		t.Run(testutil.CaseName(otel), func(t *testing.T) {
			t.Helper()
			n, service := nodetest.Start(t, "otel: {"+otel+"}"+tracedRoute)
			service.Handle(func(w http.ResponseWriter, r *http.Request) {
				ctx := propagation.TraceContext{}.Extract(r.Context(), propagation.HeaderCarrier(r.Header))
				_, span := sdktrace.NewTracerProvider().Tracer("service").Start(ctx, "work")
				defer span.End()
				fmt.Fprint(w, span.IsRecording())
			})
			if got := n.Get("/x", headers...).Body; got != fmt.Sprint(want) {
				t.Errorf("%s %v: the service records: %s, want %v", otel, headers, got, want)
			}
		})
	}
	const on = `endpoint: "127.0.0.1:1", `
	f("", true)
	f(on+"sample_ratio: 1", true)
	f(on+"sample_ratio: 0", false)
	f(on+"sample_ratio: 0, trusted_callers: [10.0.0.0/8]", false, "Traceparent", callerW3C)
	f(on+"sample_ratio: 0, trusted_callers: [127.0.0.1]", true, "Traceparent", callerW3C)
	f(on+"sample_ratio: 1, trusted_callers: [127.0.0.1]", false, "Traceparent", strings.TrimSuffix(callerW3C, "1")+"0")
}

func TestPropagators(t *testing.T) {
	t.Parallel()
	forward := func(t *testing.T, propagators string, headers ...string) http.Header {
		t.Helper()
		// The ratio is empty, as in the included config.yaml.
		config := nodetest.ConfigFile("otel:\n  endpoint: 127.0.0.1:1\n  sample_ratio: ${OTEL_SAMPLE_RATIO:-}" + tracedRoute)
		n := harness.StartProcess(t, config, "UPSTREAM="+harness.StartUpstream(t).URL,
			"OTEL_PROPAGATORS="+propagators, "OTEL_TRACES_SAMPLER=always_on")
		got := http.Header(nodetest.Received(t, n.Get("/x", append(headers, "Baggage", "a=b")...)).Headers)
		if got.Get("Baggage") != "a=b" {
			t.Errorf("%s: the baggage is missing in %v", propagators, got)
		}
		return got
	}
	t.Run("b3", func(t *testing.T) {
		h := forward(t, "tracecontext,baggage,b3", "X-B3-TraceId", callerTrace, "X-B3-SpanId", callerSpan, "X-B3-Flags", "1")
		if ids := strings.TrimSuffix(h.Get("B3"), "-1"); !strings.HasPrefix(ids, callerTrace) || strings.Contains(ids, callerSpan) ||
			h.Get("Traceparent") != "00-"+ids+"-01" || h["X-B3-Flags"] != nil || h["X-B3-Spanid"] != nil {
			t.Errorf("got %v, want the caller's trace and the gateway's span in b3 and traceparent only", h)
		}
	})
	t.Run("b3multi", func(t *testing.T) {
		h := forward(t, "b3multi", "B3", callerTrace+"-"+callerSpan+"-1")
		if h.Get("X-B3-Traceid") != callerTrace || h.Get("X-B3-Sampled") != "1" || h["B3"] != nil || h["Traceparent"] != nil {
			t.Errorf("got %v, want the caller's trace in X-B3-* only", h)
		}
	})
	t.Run("none", func(t *testing.T) {
		if h := forward(t, "none", "Traceparent", callerW3C); h.Get("Traceparent") != callerW3C {
			t.Errorf("got %v, want the caller's traceparent", h)
		}
	})
}

func TestMetricsAreCompressed(t *testing.T) {
	t.Parallel()
	n, _ := nodetest.Start(t, tracedRoute, nodetest.PublicMetrics)
	resp := n.Get("/metrics", "Accept-Encoding", "gzip")
	if resp.Header.Get("Content-Encoding") != "gzip" || !strings.HasPrefix(resp.Body, "\x1f\x8b") {
		t.Errorf("got %v, want gzip", resp.Header)
	}
}
