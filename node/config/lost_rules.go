package config

import (
	"cmp"
	"encoding/json"
	"errors"
	"fmt"
	"net/http"
	"slices"
	"strings"

	"github.com/go-api-gateway-pro/gateway/internal/check"
	"github.com/go-api-gateway-pro/gateway/proxy/router"
)

// Only the rules of the route that wins apply to a request. So a route that is added for another reason can open a
// protected path of the same upstream, in three ways:
//
//   - It is narrower, as /admin/upload is beside /admin/*. This file finds those routes.
//   - It is broader, but has hosts, which the router compares first. See hidden_routes.go.
//   - It shares only some paths, as /api/v1/* does with /api/:v/admin/*. See overlapping_routes.go.
//
// The checks run sample requests through the router. They never compare all pairs of routes, because they run at
// every load, and a file can have thousands of routes.

// lossFinder finds routes that take requests from a protected route, and lack its access rules.
type lossFinder struct {
	*Config

	families [][]int    // for each base route, its index and then the indexes of its variants; nil for a variant
	servers  [][]string // for each route, the result of [Route.servers]
	methods  []string   // the methods to try on a route that accepts all

	kinds   []int          // for each route, the result of kindOf, or 0 until it is needed
	kindIDs map[string]int // the kinds by their descriptions

	reported map[routePair]bool // a protected route, and the base route that has got an error about it
	errs     []error
}

// rejectLostRules reports each route that opens a path of a protected route without saying so.
func (c *Config) rejectLostRules() error {
	f := &lossFinder{
		Config:   c,
		families: make([][]int, len(c.Routes)),
		methods:  []string{http.MethodGet},
		kinds:    make([]int, len(c.Routes)),
		kindIDs:  map[string]int{},
		reported: map[routePair]bool{},
	}
	for i := range c.Routes {
		r := &c.Routes[i]
		f.servers = append(f.servers, r.servers())
		f.methods = union(f.methods, r.Methods)

		if r.IsVariant() {
			base := c.BaseOf(i)
			f.families[base] = append(f.families[base], i)
		} else {
			f.families[i] = slices.Insert(f.families[i], 0, i)
		}
	}

	// Only routes that accept all methods get a method that no route names.
	f.methods = append(f.methods, "OTHER")

	for base := range c.Routes {
		for _, j := range f.families[base] {
			if len(f.servers[j]) > 0 {
				f.checkNarrowerRoute(j, base)
				f.checkOverlappingRoutes(j, base)
			}
		}
	}
	f.checkHiddenRoutes()
	return errors.Join(f.errs...)
}

// checkNarrowerRoute compares route j with the routes around it. base is j, or its base route if j is a variant.
func (f *lossFinder) checkNarrowerRoute(j, base int) {
	for _, request := range f.ownRequests(base) {
		for _, request.path = range samplePaths(request.pattern) {
			// A route below one that responds with 403 is evidently an exception, and so is any route beside a 403 for
			// all paths. But repeating a blocked path for a host does not close it, because clients choose the host.
			blocked := request.pattern
			if blocked == "/*" {
				blocked = ""
			}

			if guard, lost := f.findLoss(j, request, blocked); len(lost) > 0 {
				advice := "repeat the rules here, or, to do without them, write " + f.waiver(j, lost)
				f.errs = append(f.errs, f.lossError(j, guard, f.describe(request), lost, advice))
			}
		}
	}
}

// findLoss returns the first protected route that a request of route j evades, and the rules that are lost. It returns
// each such route only once. A route that responds with 403 counts only if it has the pattern blocked.
//
// A request is compared only with the next route that would send it to the same upstream. So once /admin/public/* has
// switched a rule off, the routes below it need not.
func (f *lossFinder) findLoss(j int, request sampleRequest, blocked string) (guard int, lost []string) {
	for _, request.method = range f.methodsOf(request.route) {
		var guards []int
		for _, i := range f.routesBehind(request) {
			guards = f.guardsFor(j, i, f.Routes[i].rejectsAll() && slices.Contains(f.Routes[i].Path, blocked))
			if len(guards) > 0 {
				break
			}
		}
		if f.satisfiesOneOf(j, guards) {
			continue
		}

		pair := routePair{guards[0], request.route} // variants share the error of their base route
		if !f.reported[pair] {
			f.reported[pair] = true
			return guards[0], f.undecidedRules(j, guards[0])
		}
	}
	return -1, nil
}

// satisfiesOneOf reports whether route j has or switches off the rules of one of the guards, or there are no guards.
func (f *lossFinder) satisfiesOneOf(j int, guards []int) bool {
	isSatisfied := func(guard int) bool { return len(f.undecidedRules(j, guard)) == 0 }
	return len(guards) == 0 || slices.ContainsFunc(guards, isSatisfied)
}

