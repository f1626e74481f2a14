package telemetry

import (
	"context"
	"maps"
	"sync"
	"sync/atomic"
	"time"

	"github.com/prometheus/client_golang/prometheus"
	"github.com/rs/zerolog"
	sdktrace "go.opentelemetry.io/otel/sdk/trace"

	"github.com/go-api-gateway-pro/gateway/internal/certfile"
)

const (
	maxQueuedSpans = 4096
	maxBatchSpans  = 512
	batchDelay     = 2 * time.Second
)

// destination is the exporter for one collector.
type destination struct {
	sdktrace.SpanExporter

	config    TraceConfig
	isStopped atomic.Bool
}

func (d *destination) equals(other *destination) bool {
	return d.config.Endpoint == other.config.Endpoint && maps.Equal(d.config.Headers, other.config.Headers)
}

// ExportSpans implements [sdktrace.SpanExporter]. A stopped OTLP exporter cancels an export only after it has begun,
// and so would open a connection for each remaining batch, which nothing closes.
func (d *destination) ExportSpans(ctx context.Context, spans []sdktrace.ReadOnlySpan) error {
	if d.isStopped.Load() {
		return context.Canceled
	}
	return d.SpanExporter.ExportSpans(ctx, spans)
}

// stop cancels the running export, and all later ones.
func (d *destination) stop() {
	d.isStopped.Store(true)
	_ = d.Shutdown(context.Background()) // fails only if the context is done
}

// spanQueue wraps the SDK's batch processor in order to count dropped spans. The processor drops spans silently when
// its queue is full, so spanQueue enforces the same limit first, and counts the spans that exceed it.
type spanQueue struct {
	mu             sync.Mutex             // keeps sendTo from starting the batch processor during or after Shutdown
	batchProcessor sdktrace.SpanProcessor // nil until the first sendTo, which precedes the first span
	destination    atomic.Pointer[destination]

	log     zerolog.Logger // at most one line per minute
	dropped prometheus.Counter
	queued  atomic.Int64 // spans that were not exported yet
	closed  atomic.Bool
	stopped chan struct{} // closed when the batch processor has stopped
}

func newSpanQueue(log zerolog.Logger, dropped prometheus.Counter) *spanQueue {
	return &spanQueue{
		log:     log.Sample(&zerolog.BurstSampler{Burst: 1, Period: time.Minute}),
		dropped: dropped,
		stopped: make(chan struct{}),
	}
}

// sendTo sets the destination of all spans that have not been exported yet.
func (q *spanQueue) sendTo(next *destination) {
	q.mu.Lock()
	defer q.mu.Unlock()

	if q.closed.Load() {
		return
	}

	switch previous := q.destination.Load(); {
	case previous == nil:
		q.destination.Store(next)
		q.batchProcessor = sdktrace.NewBatchSpanProcessor(spanExporter{q},
			sdktrace.WithMaxQueueSize(maxQueuedSpans),
			sdktrace.WithMaxExportBatchSize(maxBatchSpans),
			sdktrace.WithBatchTimeout(batchDelay),
		)
	case !previous.equals(next):
		q.destination.Store(next)
		previous.stop() // otherwise, a collector that hangs would hold up the spans for its replacement
	}
}

// export sends a batch. If sendTo interrupts that, it sends the batch again, to the new destination.
func (q *spanQueue) export(ctx context.Context, spans []sdktrace.ReadOnlySpan) error {
	for {
		used := q.destination.Load()
		err := used.ExportSpans(ctx, spans)
		if err == nil || q.destination.Load() == used {
			return err
		}
	}
}

// OnStart implements [sdktrace.SpanProcessor].
func (q *spanQueue) OnStart(context.Context, sdktrace.ReadWriteSpan) {}

// OnEnd implements [sdktrace.SpanProcessor]. It never blocks.
func (q *spanQueue) OnEnd(s sdktrace.ReadOnlySpan) {
	if q.closed.Load() {
		q.dropped.Inc()
		return
	}

	queued := q.queued.Add(1)
	if queued > maxQueuedSpans {
		q.queued.Add(-1)
		q.dropped.Inc()
		return
	}

	q.batchProcessor.OnEnd(s)
}

// ForceFlush implements [sdktrace.SpanProcessor].
func (q *spanQueue) ForceFlush(ctx context.Context) error { return q.batchProcessor.ForceFlush(ctx) }

// Shutdown implements [sdktrace.SpanProcessor]. It exports the queued spans until ctx is done. The
// remaining ones are dropped and counted.
func (q *spanQueue) Shutdown(ctx context.Context) error {
	q.mu.Lock()
	q.closed.Store(true)
	q.mu.Unlock()

	if q.batchProcessor == nil {
		return nil
	}

	err := q.batchProcessor.Shutdown(ctx)
	q.destination.Load().stop()
	<-q.stopped

	// Count the spans that were queued but never exported. The batch processor may have dropped spans that finished
	// during the shutdown.
	unsent := max(q.queued.Swap(0), 0)
	q.dropped.Add(float64(unsent))
	return err
}

// spanExporter receives the batches from the SDK, passes them to the real exporter, and counts the spans that fail.
type spanExporter struct {
	queue *spanQueue
}

// ExportSpans implements [sdktrace.SpanExporter]. It logs and counts a failed export itself and returns nil, because
// the SDK would pass an error to its global error handler.
func (s spanExporter) ExportSpans(ctx context.Context, spans []sdktrace.ReadOnlySpan) error {
	s.queue.queued.Add(-int64(len(spans)))

	if err := s.queue.export(ctx, spans); err != nil {
		s.queue.dropped.Add(float64(len(spans)))

		err = certfile.WithAdvice(err, "the environment variable OTEL_EXPORTER_OTLP_CERTIFICATE")
		s.queue.log.Warn().Str("error", Sanitize(err.Error())).Int("spans", len(spans)).Msg("trace spans dropped")
	}
	return nil
}

// Shutdown implements [sdktrace.SpanExporter]. The batch processor calls it last.
func (s spanExporter) Shutdown(context.Context) error {
	close(s.queue.stopped)
	return nil
}
