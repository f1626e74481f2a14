package openapi

import (
	"bytes"
	"encoding/json"
	"errors"
	"fmt"
	"maps"
	"slices"
	"strings"

	"github.com/go-api-gateway-pro/gateway/node/config"
)

// maxTranslatedBytes bounds a translated document, which can be larger than the original.
const maxTranslatedBytes = 2 * MaxBytes

// Upstream translates the document of an upstream for the clients of one route.
type Upstream struct {
	Config *config.Config
	Route  *config.Route
	// BasePath is the path in the upstream's URL.
	BasePath string
	// Forward returns the path that the upstream receives for a request, or "" if the route does not serve it.
	Forward func(method, path string) string
}

// translation is the state of one call to [Upstream.Translate].
type translation struct {
	upstream *Upstream

	source    object // the upstream's document
	result    object // the document for clients, which shares its nested values with source
	isSwagger bool   // both are Swagger 2.0 instead of OpenAPI 3

	publicPaths map[pathField]string // maps a part of a path item in source to its path in result
	usedTags    map[string]bool      // the tags of the operations in result
}

// Translate returns a JSON document with the operations that the route serves, under their public paths and with the
// gateway's authentication. text is OpenAPI 3 or Swagger 2.0, in JSON or YAML. It returns an error if text is invalid
// or too complex, or if the route serves none of its paths.
//
// The upstream is not trusted. With a server URL, a reference or an extension in its document, it could make Swagger UI
// send a reader's credentials to another address. So from the top level down to the operations, only an allowlist of
// fields is copied.
func (u *Upstream) Translate(text []byte) ([]byte, error) {
	source, err := decode(text)
	if err != nil {
		return nil, err
	}
	removeExternalRefs(source)
	if err := inlinePathItems(source); err != nil {
		return nil, err
	}

	t := &translation{
		upstream:    u,
		source:      source,
		result:      pick(source, "info", "externalDocs", "security"),
		publicPaths: map[pathField]string{},
		usedTags:    map[string]bool{},
	}
	if err := t.copyTopLevel(); err != nil {
		return nil, err
	}
	if err := t.copyPaths(); err != nil {
		return nil, err
	}
	t.copyTags()

	// moveRefs changes source in place. That also updates t.result, which shares its nested values with source.
	if err := moveRefs(source, t.publicPaths); err != nil {
		return nil, err
	}
	return encode(t.result)
}

// copyTopLevel copies the version and the reusable definitions. It replaces the upstream's address and, if the route
// authenticates, the upstream's security requirements with the gateway's.
func (t *translation) copyTopLevel() error {
	route := t.upstream.Route

	switch {
	case strings.HasPrefix(as[string](t.source["openapi"]), "3."):
		components := pick(t.source["components"], "schemas", "responses", "parameters", "examples", "requestBodies",
			"headers", "links", "callbacks", "securitySchemes")
		components["securitySchemes"] = t.securitySchemes(components["securitySchemes"])

		t.result["openapi"] = t.source["openapi"]
		t.result["components"] = components
		t.result["servers"] = documentServers(route.Hosts)

	case fmt.Sprint(t.source["swagger"]) == "2.0": // without quotes, the version is a number
		t.isSwagger = true
		maps.Copy(t.result, pick(t.source, "consumes", "produces", "definitions", "parameters", "responses"))

		t.result["swagger"] = "2.0"
		t.result["securityDefinitions"] = t.securitySchemes(t.source["securityDefinitions"])
		if host := ExampleHost(route); host != "" {
			t.result["host"] = host
		}

	default:
		return errors.New("the document must have the field openapi with 3.x, or swagger with 2.0")
	}

	if route.Authenticates() {
		// Start with an empty slice, because a nil one would be encoded as null.
		t.result["security"] = append([]map[string][]string{}, securityRequirements(t.upstream.Config, route)...)
	}
	return nil
}

