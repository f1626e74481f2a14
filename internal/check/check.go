// Package check has checks that the settings of several packages need. Each error starts with the path of its setting.
package check

import (
	"errors"
	"fmt"
	"slices"
	"strings"
)

// Between accepts a number from low to high, but not NaN.
func Between[T int | float64](path string, got, low, high T) error {
	if low <= got && got <= high {
		return nil
	}
	return fmt.Errorf("%s: must be between %v and %v, got %v", path, low, high, got)
}

// OneOf accepts the allowed values.
func OneOf(path, got string, allowed ...string) error {
	if slices.Contains(allowed, got) {
		return nil
	}
	return fmt.Errorf("%s: must be one of %s, got %q", path, strings.Join(allowed, ", "), got)
}

// Section adds the path of a section to each joined error.
func Section(path string, err error) error {
	var errs []error
	for _, e := range Flatten(err) {
		errs = append(errs, fmt.Errorf("%s.%w", path, e))
	}
	return errors.Join(errs...)
}

// Element returns the path of an element of a list that can be written as its only element. Then it has no index.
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
	var out []error
	for _, e := range joined.Unwrap() {
		out = append(out, Flatten(e)...)
	}
	return out
}

// Field puts the name of a field before an error. It returns nil for nil.
func Field(field string, err error) error {
	if err == nil {
		return nil
	}
	return fmt.Errorf("%s: %w", field, err)
}
