package openapi

import (
	"cmp"
	"fmt"
	"regexp"
	"slices"
	"strings"

	"github.com/go-api-gateway-pro/gateway/node/config"
	"github.com/go-api-gateway-pro/gateway/proxy/router"
)

// routePath is one OpenAPI path that a route serves. OpenAPI has no wildcards, so the route path /files/* becomes two
// OpenAPI paths: one for the part before the wildcard, and /files/{path}.
type routePath struct {
	route    *config.Route
	template string
	kind     pathKind
}

// pathKind says where a routePath comes from. The values are ordered from the most specific to the least.
type pathKind int

const (
	exactPath    pathKind = iota // a path without a trailing wildcard
	wildcardRoot                 // the part before a trailing wildcard
	wildcardPath                 // a path with a parameter in place of its trailing wildcard
)

// rankPaths returns the OpenAPI paths of the routes, in the order in which to add them to a document. If two routes
// yield the same path and method, only the first is shown. So exact paths come before wildcards, as in routing. Among
// paths of one kind, routes for all hosts come before routes for certain hosts.
func rankPaths(routes []*config.Route) ([]routePath, error) {
	var paths []routePath
	for _, route := range routes {
		if route.IsVariant() {
			continue // a variant has the same path and method as its base, and OpenAPI allows only one
		}

		for _, path := range route.Path {
			template, err := router.ParseTemplate(path)
			if err != nil {
				return nil, fmt.Errorf("cannot describe the route %s: %w", route.Label(), err)
			}

			if template.CatchAll {
				paths = append(paths,
					routePath{route, template.Path, wildcardRoot},
					routePath{route, wildcardTemplate(template), wildcardPath})
			} else {
				paths = append(paths, routePath{route, template.Path, exactPath})
			}
		}
	}

	slices.SortStableFunc(paths, func(a, b routePath) int {
		return cmp.Or(cmp.Compare(a.kind, b.kind), cmp.Compare(hostRank(a.route), hostRank(b.route)))
	})
	return paths, nil
}

// hostRank returns 0 if the route is for all hosts, and 1 if it is for certain hosts.
func hostRank(route *config.Route) int { return min(len(route.Hosts), 1) }

// wildcardTemplate returns the path with a parameter in place of its trailing wildcard. The parameter is called path,
// unless that name is taken.
func wildcardTemplate(t router.Template) string {
	name := "path"
	for slices.Contains(t.Parameters, name) {
		name = "rest_of_" + name
	}
	return strings.TrimSuffix(t.Path, "/") + "/{" + name + "}"
}

// pathsBuilder collects operations and follows the rules of OpenAPI: paths must differ in more than the names of their
// parameters, a path has one operation for each method, and each operationId is unique.
type pathsBuilder struct {
	operations map[string]map[string]operation // by path template and method
	templates  map[string]string               // maps a shape such as /users/{} to the first template with that shape
	usedIDs    map[string]bool
}

func newPathsBuilder() *pathsBuilder {
	return &pathsBuilder{
		operations: map[string]map[string]operation{},
		templates:  map[string]string{},
		usedIDs:    map[string]bool{},
	}
}

// parameterName matches a parameter in a path template, and captures its name.
var parameterName = regexp.MustCompile(`\{(\w+)\}`)

// add adds an operation, unless the path already has one for this method. If routes for different hosts share a path,
// only the first is described. They are not merged, because their rules differ.
func (b *pathsBuilder) add(template, method string, op operation) {
	// For OpenAPI, /users/{id} and /users/{name} are the same path. The first spelling wins.
	shape := parameterName.ReplaceAllString(template, "{}")
	if known, ok := b.templates[shape]; ok {
		template = known
	}
	b.templates[shape] = template

	if b.operations[template] == nil {
		b.operations[template] = map[string]operation{}
	}
	if _, exists := b.operations[template][method]; exists {
		return
	}

	op.OperationID = b.newOperationID(method, template)
	if op.Summary == "" {
		op.Summary = strings.ToUpper(method) + " " + template
	}
	op.Parameters = append(parameters(template), op.Parameters...)
	b.operations[template][method] = op
}

// parameters describes the parameters in a path template.
func parameters(template string) []parameter {
	var out []parameter
	for _, match := range parameterName.FindAllStringSubmatch(template, -1) {
		placeholder := match[0]
		name := match[1]

		// wildcardTemplate puts its parameter last, and gives it a name that ends in "path".
		description := "One segment of the path"
		if strings.HasSuffix(name, "path") && strings.HasSuffix(template, "/"+placeholder) {
			description = "The rest of the path; may contain slashes"
		}

		out = append(out, parameter{
			Name:        name,
			In:          "path",
			Required:    true,
			Description: description,
			Schema:      map[string]string{"type": "string"},
		})
	}
	return out
}

// idRunes are the characters that an operationId takes from the path.
const idRunes = "abcdefghijklmnopqrstuvwxyzABCDEFGHIJKLMNOPQRSTUVWXYZ0123456789-"

// newOperationID joins the method and the words of the path, as in get_users_id. If that ID is taken, it appends a
// number.
func (b *pathsBuilder) newOperationID(method, path string) string {
	words := strings.FieldsFunc(path, func(r rune) bool { return !strings.ContainsRune(idRunes, r) })
	base := strings.Join(slices.Concat([]string{method}, words), "_")

	id := base
	for n := 2; b.usedIDs[id]; n++ {
		id = fmt.Sprintf("%s_%d", base, n)
	}
	b.usedIDs[id] = true
	return id
}
