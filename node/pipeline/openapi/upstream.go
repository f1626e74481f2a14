package openapi

import (
	"bytes"
	"cmp"
	"encoding/json"
	"errors"
	"fmt"
	"maps"
	"net/url"
	"regexp"
	"slices"
	"strings"

	"github.com/go-api-gateway-pro/gateway/node/config"
	"github.com/go-api-gateway-pro/gateway/proxy/rewrite"
	"github.com/go-api-gateway-pro/gateway/proxy/router"
)

// maxPathBytes bounds the paths and server URLs in the document of an upstream.
const maxPathBytes = 1024

// Upstream translates the document of an upstream for the clients of one route.
type Upstream struct {
	Config *config.Config
	Route  *config.Route
	// BasePath is the path in the URL of the upstream.
	BasePath string
	// Forward returns the path that the upstream receives for a request, or "" if the route does not serve it.
	Forward func(method, path string) string
}

// Translate returns a document in JSON with the operations that the route serves, under their public paths and with
// the authentication of the gateway. text is OpenAPI 3 or Swagger 2.0.
//
// The upstream is not trusted. Only known fields are copied down to the operations, so that no server, reference or
// extension sends the credentials of a reader to another address.
func (u *Upstream) Translate(text []byte) ([]byte, error) {
	source, err := decode(text)
	if err != nil {
		return nil, err
	}
	// Swagger UI would load other URLs by itself, with the cookies of the reader.
	walkRefs(source, func(owner object, key, address string) {
		if !strings.HasPrefix(address, "#") {
			delete(owner, key)
		}
	})
	doc := pick(source, "info", "externalDocs", "security")
	switch {
	case strings.HasPrefix(as[string](source["openapi"]), "3."):
		components := pick(source["components"], "schemas", "responses", "parameters", "examples", "requestBodies",
			"headers", "links", "callbacks", "securitySchemes")
		components["securitySchemes"] = u.securitySchemes(components["securitySchemes"], false)
		doc["openapi"], doc["components"], doc["servers"] = source["openapi"], components, []server{{URL: "/"}}
		if len(u.Route.Hosts) > 0 {
			doc["servers"] = servers(u.Route.Hosts)
		}
	case fmt.Sprint(source["swagger"]) == "2.0":
		maps.Copy(doc, pick(source, "consumes", "produces", "definitions", "parameters", "responses"))
		doc["swagger"], doc["securityDefinitions"] = "2.0", u.securitySchemes(source["securityDefinitions"], true)
		if host := ExampleHost(u.Route); host != "" {
			doc["host"] = host
		}
	default:
		return nil, errors.New("the document must have the field openapi with 3.x, or swagger with 2.0")
	}
	if u.Route.Authenticates() {
		doc["security"] = append([]map[string][]string{}, securityRequirements(u.Config, u.Route)...)
	}
	if err := u.translatePaths(doc, source); err != nil {
		return nil, err
	}
	var out bytes.Buffer
	encoder := json.NewEncoder(&out)
	encoder.SetEscapeHTML(false)
	if err := encoder.Encode(doc); err != nil {
		return nil, fmt.Errorf("cannot encode the document: %.200s", err.Error())
	}
	if out.Len() > 2*MaxBytes {
		return nil, errTooComplex
	}
	return out.Bytes(), nil
}

// translatePaths adds the operations that the route serves, and their tags.
func (u *Upstream) translatePaths(doc, source object) error {
	base := u.serverPath(source)
	items := as[object](source["paths"])
	if len(base)*len(items) > MaxBytes {
		return errTooComplex
	}
	paths := map[string]object{}
	moved := map[string]string{}
	usedTags := map[string]bool{}
	for _, path := range slices.Sorted(maps.Keys(items)) {
		item := as[object](items[path])
		for _, method := range []string{"get", "put", "post", "delete", "options", "head", "patch", "trace"} {
			if as[object](item[method]) == nil {
				continue
			}
			public := u.publicPath(strings.ToUpper(method), base+path)
			if public == "" {
				continue
			}
			if paths[public] == nil {
				paths[public] = pick(item, "summary", "description", "parameters")
				declareParameters(paths[public], public, path, doc["swagger"] != nil)
			}
			op := pick(item[method], "tags", "summary", "description", "externalDocs", "operationId", "parameters",
				"requestBody", "responses", "callbacks", "deprecated", "security", "consumes", "produces")
			if u.Route.Authenticates() {
				delete(op, "security")
			}
			for _, tag := range as[[]any](op["tags"]) {
				usedTags[as[string](tag)] = true
			}
			paths[public][method], moved[path] = op, public
		}
	}
	if len(paths) == 0 {
		return fmt.Errorf("the route serves none of the %d paths of the document below %q", len(items), base+"/")
	}
	doc["paths"] = paths
	if tags := as[[]any](source["tags"]); tags != nil {
		isUnused := func(tag any) bool { return !usedTags[as[string](as[object](tag)["name"])] }
		doc["tags"] = slices.DeleteFunc(tags, isUnused)
	}
	return moveRefs(source, moved)
}

