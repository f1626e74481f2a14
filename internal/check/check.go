// Package check provides the validation helpers that the settings of several packages need. Its errors are of type
// [FieldError].
package check

import (
	"errors"
	"fmt"
	"slices"
	"strings"
)

// FieldError is an invalid value in a configuration or in a request to the admin API.
type FieldError struct {
	Path string `json:"field"` // such as routes[3].rate_limit.rps; empty if the error is not about one field
	Text string `json:"error"` // what is allowed, and what was found

	// Line and Column are the position in a file, or 0 if that is unknown. They start at 1, and columns count
	// characters.
	Line, Column int    `json:"-"`
	Source       string `json:"-"` // the text of that line, with secrets masked

	cause error
}

// Errorf returns a [FieldError]. The format can wrap an error with %w.
func Errorf(path, format string, args ...any) error {
	cause := fmt.Errorf(format, args...)
	return &FieldError{Path: path, Text: cause.Error(), cause: cause}
}

// Error returns a text such as "routes[3].rate_limit.rps: must be at least 1, got 0 (line 41)".
func (e *FieldError) Error() string {
	if e.Line > 0 {
		return fmt.Sprintf("%s (line %d)", e.Message(), e.Line)
	}
	return e.Message()
}

// Message returns the text of [FieldError.Error] without the line number.
func (e *FieldError) Message() string { return strings.TrimPrefix(e.Path+": ", ": ") + e.Text }

// Unwrap returns the cause, such as a missing file.
func (e *FieldError) Unwrap() error { return e.cause }

// Fields returns a copy of each error that is joined in err. An error of another type becomes a [FieldError] without a
// path.
func Fields(err error) (fields []*FieldError) {
	for _, e := range Flatten(err) {
		field := FieldError{Text: e.Error(), cause: e}
		if own, ok := e.(*FieldError); ok { //nolint:errorlint // errors.As would drop a wrapper's text
			field = *own
		}
		fields = append(fields, &field)
	}
	return fields
}

// If returns a [FieldError] if isInvalid is true, and nil otherwise.
func If(isInvalid bool, path, format string, args ...any) error {
	if !isInvalid {
		return nil
	}
	return Errorf(path, format, args...)
}

// Between returns an error unless got is from low to high, inclusive. NaN is an error.
func Between[T int | float64](path string, got, low, high T) error {
	isBetween := low <= got && got <= high
	return If(!isBetween, path, "must be between %v and %v, got %v", low, high, got)
}

// Unlimited returns the number that the word "unlimited" decodes to for a configuration key. The number is larger than
// any real amount, so code needs no special case for it, yet small enough that adding to it does not overflow. For a
// key that ends in _ms it is 34 years, which still fits into a time.Duration.
func Unlimited(key string) int {
	if strings.HasSuffix(key, "_ms") {
		return 1 << 40
	}
	return 1 << 60
}

// Limit returns an error unless got is from 1 to high, or [Unlimited].
func Limit(path string, got, high int) error {
	isInvalid := got < 1 || (got > high && got != Unlimited(path))
	return If(isInvalid, path, "must be between 1 and %d, or unlimited, got %d", high, got)
}

// OneOf returns an error unless got is one of the allowed values.
func OneOf(path, got string, allowed ...string) error {
	return If(!slices.Contains(allowed, got), path, "must be one of %s, got %q", strings.Join(allowed, ", "), got)
}

// Section prepends path to the path of each error that is joined in err. An error without a path gets path itself.
func Section(path string, err error) error {
	var errs []error
	for _, e := range Fields(err) {
		if e.Path != "" {
			e.Path = "." + e.Path
		}
		e.Path = path + e.Path
		errs = append(errs, e)
	}
	return errors.Join(errs...)
}

// Element returns the path of element i of a list with the given length, such as "jwt[1]". If the list has only one
// element, it returns the path without an index, such as "jwt", because the file can have a single value there.
func Element(path string, i, length int) string {
	if length == 1 {
		return path
	}
	return fmt.Sprintf("%s[%d]", path, i)
}

// Flatten returns the errors that are joined in err, recursively.
func Flatten(err error) []error {
	if err == nil {
		return nil
	}

	var joined interface{ Unwrap() []error }
	if !errors.As(err, &joined) {
		return []error{err}
	}

	var errs []error
	for _, e := range joined.Unwrap() {
		errs = append(errs, Flatten(e)...)
	}
	return errs
}
