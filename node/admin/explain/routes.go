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
	IsHidden bool     `json:"hidden"` // it matches the request too, but has lower precedence
	Reason   string   `json:"reason"`
	Access   []string `json:"access,omitempty"` // access rules of a hidden route
}

// otherRoutes lists the routes that match the request's path but do not get the request, each with the reason. It
// finds the reason by asking the router about each route on its own.
func (e *Explainer) otherRoutes(run *pipeline.DryRun) (others []OtherRoute) {
	req := run.Request
	isMalformed := run.Route == nil && run.Status == http.StatusBadRequest
	if req.Path == "" || isMalformed {
		return nil // a malformed request has no reliable path to match routes against
	}

	matches := func(method string, m router.Match) bool { return firstWins(method, req.Host, req.Path, m) }
	for _, route := range e.snapshot.Routes {
		cfg := route.Config
		if route == run.Route || !matches("GET", router.Match{Paths: cfg.Path}) {
			continue
		}

		other := OtherRoute{Route: route.Label, Setting: route.Key, Line: e.lineOf(route)}
		switch {
		case !matches("GET", router.Match{Paths: cfg.Path, Hosts: cfg.Hosts}):
			// Routes for other hosts only matter if the request was rejected without finding a route.
			if run.Route != nil || run.Err == nil {
				continue
			}
			other.Reason = "hosts is " + list(cfg.Hosts)
		case !matches(req.Method, router.Match{Paths: cfg.Path, Methods: cfg.Methods}):
			other.Reason = "methods does not include " + req.Method
		case !route.MeetsConditions(req.Query, &run.HTTP.Request.Header):
			// Only list the names, because the values can be secret.
			names := slices.AppendSeq(slices.Collect(maps.Keys(cfg.Headers)), maps.Keys(cfg.Query))
			slices.Sort(names)
			other.Reason = "the request does not meet its conditions for " + list(names)
		default:
			other.IsHidden = true
			other.Reason = whyHidden(cfg, run)
			other.Access = e.accessRules(route)
		}
		others = append(others, other)
	}

	return others
}

// firstWins reports whether a router with only the given routes selects the first one. It returns false for a tie.
func firstWins(method, host, path string, matches ...router.Match) bool {
	r, err := router.New(matches)
	if err != nil {
		return false
	}
	i, _ := r.Match(method, host, path)
	return i == 0
}

// whyHidden explains why a route that matches the request does not get it, by naming the precedence rule that decides.
func whyHidden(hidden *config.Route, run *pipeline.DryRun) string {
	if run.Route == nil {
		return "the gateway answers this request itself, without a route"
	}

	winner := run.Route.Config
	req := run.Request

	// A route with several hosts or paths competes with the one that matches best. So beats reports whether at least
	// one pattern in own wins against every pattern in others. match turns a pattern into a route for the router.
	beats := func(own, others []string, match func(string) router.Match) bool {
		return slices.ContainsFunc(own, func(pattern string) bool {
			for _, other := range others {
				if !firstWins("GET", req.Host, req.Path, match(pattern), match(other)) {
					return false
				}
			}
			return true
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

// Group is a set of upstreams that share one if_json.
type Group struct {
	IfJSON     string `json:"if_json,omitempty"` // in words; empty for the group that gets the remaining requests
	IsSelected bool   `json:"selected"`
}

// groupsOf lists the groups of the request's route in the order in which they are tried, if an upstream has if_json.
func groupsOf(run *pipeline.DryRun) (groups []Group) {
	if !run.Route.HasConditionalUpstreams() {
		return nil
	}

	for _, group := range run.Route.Groups {
		groups = append(groups, Group{IfJSON: group.Condition, IsSelected: group == run.Group})
	}
	return groups
}

// accessRules returns the settings that decide who may use a route, each as a line such as "auth_required: true".
func (e *Explainer) accessRules(route *routes.Route) (rules []string) {
	cfg := route.Config
	add := func(isSet bool, key string, value any) {
		if isSet {
			rules = append(rules, fmt.Sprintf("%s: %v", key, value))
		}
	}

	add(len(cfg.Deny) > 0, "deny", list(cfg.Deny))
	add(len(cfg.Allow) > 0, "allow", list(cfg.Allow))
	add(cfg.AuthRequired, "auth_required", true)
	add(cfg.AuthOptional, "auth_optional", true)
	add(len(cfg.Issuers) > 0, "issuers", list(cfg.Issuers))
	if cfg.Require != nil {
		add(cfg.Require.Scope != "", "require.scope", cfg.Require.Scope)
		for _, name := range slices.Sorted(maps.Keys(cfg.Require.Claims)) {
			add(true, "require.claims."+name, strings.Join(cfg.Require.Claims[name], " or "))
		}
		for _, path := range cfg.Require.JSON.Paths() {
			add(true, "require.json."+path, strings.Join(cfg.Require.JSON.ShowValues(path), " or "))
		}
	}
	if route.Access.AuthService != nil {
		// The URL is valid, because the route has compiled. Only show its host; the rest can be secret.
		service, _ := url.Parse(cfg.ForwardAuth.URL)
		add(true, "forward_auth", service.Host)
	}
	add(len(cfg.Middleware) > 0, "middleware", list(cfg.Middleware))

	return rules
}

func list(elements []string) string { return "[" + strings.Join(elements, ", ") + "]" }
