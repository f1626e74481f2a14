package router

import (
	"cmp"
	"net/url"
	"regexp"
	"slices"
	"strings"

	"github.com/go-api-gateway-pro/gateway/internal/check"
	"github.com/go-api-gateway-pro/gateway/internal/header"
	"github.com/go-api-gateway-pro/gateway/internal/reqvalue"
)

// Target is the template of rewrite: a path as for [NewRewrite], changes of the query, or both, as in
// "/user?id=:id&debug=". It is immutable and safe for concurrent use.
type Target struct {
	path       *Rewrite // nil: the path stays
	parameters []parameter
}

// parameter replaces the client's query parameters of one name.
type parameter struct {
	name     string
	pair     reqvalue.Template // such as "a={user}"; empty: the parameter is only removed
	fromPath *Rewrite          // of the value that follows pair; can be nil
}

// urlText matches what a query or a fragment can contain without escapes, and braces.
var urlText = regexp.MustCompile(`^[\w.~!$&'()*+,;=:@/?%\[\]{}-]*$`)

// NewTarget parses a template for a route's path. Errors have the path rewrite.
func NewTarget(routePath, template string) (t *Target, err error) {
	t = &Target{}
	path, query, hasQuery := strings.Cut(template, "?")
	if path != "" {
		if t.path, err = NewRewrite(routePath, path); err != nil {
			return nil, err
		}
	}
	if !hasQuery {
		return t, nil
	}
	for pair := range strings.SplitSeq(query, "&") {
		key, value, hasValue := strings.Cut(pair, "=")
		var p parameter
		p.name, err = url.QueryUnescape(key)
		if err != nil || key == "" || strings.Contains(key, "{") || !urlText.MatchString(pair) {
			return nil, check.Errorf("rewrite", "must have an encoded query such as ?id=:id&set=1&remove=, got %q", template)
		}
		if strings.HasPrefix(value, ":") || value == "*" {
			if p.fromPath, err = NewRewrite(routePath, "/"+value); err != nil {
				return nil, err
			}
			pair = key + "="
		} else if hasValue && value == "" {
			pair = ""
		}
		p.pair = reqvalue.Compile(pair, reqvalue.InURLPart)
		t.parameters = append(t.parameters, p)
	}
	return t, nil
}

// InheritParameters returns a template that has the parameters of the template base before its own. ok is false if it
// has one of their names with another value.
func InheritParameters(template, base string) (merged string, ok bool) {
	path, query, _ := strings.Cut(template, "?")
	_, forced, hasQuery := strings.Cut(base, "?")
	if !hasQuery {
		return template, true
	}
	inherited := strings.Split(forced, "&")
	own := slices.DeleteFunc(strings.Split(query, "&"), func(pair string) bool { return pair == "" || slices.Contains(inherited, pair) })
	return path + "?" + strings.Join(slices.Concat(inherited, own), "&"), !slices.ContainsFunc(inherited, func(pair string) bool {
		name, _, _ := strings.Cut(pair, "=")
		_, repeated := reqvalue.WithoutParameter("?"+strings.Join(own, "&"), reqvalue.DecodeEscapes(name))
		return repeated > 0
	})
}

// Path returns the new path for a canonical path that matched the route. t can be nil.
func (t *Target) Path(path string) string {
	if t == nil || t.path == nil {
		return path
	}
	return t.path.Apply(path)
}

// Query returns the new query of a request. The parameters of the template come first, because some servers ignore all
// after the first thousand. If a value is missing, the parameter is only removed. t can be nil.
func (t *Target) Query(path, query string, values reqvalue.Source) string {
	if t == nil || len(t.parameters) == 0 {
		return query
	}
	forced := ""
	for _, p := range t.parameters {
		query, _ = reqvalue.WithoutParameter(query, p.name)
		pair, isComplete := p.pair.Expand(values)
		if p.fromPath != nil {
			value, _ := url.PathUnescape(p.fromPath.Apply(path)[1:]) // a canonical path has only valid escapes
			pair += url.QueryEscape(value)
		}
		if isComplete {
			forced = reqvalue.WithPair(forced, pair)
		}
	}
	return reqvalue.WithPair(forced, strings.TrimPrefix(query, "?"))
}