// lossError returns the error for route j, which takes some requests from the route guard and lacks its rules.
func (f *lossFinder) lossError(j, guard int, requests string, lost []string, advice string) error {
	return check.Errorf(fmt.Sprintf("routes[%d]", j),
		"must not drop the access rules of %s: requests for %s go to this route%s, which lacks %s; %s",
		f.describeRoute(guard), requests, f.nameSuffix(j), strings.Join(lost, ", "), advice)
}

// ownRequests returns a request for each pattern and host of base route i. They have no path and no method yet.
func (f *lossFinder) ownRequests(i int) (requests []sampleRequest) {
	r := &f.Routes[i]
	hosts := r.Hosts
	if len(hosts) == 0 {
		hosts = []string{""}
	}

	for _, pattern := range r.Path {
		for _, host := range hosts {
			requests = append(requests, sampleRequest{route: i, host: host, pattern: pattern})
		}
	}
	return requests
}

// kindOf returns a number that is equal for base routes with the same access rules, methods and upstreams.
func (f *lossFinder) kindOf(i int) int {
	if f.kinds[i] != 0 {
		return f.kinds[i]
	}

	r := &f.Routes[i]
	description := []any{f.accessRules(r), r.Methods, f.servers[i]}
	if len(f.families[i]) > 1 || len(r.MiddlewareSettings) > 0 {
		description = append(description, i) // the rules do not tell everything about such a route
	}
	text, _ := json.Marshal(description) // it has only texts and numbers

	f.kinds[i] = cmp.Or(f.kindIDs[string(text)], i+1)
	f.kindIDs[string(text)] = f.kinds[i]
	return f.kinds[i]
}

// methodsOf returns the methods to try on route i.
func (f *lossFinder) methodsOf(i int) []string {
	if len(f.Routes[i].Methods) == 0 {
		return f.methods
	}
	return f.Routes[i].Methods
}

// routesBehind returns the other base routes that accept a request, in the order in which they would get it. It returns
// none unless the request's own route gets it.
func (f *lossFinder) routesBehind(request sampleRequest) []int {
	candidates := f.router.Candidates(request.method, request.host, request.path)
	if len(candidates) == 0 || candidates[0] != request.route {
		return nil
	}
	behind := candidates[1:]

	// A route for GET would also get HEAD, if no route with the same path named that method.
	if request.method == http.MethodHead {
		i, err := f.router.Match(http.MethodGet, request.host, request.path)
		if err == nil && i != request.route && f.isWithinRoute(request.pattern, i) {
			return slices.Insert(behind, 0, i)
		}
	}
	return behind
}

// isWithinRoute reports whether one of the paths of route i matches everything that a pattern matches.
func (f *lossFinder) isWithinRoute(pattern string, i int) bool {
	return slices.ContainsFunc(f.Routes[i].Path, func(outer string) bool { return isWithinPattern(pattern, outer) })
}

// isWithinPattern reports whether the pattern outer matches everything that the pattern inner matches.
func isWithinPattern(inner, outer string) bool {
	return !slices.ContainsFunc(samplePaths(inner), func(path string) bool {
		_, matches := router.CommonPath(path, outer)
		return !matches
	})
}

// guardsFor returns the routes in the family of base route i that stand before an upstream of route j. If isBlocked is
// true, route i stands before all upstreams.
func (f *lossFinder) guardsFor(j, i int, isBlocked bool) (guards []int) {
	for _, member := range f.families[i] {
		if intersects(f.servers[j], f.servers[member]) || (isBlocked && member == i) {
			guards = append(guards, member)
		}
	}
	return guards
}

// describe returns the host and the pattern of a request, without the values of variables.
func (f *lossFinder) describe(request sampleRequest) string {
	return f.source.AsWritten(request.host) + f.source.AsWritten(request.pattern)
}

// lostRulesOf returns the keys of the access rules in which r admits more requests than guard does.
func (r *Route) lostRulesOf(guard *Route) (lost []string) {
	lostIf := func(key string, isLost bool) {
		if isLost {
			lost = append(lost, key)
		}
	}

	// Equal lists, as from the defaults, need not be parsed.
	keepsAllow := len(guard.Allow) == 0 || slices.Equal(r.Allow, guard.Allow) || isWithin(r.Allow, guard.Allow)
	keepsDeny := len(guard.Deny) == 0 || slices.Equal(r.Deny, guard.Deny) || isWithin(guard.Deny, r.Deny)
	acceptsOthers := len(r.Issuers) == 0 || len(without(r.Issuers, guard.Issuers)) > 0
	hasOtherSettings := func(middleware string) bool {
		needed, hasSettings := guard.MiddlewareSettings[middleware]
		own, hasOwn := r.MiddlewareSettings[middleware]
		return hasSettings && (!hasOwn || own.Canonical() != needed.Canonical())
	}

	lostIf("allow", !keepsAllow)
	lostIf("auth_required", guard.AuthRequired && !r.AuthRequired)
	lostIf("deny", !keepsDeny)
	lostIf("forward_auth", guard.ForwardAuth != nil && r.authService() != guard.authService())
	lostIf("issuers", guard.AuthRequired && len(guard.Issuers) > 0 && acceptsOthers)
	lostIf("middleware", len(without(guard.Middleware, r.Middleware)) > 0)
	lostIf("middleware_settings", slices.ContainsFunc(r.Middleware, hasOtherSettings))
	lostIf("require", !demandsAll(r.Require, guard.Require))
	lostIf(requireJSON, !demandsAllJSON(r.Require, guard.Require))
	lostIf("respond", guard.rejectsAll())
	return lost
}

