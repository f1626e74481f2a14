package openapi

import (
	"fmt"
	"regexp"
	"slices"
	"strings"

	"github.com/go-api-gateway-pro/gateway/node/config"
	"github.com/go-api-gateway-pro/gateway/proxy/router"
)

// pathsBuilder collects operations and follows the rules of OpenAPI: paths must differ in more than the names of their
// parameters, a path has one operation for each method, and each operationId is unique.
type pathsBuilder struct {
	paths     map[string]map[string]operation
	templates map[string]string // by the path without parameter names
	ids       map[string]bool
}

func newPathsBuilder(paths map[string]map[string]operation) *pathsBuilder {
	return &pathsBuilder{paths: paths, templates: map[string]string{}, ids: map[string]bool{}}
}

const (
	rankExact = 2 * iota // the next odd number is for routes with hosts
	rankWildcardRoot
	rankWildcard
)

// entry is one path template of a route.
type entry struct {
	route    *config.Route
	template string
	rank     int
}

// rankPaths returns the most specific paths first, because they win over wildcards. Of routes that only differ in their
// hosts, the route for all hosts comes first.
func rankPaths(routes []*config.Route) (entries []entry, err error) {
	for _, r := range routes {
		if r.IsVariant() {
			continue // OpenAPI can describe only one of them
		}
		for _, path := range r.Path {
			t, err := router.ParseTemplate(path)
			if err != nil {
				return nil, fmt.Errorf("cannot describe the route %s: %w", r.Label(), err)
			}
			if !t.CatchAll {
				entries = append(entries, entry{r, t.Path, rankExact + hasHost(r)})
				continue
			}
			entries = append(entries, entry{r, t.Path, rankWildcardRoot + hasHost(r)},
				entry{r, wildcardTemplate(t), rankWildcard + hasHost(r)})
		}
	}
	slices.SortStableFunc(entries, func(a, b entry) int { return a.rank - b.rank })
	return entries, nil
}

func (p *pathsBuilder) addRoutes(cfg *config.Config) error {
	var routes []*config.Route
	for i := range cfg.Routes {
		routes = append(routes, &cfg.Routes[i])
	}
	entries, err := rankPaths(routes)
	if err != nil {
		return err
	}
	for _, e := range entries {
		op := routeOperation(cfg, e.route)
		for _, method := range methods(e.route) {
			op.RequestBody = body(e.route, method)
			p.add(e.template, method, op)
		}
	}
	return nil
}

// hasHost returns 1 if the route is for certain hosts, and 0 if it is for all.
func hasHost(r *config.Route) int { return min(len(r.Hosts), 1) }

// wildcardTemplate returns the path with a parameter in the place of its trailing wildcard.
func wildcardTemplate(t router.Template) string {
	name := "path"
	for slices.Contains(t.Parameters, name) {
		name = "rest_of_" + name
	}
	return strings.TrimSuffix(t.Path, "/") + "/{" + name + "}"
}

var parameterName = regexp.MustCompile(`\{(\w+)\}`)

// add adds an operation, unless there is one already. Routes of different hosts are not merged: their rules differ.
func (p *pathsBuilder) add(template, method string, op operation) {
	anonymous := parameterName.ReplaceAllString(template, "{}")
	if known, ok := p.templates[anonymous]; ok {
		template = known
	}
	p.templates[anonymous] = template
	if p.paths[template] == nil {
		p.paths[template] = map[string]operation{}
	}
	if _, exists := p.paths[template][method]; exists {
		return
	}
	op.OperationID = p.operationID(method, template)
	if op.Summary == "" {
		op.Summary = strings.ToUpper(method) + " " + template
	}
	op.Parameters = parameters(template)
	p.paths[template][method] = op
}

func parameters(template string) []parameter {
	var out []parameter
	for _, match := range parameterName.FindAllStringSubmatch(template, -1) {
		p := parameter{
			Name:        match[1],
			In:          "path",
			Required:    true,
			Description: "One segment of the path",
			Schema:      map[string]string{"type": "string"},
		}
		if strings.HasSuffix(p.Name, "path") && strings.HasSuffix(template, "/"+match[0]) {
			p.Description = "The rest of the path; may contain slashes"
		}
		out = append(out, p)
	}
	return out
}

// idRunes are the characters that an operationID takes from the path.
const idRunes = "abcdefghijklmnopqrstuvwxyzABCDEFGHIJKLMNOPQRSTUVWXYZ0123456789-"

// operationID returns the method and the words of the path, with a number if that is not unique.
func (p *pathsBuilder) operationID(method, path string) string {
	words := strings.FieldsFunc(path, func(r rune) bool { return !strings.ContainsRune(idRunes, r) })
	base := strings.Join(slices.Concat([]string{method}, words), "_")
	id := base
	for n := 2; p.ids[id]; n++ {
		id = fmt.Sprintf("%s_%d", base, n)
	}
	p.ids[id] = true
	return id
}
