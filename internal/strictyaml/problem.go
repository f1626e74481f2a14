package strictyaml

import (
	"errors"
	"fmt"
	"strings"

	"github.com/go-api-gateway-pro/gateway/internal/check"
)

// Problem is an error in a file.
type Problem struct {
	Line   int    // from 1; 0: unknown, as for a missing section
	Column int    // from 1, in characters; 0: unknown
	Path   string // e.g. routes[3].rate_limit.rps
	Text   string // what is allowed, and what was found
	Source string // the line in the file, with secrets replaced
}

// Error returns "routes[3].rate_limit.rps: must be at least 1, got 0 (line 41)".
func (p *Problem) Error() string {
	if p.Line > 0 {
		return fmt.Sprintf("%s (line %d)", p.Message(), p.Line)
	}
	return p.Message()
}

// Message is Error without the line.
func (p *Problem) Message() string { return (&check.FieldError{Path: p.Path, Text: p.Text}).Error() }

// Problems turns joined [check.FieldError] values into problems, which have no position yet.
func Problems(err error) (out []error) {
	for _, e := range check.Fields(err) {
		out = append(out, &Problem{Path: e.Path, Text: e.Text})
	}
	return out
}

// SplitErrors returns the errors that are joined in err, one for each problem of a configuration. It does not split
// them further.
func SplitErrors(err error) []error {
	if joined, ok := errors.AsType[interface {
		error
		Unwrap() []error
	}](err); ok {
		all := joined.Unwrap()
		if len(all) == 1 {
			return SplitErrors(all[0]) // joined a second time, with errors that did not occur
		}
		return all
	}
	return []error{err}
}

// parentPath returns the path of the section or list that contains a value.
func parentPath(path string) string {
	return path[:max(strings.LastIndexAny(path, ".["), 0)]
}
