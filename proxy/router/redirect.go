package router

import (
	"cmp"
	"regexp"
	"strings"

	"github.com/go-api-gateway-pro/gateway/internal/check"
	"github.com/go-api-gateway-pro/gateway/internal/header"
	"github.com/go-api-gateway-pro/gateway/internal/reqvalue"
)

// Redirect is a parsed redirect setting. Its template is like the template of a [Target], but can also have an origin,
// request values in the path, and a fragment:
//
//	/users/:id/*
//	/login?next={uri}
//	https://www.{host}{uri}
//	https://docs.example.com/{header:X-Version}/start#top
//
// Nothing in the path or the query of a request can change the site to which a redirect leads. Three rules prevent
// such an open redirect: the origin can contain no request values except {scheme} and {host}, request values in the
// path are escaped, and the path never begins with "//", after which clients would read a host.
type Redirect struct {
	// Values lists the request values that the template uses.
	Values []reqvalue.Name

	// LeavesHost reports whether the template names a host other than the request's.
	LeavesHost bool

	// target creates the path and the query. A Target does not support request values such as {header:X-Version} in its
	// path, so it gets a placeholder for each segment that has one. valueSegments holds the templates of those segments
	// by their index in the path, and Location expands them.
	target        *Target
	valueSegments map[int]reqvalue.Template

	origin      reqvalue.Template // the scheme, host and port; empty if the template begins with its path
	appendsPath bool              // the template's path ends in {uri}, so the request path is appended
	dropsPort   bool              // {host} expands without its port, because text follows, as in {host}:8443
	fragment    string            // includes the "#"; empty if there is none
}

// redirectURL splits a redirect template into five parts, each of which is optional.
var redirectURL = regexp.MustCompile(`^` +
	`((?:https?|\{scheme\})://(?:[\w.:\[\]-]|\{host\})+)?` + // origin
	`(/[^?#]*?)?` + // path
	`(\{uri\})?` + // {uri} at the end of the path
	`(\?[^#]*)?` + // query
	`(#[!-~]*)?` + // fragment
	`$`)

// redirectParts holds the parts of a redirect template, with their delimiters. Missing parts are empty.
// The template "https://{host}/v2{uri}?a=1#top" has all of them.
type redirectParts struct {
	origin   string // "https://{host}"
	path     string // "/v2"
	uri      string // "{uri}"
	query    string // "?a=1"
	fragment string // "#top"
}

// splitRedirect splits a redirect template. It reports false if the template is malformed, or if it has nothing before
// the query or the fragment.
func splitRedirect(template string) (redirectParts, bool) {
	match := redirectURL.FindStringSubmatch(template)
	if match == nil {
		return redirectParts{}, false
	}

	parts := redirectParts{
		origin:   match[1],
		path:     match[2],
		uri:      match[3],
		query:    match[4],
		fragment: match[5],
	}
	hasDestination := parts.origin != "" || parts.path != "" || parts.uri != ""
	return parts, hasDestination
}

// sameHost matches an origin that keeps the request's host, such as https://{host}:8443.
// It does not match https://{host}.cdn.example, which is another host.
var sameHost = regexp.MustCompile(`://\{host\}(:\d+)?$`)

// NewRedirect parses the redirect template of a route whose path pattern is routePath.
// The error is a [check.FieldError] for the key "redirect".
func NewRedirect(routePath, template string) (*Redirect, error) {
	parts, ok := splitRedirect(template)
	if !ok {
		return nil, check.Errorf("redirect",
			"must be a path or an http(s) URL with only {scheme} and {host} before the path, got %q", template)
	}

	// Set aside the segments that have request values, and leave placeholders for Location to fill in.
	const placeholder = "_"
	valueSegments := map[int]reqvalue.Template{}
	segments := strings.Split(cmp.Or(parts.path, "/"), "/")
	for i, text := range segments {
		segment := reqvalue.Compile(text, reqvalue.InURLPart)
		if len(segment.Names()) > 0 {
			valueSegments[i] = segment
			segments[i] = placeholder
		}
	}

	// The remaining path and the query are an ordinary rewrite template.
	target, err := NewTarget(routePath, strings.Join(segments, "/")+parts.query)
	if err != nil {
		// Report the problem under the key "redirect" instead of "rewrite".
		return nil, check.Errorf("redirect", "%s", check.Fields(err)[0].Text)
	}

	return &Redirect{
		Values:        reqvalue.Compile(template, reqvalue.InURL).Names(),
		LeavesHost:    parts.origin != "" && !sameHost.MatchString(parts.origin),
		target:        target,
		valueSegments: valueSegments,
		origin:        reqvalue.Compile(parts.origin, reqvalue.InURL),
		appendsPath:   parts.uri != "",
		dropsPort:     !strings.HasSuffix(parts.origin, "{host}"),
		fragment:      parts.fragment,
	}, nil
}

// Location returns the Location header for a request whose canonical path matched the route. The query is empty or
// begins with "?". It is passed on as described at [Target.Query].
//
// The prefix is what a proxy in front of the gateway has removed from the request path. It is put back, unless the
// redirect leads to another host.
func (r *Redirect) Location(prefix, path, query string, values reqvalue.Source) string {
	segments := strings.Split(r.target.Path(path), "/")
	for i, template := range r.valueSegments {
		segments[i], _ = template.Expand(values)
	}

	newPath := strings.Join(segments, "/")
	if r.appendsPath {
		newPath = strings.TrimSuffix(newPath, "/") + path
	}
	if !r.LeavesHost {
		newPath = prefix + newPath
	}

	// The path can now begin with "//", for example if its first segment is a request value that is empty. Clients
	// would read //evil.example as a host, so remove that ambiguity. Do it last, because any other change to the path
	// could produce "//" again.
	newPath = reqvalue.WithoutHost(newPath)

	origin, isComplete := r.origin.Expand(originValues{Source: values, dropsPort: r.dropsPort})
	if !isComplete {
		// The request has no Host header. Redirect to the path alone, because clients read https:///a as https://a.
		origin = ""
	}

	return origin + newPath + r.target.Query(path, query, values) + r.fragment
}

// originValues supplies the request values for the origin of a redirect. If dropsPort is set, it removes the port from
// {host}. For a request to shop:8080, https://{host}:8443 then becomes https://shop:8443.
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
