// Package panics turns a panic into a log line and an error. Every goroutine that runs code for a request uses it,
// because a panic that nobody recovers crashes the process, and with it the requests of all other clients.
package panics

import (
	"errors"
	"fmt"
	"runtime/debug"

	"github.com/rs/zerolog"
)

// ErrPanic is the error of a function that has panicked. Only the log has the cause and the stack.
var ErrPanic = errors.New("panic")

// Catch calls f and returns its error, or [ErrPanic] if it panics. requestID is for the log, and can be empty.
func Catch(log *zerolog.Logger, requestID string, f func() error) (err error) {
	defer func() {
		if cause := recover(); cause != nil {
			log.Error().
				Str("request_id", requestID).
				Str("panic", Describe(cause)).
				Bytes("stack", debug.Stack()).
				Msg("panic in request handler")
			err = ErrPanic
		}
	}()

	return f()
}

// Describe returns the text of a recovered string or error, and only the type of any other value. Printing such a value
// could reveal secrets in its fields, or overflow the stack if it contains itself, which crashes the process.
func Describe(cause any) string {
	switch cause.(type) {
	case string, error:
		return fmt.Sprint(cause) // fmt recovers if the method Error panics
	default:
		return fmt.Sprintf("a value of type %T", cause)
	}
}
