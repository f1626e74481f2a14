package router

import (
	"errors"
	"fmt"
	"strings"

	"github.com/go-api-gateway-pro/gateway/internal/check"
	"github.com/go-api-gateway-pro/gateway/internal/reqvalue"
)

// Rewrite creates the upstream path from the request path. It is immutable and safe for concurrent use.
type Rewrite struct {
	parts     []part
	keepTail  bool // whether to append the tail, which is what the route's trailing /* matched
	tailStart int  // the number of segments before the tail
}

// part is one segment of the new path. It is either a literal or a segment copied from the request path.
type part struct {
	literal string // includes the leading slash
	segment int    // the index of the segment to copy if literal is empty
}

// NewRewrite parses a template such as "/v2/people/:id/*" for a route with the given path pattern. Parameters are
// replaced by their values in the request path. A trailing "/*" is replaced by what the route's "/*" matched.
// The error is a [check.FieldError] for the key "rewrite".
func NewRewrite(path, template string) (*Rewrite, error) {
	from, err := parsePattern(path)
	if err != nil {
		return nil, check.Errorf("rewrite", "needs a valid path, got %q for %q", template, path)
	}

	if len(reqvalue.Compile(template, reqvalue.InURLPart).Names()) > 0 {
		return nil, check.Errorf("rewrite", "must have request values only in its query, as in ?user={user}; "+
			"a claim or another value cannot go into a path, got %q", template)
	}

	to, err := parsePattern(template)
	if err != nil {
		return nil, check.Errorf("rewrite", "%w, got %q", err, template)
	}
	if to.catchAll && !from.catchAll {
		return nil, check.Errorf("rewrite", "must end in /* only if path does, got %q for %q", template, path)
	}

	r := &Rewrite{keepTail: to.catchAll, tailStart: len(from.segments)}
	for _, s := range to.segments {
		next, err := from.part(s)
		if err != nil {
			return nil, check.Errorf("rewrite", "%w, got %q for %q", err, template, path)
		}
		r.parts = append(r.parts, next)
	}
	return r, nil
}

// part converts the segment s of a rewrite template to the part that Apply outputs for it. A literal stays as it is. A
// parameter such as :id becomes the index of the segment with that name in p, the route's pattern.
func (p pattern) part(s segment) (part, error) {
	switch index := p.paramIndex(s.text); {
	case !s.wild:
		return part{literal: "/" + s.text}, nil
	case s.text == "":
		return part{}, errors.New("must have no * before its end: name the parameter in path")
	case index < 0:
		return part{}, fmt.Errorf("must name parameters of path only, not :%s", s.text)
	default:
		return part{segment: index}, nil
	}
}

// Apply returns the upstream path for a canonical path that matched the route. The result is canonical too.
func (r *Rewrite) Apply(path string) string {
	var stack [256]byte
	out := stack[:0]

	for _, p := range r.parts {
		if p.literal != "" {
			out = append(out, p.literal...)
			continue
		}
		_, rest := cutSegments(path, p.segment)
		segment, _ := cutSegments(rest, 1)
		out = append(out, segment...)
	}

	if r.keepTail {
		_, tail := cutSegments(path, r.tailStart)
		out = append(out, tail...)
	}

	if len(out) == 0 {
		return "/"
	}
	return string(out)
}

// Params returns the value of a route's parameter in a canonical path that matched the route. The name "*" selects what
// a trailing /* matched. The result is not decoded. It is empty if the name is unknown.
type Params func(path, name string) string

// NewParams returns the Params for a route's path pattern. It has an unused second argument so that it can be passed
// to [NewPerPath].
func NewParams(routePath, _ string) (Params, error) {
	p, err := parsePattern(routePath)

	params := func(path, name string) (value string) {
		if name == "*" && p.catchAll {
			_, value = cutSegments(path, len(p.segments))
		} else if i := p.paramIndex(name); i >= 0 && name != "" {
			_, rest := cutSegments(path, i)
			value, _ = cutSegments(rest, 1)
		}
		return strings.TrimPrefix(value, "/")
	}
	return params, err
}

// cutSegments splits a path after n segments. For example, cutSegments("/a/b/c", 2) returns "/a/b" and "/c".
func cutSegments(path string, n int) (first, after string) {
	end := 0
	for ; n > 0 && end < len(path); n-- {
		next := strings.IndexByte(path[end+1:], '/')
		if next < 0 {
			return path, ""
		}
		end += 1 + next
	}
	return path[:end], path[end:]
}