// authenticationKeys returns the keys of the rules that a route gives up by calling itself public.
func authenticationKeys() []string {
	return []string{"auth_required", "forward_auth", "issuers", "require", "respond"}
}

// undecidedRules returns the rules of route i that route j lacks, and about which it says nothing.
func (f *lossFinder) undecidedRules(j, i int) []string {
	r := &f.Routes[j]
	guard := &f.Routes[i]

	lost := slices.DeleteFunc(r.lostRulesOf(guard), func(key string) bool {
		return f.decides(j, key)
	})
	if len(lost) == 0 {
		return nil
	}

	// A route that calls itself public, or has another kind of authentication, need not switch off each key of the
	// guard's authentication. One that only repeats auth_required can still lose require, for example.
	isPublic := (f.writes(j, "auth_required") && !r.AuthRequired) || (f.writes(j, "auth_optional") && r.AuthOptional)
	addsCredentials := f.writes(j, "auth_required") && r.AuthRequired && !guard.AuthRequired
	addsService := f.writes(j, "forward_auth") && r.ForwardAuth != nil && guard.ForwardAuth == nil
	replacesBlock := guard.rejectsAll() && f.restrictsCallers(r)
	if isPublic || addsCredentials || addsService || replacesBlock {
		return without(lost, authenticationKeys())
	}
	return lost
}

// decides reports whether route j says something about an access rule.
func (f *lossFinder) decides(j int, key string) bool {
	r := &f.Routes[j]
	isRequireOff := f.writes(j, "require") && r.Require == nil

	switch key {
	case "respond":
		return false // a variant's base route can have another response
	case "require":
		return isRequireOff || f.writes(j, "require.scope") || f.writes(j, "require.claims")
	case requireJSON:
		return isRequireOff || f.writes(j, requireJSON)
	}
	return f.writes(j, key)
}

// waiver returns the keys with which route j says that it does without the lost rules. They keep what the route has
// from the defaults, where they can.
func (f *lossFinder) waiver(j int, lost []string) string {
	r := &f.Routes[j]

	var keys []string
	if slices.Contains(lost, "auth_required") || slices.Contains(lost, "respond") {
		keys = append(keys, "auth_required: false")
		lost = without(lost, authenticationKeys())
	}

	values := map[string]string{
		"allow":               f.formatList(r.Allow),
		"deny":                f.formatList(r.Deny),
		"forward_auth":        "off",
		"issuers":             f.formatList(r.Issuers),
		"middleware":          f.formatList(r.Middleware),
		"middleware_settings": "{}",
		"require":             "off",
	}

	// The section require has two rules. A route that needs one of them cannot switch it off as a whole.
	losesUser := slices.Contains(lost, "require")
	if losesUser && len(r.Require.OfBody()) > 0 {
		values["require"] = `{scope: "", json: as it is}`
	} else if !losesUser && r.Require.OfUser() != nil {
		values["require"] = "{json: {}, the other keys as they are}"
	}
	if slices.Contains(lost, requireJSON) {
		lost = union(without(lost, []string{requireJSON}), []string{"require"})
	}

	for _, key := range lost {
		keys = append(keys, key+": "+values[key])
	}
	return strings.Join(keys, ", ")
}

// samplePaths returns paths that a pattern matches, and that are unlikely to be the literal paths of other routes.
// A final /* gets two: the path before it, and one far below it.
func samplePaths(pattern string) []string {
	prefix, isCatchAll := strings.CutSuffix(pattern, "/*")

	segments := strings.Split(prefix, "/")
	for i, segment := range segments {
		switch {
		case strings.HasPrefix(segment, ":") && strings.HasSuffix(segment, "(digits)"):
			segments[i] = "9081726354"
		case strings.HasPrefix(segment, ":"):
			segments[i] = "~"
		default:
			segments[i] = strings.Replace(segment, "*", "~", 1)
		}
	}
	path := strings.Join(segments, "/")

	if !isCatchAll {
		return []string{path}
	}
	return []string{cmp.Or(path, "/"), path + "/~/~/~/~/~/~/~/~"}
}
