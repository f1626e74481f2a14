package telemetry

import (
	"io"
	"time"

	"github.com/rs/zerolog"
)

// NewLogger returns a logger that writes one JSON object per line. Timestamps are RFC 3339 in UTC
// with milliseconds. An invalid level is treated as info.
func NewLogger(w io.Writer, c LogConfig) zerolog.Logger {
	return newLogger(w, c, time.Now)
}

func newLogger(w io.Writer, c LogConfig, now func() time.Time) zerolog.Logger {
	level, _ := c.level()
	timestamp := zerolog.HookFunc(func(e *zerolog.Event, _ zerolog.Level, _ string) { addTime(e, now()) })
	return zerolog.New(w).Level(level).Hook(timestamp)
}

// AccessLog writes access log lines with the time, the level and the fields added by the caller.
type AccessLog struct {
	log     zerolog.Logger
	enabled bool
}

// NewAccessLog returns an access log. Its lines have level info and are omitted if the configured
// level is higher.
func NewAccessLog(w io.Writer, c LogConfig) AccessLog {
	level, _ := c.level()
	return AccessLog{log: zerolog.New(w), enabled: level <= zerolog.InfoLevel}
}

// Line starts a line. The caller adds fields and sends it. If the log is disabled, it returns nil.
// The methods of a nil event do nothing.
func (a AccessLog) Line(at time.Time) *zerolog.Event {
	if !a.enabled {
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
