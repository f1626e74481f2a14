package router

import (
	"bytes"
	"cmp"
	"slices"
	"strings"

	"github.com/go-api-gateway-pro/gateway/internal/reqvalue"
)

// Condition is a header or a query parameter that a request must have.
type Condition struct {
	// IsQuery is set if Name is a query parameter instead of a header.
	IsQuery bool
	Name    string
	// Value is compared case-insensitively. A * at its beginning or end stands for any text.
	Value string
}

// Equal reports whether two conditions match the same requests.
func (c Condition) Equal(other Condition) bool {
	return c.isSameField(other) && strings.EqualFold(c.Value, other.Value)
}

// isSameField reports whether two conditions test the same header or the same query parameter.
func (c Condition) isSameField(other Condition) bool {
	return c.IsQuery == other.IsQuery && strings.EqualFold(c.Name, other.Name)
}

// Matches reports whether a value of the header or parameter satisfies the condition.
func (c Condition) Matches(value []byte) bool {
	text, anyBefore := strings.CutPrefix(c.Value, "*")
	text, anyAfter := strings.CutSuffix(text, "*")

	// Look for the text at each position that the wildcards allow.
	lastStart := len(value) - len(text)
	for start := 0; start <= lastStart && (start == 0 || anyBefore); start++ {
		isAllowed := start == lastStart || anyAfter
		if isAllowed && bytes.EqualFold(value[start:start+len(text)], []byte(text)) {
			return true
		}
	}
	return false
}

// MatchesQuery reports whether a raw query has a parameter that satisfies the condition. Servers parse queries in
// different ways, so it tries every value that one of them may find, see [reqvalue.Readings].
func (c Condition) MatchesQuery(query string) bool {
	for value := range reqvalue.Readings(query, c.Name) {
		if c.Matches([]byte(value)) {
			return true
		}
	}
	return false
}

// Conditions are the match conditions of one route. A request must satisfy all of them.
type Conditions []Condition

// Compare returns a negative number if c is more specific than other, a positive number if it is less specific, and
// zero otherwise. The list with more conditions is more specific. Ties go to the list with more literal text, and then
// to the list with fewer wildcards.
func (c Conditions) Compare(other Conditions) int {
	count := func(list Conditions) (text, stars int) {
		for _, condition := range list {
			n := strings.Count(condition.Value, "*")
			text += len(condition.Value) - n
			stars += n
		}
		return text, stars
	}

	text, stars := count(c)
	otherText, otherStars := count(other)
	return cmp.Or(len(other)-len(c), otherText-text, stars-otherStars)
}

// Excludes reports whether the two lists are mutually exclusive, as "X-Env: a" and "X-Env: b" are. It assumes that a
// request has only one value for each header and query parameter.
func (c Conditions) Excludes(other Conditions) bool {
	for _, a := range c {
		for _, b := range other {
			if a.isSameField(b) && !a.overlaps(b) {
				return true
			}
		}
	}
	return false
}

// overlaps reports whether some value satisfies both conditions. Wildcards are only at the ends of a value, so it is
// enough to try each literal text alone, and the two joined in either order.
func (c Condition) overlaps(other Condition) bool {
	a := strings.Trim(c.Value, "*")
	b := strings.Trim(other.Value, "*")

	return slices.ContainsFunc([]string{a, b, a + b, b + a}, func(value string) bool {
		return c.Matches([]byte(value)) && other.Matches([]byte(value))
	})
}
