// Package panics turns a panic into a log line and an error. Every goroutine that runs code for a request uses it,
// because a panic that nobody recovers crashes the process, and with it the requests of all other clients.
//
// Its tests are those of its users, such as node/pipeline.
package panics

import (
	"errors"
	"fmt"
	"runtime/debug"

	"github.com/rs/zerolog"
)

// ErrPanic is the error of a function that has panicked. Only the log has the value and the stack.
var ErrPanic = errors.New("panic")

// Catch calls f and returns its error, or [ErrPanic] if it panics. requestID is for the log, and can be empty.
func Catch(log *zerolog.Logger, requestID string, f func() error) (err error) {
	defer func() {
		if cause := recover(); cause != nil {
			log.Error().
				Str("request_id", requestID).
				Str("panic", fmt.Sprint(cause)).
				Bytes("stack", debug.Stack()).
				Msg("panic in request handler")
			err = ErrPanic
		}
	}()

	return f()
}
