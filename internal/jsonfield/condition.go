package jsonfield

import (
	"crypto/sha256"
	"encoding/hex"
	"errors"
	"fmt"
	"maps"
	"slices"
	"strings"
	"unicode"

	"github.com/go-api-gateway-pro/gateway/internal/check"
	"github.com/go-api-gateway-pro/gateway/internal/secret"
)

// Condition maps paths to their accepted values, as it is written in if_json and require.json. A body meets it if each
// path has one of its values. A * in a value stands for any text, and the value "" for a missing field. The empty
// Condition is always met.
type Condition map[string][]string

// Validate returns all errors of a condition under the given key. Each is a [check.FieldError].
func (c Condition) Validate(key string) error {
	if c != nil && len(c) == 0 {
		return check.Errorf(key, "must name a field and its values, such as {model: [small, large]}, got none")
	}

	var errs []error
	for _, path := range c.Paths() {
		isBlank := func(value string) bool { return value != "" && Fold(value) == "" }
		isMiscased := func(value string) bool { return !isBoolean(value) && isBoolean(strings.ToLower(value)) }
		errs = append(errs,
			check.Section(key+"."+path, CheckPath(path)),
			check.If(len(c[path]) == 0 || slices.ContainsFunc(c[path], isBlank), key+"."+path,
				`must have one or more values that are not blank, "*" for any, or [""] for a missing field, got %q`,
				c.ShowValues(path)),
			check.If(slices.ContainsFunc(c[path], isMiscased), key+"."+path,
				"must have true and false in lower case, as JSON does, got %q", c.ShowValues(path)),
		)
	}
	return errors.Join(errs...)
}

func isBoolean(value string) bool { return value == "true" || value == "false" }

// Paths returns the sorted paths of the condition.
func (c Condition) Paths() []string { return slices.Sorted(maps.Keys(c)) }

// ID returns a hash that is equal for conditions with the same values, in whatever order.
func (c Condition) ID() string {
	hash := sha256.New()
	for _, path := range c.Paths() {
		_, _ = fmt.Fprintf(hash, "%q %q", path, slices.Compact(slices.Sorted(slices.Values(c[path]))))
	}
	return hex.EncodeToString(hash.Sum(nil))
}

// String describes the condition, as in "method is tools/call and params.name is fetch or search". It is safe to show.
func (c Condition) String() string {
	var parts []string
	for _, path := range c.Paths() {
		parts = append(parts, path+" is "+strings.Join(c.ShowValues(path), " or "))
	}
	return strings.Join(parts, " and ")
}

// ShowValues returns the sorted values of a path. It masks them if the path ends in the name of a secret, because the
// sender of a webhook may prove itself by a token in the body.
func (c Condition) ShowValues(path string) []string {
	isAnyValue := slices.Equal(c[path], []string{"*"})
	if secret.IsName(path) && !isAnyValue {
		return []string{secret.Mask}
	}

	values := slices.Compact(slices.Sorted(slices.Values(c[path])))
	if len(values) > 0 && values[0] == "" {
		values = append(values[1:], "missing")
	}
	return values
}

// Covers reports whether every body that meets other also meets c, as [Matcher.Matches] decides it.
func (c Condition) Covers(other Condition) bool {
	for _, field := range c.Compile() {
		// A pattern covers another one if it matches that pattern's text, in which a * is an ordinary character.
		isUncovered := func(value string) bool { return !matchesAny(field.folded, Fold(value)) }
		if len(other[field.path]) == 0 || slices.ContainsFunc(other[field.path], isUncovered) {
			return false
		}
	}
	return true
}

// Compile returns the Matcher for a valid condition.
func (c Condition) Compile() (m Matcher) {
	for _, path := range c.Paths() {
		field := fieldMatcher{path: path}
		for _, value := range c[path] {
			exact := pattern(strings.Split(value, "*"))
			field.exact = append(field.exact, exact)
			field.folded = append(field.folded, exact.fold())
		}
		m = append(m, field)
	}
	return m
}

// Matcher is a compiled [Condition]. The zero value matches every body.
type Matcher []fieldMatcher

type fieldMatcher struct {
	path          string
	exact, folded []pattern
}

// Matches reports whether a body meets the condition in some spelling; see [Fold].
func (m Matcher) Matches(values Values) bool {
	for _, field := range m {
		value := values.Get(field.path)

		// Folding can join characters across a *. The exact test ensures that if_json still matches every value that
		// the same pattern in require.json admits.
		if !matchesAny(field.folded, value.Folded) && !matchesAny(field.exact, value.Text) {
			return false
		}
	}
	return true
}

// FindMismatch returns the first path that lacks one of its values in exactly that spelling, or "" if there is none.
func (m Matcher) FindMismatch(values Values) (path string) {
	for _, field := range m {
		if !matchesAny(field.exact, values.Get(field.path).Text) {
			return field.path
		}
	}
	return ""
}

// pattern holds the texts before, between and after the wildcards of a value.
type pattern []string

// fold returns the pattern for values that [Fold] has returned.
func (p pattern) fold() pattern {
	folded := make(pattern, len(p))
	for i, text := range p {
		folded[i] = foldLetters(text)
	}

	last := len(p) - 1
	folded[0] = strings.TrimLeftFunc(folded[0], unicode.IsSpace)
	folded[last] = strings.TrimRightFunc(folded[last], unicode.IsSpace)
	return folded
}

func matchesAny(patterns []pattern, value string) bool {
	return slices.ContainsFunc(patterns, func(p pattern) bool { return p.matches(value) })
}

// matches never backtracks: the earliest position of each text leaves the most room for the later ones.
func (p pattern) matches(value string) bool {
	if len(p) == 1 {
		return value == p[0]
	}
	if value == "" {
		return false // no wildcard stands for a missing field
	}

	rest, isFound := strings.CutPrefix(value, p[0])
	if !isFound {
		return false
	}
	for _, text := range p[1 : len(p)-1] {
		_, rest, isFound = strings.Cut(rest, text)
		if !isFound {
			return false
		}
	}
	return strings.HasSuffix(rest, p[len(p)-1])
}
