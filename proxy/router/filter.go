package router

import (
	"cmp"
	"slices"
	"strings"

	"github.com/go-api-gateway-pro/gateway/internal/check"
)

// filter restricts the segments that a wildcard matches: "eyJ*", "*.png" or ":id(digits)". The zero value matches all
// but the empty one.
type filter struct {
	prefix, suffix string
	digits         bool
}

func (f filter) matches(segment string) bool {
	middle, hasPrefix := strings.CutPrefix(segment, f.prefix)
	middle, hasSuffix := strings.CutSuffix(middle, f.suffix)
	splitsEscape := strings.Contains(middle[max(len(middle)-2, 0):], "%") // *0 must not match a%20
	return segment != "" && hasPrefix && hasSuffix && !splitsEscape &&
		(!f.digits || strings.Trim(segment, "0123456789") == "")
}

// length is the amount of literal text. The longer filter is more specific.
func (f filter) length() int { return len(f.prefix) + len(f.suffix) }

// filteredChild is the node for the segments that a filter matches.
type filteredChild struct {
	filter
	node *node
}

// filteredNode returns the child for a filter. It creates a missing one.
func (n *node) filteredNode(f filter) *node {
	i, exists := slices.BinarySearchFunc(n.filtered, f, func(c filteredChild, f filter) int {
		return cmp.Or(f.length()-c.length(), cmp.Compare(f.prefix, c.prefix), cmp.Compare(f.suffix, c.suffix))
	})
	if !exists {
		n.filtered = slices.Insert(n.filtered, i, filteredChild{f, &node{}})
	}
	return n.filtered[i].node
}

func (s segment) matches(text string) bool {
	return (s.wild && s.filter.matches(text)) || (!s.wild && s.text == text)
}

// commonPath returns a path that both patterns match, or false if there is none.
func commonPath(p, q pattern) (path string, exists bool) {
	if len(p.segments) < len(q.segments) {
		p, q = q, p
	}
	for i, a := range p.segments {
		b := a
		if i < len(q.segments) {
			b = q.segments[i]
		} else if !q.catchAll {
			return "", false
		}
		text := max(a.prefix, b.prefix) + "0" + slices.MaxFunc([]string{a.suffix, b.suffix}, compareLength)
		if !a.wild {
			text = a.text
		} else if !b.wild {
			text = b.text
		}
		if !a.matches(text) || !b.matches(text) {
			return "", false
		}
		path += "/" + text
	}
	if p.catchAll && q.catchAll {
		path += "/0"
	}
	return path, true
}

func compareLength(a, b string) int { return len(a) - len(b) }

// CommonPath returns a path that both patterns match. It returns false if there is none, or if a pattern is invalid.
func CommonPath(a, b string) (path string, exists bool) {
	p, errA := parsePattern(a)
	q, errB := parsePattern(b)
	if errA != nil || errB != nil {
		return "", false
	}
	return commonPath(p, q)
}

// tiesWith reports whether the first segments in which two patterns differ are equally specific, as a* and *b are.
func (p pattern) tiesWith(q pattern) bool {
	for i, a := range p.segments[:min(len(p.segments), len(q.segments))] {
		if b := q.segments[i]; a.wild != b.wild || a.filter != b.filter {
			return a.length() > 0 && a.length() == b.length()
		}
	}
	return false
}

// routePattern is one path of a route.
type routePattern struct {
	pattern
	route int
	key   string // in the configuration, such as routes[2].path[1]
	text  string
}

// findTies returns an error for each pattern that is as specific as an earlier one, if a request can match both.
func findTies(routes []Match, patterns []routePattern) (problems []error) {
	share := func(a, b []string) bool {
		return slices.ContainsFunc(a, func(x string) bool {
			return slices.ContainsFunc(b, func(y string) bool { return strings.EqualFold(x, y) })
		})
	}
	for i, p := range patterns {
		for _, q := range patterns[:i] {
			a := routes[p.route]
			b := routes[q.route]
			sameHost := len(a.Hosts)+len(b.Hosts) == 0 || share(a.Hosts, b.Hosts)
			sameMethod := len(a.Methods) == 0 || len(b.Methods) == 0 || share(a.Methods, b.Methods)
			if p.route == q.route || !sameHost || !sameMethod || !p.tiesWith(q.pattern) {
				continue
			}
			if path, exists := commonPath(p.pattern, q.pattern); exists {
				problems = append(problems, check.Errorf(p.key,
					"must have more or less text around * than %s of routes[%d], because both match %s, got %q", q.text, q.route, path, p.text))
			}
		}
	}
	return problems
}
