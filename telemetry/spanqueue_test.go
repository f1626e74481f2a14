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
	"unsafe"

	"github.com/rs/zerolog"
	"go.uber.org/goleak"

	"github.com/go-api-gateway-pro/gateway/tests/harness/testutil"
)

func TestMain(m *testing.M) { goleak.VerifyTestMain(m) }

// aliased returns a string over a buffer, as fasthttp does.
func aliased(buffer []byte) string { return unsafe.String(unsafe.SliceData(buffer), len(buffer)) }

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

func TestDeadCollector(t *testing.T) {
	t.Setenv("OTEL_EXPORTER_OTLP_TIMEOUT", "10") // ms; by default, the exporter retries each batch for ten seconds

	var log bytes.Buffer
	tracing := newLoggedTracing(t, "127.0.0.1:1", 1, zerolog.New(&log))
	for range 2 * maxQueuedSpans {
		tracing.Start(headers{}, false).End(SpanEnd{Method: "GET", Status: 200})
	}
	if err := tracing.Close(t.Context()); err != nil {
		t.Error(err)
	}
	if got := value(t, tracing.spans.dropped); got != 2*maxQueuedSpans {
		t.Errorf("%d dropped, want %d", got, 2*maxQueuedSpans)
	}
	if got := strings.Count(log.String(), "\n"); got != 1 {
		t.Errorf("%d lines logged", got)
	}
}

func TestSlowCollector(t *testing.T) {
	t.Parallel()
	server, reached := newHangingCollector(t)
	tracing := newTestTracing(t, server.URL, 1)
	end := func(n int) {
		for range n {
			tracing.Start(headers{}, false).End(SpanEnd{Method: "GET", Status: 200})
		}
	}
	end(maxBatchSpans)
	<-reached // the exporter waits for its first batch, and requests continue
	end(2 * maxQueuedSpans)
	if got := value(t, tracing.spans.dropped); got != maxQueuedSpans {
		t.Errorf("%d dropped, want %d", got, maxQueuedSpans)
	}
	ctx, cancel := context.WithCancel(t.Context())
	cancel()
	if err := tracing.Close(ctx); err == nil {
		t.Error("closing lost spans without counting them")
	}
	end(1)
	if got, want := value(t, tracing.spans.dropped), maxBatchSpans+2*maxQueuedSpans+1; got != want {
		t.Errorf("%d dropped in the end, want %d", got, want)
	}
}

