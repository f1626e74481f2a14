package telemetry

import (
	"bytes"
	"context"
	"fmt"
	"io"
	"net/http"
	"net/http/httptest"
	"strings"
	"testing"

	"github.com/rs/zerolog"
	"go.opentelemetry.io/otel/sdk/trace/tracetest"
	"go.uber.org/goleak"

	"github.com/go-api-gateway-pro/gateway/tests/harness/testutil"
)

// newHangingCollector receives requests, reports each on reached and never responds.
func newHangingCollector(tb testing.TB) (server *httptest.Server, reached chan struct{}) {
	reached = make(chan struct{}, 64)
	server = httptest.NewServer(http.HandlerFunc(func(_ http.ResponseWriter, r *http.Request) {
		_, _ = io.Copy(io.Discard, r.Body) // only then does the server notice that the client has disconnected
		reached <- struct{}{}
		<-r.Context().Done()
	}))
	tb.Cleanup(server.Close)
	return server, reached
}

// If nothing listens at the endpoint, each span is counted as dropped. Many batches fail, but the log gets only one
// line per minute.
func TestDeadCollector(t *testing.T) {
	t.Setenv("OTEL_EXPORTER_OTLP_TIMEOUT", "10") // ms; by default, the exporter retries each batch for ten seconds

	var log bytes.Buffer
	tracing := newLoggedTracing(t, "127.0.0.1:1", 1, zerolog.New(&log)) // 1 is the sample ratio

	const requests = 2 * maxQueuedSpans // many batches; a span may also be dropped by the full queue
	tracing.traceRequests(requests)
	tracing.flushAndClose(t)

	expectDroppedSpans(t, tracing, requests)
	if got := strings.Count(log.String(), "\n"); got != 1 {
		t.Errorf("got %d lines in the log, want 1:\n%s", got, &log)
	}
}

// expectDroppedSpans checks how many spans have been dropped in all.
func expectDroppedSpans(t *testing.T, tracing testTracing, want int) {
	t.Helper()
	if got := counterValue(t, tracing.spans.dropped); got != want {
		t.Errorf("got %d dropped spans, want %d", got, want)
	}
}

// A collector that hangs delays no request. The spans that do not fit into the queue are dropped and counted.
func TestSlowCollector(t *testing.T) {
	t.Parallel()
	server, reached := newHangingCollector(t)
	tracing := newTracing(t, server.URL)

	// A full batch leaves the queue at once, and hangs.
	tracing.traceRequests(maxBatchSpans)
	<-reached

	// Of twice as many spans as the queue holds, half are dropped.
	tracing.traceRequests(2 * maxQueuedSpans)
	expectDroppedSpans(t, tracing, maxQueuedSpans)

	// A shutdown that cannot wait drops all the others. A span that ends later is dropped too.
	ctx, cancel := context.WithCancel(t.Context())
	cancel()
	if err := tracing.Close(ctx); err == nil {
		t.Error("closing has lost spans, but returns no error")
	}
	tracing.traceRequests(1)
	expectDroppedSpans(t, tracing, maxBatchSpans+2*maxQueuedSpans+1)
}

func TestStoppedDestinationExportsNothing(t *testing.T) {
	t.Parallel()
	exporter := tracetest.NewInMemoryExporter() // it also accepts spans after its shutdown
	stopped := &destination{SpanExporter: exporter}
	stopped.stop()

	err := stopped.ExportSpans(t.Context(), tracetest.SpanStubs{{Name: "late"}}.Snapshots())

	if got := len(exporter.GetSpans()); err == nil || got != 0 {
		t.Errorf("got %d exported spans and the error %v, want none and an error", got, err)
	}
}

// However a collector fails, only spans are lost, and each lost span is counted.
func TestFaultyCollectors(t *testing.T) {
	t.Parallel()
	type testCase struct {
		collector   http.HandlerFunc
		wantDropped int
	}
	f := func(what string, test testCase) {
		t.Helper()
		t.Run(what, func(t *testing.T) {
			t.Helper()
			t.Parallel() // the exporter retries a broken connection for ten seconds
			server := httptest.NewServer(test.collector)
			defer server.Close()

			tracing := newTracing(t, server.URL)
			tracing.traceRequests(10)
			tracing.flushAndClose(t)

			expectDroppedSpans(t, tracing, test.wantDropped)
		})
	}

	// respondRaw returns a collector that sends these bytes, and closes the connection.
	respondRaw := func(answer string) http.HandlerFunc {
		return func(w http.ResponseWriter, r *http.Request) {
			_, _ = io.Copy(io.Discard, r.Body)
			conn, _, err := http.NewResponseController(w).Hijack()
			if err != nil {
				t.Error(err)
				return
			}
			defer conn.Close()
			_, _ = io.WriteString(conn, answer)
		}
	}

	f("fine", testCase{collector: func(http.ResponseWriter, *http.Request) {}, wantDropped: 0})
	f("an error", testCase{
		collector:   func(w http.ResponseWriter, _ *http.Request) { w.WriteHeader(500) },
		wantDropped: 10,
	})
	// An hour is longer than the exporter keeps retrying.
	f("busy for long", testCase{
		collector: func(w http.ResponseWriter, _ *http.Request) {
			w.Header().Set("Retry-After", "3600")
			w.WriteHeader(429)
		},
		wantDropped: 10,
	})
	f("no HTTP", testCase{collector: respondRaw("SSH-2.0-OpenSSH_9.6\r\n"), wantDropped: 10})
	f("half an answer", testCase{collector: respondRaw("HTTP/1.1 200"), wantDropped: 10})
	f("nothing", testCase{collector: respondRaw(""), wantDropped: 10})
	// The status says that the collector has the spans, so its body does not matter.
	f("status 200 with a garbled body", testCase{
		collector:   respondRaw("HTTP/1.1 200 OK\r\nContent-Length: 9\r\n\r\n\xff\xff\xff garbage"),
		wantDropped: 0,
	})
}

