// Package setting lets a request's error carry the configuration key that caused it. GET /refusals shows that key, so
// rewording an error does not change the admin API.
package setting

import (
	"errors"
	"fmt"
)

// Name names a setting. It is a [Path] or an [OfRoute].
type Name interface {
	// In returns the full path for a request on a route such as routes[2]. route is empty if the request has none.
	In(route string) string
}

// Path is the full path of a setting, such as server.max_in_flight.
type Path string

// In implements [Name].
func (p Path) In(string) string { return string(p) }

// OfRoute is a setting such as timeout_ms, for code that does not know where its route is in the configuration.
type OfRoute string

// In implements [Name].
func (key OfRoute) In(route string) string {
	if route == "" {
		return ""
	}
	return route + "." + string(key)
}

type causedError struct {
	error
	Name
}

func (e causedError) Unwrap() error { return e.error }

// Errorf is [fmt.Errorf]. The error also carries the first argument that is a [Name].
func Errorf(format string, args ...any) error {
	err := fmt.Errorf(format, args...)
	for _, arg := range args {
		if name, ok := arg.(Name); ok {
			return causedError{err, name}
		}
	}
	return err
}

// Of returns the full path of the setting that err carries. If err carries none, Of returns the path of fallback, or ""
// if fallback is nil. route is passed to [Name.In].
func Of(err error, fallback Name, route string) string {
	if caused, ok := errors.AsType[causedError](err); ok {
		return caused.In(route)
	}
	if fallback != nil {
		return fallback.In(route)
	}
	return ""
}
