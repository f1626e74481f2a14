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
	IsQuery bool
	Name    string
	// Value is compared case-insensitively. A * at its beginning or end stands for any text.
	Value string
}

// Equal reports whether two conditions match the same requests.
func (c Condition) Equal(other Condition) bool {
	return c.IsQuery == other.IsQuery && strings.EqualFold(c.Name, other.Name) && strings.EqualFold(c.Value, other.Value)
}

// Matches reports whether a value of the header or parameter fulfils the condition.
func (c Condition) Matches(value []byte) bool {
	text, anyBefore := strings.CutPrefix(c.Value, "*")
	text, anyAfter := strings.CutSuffix(text, "*")
	last := len(value) - len(text)
	for start := 0; start <= last && (start == 0 || anyBefore); start++ {
		if (start == last || anyAfter) && bytes.EqualFold(value[start:start+len(text)], []byte(text)) {
			return true
		}
	}
	return false
}

// MatchesQuery reports whether some server can find a matching parameter in a raw query.
func (c Condition) MatchesQuery(query string) bool {
	for value := range reqvalue.Readings(query, c.Name) {
		if c.Matches([]byte(value)) {
			return true
		}
	}
	return false
}

// Conditions are the match conditions of one route. A request must fulfil all of them.
type Conditions []Condition

// Compare returns a negative number if c is more specific: it has more conditions, or else more literal text, or else
// fewer wildcards.
func (c Conditions) Compare(other Conditions) int {
	count := func(list Conditions) (text, stars int) {
		for _, condition := range list {
			n := strings.Count(condition.Value, "*")
			text = text + len(condition.Value) - n
			stars = stars + n
		}
		return text, stars
	}
	text, stars := count(c)
	otherText, otherStars := count(other)
	return cmp.Or(len(other)-len(c), otherText-text, stars-otherStars)
}

// Excludes reports whether no request with one value for each name fulfils both lists.
func (c Conditions) Excludes(other Conditions) bool {
	for _, a := range c {
		for _, b := range other {
			x := strings.Trim(a.Value, "*")
			y := strings.Trim(b.Value, "*")
			matchesBoth := func(value string) bool { return a.Matches([]byte(value)) && b.Matches([]byte(value)) }
			isSameField := a.IsQuery == b.IsQuery && strings.EqualFold(a.Name, b.Name)
			if isSameField && !slices.ContainsFunc([]string{x, y, x + y, y + x}, matchesBoth) {
				return true
			}
		}
	}
	return false
}
