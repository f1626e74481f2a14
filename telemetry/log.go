package telemetry

import (
	"io"
	"strconv"
	"sync/atomic"
	"time"

	"github.com/rs/zerolog"
)

// LogLevel is the minimum level of a node's loggers. It can change while they are in use. zerolog's own levels cannot
// do that: a logger's level is copied with the logger, and the global one applies to all nodes of a process.
type LogLevel struct {
	minimum atomic.Int32
}

// NewLogLevel returns the level of a configuration.
func NewLogLevel(c LogConfig) *LogLevel {
	level := &LogLevel{}
	level.Set(c)
	return level
}

// Set changes the level. An invalid level is treated as info.
func (l *LogLevel) Set(c LogConfig) {
	minimum, _ := c.level()
	l.minimum.Store(int32(minimum))
}

// LowerTo is like [LogLevel.Set], but keeps a level that already logs more.
func (l *LogLevel) LowerTo(c LogConfig) {
	if minimum, _ := c.level(); !l.allows(minimum) {
		l.Set(c)
	}
}

func (l *LogLevel) allows(level zerolog.Level) bool { return int32(level) >= l.minimum.Load() }

// NewLogger returns a logger that writes one JSON object per line. Timestamps are RFC 3339 in UTC with milliseconds.
//
// Lines below the level are discarded only after they have been sampled and built. So do not log at debug level for
// each request, and do not let debug lines share a sampler with others.
func NewLogger(w io.Writer, level *LogLevel) zerolog.Logger {
	return newLogger(w, level, time.Now)
}

func newLogger(w io.Writer, level *LogLevel, now func() time.Time) zerolog.Logger {
	finishLine := func(e *zerolog.Event, lineLevel zerolog.Level, _ string) {
		if !level.allows(lineLevel) {
			e.Discard()
			return
		}
		addTime(e, now())
	}
	return zerolog.New(w).Hook(zerolog.HookFunc(finishLine))
}

// AccessLog writes access log lines with the time, the level and the fields added by the caller.
type AccessLog struct {
	log   zerolog.Logger
	level *LogLevel
}

// NewAccessLog returns an access log. Its lines have level info and are omitted while level is higher.
func NewAccessLog(w io.Writer, level *LogLevel) AccessLog {
	return AccessLog{log: zerolog.New(w), level: level}
}

// Line starts a line. The caller adds fields and sends it. If the log is disabled, it returns nil.
// The methods of a nil event do nothing.
func (a AccessLog) Line(at time.Time) *zerolog.Event {
	if !a.level.allows(zerolog.InfoLevel) {
		return nil
	}
	return addTime(a.log.Log(), at).Str(zerolog.LevelFieldName, zerolog.LevelInfoValue)
}

// addTime adds the field "time" in RFC 3339, in UTC and with milliseconds. It formats the time itself, because
// zerolog's format can only be set through a global variable.
func addTime(e *zerolog.Event, at time.Time) *zerolog.Event {
	var buffer [32]byte
	return e.Bytes("time", at.UTC().AppendFormat(buffer[:0], "2006-01-02T15:04:05.000Z"))
}

// AppendMillis appends a duration in milliseconds as a JSON number with one to three decimals, for a log field.
//
// A whole number ends in ".0", which zerolog's Float64 and Dur omit. If the first value of a field is an integer,
// Elasticsearch truncates all later ones. strconv.AppendFloat would take longer than all other numbers of an access log
// line together.
func AppendMillis(b []byte, d time.Duration) []byte {
	micros := max(d.Microseconds(), 0)
	b = strconv.AppendInt(b, micros/1000, 10)

	fraction := micros % 1000
	b = append(b, '.', '0'+byte(fraction/100), '0'+byte(fraction/10%10), '0'+byte(fraction%10))
	switch {
	case fraction%100 == 0:
		return b[:len(b)-2]
	case fraction%10 == 0:
		return b[:len(b)-1]
	}
	return b
}