// variable matches a parameter in a path, or a variable in the URL of a server.
var variable = regexp.MustCompile(`\{[^{}/]+\}`)

// serverPath returns what precedes the paths of a document on the upstream.
func (u *Upstream) serverPath(source object) string {
	shorten := func(value any) string { return fmt.Sprintf("%.*s", maxPathBytes, as[string](value)) }
	address := shorten(source["basePath"])
	if list := as[[]any](source["servers"]); len(list) > 0 {
		first := as[object](list[0])
		address = variable.ReplaceAllStringFunc(shorten(first["url"]), func(name string) string {
			return shorten(as[object](as[object](first["variables"])[strings.Trim(name, "{}")])["default"])
		})
	}
	location, _ := url.Parse(u.Route.OpenAPI) // checked with the configuration
	resolved, err := location.Parse(cmp.Or(shorten(address), "/"))
	if err != nil {
		return ""
	}
	path := resolved.EscapedPath()
	// An application that knows its public prefix, such as FastAPI with root_path, names it as its server.
	isInternal := u.BasePath != "" && rewrite.IsBelow(path, u.BasePath)
	if prefix := u.Route.StripPrefix; prefix != "" && rewrite.IsBelow(path, prefix) && !isInternal {
		path = u.BasePath + rewrite.StripPrefix(path, prefix)
	}
	return strings.TrimSuffix(path, "/")
}

// publicPath returns the path template under which clients reach an upstream path, or "". It reverses strip_prefix and
// rewrite to find candidates, and lets the real router confirm them.
func (u *Upstream) publicPath(method, path string) string {
	if len(path) > maxPathBytes {
		return ""
	}
	rest := rewrite.StripPrefix(path, u.BasePath)
	prefix := strings.TrimSuffix(u.Route.StripPrefix, "/")
	candidates := []string{prefix + rest, rest, prefix}
	if target, _, _ := strings.Cut(u.Route.Rewrite, "?"); target != "" {
		candidates = nil
		for _, pattern := range u.Route.Path {
			candidates = append(candidates, reverseRewrite(pattern, target, rest))
		}
	}
	for _, public := range candidates {
		example := examplePath(public)
		if router.IsPlainPath(example) && path != "" && u.Forward(method, example) == examplePath(path) {
			return public
		}
	}
	return ""
}

// reverseRewrite fills the pattern of a route with the segments that rewrite would have moved to path.
func reverseRewrite(pattern, target, path string) string {
	from, _ := router.ParseTemplate(pattern) // both are checked with the configuration
	to, _ := router.ParseTemplate(target)
	segments := strings.Split(path, "/")
	fixed := strings.Split(strings.TrimSuffix(to.Path, "/"), "/")
	if len(segments) < len(fixed) {
		return ""
	}
	public := variable.ReplaceAllStringFunc(from.Path, func(name string) string {
		if i := slices.Index(fixed, name); i >= 0 {
			return segments[i]
		}
		if strings.Contains(path, name) { // the upstream has another parameter with this name
			return "{route_" + name[1:]
		}
		return name
	})
	if tail := segments[len(fixed):]; to.CatchAll && len(tail) > 0 {
		public = strings.TrimSuffix(public, "/") + "/" + strings.Join(tail, "/")
	}
	return public
}

