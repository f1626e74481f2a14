package telemetry

import (
	"compress/gzip"
	"context"
	"fmt"
	"io"
	"net/http"
	"net/http/httptest"
	"strings"
	"sync"
	"testing"

	"github.com/prometheus/client_golang/prometheus"
	dto "github.com/prometheus/client_model/go"
	"github.com/rs/zerolog"
	collectorpb "go.opentelemetry.io/proto/otlp/collector/trace/v1"
	commonpb "go.opentelemetry.io/proto/otlp/common/v1"
	tracepb "go.opentelemetry.io/proto/otlp/trace/v1"
	"go.uber.org/goleak"
	"google.golang.org/protobuf/proto"
)

const (
	testTrace = "0af7651916cd43dd8448eb211c80319c"

	// Values of the traceparent header. The last field says whether the caller records the trace.
	sampledParent   = "00-" + testTrace + "-b7ad6b7169203331-01"
	unsampledParent = "00-" + testTrace + "-b7ad6b7169203331-00"
)

// The second argument of [Tracing.Start] says whether the caller may decide what is sampled.
const (
	trusted   = true
	untrusted = false
)

// traceRequests starts and ends the spans of n successful requests without trace headers.
func (tracing testTracing) traceRequests(n int) {
	for range n {
		tracing.Start(headers{}, untrusted).End(SpanEnd{Method: "GET", Status: 200})
	}
}

// flushAndClose exports the remaining spans, and stops tracing.
func (tracing testTracing) flushAndClose(t *testing.T) {
	t.Helper()
	if err := tracing.Close(t.Context()); err != nil {
		t.Fatal(err)
	}
}

// newTracing returns tracing that samples every request, and exports to the collector at endpoint. If endpoint is
// empty, tracing is off.
func newTracing(tb testing.TB, endpoint string) testTracing {
	tb.Helper()
	return newSampledTracing(tb, endpoint, 1)
}

// counterValue returns the current value of a counter.
func counterValue(tb testing.TB, c prometheus.Counter) int {
	tb.Helper()
	var m dto.Metric
	if err := c.Write(&m); err != nil {
		tb.Fatal(err)
	}
	return int(m.GetCounter().GetValue())
}

func TestMain(m *testing.M) { goleak.VerifyTestMain(m) }

// headers are the headers of a request, with their names in lower case.
type headers map[string]string

func (h headers) Peek(name string) []byte { return []byte(h[strings.ToLower(name)]) }

func (h headers) PeekCanonical(name []byte) []byte { return h.Peek(string(name)) }

// fakeCollector is an OTLP collector that stores what it receives. headers and path are from the last request.
type fakeCollector struct {
	*httptest.Server

	mu       sync.Mutex
	requests []*collectorpb.ExportTraceServiceRequest
	headers  http.Header
	path     string
}

// newCollector starts a collector that runs until the test ends.
func newCollector(tb testing.TB) *fakeCollector {
	c := &fakeCollector{}
	c.Server = httptest.NewServer(http.HandlerFunc(c.receive))
	tb.Cleanup(c.Close)
	return c
}

// receive handles an export request.
func (c *fakeCollector) receive(w http.ResponseWriter, r *http.Request) {
	c.mu.Lock()
	defer c.mu.Unlock()

	reader := r.Body
	if r.Header.Get("Content-Encoding") == "gzip" {
		reader, _ = gzip.NewReader(r.Body)
	}
	body, _ := io.ReadAll(reader)
	var request collectorpb.ExportTraceServiceRequest
	if err := proto.Unmarshal(body, &request); err != nil {
		http.Error(w, err.Error(), http.StatusBadRequest)
		return
	}

	c.headers = r.Header
	c.path = r.URL.Path
	c.requests = append(c.requests, &request)
}

// spans returns all spans so far, in the order in which they ended.
func (c *fakeCollector) spans() []*tracepb.Span {
	c.mu.Lock()
	defer c.mu.Unlock()
	var spans []*tracepb.Span
	for _, request := range c.requests {
		for _, resource := range request.GetResourceSpans() {
			for _, scope := range resource.GetScopeSpans() {
				spans = append(spans, scope.GetSpans()...)
			}
		}
	}
	return spans
}

// newSampledTracing is like newTracing, with this otel.sample_ratio.
func newSampledTracing(tb testing.TB, endpoint string, ratio float64) testTracing {
	tb.Helper()
	return newLoggedTracing(tb, endpoint, ratio, zerolog.Nop())
}

// newLoggedTracing is like newSampledTracing, with a log. The service is "test-gateway" v1 on "node-1".
func newLoggedTracing(tb testing.TB, endpoint string, ratio float64, log zerolog.Logger) testTracing {
	tb.Helper()
	config := TraceConfig{Endpoint: endpoint, ServiceName: "test-gateway", SampleRatio: &ratio}
	traces := NewTraces(Service{Instance: "node-1", Version: "v1"}, log, prometheus.NewRegistry())
	tb.Cleanup(func() { _ = traces.Close(context.Background()) })
	return configure(tb, traces, config)
}

// testTracing is the traces of a node with one of its configurations.
type testTracing struct {
	*Traces
	*Tracing
}

// configure does what a node does when it loads a configuration.
func configure(tb testing.TB, traces *Traces, c TraceConfig) testTracing {
	tb.Helper()
	tracing, err := traces.Compile(c)
	if err != nil {
		tb.Fatal(err)
	}
	traces.Use(tracing)
	return testTracing{traces, tracing}
}

// attributes returns the values of a list of attributes as text, by key.
func attributes(list []*commonpb.KeyValue) map[string]string {
	got := map[string]string{}
	for _, kv := range list {
		switch v := kv.GetValue().GetValue().(type) {
		case *commonpb.AnyValue_StringValue:
			got[kv.GetKey()] = v.StringValue
		case *commonpb.AnyValue_IntValue:
			got[kv.GetKey()] = fmt.Sprint(v.IntValue)
		case *commonpb.AnyValue_BoolValue:
			got[kv.GetKey()] = fmt.Sprint(v.BoolValue)
		default:
			got[kv.GetKey()] = fmt.Sprint(kv.GetValue())
		}
	}
	return got
}
