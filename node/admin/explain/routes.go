package explain

import (
	"fmt"
	"maps"
	"net/http"
	"net/url"
	"slices"
	"strings"

	"github.com/go-api-gateway-pro/gateway/node/config"
	"github.com/go-api-gateway-pro/gateway/node/pipeline"
	"github.com/go-api-gateway-pro/gateway/node/pipeline/routes"
	"github.com/go-api-gateway-pro/gateway/proxy/router"
)

// OtherRoute is a route for the same path that does not get the request.
type OtherRoute struct {
	Route    string   `json:"route"`
	Setting  string   `json:"setting"`
	Line     int      `json:"line"`
	IsHidden bool     `json:"hidden"` // it matches the request too
	Reason   string   `json:"reason"`
	Access   []string `json:"access,omitempty"` // access rules of a hidden route
}

// otherRoutes asks the router about each route on its own. Routes of other hosts only matter if no route was found.
func (e *Explainer) otherRoutes(run *pipeline.DryRun) (others []OtherRoute) {
	req := run.Request
	if req.Path == "" || (run.Route == nil && run.Status == http.StatusBadRequest) {
		return nil // the path cannot be trusted
	}
	matches := func(method string, m router.Match) bool { return firstWins(method, req.Host, req.Path, m) }
	for _, route := range e.snapshot.Routes {
		c := route.Config
		if route == run.Route || !matches("GET", router.Match{Paths: c.Path}) {
			continue
		}
		other := OtherRoute{Route: route.Label, Setting: route.Key, Line: e.lineOf(route)}
		switch {
		case !matches("GET", router.Match{Paths: c.Path, Hosts: c.Hosts}):
			if run.Route != nil || run.Err == nil {
				continue
			}
			other.Reason = "hosts is " + list(c.Hosts)
		case !matches(req.Method, router.Match{Paths: c.Path, Methods: c.Methods}):
			other.Reason = "methods does not include " + req.Method
		case !route.MeetsConditions(req.Query, &run.HTTP.Request.Header):
			names := slices.AppendSeq(slices.Collect(maps.Keys(c.Headers)), maps.Keys(c.Query))
			slices.Sort(names)
			other.Reason = "the request does not meet its conditions for " + list(names) // the values can be secret
		default:
			other.IsHidden, other.Reason, other.Access = true, whyHidden(c, run), e.accessRules(route)
		}
		others = append(others, other)
	}
	return others
}

// firstWins reports whether a router with only these routes selects the first one. In a tie it does not.
func firstWins(method, host, path string, matches ...router.Match) bool {
	r, err := router.New(matches)
	if err != nil {
		return false
	}
	i, _ := r.Match(method, host, path)
	return i == 0
}

// whyHidden names the rule of precedence by which a matching route loses.
func whyHidden(hidden *config.Route, run *pipeline.DryRun) string {
	if run.Route == nil {
		return "the gateway answers this request before it looks for a route"
	}
	winner := run.Route.Config
	req := run.Request
	// A route with several hosts or paths competes with its best one.
	beats := func(own, others []string, match func(string) router.Match) bool {
		return slices.ContainsFunc(own, func(a string) bool {
			return !slices.ContainsFunc(others, func(b string) bool {
				return !firstWins("GET", req.Host, req.Path, match(a), match(b))
			})
		})
	}
	byHost := func(host string) router.Match { return router.Match{Paths: []string{"/*"}, Hosts: []string{host}} }
	byPath := func(path string) router.Match { return router.Match{Paths: []string{path}} }
	switch {
	case beats(winner.Hosts, hidden.Hosts, byHost):
		return "the more specific host wins, whatever the path"
	case beats(winner.Path, hidden.Path, byPath):
		return "the more specific path wins"
	case winner.Scope() == hidden.Scope():
		return "the more specific headers and query win"
	}
	return "the route that names the method wins"
}

// accessRules returns the settings that decide who may use a route.
func (e *Explainer) accessRules(route *routes.Route) (rules []string) {
	c := route.Config
	add := func(isSet bool, key string, value any) {
		if isSet {
			rules = append(rules, fmt.Sprintf("%s: %v", key, value))
		}
	}
	add(len(c.Deny) > 0, "deny", list(c.Deny))
	add(len(c.Allow) > 0, "allow", list(c.Allow))
	add(c.AuthRequired, "auth_required", true)
	add(c.AuthOptional, "auth_optional", true)
	add(len(c.Issuers) > 0, "issuers", list(c.Issuers))
	if c.Require != nil {
		add(c.Require.Scope != "", "require.scope", c.Require.Scope)
		for _, name := range slices.Sorted(maps.Keys(c.Require.Claims)) {
			add(true, "require.claims."+name, strings.Join(c.Require.Claims[name], " or "))
		}
	}
	if route.Access.AuthService != nil {
		service, _ := url.Parse(c.ForwardAuth.URL) // it has compiled
		add(true, "forward_auth", service.Host)    // the rest can be secret
	}
	add(len(c.Middleware) > 0, "middleware", list(c.Middleware))
	return rules
}

func list(elements []string) string { return "[" + strings.Join(elements, ", ") + "]" }
