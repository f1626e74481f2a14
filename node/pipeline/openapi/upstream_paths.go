package openapi

import (
	"cmp"
	"fmt"
	"net/url"
	"regexp"
	"slices"
	"strings"

	"github.com/go-api-gateway-pro/gateway/proxy/rewrite"
	"github.com/go-api-gateway-pro/gateway/proxy/router"
)

// This file maps the paths of an upstream back to the public paths that clients use.

// maxPathBytes bounds the paths and server URLs in the document of an upstream.
const maxPathBytes = 1024

// variable matches a parameter in a path, or a variable in the URL of a server.
var variable = regexp.MustCompile(`\{[^{}/]+\}`)

// DocumentPath returns the public path of the upstream's document, for which the authorization service is asked. If the
// route does not serve the document, it returns the route's first path. Parameters are filled with example values.
func (u *Upstream) DocumentPath() string {
	path, _, _ := strings.Cut(u.Route.OpenAPI, "?")
	first, _ := router.ParseTemplate(u.Route.Path[0]) // checked with the configuration
	return examplePath(cmp.Or(u.publicPath("GET", path), first.Path))
}

// serverPath returns the prefix that all paths of the document have on the upstream, without a trailing slash. For
// example, it returns /v1 if the document's server is https://api.example/v1/.
func (u *Upstream) serverPath(source object) string {
	// The address may be relative to the location of the document.
	location, _ := url.Parse(u.Route.OpenAPI) // checked with the configuration
	resolved, err := location.Parse(cmp.Or(serverAddress(source), "/"))
	if err != nil {
		return ""
	}
	path := resolved.EscapedPath()

	// An application that knows its public prefix, such as FastAPI with root_path, names that prefix as its server.
	// Turn it into the path that the upstream really receives.
	prefix := u.Route.StripPrefix
	isPublic := prefix != "" && rewrite.IsBelow(path, prefix)
	isInternal := u.BasePath != "" && rewrite.IsBelow(path, u.BasePath)
	if isPublic && !isInternal {
		path = u.BasePath + rewrite.StripPrefix(path, prefix)
	}
	return strings.TrimSuffix(path, "/")
}

// ownServerPath is like serverPath for a path item or an operation. It returns inherited if owner has no servers.
func (u *Upstream) ownServerPath(owner object, inherited string) string {
	if len(as[[]any](owner["servers"])) == 0 {
		return inherited
	}
	return u.serverPath(owner)
}

// serverAddress returns the URL of the document's first server, with the default values of its variables. A Swagger
// 2.0 document has a basePath instead.
func serverAddress(source object) string {
	truncate := func(value any) string { return fmt.Sprintf("%.*s", maxPathBytes, as[string](value)) }

	list := as[[]any](source["servers"])
	if len(list) == 0 {
		return truncate(source["basePath"])
	}

	first := as[object](list[0])
	variables := as[object](first["variables"])
	addedBytes := 0
	address := variable.ReplaceAllStringFunc(truncate(first["url"]), func(name string) string {
		if addedBytes > maxPathBytes {
			return "" // the address is too long already, and a document can have thousands of servers
		}

		definition := as[object](variables[strings.Trim(name, "{}")])
		value := truncate(definition["default"])
		addedBytes += len(value)
		return value
	})
	return truncate(address)
}

// publicPath returns the path template under which clients reach a path of the upstream, or "" if the route does not
// serve that path. It reverses strip_prefix and rewrite to find candidates, and lets the real router confirm them.
func (u *Upstream) publicPath(method, path string) string {
	if path == "" || len(path) > maxPathBytes {
		return ""
	}
	rest := rewrite.StripPrefix(path, u.BasePath)

	var candidates []string
	if target, _, _ := strings.Cut(u.Route.Rewrite, "?"); target != "" {
		for _, pattern := range u.Route.Path {
			candidates = append(candidates, reverseRewrite(pattern, target, rest))
		}
	} else {
		// There are three ways in which strip_prefix can have produced rest: the public path was the prefix plus rest,
		// it did not have the prefix, or it was just the prefix.
		prefix := strings.TrimSuffix(u.Route.StripPrefix, "/")
		candidates = []string{prefix + rest, rest, prefix}
	}

	for _, public := range candidates {
		example := examplePath(public)
		if router.IsPlainPath(example) && u.Forward(method, example) == examplePath(path) {
			return public
		}
	}
	return ""
}

// reverseRewrite returns the public path that a route with this pattern and this rewrite target would turn into path.
// It does not compare the fixed segments, so the caller must confirm the result.
//
// Example: the pattern is /shop/{id}/*, the target is /v2/{id}/*, and the path is /v2/{shopID}/items. The result is
// /shop/{shopID}/items.
func reverseRewrite(pattern, target, path string) string {
	from, _ := router.ParseTemplate(pattern) // both are checked with the configuration
	to, _ := router.ParseTemplate(target)

	segments := strings.Split(path, "/")
	targetSegments := strings.Split(strings.TrimSuffix(to.Path, "/"), "/")
	if len(segments) < len(targetSegments) {
		return ""
	}

	// For each parameter of the pattern, find its position in the target, and use the segment that path has at that
	// position. A parameter that the target does not use keeps its name.
	public := variable.ReplaceAllStringFunc(from.Path, func(name string) string {
		if i := slices.Index(targetSegments, name); i >= 0 {
			return segments[i]
		}
		if strings.Contains(path, name) { // the upstream has another parameter with this name
			return "{route_" + name[1:]
		}
		return name
	})

	// The remaining segments come from the trailing wildcard.
	if tail := segments[len(targetSegments):]; to.CatchAll && len(tail) > 0 {
		public = strings.TrimSuffix(public, "/") + "/" + strings.Join(tail, "/")
	}
	return public
}

// examplePath turns a path template into a concrete path that can be passed to the router. It fills the parameters with
// digits, which every wildcard accepts. The number is long, so that it is unlikely to match a route with a fixed path
// such as /1.
func examplePath(template string) string { return variable.ReplaceAllString(template, "0123456789") }
