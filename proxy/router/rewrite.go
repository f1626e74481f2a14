package router

import (
	"errors"
	"fmt"
	"strings"

	"github.com/go-api-gateway-pro/gateway/internal/check"
)

// Rewrite creates the upstream path from the request path. It is immutable and safe for concurrent use.
type Rewrite struct {
	parts    []part
	keepTail bool // append what the trailing /* of the route matched
	prefix   int  // number of segments before the trailing /* of the route
}

// part is either a literal or a segment of the request path.
type part struct {
	literal string
	segment int // index, used if literal is empty
}

// NewRewrite parses a template such as "/v2/people/:id/*" for a route's path. Parameters are replaced by their values
// in the request path. A trailing "/*" is replaced by what the route's "/*" matched. Errors have the path rewrite.
func NewRewrite(path, template string) (*Rewrite, error) {
	from, err := parsePattern(path)
	if err != nil {
		return nil, check.Errorf("rewrite", "needs a valid path, got %q for %q", template, path)
	}
	to, err := parsePattern(template)
	if err != nil {
		return nil, check.Errorf("rewrite", "%w, got %q", err, template)
	}
	if to.catchAll && !from.catchAll {
		return nil, check.Errorf("rewrite", "must end in /* only if path does, got %q for %q", template, path)
	}
	r := &Rewrite{keepTail: to.catchAll, prefix: len(from.segments)}
	for _, s := range to.segments {
		next, err := from.part(s)
		if err != nil {
			return nil, check.Errorf("rewrite", "%w, got %q for %q", err, template, path)
		}
		r.parts = append(r.parts, next)
	}
	return r, nil
}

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
		_, after := cutSegments(path, p.segment)
		first, _ := cutSegments(after, 1)
		out = append(out, first...)
	}
	if r.keepTail {
		_, after := cutSegments(path, r.prefix)
		out = append(out, after...)
	}
	if len(out) == 0 {
		return "/"
	}
	return string(out)
}

// Params finds the parameters of a pattern in a canonical path that matches it. The name of what a trailing /* has
// matched is "*". The result is not decoded, and "" for an unknown name.
type Params func(path, name string) string

// NewParams parses a route's path. It has the signature that [NewPerPath] needs.
func NewParams(routePath, _ string) (Params, error) {
	p, err := parsePattern(routePath)
	return func(path, name string) (value string) {
		if name == "*" && p.catchAll {
			_, value = cutSegments(path, len(p.segments))
		} else if i := p.paramIndex(name); i >= 0 && name != "" {
			_, value = cutSegments(path, i)
			value, _ = cutSegments(value, 1)
		}
		return strings.TrimPrefix(value, "/")
	}, err
}

// cutSegments splits a path after n segments.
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
