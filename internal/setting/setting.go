// Package setting lets a request's error carry the configuration key that caused it. The admin API shows that key in
// GET /refusals. It gets the key from here rather than from the error's text, so errors can be reworded freely.
//
// Its tests are in tests/node/operations, which checks that each rejection names its setting.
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

// OfRoute is the key of a setting inside a route, such as timeout_ms. It is for code that does not know its route's
// path, such as routes[2]; [OfRoute.In] adds that later.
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

// Errorf is like [fmt.Errorf], but the error also carries the first argument that is a [Name], which [Of] retrieves.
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
