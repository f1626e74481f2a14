package telemetry

import (
	"context"
	"fmt"
	"io"
	"sync"
	"time"

	"github.com/prometheus/client_golang/prometheus"

	"github.com/go-api-gateway-pro/gateway/internal/metric"
)

const (
	// flushDelay is how long a line can be buffered. At 10,000 requests/s, one write contains about
	// 100 lines.
	flushDelay = 10 * time.Millisecond
	// avgLineBytes is the expected average line length, for the size limit of the buffer.
	avgLineBytes = 1 << 10
	// priorityReserve is how many lines [LogWriter.PriorityWriter] can add to a buffer that is full for other lines.
	priorityReserve = 256
	// maxReusedBuffer is the capacity above which a buffer is not reused, so that bursts do not
	// occupy memory forever.
	maxReusedBuffer = 256 << 10
)

// LogWriter writes log lines in batches in the background, so that logging never blocks on a slow
// disk or pipe. If the buffer is full or a write fails, lines are dropped and counted in
// gateway_log_dropped_total. It is safe for concurrent use.
type LogWriter struct {
	out      io.Writer
	maxLines int
	dropped  prometheus.Counter

	wake     chan struct{} // signaled when the first line of a batch is queued
	flushNow chan struct{} // signaled when the buffer is half full, or has a priority line
	closing  chan struct{} // closed by Close
	done     chan struct{} // closed when run has returned

	mu     sync.Mutex // guards the fields below
	queue  batch
	closed bool
}

// batch is a buffer of complete lines.
type batch struct {
	text  []byte
	lines int
}

// NewLogWriter starts a writer that buffers up to the given number of lines. It must be closed. It
// panics if its metric is already registered.
func NewLogWriter(w io.Writer, lines int, reg prometheus.Registerer) *LogWriter {
	l := &LogWriter{
		out:      w,
		maxLines: max(lines, 1),
		dropped: metric.Counter(reg, "gateway_log_dropped_total",
			"Log lines that were dropped because the log could not be written fast enough or at all."),
		wake:     make(chan struct{}, 1),
		flushNow: make(chan struct{}, 1),
		closing:  make(chan struct{}),
		done:     make(chan struct{}),
	}

	go l.run()
	return l
}

// Write adds a copy of the line to the buffer. It never blocks and never returns an error. If the
// buffer is full, the line is dropped.
func (l *LogWriter) Write(line []byte) (int, error) {
	l.queueLine(line, l.maxLines)
	return len(line), nil
}

// PriorityWriter returns a writer for important lines. They are written immediately, and some space
// in the buffer is reserved for them.
func (l *LogWriter) PriorityWriter() io.Writer { return priorityWriter{l} }

type priorityWriter struct{ *LogWriter }

// Write adds a line like [LogWriter.Write].
func (p priorityWriter) Write(line []byte) (int, error) {
	isQueued := p.queueLine(line, p.maxLines+priorityReserve)
	if isQueued {
		signal(p.flushNow)
	}
	return len(line), nil
}

// queueLine adds a line to the buffer. It drops and counts the line instead, and returns false, if the writer is closed
// or the buffer is full. Full means maxLines lines, or maxLines times avgLineBytes bytes.
func (l *LogWriter) queueLine(line []byte, maxLines int) bool {
	l.mu.Lock()
	isFull := l.queue.lines >= maxLines || len(l.queue.text)+len(line) > maxLines*avgLineBytes
	if l.closed || isFull {
		l.mu.Unlock()
		l.dropped.Inc()
		return false
	}

	l.queue.text = append(l.queue.text, line...)
	l.queue.lines++
	lines := l.queue.lines
	l.mu.Unlock()

	if lines == 1 {
		signal(l.wake)
	}
	if half := (l.maxLines + 1) / 2; lines == half {
		signal(l.flushNow)
	}
	return true
}

// signal sends on a channel of capacity 1, unless a signal is already pending.
func signal(c chan<- struct{}) {
	select {
	case c <- struct{}{}:
	default:
	}
}

// lastBatchTimeout is how long Close still waits for a write in progress after its context is done.
const lastBatchTimeout = 100 * time.Millisecond

// Close writes the remaining lines and stops the writer. If ctx is done first, they are dropped and
// the error contains their number. Close can be called repeatedly.
func (l *LogWriter) Close(ctx context.Context) error {
	l.mu.Lock()
	if !l.closed {
		l.closed = true
		close(l.closing)
	}
	l.mu.Unlock()

	select {
	case <-l.done:
		return nil
	case <-ctx.Done():
	}

	// ctx is done, so drop the lines that are still queued. If there are none, run is writing the last batch, so give
	// that write a moment to finish.
	remaining := l.take(batch{}).lines
	if remaining == 0 {
		select {
		case <-l.done:
			return nil
		case <-time.After(lastBatchTimeout):
		}
	}

	l.dropped.Add(float64(remaining))
	return fmt.Errorf("cannot flush log: %d lines left: %w", remaining, ctx.Err())
}

// run writes batches until Close, then the remaining lines.
func (l *LogWriter) run() {
	defer close(l.done)

	// Two buffers take turns: one collects lines while the other is written.
	var spare batch
	for {
		isOpen := l.waitForLines()
		full := l.take(spare)
		l.flush(full)
		if !isOpen {
			return
		}
		spare = full.reset()
	}
}

// waitForLines waits until a batch is due. It returns false if the writer is closing, so that this batch is the last.
func (l *LogWriter) waitForLines() bool {
	select {
	case <-l.wake:
	case <-l.closing:
		return false
	}

	// Give more lines a chance to join the batch.
	delay := time.NewTimer(flushDelay)
	defer delay.Stop()

	select {
	case <-delay.C:
	case <-l.flushNow:
	case <-l.closing:
		return false
	}
	return true
}

// take returns the queued lines and replaces them with an empty batch.
func (l *LogWriter) take(empty batch) batch {
	l.mu.Lock()
	defer l.mu.Unlock()

	full := l.queue
	l.queue = empty
	return full
}

func (l *LogWriter) flush(b batch) {
	if b.lines == 0 {
		return
	}
	if _, err := l.out.Write(b.text); err != nil {
		l.dropped.Add(float64(b.lines)) // the failure cannot be logged
	}
}

// reset returns an empty batch, which reuses the buffer unless that has grown too large.
func (b batch) reset() batch {
	if cap(b.text) > maxReusedBuffer {
		return batch{}
	}
	return batch{text: b.text[:0]}
}