// Redirect is the template of redirect: a [Target] that can also have an origin, request values in its path, and a
// fragment. Nothing in the path or the query of a request can change the site to which it leads.
type Redirect struct {
	// Values lists the request values in the template.
	Values []reqvalue.Name
	// LeavesHost reports whether the template names a host of its own.
	LeavesHost bool

	target      *Target
	origin      reqvalue.Template
	segments    map[int]reqvalue.Template // segments with request values, by index
	appendsPath bool                      // the path ends in {uri}
	dropsPort   bool                      // text follows {host}, as in {host}:8443
	fragment    string
}

// redirectURL matches the origin, the path, the query and the fragment.
var redirectURL = regexp.MustCompile(
	`^((?:https?|\{scheme\})://(?:[\w.:\[\]-]|\{host\})+)?(/[^?#]*?)?(\{uri\})?(\?[^#]*)?(#[!-~]*)?$`)

// sameHost matches an origin that keeps the host of the request. https://{host}.cdn.example is another host.
var sameHost = regexp.MustCompile(`://\{host\}(:\d+)?$`)

// NewRedirect parses a template for a route's path. Errors have the path redirect.
func NewRedirect(routePath, template string) (*Redirect, error) {
	match := redirectURL.FindStringSubmatch(template)
	if match == nil || match[1]+match[2]+match[3] == "" {
		return nil, check.Errorf("redirect",
			"must be a path or an http(s) URL with only {scheme} and {host} before the path, got %q", template)
	}
	r := &Redirect{
		Values:      reqvalue.Compile(template, reqvalue.InURL).Names(),
		LeavesHost:  match[1] != "" && !sameHost.MatchString(match[1]),
		origin:      reqvalue.Compile(match[1], reqvalue.InURL),
		segments:    map[int]reqvalue.Template{},
		appendsPath: match[3] != "",
		dropsPort:   !strings.HasSuffix(match[1], "{host}"),
		fragment:    match[5],
	}
	segments := strings.Split(cmp.Or(match[2], "/"), "/")
	for i, text := range segments {
		if segment := reqvalue.Compile(text, reqvalue.InURLPart); len(segment.Names()) > 0 {
			r.segments[i], segments[i] = segment, "_" // Location replaces it
		}
	}
	var err error
	if r.target, err = NewTarget(routePath, strings.Join(segments, "/")+match[4]); err != nil {
		return nil, check.Errorf("redirect", "%s", check.Fields(err)[0].Text)
	}
	return r, nil
}

// Location returns the URL for a request. prefix is what a proxy in front has removed from its path.
func (r *Redirect) Location(prefix, path, query string, values reqvalue.Source) string {
	segments := strings.Split(r.target.Path(path), "/")
	for i, segment := range r.segments {
		segments[i], _ = segment.Expand(values)
	}
	to := strings.Join(segments, "/")
	if r.appendsPath {
		to = strings.TrimSuffix(to, "/") + path
	}
	if !r.LeavesHost {
		to = prefix + to
	}
	origin, isComplete := r.origin.Expand(originValues{values, r.dropsPort})
	if !isComplete {
		origin = "" // the request has no Host, and clients read https:///a as https://a
	}
	return origin + reqvalue.WithoutHost(to) + r.target.Query(path, query, values) + r.fragment
}

// originValues are the request values for the origin of a redirect.
type originValues struct {
	reqvalue.Source
	dropsPort bool
}

// Value implements [reqvalue.Source].
func (o originValues) Value(name reqvalue.Name) string {
	value := o.Source.Value(name)
	if o.dropsPort && name.Kind == reqvalue.Host {
		value, _ = header.SplitHost(value)
	}
	return value
}