// declareParameters adds the parameters that only the public path has to a path item.
func declareParameters(item object, public, original string, isSwagger bool) {
	for _, name := range variable.FindAllString(public, -1) {
		if strings.Contains(original, name) {
			continue
		}
		p := object{"name": strings.Trim(name, "{}"), "in": "path", "required": true}
		if isSwagger {
			p["type"] = "string"
		} else {
			p["schema"] = object{"type": "string"}
		}
		item["parameters"] = append(slices.Clip(as[[]any](item["parameters"])), p)
	}
}

// securitySchemes returns the schemes of the gateway if the route authenticates, and otherwise the upstream's. OAuth
// and OpenID Connect become bearer tokens, because their flows send passwords to URLs in the document.
func (u *Upstream) securitySchemes(original any, isSwagger bool) object {
	bearer := object{"type": "http", "scheme": "bearer"}
	basic := object{"type": "http", "scheme": "basic"}
	if isSwagger {
		bearer = object{"type": "apiKey", "in": "header", "name": "Authorization", "description": "`Bearer TOKEN`"}
		basic = object{"type": "basic"}
	}
	schemes := object{}
	if !u.Route.Authenticates() {
		for name, scheme := range as[object](original) {
			schemes[name] = bearer
			if slices.Contains([]string{"http", "apiKey", "basic"}, as[string](as[object](scheme)["type"])) {
				schemes[name] = pick(scheme, "type", "description", "name", "in", "scheme", "bearerFormat")
			}
		}
		return schemes
	}
	for _, requirement := range securityRequirements(u.Config, u.Route) {
		for name := range requirement {
			switch name {
			case "bearer":
				schemes[name] = bearer
			case "basic":
				schemes[name] = basic
			default:
				schemes[name] = keySchemes(u.Config.APIKeyAuth)[name]
			}
		}
	}
	return schemes
}

// moveRefs updates the references into paths that have moved. Tools that bundle several files write such references.
func moveRefs(source object, moved map[string]string) error {
	escape, unescape := strings.NewReplacer("~", "~0", "/", "~1"), strings.NewReplacer("~0", "~", "~1", "/") // RFC 6901
	size := 0
	walkRefs(source, func(owner object, key, address string) {
		path, rest, _ := strings.Cut(strings.TrimPrefix(address, "#/paths/"), "/")
		path, _ = url.PathUnescape(path)
		public := moved[unescape.Replace(path)]
		size += len(public)
		if public != "" && size <= MaxBytes {
			owner[key] = "#/paths/" + url.PathEscape(escape.Replace(public)) + "/" + rest
		}
	})
	if size > MaxBytes {
		return errTooComplex
	}
	return nil
}

// walkRefs visits each field of a decoded value that refers to a document, or to a part of one.
func walkRefs(value any, visit func(owner object, key, address string)) {
	for _, item := range as[[]any](value) {
		walkRefs(item, visit)
	}
	fields := as[object](value)
	for key, field := range fields {
		address, isText := field.(string)
		if isText && (key == "$ref" || key == "$id" || key == "externalValue" || key == "operationRef") {
			visit(fields, key, address)
		}
		walkRefs(field, visit)
	}
}

// pick returns a new object with some fields of a decoded value.
func pick(value any, keys ...string) object {
	picked := object{}
	for _, key := range keys {
		if field := as[object](value)[key]; field != nil {
			picked[key] = field
		}
	}
	return picked
}

// DocumentPath returns the public path of the upstream's document, or else the first path of the route.
func (u *Upstream) DocumentPath() string {
	path, _, _ := strings.Cut(u.Route.OpenAPI, "?")
	first, _ := router.ParseTemplate(u.Route.Path[0]) // checked with the configuration
	return examplePath(cmp.Or(u.publicPath("GET", path), first.Path))
}

// examplePath fills the parameters of a template with digits, which every wildcard accepts. With 1, /{id} would be
// taken for a route with the path /1.
func examplePath(template string) string { return variable.ReplaceAllString(template, "0123456789") }

// ExampleHost returns a host that the route matches, or "" if it matches all.
func ExampleHost(r *config.Route) string {
	if len(r.Hosts) == 0 {
		return ""
	}
	exact := slices.IndexFunc(r.Hosts, func(host string) bool { return !strings.HasPrefix(host, "*") })
	return strings.Replace(r.Hosts[max(exact, 0)], "*", "www", 1)
}