// securitySchemes returns the security schemes for the translated document. If the route authenticates, these are the
// gateway's schemes. Otherwise, they are a sanitized copy of original, which holds the upstream's schemes.
func (t *translation) securitySchemes(original any) object {
	cfg := t.upstream.Config
	route := t.upstream.Route

	bearer := object{"type": "http", "scheme": "bearer"}
	basic := object{"type": "http", "scheme": "basic"}
	if t.isSwagger {
		bearer = object{"type": "apiKey", "in": "header", "name": "Authorization", "description": "`Bearer TOKEN`"}
		basic = object{"type": "basic"}
	}

	schemes := object{}
	if !route.Authenticates() {
		for name, scheme := range as[object](original) {
			switch as[string](as[object](scheme)["type"]) {
			case "http", "apiKey", "basic":
				schemes[name] = pick(scheme, "type", "description", "name", "in", "scheme", "bearerFormat")
			default:
				// Replace OAuth and OpenID Connect with a plain bearer token. For their login flows, Swagger UI would
				// send the reader's password to a URL that the upstream has chosen.
				schemes[name] = bearer
			}
		}
		return schemes
	}

	for _, requirement := range securityRequirements(cfg, route) {
		for name := range requirement {
			switch name {
			case "bearer":
				schemes[name] = bearer
			case "basic":
				schemes[name] = basic
			default:
				schemes[name] = keySchemes(cfg.APIKeyAuth)[name]
			}
		}
	}
	return schemes
}

// copyPaths copies the operations that the route serves, each under its public path.
func (t *translation) copyPaths() error {
	documentBase := t.upstream.serverPath(t.source)
	items := as[object](t.source["paths"])
	addedBytes := 0

	paths := map[string]object{}
	for _, path := range slices.Sorted(maps.Keys(items)) {
		item := as[object](items[path])
		itemBase := t.upstream.ownServerPath(item, documentBase)

		for _, method := range []string{"get", "put", "post", "delete", "options", "head", "patch", "trace"} {
			op := as[object](item[method])
			if op == nil {
				continue
			}

			// base is prepended to every path, so a long base could multiply the size of the document.
			base := t.upstream.ownServerPath(op, itemBase)
			addedBytes += len(base)
			if addedBytes > MaxBytes {
				return errTooComplex
			}

			public := t.upstream.publicPath(strings.ToUpper(method), base+path)
			if public == "" {
				continue
			}

			if paths[public] == nil {
				paths[public] = t.copyPathItem(item, path, public)
			}
			paths[public][method] = t.copyOperation(op)
			t.publicPaths[pathField{path: path}] = public
			t.publicPaths[pathField{path: path, field: method}] = public
		}
	}

	if len(paths) == 0 {
		return fmt.Errorf("the route serves none of the %d paths of the document below %q",
			len(items), documentBase+"/")
	}
	t.result["paths"] = paths
	return nil
}

// copyPathItem returns a copy of a path item without its operations. It also declares the parameters that occur in the
// public path, but not in the original one.
func (t *translation) copyPathItem(item object, original, public string) object {
	copied := pick(item, "summary", "description", "parameters")

	for _, name := range variable.FindAllString(public, -1) {
		if strings.Contains(original, name) {
			continue
		}

		param := object{"name": strings.Trim(name, "{}"), "in": "path", "required": true}
		if t.isSwagger {
			param["type"] = "string"
		} else {
			param["schema"] = object{"type": "string"}
		}
		copied["parameters"] = append(slices.Clip(as[[]any](copied["parameters"])), param)
	}
	return copied
}

// copyOperation returns the known fields of an operation, and records its tags as used.
func (t *translation) copyOperation(op object) object {
	copied := pick(op, "tags", "summary", "description", "externalDocs", "operationId", "parameters",
		"requestBody", "responses", "callbacks", "deprecated", "security", "consumes", "produces")
	if t.upstream.Route.Authenticates() {
		delete(copied, "security") // the gateway's requirements at the top level apply
	}

	for _, tag := range as[[]any](copied["tags"]) {
		t.usedTags[as[string](tag)] = true
	}
	return copied
}

// copyTags copies the descriptions of the tags that the copied operations use.
func (t *translation) copyTags() {
	tags := as[[]any](t.source["tags"])
	if tags == nil {
		return
	}

	t.result["tags"] = slices.DeleteFunc(tags, func(tag any) bool {
		name := as[string](as[object](tag)["name"])
		return !t.usedTags[name]
	})
}

// encode returns a translated document in JSON.
func encode(doc object) ([]byte, error) {
	var out bytes.Buffer
	encoder := json.NewEncoder(&out)
	encoder.SetEscapeHTML(false)
	if err := encoder.Encode(doc); err != nil {
		return nil, fmt.Errorf("cannot encode the document: %.200s", err.Error())
	}

	if out.Len() > maxTranslatedBytes {
		return nil, errTooComplex
	}
	return out.Bytes(), nil
}