// However a collector fails, only spans are lost, and each lost span is counted.
func TestFaultyCollectors(t *testing.T) {
	t.Parallel()
	type testCase struct {
		collector   http.HandlerFunc
		wantDropped int
	}
	f := func(what string, c testCase) {
		t.Helper()
		t.Run(what, func(t *testing.T) {
			t.Helper()
			server := httptest.NewServer(c.collector)
			defer server.Close()

			tracing := newTestTracing(t, server.URL, 1)
			for range 10 {
				tracing.Start(headers{}, false).End(SpanEnd{Method: "GET", Status: 200})
			}
			if err := tracing.Close(t.Context()); err != nil {
				t.Errorf("%v", err)
			}

			if got := value(t, tracing.spans.dropped); got != c.wantDropped {
				t.Errorf("%d dropped, want %d", got, c.wantDropped)
			}
		})
	}

	raw := func(answer string) http.HandlerFunc {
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
	f("busy for long", testCase{
		collector: func(w http.ResponseWriter, _ *http.Request) {
			w.Header().Set("Retry-After", "3600")
			w.WriteHeader(429)
		},
		wantDropped: 10,
	})
	f("no HTTP", testCase{collector: raw("SSH-2.0-OpenSSH_9.6\r\n"), wantDropped: 10})
	f("half an answer", testCase{collector: raw("HTTP/1.1 200"), wantDropped: 10})
	f("nothing", testCase{collector: raw(""), wantDropped: 10})
	f("200 and words", testCase{
		collector:   raw("HTTP/1.1 200 OK\r\nContent-Length: 9\r\n\r\n\xff\xff\xff garbage"),
		wantDropped: 0,
	})
}

func TestInvalidTextDoesNotCostTheBatch(t *testing.T) {
	t.Parallel()
	c := newCollector(t)
	tracing := newTestTracing(t, c.URL, 1)
	tracing.Start(headers{}, false).End(SpanEnd{Method: "GET", UserAgent: "\xff", Status: 200})
	if err := tracing.Close(t.Context()); err != nil || len(c.spans()) != 1 {
		t.Errorf("got %v and %d spans, want 1", err, len(c.spans()))
	}
}

// expectExported closes the traces, and checks that the collector has received all spans once.
func expectExported(t *testing.T, traces *Traces, c *collector, want int) {
	t.Helper()
	if err := traces.Close(t.Context()); err != nil {
		t.Fatal(err)
	}
	if got, dropped := len(c.spans()), value(t, traces.spans.dropped); got != want || dropped != 0 {
		t.Errorf("%d spans were exported and %d dropped, want %d and 0", got, dropped, want)
	}
}

func TestNewCollectorGetsTheSpansOfOneThatHangs(t *testing.T) {
	t.Parallel()
	hanging, reached := newHangingCollector(t)
	old := newTestTracing(t, hanging.URL, 1)
	for range maxBatchSpans {
		old.Start(headers{}, false).End(SpanEnd{})
	}
	testutil.Receive(t, "the export begins", reached)
	old.Start(headers{}, false).End(SpanEnd{}) // stays in the queue
	inProgress := old.Start(headers{}, false)

	c := newCollector(t)
	configure(t, old.Traces, TraceConfig{Endpoint: c.URL})
	inProgress.End(SpanEnd{})

	expectExported(t, old.Traces, c, maxBatchSpans+2)
}

func TestSwitchingTracingOnAndOffLosesNoSpan(t *testing.T) {
	t.Parallel()
	c := newCollector(t)
	traces := newTestTracing(t, "", 1).Traces
	if traces.spans.batchProcessor != nil {
		t.Error("the queue runs although tracing has never been on")
	}

	const reloads = 50
	for range reloads {
		on := configure(t, traces, TraceConfig{Endpoint: c.URL, SampleRatio: new(1.0)})
		inProgress := on.Start(headers{}, false)

		off := configure(t, traces, TraceConfig{IsOff: true})
		off.Start(headers{}, false).End(SpanEnd{})
		inProgress.End(SpanEnd{})
	}

	expectExported(t, traces, c, reloads)
}

func TestRejectedConfigurationGetsNoSpans(t *testing.T) {
	t.Parallel()
	c := newCollector(t)
	tracing := newTestTracing(t, c.URL, 1)
	if _, err := tracing.Compile(TraceConfig{Endpoint: "127.0.0.1:1"}); err != nil {
		t.Fatal(err)
	}

	tracing.Start(headers{}, false).End(SpanEnd{})
	expectExported(t, tracing.Traces, c, 1)
}

// This test is not parallel, because it looks at all goroutines. Each connection has some, so it finds those too.
func TestChangingTheEndpointLeaksNothing(t *testing.T) {
	c := newCollector(t)
	traces := newTestTracing(t, "", 1).Traces
	reloadAndExport := func(i int) {
		tracing := configure(t, traces, TraceConfig{Endpoint: fmt.Sprint(c.URL, "/", i), SampleRatio: new(1.0)})
		tracing.Start(headers{}, false).End(SpanEnd{})
		if err := traces.spans.ForceFlush(t.Context()); err != nil {
			t.Fatal(err)
		}
	}

	reloadAndExport(0)
	before := goleak.IgnoreCurrent()
	for i := range 50 {
		reloadAndExport(i + 1)
	}
	testutil.Eventually(t, "no further goroutine is left", func() bool { return goleak.Find(before) == nil })
}
