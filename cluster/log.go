package cluster

import (
	"bytes"
	"time"

	"github.com/prometheus/client_golang/prometheus"
	"github.com/rs/zerolog"
)

const (
	logBurst            = 20 // lines per level and logPeriod
	logPeriod           = 10 * time.Second
	rejectedLogInterval = time.Minute // between two lines about rejected peers, see [rejections]
)

// Reasons why gossip is rejected, in addition to the transport's reasons. They are values of a metric label.
const (
	rejectedLabel = "label" // from another cluster
	rejectedState = "state" // malformed state, or too many records
)

// rateLimitedLogger returns a logger for events that other nodes can cause, so that those nodes cannot fill the disk.
// Each level has its own limit, so that debug lines, which are usually discarded later, do not crowd out warnings.
func rateLimitedLogger(log zerolog.Logger) zerolog.Logger {
	limit := func() zerolog.Sampler { return &zerolog.BurstSampler{Burst: logBurst, Period: logPeriod} }
	return log.Sample(zerolog.LevelSampler{
		DebugSampler: limit(),
		InfoSampler:  limit(),
		WarnSampler:  limit(),
		ErrorSampler: limit(),
	})
}

// rejections counts rejected gossip by reason, and logs it at a limited rate: per rejectedLogInterval, one line for a
// wrong label and one for all other reasons.
type rejections struct {
	counter *prometheus.CounterVec
	key     zerolog.Logger // for all reasons except rejectedLabel
	label   zerolog.Logger // for rejectedLabel
}

func newRejections(log zerolog.Logger, counter *prometheus.CounterVec) *rejections {
	oncePerInterval := func() zerolog.Logger {
		return log.Sample(&zerolog.BurstSampler{Burst: 1, Period: rejectedLogInterval})
	}
	return &rejections{counter: counter, key: oncePerInterval(), label: oncePerInterval()}
}

// add counts a rejection, and logs it unless cause is empty.
func (r *rejections) add(reason, cause string) {
	r.counter.WithLabelValues(reason).Inc()
	if cause == "" {
		return
	}

	log := &r.key
	if reason == rejectedLabel {
		log = &r.label
	}
	log.Warn().Str("reason", reason).Str("cause", cause).
		Msg("rejected gossip from a peer with a different key, label or version (rate-limited log)")
}

// logWriter converts memberlist's log lines, such as "[WARN] memberlist: text", into log events. It also counts peers
// with a different label, which memberlist reports only in its log.
type logWriter struct {
	log        zerolog.Logger
	rejections *rejections
}

func newLogWriter(log zerolog.Logger, rejections *rejections) logWriter {
	return logWriter{log: rateLimitedLogger(log), rejections: rejections}
}

// Write logs one line.
func (w logWriter) Write(line []byte) (int, error) {
	level, text := splitLevel(bytes.TrimSpace(line))
	text = bytes.TrimPrefix(text, []byte("memberlist: "))

	if hasOtherLabel(text) {
		w.rejections.add(rejectedLabel, string(text))
	} else if !isFalseWarning(text) {
		w.log.WithLevel(level).Msg(string(text))
	}
	return len(line), nil
}

// isFalseWarning reports whether a memberlist log line is one of two warnings that do not apply to our transport.
// "Without encryption" is wrong because gossip always uses TLS outside of loopback. "UDP probes failed" is misleading
// because there is no UDP.
//
// DisableTcpPings would silence the second warning too. But memberlist's fallback ping opens a new connection, and so
// keeps a member alive while its packet connection is stalled.
func isFalseWarning(text []byte) bool {
	return bytes.Contains(text, []byte("public address without encryption")) ||
		bytes.Contains(text, []byte("over TCP but UDP probes failed"))
}

// hasOtherLabel reports whether a memberlist log line is about a peer with a different [Config.Label].
func hasOtherLabel(text []byte) bool {
	for _, part := range []string{"unacceptable label", "double packet label", "double stream label"} {
		if bytes.Contains(text, []byte(part)) {
			return true
		}
	}
	return false
}

// splitLevel splits a prefix such as "[WARN] " off a line. A line without a known prefix has debug level.
func splitLevel(line []byte) (zerolog.Level, []byte) {
	tag, text, found := bytes.Cut(line, []byte("] "))
	if !found || !bytes.HasPrefix(tag, []byte("[")) {
		return zerolog.DebugLevel, line
	}

	switch string(tag[1:]) {
	case "DEBUG":
		return zerolog.DebugLevel, text
	case "INFO":
		return zerolog.InfoLevel, text
	case "WARN":
		return zerolog.WarnLevel, text
	case "ERR", "ERROR":
		return zerolog.ErrorLevel, text
	}
	return zerolog.DebugLevel, line
}