// Protobuf cannot encode invalid UTF-8, so one client could otherwise destroy the spans of all others in the batch.
func TestInvalidTextDoesNotCostTheBatch(t *testing.T) {
	t.Parallel()
	collector := newCollector(t)
	tracing := newTracing(t, collector.URL)

	tracing.Start(headers{}, untrusted).End(SpanEnd{Method: "GET", UserAgent: "\xff", Status: 200})
	tracing.flushAndClose(t)

	if got := len(collector.spans()); got != 1 {
		t.Errorf("got %d spans, want 1", got)
	}
}

// expectExported closes the traces, and checks that the collector has received all spans once.
func expectExported(t *testing.T, traces *Traces, collector *fakeCollector, want int) {
	t.Helper()
	if err := traces.Close(t.Context()); err != nil {
		t.Fatal(err)
	}
	if got, dropped := len(collector.spans()), counterValue(t, traces.spans.dropped); got != want || dropped != 0 {
		t.Errorf("%d spans were exported and %d dropped, want %d and 0", got, dropped, want)
	}
}

func TestNewCollectorGetsTheSpansOfOneThatHangs(t *testing.T) {
	t.Parallel()
	hanging, reached := newHangingCollector(t)
	old := newTracing(t, hanging.URL)

	// One batch hangs in the export, one span is in the queue, and one has not ended yet.
	for range maxBatchSpans {
		old.Start(headers{}, untrusted).End(SpanEnd{})
	}
	testutil.Receive(t, "the export begins", reached)
	old.Start(headers{}, untrusted).End(SpanEnd{})
	inProgress := old.Start(headers{}, untrusted)

	// A reload names another collector, which must get the hanging batch and both other spans.
	collector := newCollector(t)
	configure(t, old.Traces, TraceConfig{Endpoint: collector.URL})
	inProgress.End(SpanEnd{})

	expectExported(t, old.Traces, collector, maxBatchSpans+2)
}

func TestSwitchingTracingOnAndOffLosesNoSpan(t *testing.T) {
	t.Parallel()
	collector := newCollector(t)
	traces := newTracing(t, "").Traces
	if traces.spans.batchProcessor != nil {
		t.Error("the queue runs although tracing has never been on")
	}

	// Each round has one span that starts while tracing is on, and ends while it is off. Only those are exported.
	const reloads = 50
	for range reloads {
		on := configure(t, traces, TraceConfig{Endpoint: collector.URL, SampleRatio: new(1.0)})
		inProgress := on.Start(headers{}, untrusted)

		off := configure(t, traces, TraceConfig{IsOff: true})
		off.Start(headers{}, untrusted).End(SpanEnd{})
		inProgress.End(SpanEnd{})
	}

	expectExported(t, traces, collector, reloads)
}

func TestRejectedConfigurationGetsNoSpans(t *testing.T) {
	t.Parallel()
	collector := newCollector(t)
	tracing := newTracing(t, collector.URL)

	// A reload compiles another endpoint, but fails elsewhere, and so never uses it.
	if _, err := tracing.Compile(TraceConfig{Endpoint: "127.0.0.1:1"}); err != nil {
		t.Fatal(err)
	}

	tracing.Start(headers{}, untrusted).End(SpanEnd{})
	expectExported(t, tracing.Traces, collector, 1)
}

// This test is not parallel, because it looks at all goroutines. Each connection has some, so it finds those too.
func TestChangingTheEndpointLeaksNothing(t *testing.T) {
	collector := newCollector(t)
	traces := newTracing(t, "").Traces
	reloadAndExport := func(i int) {
		tracing := configure(t, traces, TraceConfig{Endpoint: fmt.Sprint(collector.URL, "/", i), SampleRatio: new(1.0)})
		tracing.Start(headers{}, untrusted).End(SpanEnd{})
		if err := traces.spans.ForceFlush(t.Context()); err != nil {
			t.Fatal(err)
		}
	}

	// The first export starts the goroutines that may stay. Each of the 50 further endpoints could leak one.
	reloadAndExport(0)
	before := goleak.IgnoreCurrent()
	for i := range 50 {
		reloadAndExport(i + 1)
	}

	testutil.Eventually(t, "no further goroutine is left", func() bool { return goleak.Find(before) == nil })
}
