package strictyaml

import (
	"errors"
	"fmt"
	"regexp"
	"strings"
)

// readVariable is [Lookup.Read], or a function that changes its result.
type readVariable func(name string) (value string, isSet bool, err error)

// expandError is a variable that cannot be expanded. Its text does not quote the value, which may be a secret.
type expandError struct {
	offset int // byte offset of the ${ in the value
	err    error
}

func (e *expandError) Error() string { return e.err.Error() }
func (e *expandError) Unwrap() error { return e.err }

var errNoDefault = errors.New("gives no default")

// expand replaces ${NAME} and ${NAME:-default} with environment variables. As in a shell, the default is used if NAME
// is unset or empty. $${ is a literal ${. The error is an [expandError].
func expand(text string, read readVariable) (string, error) {
	var out strings.Builder
	for rest := text; ; {
		start := strings.Index(rest, "${")
		if start < 0 {
			out.WriteString(rest)
			return out.String(), nil
		}

		// $${ is an escape.
		if start > 0 && rest[start-1] == '$' {
			out.WriteString(rest[:start-1] + "${")
			rest = rest[start+2:]
			continue
		}

		offset := len(text) - len(rest) + start
		expr, after, closed := strings.Cut(rest[start+2:], "}")
		if !closed {
			return "", &expandError{
				offset: offset,
				err:    errors.New("must close ${ with }, or write $${ for a literal ${"),
			}
		}
		value, err := evaluate(expr, read)
		if err != nil {
			return "", &expandError{offset: offset, err: err}
		}

		out.WriteString(rest[:start] + value)
		rest = after
	}
}

var variableName = regexp.MustCompile(`^[A-Za-z_]\w*$`)

// foreignVariable matches a word that a shell or Kubernetes would expand, but [expand] does not: $NAME or $(NAME).
var foreignVariable = regexp.MustCompile(`(^|[^A-Za-z0-9$])\$+\(?[A-Za-z_]`)

// evaluate returns the value of the expression between ${ and }.
func evaluate(expr string, read readVariable) (string, error) {
	name, fallback, hasFallback := strings.Cut(expr, ":-")
	if !variableName.MatchString(name) {
		return "", errors.New("must name a variable as ${NAME} or ${NAME:-default}, or write $${ for a literal ${")
	}
	if strings.Contains(fallback, "${") {
		return "", errors.New("must not nest variables, got one in a default; write ${NAME} or ${NAME:-text}")
	}

	value, isSet, err := read(name)
	switch {
	case err != nil:
		return "", err
	case hasFallback && value == "":
		return fallback, nil
	case !isSet:
		return "", fmt.Errorf("environment variable %s is not set and ${%s} %w", name, name, errNoDefault)
	}
	return value, nil
}

// isVariable reports whether a text is one variable such as ${NAME:-default}, and nothing else.
func isVariable(text string) bool {
	return strings.HasPrefix(text, "${") && strings.IndexByte(text, '}') == len(text)-1
}

// plainVariable matches ${NAME}, and the escape $${ so that it is skipped.
var plainVariable = regexp.MustCompile(`\$\$\{|\$\{(\w+)\}`)

// rejectEmptyVariables returns an error if a variable without a default is set, but empty.
func rejectEmptyVariables(text string, lookup Lookup) error {
	for _, match := range plainVariable.FindAllStringSubmatch(text, -1) {
		name := match[1]
		value, isSet, _ := lookup.Read(name) // expand reports the error
		if isSet && value == "" {
			return fmt.Errorf("must not contain an empty variable, got ${%s}; "+
				"give it a value, or write ${%s:-} if it may be empty", name, name)
		}
	}
	return nil
}
