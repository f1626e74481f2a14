package router

import (
	"cmp"
	"slices"
	"strings"

	"github.com/go-api-gateway-pro/gateway/internal/check"
)

// filter restricts the segments that a wildcard matches, as in "eyJ*", "*.png" or ":id(digits)". The zero value matches
// every non-empty segment.
type filter struct {
	prefix, suffix string
	digits         bool
}

func (f filter) matches(segment string) bool {
	middle, hasPrefix := strings.CutPrefix(segment, f.prefix)
	middle, hasSuffix := strings.CutSuffix(middle, f.suffix)
	if segment == "" || !hasPrefix || !hasSuffix {
		return false
	}

	// The suffix must not begin inside a percent-escape, which it does if one of the two bytes before it is "%". For
	// example, *0 must not match a%20.
	lastTwo := middle[max(len(middle)-2, 0):]
	if strings.Contains(lastTwo, "%") {
		return false
	}

	return !f.digits || strings.Trim(segment, "0123456789") == ""
}

// length returns the number of literal bytes in the filter. A longer filter is more specific.
func (f filter) length() int { return len(f.prefix) + len(f.suffix) }

// filteredChild is the node for the segments that a filter matches.
type filteredChild struct {
	filter
	node *node
}

// filteredNode returns the child for a filter, creating it if necessary. It keeps the longest filters first.
func (n *node) filteredNode(f filter) *node {
	i, exists := slices.BinarySearchFunc(n.filtered, f, func(child filteredChild, f filter) int {
		return cmp.Or(
			f.length()-child.length(),
			cmp.Compare(f.prefix, child.prefix),
			cmp.Compare(f.suffix, child.suffix),
		)
	})
	if !exists {
		n.filtered = slices.Insert(n.filtered, i, filteredChild{filter: f, node: &node{}})
	}
	return n.filtered[i].node
}

func (s segment) matches(text string) bool {
	if s.wild {
		return s.filter.matches(text)
	}
	return s.text == text
}

// commonPath returns a path that both patterns match, or false if there is none. For example, /a*/x and /*b/* have
// /a0b/x in common.
func commonPath(p, q pattern) (path string, exists bool) {
	// Make p the longer pattern.
	if len(p.segments) < len(q.segments) {
		p, q = q, p
	}

	for i, a := range p.segments {
		// a and b are the two patterns' segments at this position. If q has no more segments, it must end in /*, which
		// matches anything. Then b stays equal to a, so that only a restricts the path.
		b := a
		if i < len(q.segments) {
			b = q.segments[i]
		} else if !q.catchAll {
			return "", false
		}

		// Choose a text that matches both segments if any text does.
		var text string
		switch {
		case !a.wild:
			text = a.text
		case !b.wild:
			text = b.text
		default:
			// Both segments are wildcards. Join the longer prefix, a filler and the longer suffix. The filler is "0" so
			// that it also matches :id(digits). If one prefix begins with the other, max returns the longer one. If
			// not, no text can match both, and the check below fails.
			prefix := max(a.prefix, b.prefix)
			suffix := slices.MaxFunc([]string{a.suffix, b.suffix}, compareLength)
			text = prefix + "0" + suffix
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

// tiesWith reports whether the router would have no rule for choosing between two different patterns, if a path matched
// both. Whether such a path exists is a question for [commonPath].
//
// The router compares patterns from left to right, and the first segment in which their wildcards differ decides. Of
// two wildcards with text around the *, the one with more text wins. So /ab* wins against /*b, but /a* ties with /*b.
func (p pattern) tiesWith(other pattern) bool {
	for i := range min(len(p.segments), len(other.segments)) {
		ours := p.segments[i]
		theirs := other.segments[i]

		// Two literals, or two equal wildcards, leave the decision to a later segment.
		if ours.wild == theirs.wild && ours.filter == theirs.filter {
			continue
		}

		// Any other pair has a fixed order. For example, a literal wins against a*, and a* wins against :id.
		bothHaveTextAroundStar := ours.length() > 0 && theirs.length() > 0
		return bothHaveTextAroundStar && ours.length() == theirs.length()
	}
	return false
}

// routePattern is one path of a route.
type routePattern struct {
	pattern
	route int    // the index of the route
	key   string // the key in the configuration, such as routes[2].path[1]
	text  string // the path as it is written
}

// findTies returns a configuration error for each pair of patterns that match the same request and are equally
// specific, such as /a* and /*b for the path /ab. The router would have no rule for choosing between their routes.
func findTies(routes []Match, patterns []routePattern) (problems []error) {
	intersect := func(a, b []string) bool {
		return slices.ContainsFunc(a, func(x string) bool {
			return slices.ContainsFunc(b, func(y string) bool { return strings.EqualFold(x, y) })
		})
	}

	for i, later := range patterns {
		for _, earlier := range patterns[:i] {
			a := routes[later.route]
			b := routes[earlier.route]
			sameHost := len(a.Hosts)+len(b.Hosts) == 0 || intersect(a.Hosts, b.Hosts)
			sameMethod := len(a.Methods) == 0 || len(b.Methods) == 0 || intersect(a.Methods, b.Methods)
			routesCompete := later.route != earlier.route && sameHost && sameMethod
			if !routesCompete || !later.tiesWith(earlier.pattern) {
				continue
			}

			if path, exists := commonPath(later.pattern, earlier.pattern); exists {
				problems = append(problems, check.Errorf(later.key,
					"must have more or less text around * than %s of routes[%d], because both match %s, got %q",
					earlier.text, earlier.route, path, later.text))
			}
		}
	}
	return problems
}
