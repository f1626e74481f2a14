package router

import (
	"errors"
	"fmt"
	"regexp"
	"slices"
	"strings"

	"github.com/go-api-gateway-pro/gateway/internal/check"
)

// pattern is the parsed path of a route.
type pattern struct {
	segments []segment
	catchAll bool // the path ends in /*
}

// segment is either a literal or a wildcard for one non-empty segment.
type segment struct {
	text string // the literal or the name of the parameter; empty for *
	wild bool
	filter
}

var (
	errNotCanonical = errors.New("must be a canonical path such as /api/users, /api/users/*, /users/:id/* or /a/*/b")
	errParameter    = errors.New("parameter names must be unique and contain only letters, digits and _; " +
		"only (digits) may follow")
	errBraces = errors.New("must have a parameter as :id instead of {id}, and /* for the rest of the path")
	errStars  = errors.New("must have at most one * in a segment; write /* instead of /** for all paths below")
	errRegexp = errors.New("must not be a regular expression; " +
		"write /* for all paths below, :id for a segment, or a list of paths")

	regexpSyntax = regexp.MustCompile(`^\.[*+]$|\(\.[*+]|\(\?|[\[|\\]`)
)

// parsePattern parses a path with parameters (":id"), wildcards in one segment ("*", "a*b") and a trailing "/*".
func parsePattern(text string) (pattern, error) {
	if strings.Contains(text, "{") {
		return pattern{}, errBraces
	}
	if strings.IndexAny(text, "~^") == 0 {
		return pattern{}, errRegexp
	}
	var p pattern
	path, catchAll := strings.CutSuffix(text, "/*")
	p.catchAll = catchAll
	plain := "" // the path with a literal instead of each wildcard
	for rest, more := strings.CutPrefix(path, "/"); more; {
		var element string
		element, rest, more = strings.Cut(rest, "/")
		s := segment{text: element}
		if name, named := strings.CutPrefix(element, ":"); named {
			s.text, s.digits = strings.CutSuffix(name, "(digits)")
			if !isName(s.text) || p.paramIndex(s.text) >= 0 {
				return pattern{}, errParameter
			}
			s.wild = true
			element = "x"
		} else if regexpSyntax.MatchString(element) {
			return pattern{}, errRegexp
		} else if prefix, suffix, hasStar := strings.Cut(element, "*"); hasStar {
			if strings.Contains(suffix, "*") {
				return pattern{}, errStars
			}
			s = segment{wild: true, filter: filter{prefix: prefix, suffix: suffix}}
			element = prefix + "x" + suffix
		}
		p.segments = append(p.segments, s)
		plain += "/" + element
	}
	if plain == "" && text == "/*" {
		plain = "/"
	}
	if !IsPlainPath(plain) || (catchAll && strings.HasSuffix(path, "/")) {
		return pattern{}, errNotCanonical
	}
	return p, nil
}

// checkEscapes returns an error for an escape that a path does not need. The route /%40a would not protect /@a.
func checkEscapes(text string) error {
	for i := range len(text) {
		if text[i] != '%' {
			continue
		}
		if c, ok := unescape([]byte(text[i:])); ok && isPathByte(c) {
			return fmt.Errorf("must not escape %c as %s, because upstreams treat both alike", c, text[i:i+3])
		}
	}
	return nil
}

func isName(s string) bool {
	for _, c := range []byte(s) {
		switch {
		case 'a' <= c && c <= 'z', 'A' <= c && c <= 'Z', '0' <= c && c <= '9', c == '_':
		default:
			return false
		}
	}
	return s != ""
}

// paramIndex returns the segment index of a parameter, or -1.
func (p pattern) paramIndex(name string) int {
	return slices.IndexFunc(p.segments, func(s segment) bool { return s.wild && s.text == name })
}

// Template is a pattern in OpenAPI syntax, without a trailing wildcard.
type Template struct {
	// Path contains wildcards as {name}. Unnamed ones are called part1, part2 and so on.
	Path string
	// Parameters lists the names in Path from left to right.
	Parameters []string
	// CatchAll means that all paths below Path match too.
	CatchAll bool
}

// ParseTemplate converts a valid pattern.
func ParseTemplate(text string) (Template, error) {
	p, err := parsePattern(text)
	if err != nil {
		return Template{}, check.Errorf("path", "%w, got %q", err, text)
	}
	t := Template{CatchAll: p.catchAll}
	for _, s := range p.segments {
		element := s.text
		if s.wild {
			name := s.text
			for n := 1; name == "" || (s.text == "" && p.paramIndex(name) >= 0) || slices.Contains(t.Parameters, name); n++ {
				name = fmt.Sprintf("part%d", n)
			}
			t.Parameters = append(t.Parameters, name)
			element = s.prefix + "{" + name + "}" + s.suffix
		}
		t.Path += "/" + element
	}
	if t.Path == "" {
		t.Path = "/"
	}
	return t, nil
}
