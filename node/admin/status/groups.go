package status

import (
	"slices"

	"github.com/go-api-gateway-pro/gateway/node/pipeline/routes"
)

// UpstreamGroup has the upstreams of a route that share one if_json. No other group takes over its requests.
type UpstreamGroup struct {
	IfJSON    string   `json:"if_json,omitempty"` // in words; empty for the group that gets the remaining requests
	Upstreams []string `json:"upstreams"`
	Backups   []string `json:"backups,omitempty"`
}

// setUpstreams sets the route's groups, and the upstreams of all groups together. Each upstream is listed once, even if
// several groups have it.
func (r *Route) setUpstreams(route *routes.Route) {
	var backups []string
	for _, compiled := range route.Groups {
		group := UpstreamGroup{IfJSON: compiled.Condition}
		group.Upstreams, group.Backups = compiled.Upstream.Names()

		r.Upstreams = appendMissing(r.Upstreams, group.Upstreams)
		backups = appendMissing(backups, group.Backups)
		if route.HasConditionalUpstreams() {
			r.Groups = append(r.Groups, group)
		}
	}

	r.Backups = slices.DeleteFunc(backups, func(name string) bool { return slices.Contains(r.Upstreams, name) })
}

func appendMissing(to, names []string) []string {
	for _, name := range names {
		if !slices.Contains(to, name) {
			to = append(to, name)
		}
	}
	return to
}

// usesBulkhead reports whether requests of the route can count for a bulkhead. A request counts for all upstreams of
// the route until its body has selected a group.
func (r *Route) usesBulkhead(name string) bool {
	isOfGroup := func(g UpstreamGroup) bool { return routes.BulkheadName(g.Upstreams, g.Backups) == name }
	return routes.BulkheadName(r.Upstreams, r.Backups) == name || slices.ContainsFunc(r.Groups, isOfGroup)
}

// groupProblems lists the groups whose primary upstreams are all down, according to the listed problems. The route's
// statistics need not show that, because the other groups can have most of its traffic.
func groupProblems(view *View, listed []Problem) (problems []Problem) {
	down := findDownUpstreams(view, listed)

	for _, route := range view.Routes {
		for _, group := range route.Groups {
			if !down.hasAll(group.Upstreams) {
				continue
			}

			requests := "requests that meet no if_json"
			if group.IfJSON != "" {
				requests = "requests where " + group.IfJSON
			}

			problem := Problem{Kind: "route", Subject: route.Route}
			if all := slices.Concat(group.Upstreams, group.Backups); down.hasAll(all) {
				problem.Text = "route " + route.Route + " has no working upstream for " + requests
				problem.Cause = "upstreams with another if_json do not take over; look at " + joinFirst(all)
			} else {
				problem.Text = "route " + route.Route + " has only backups for " + requests
				problem.Cause = "look at " + joinFirst(group.Upstreams)
			}

			if !slices.Contains(problems, problem) { // variants have the name of their base route
				problems = append(problems, problem)
			}
		}
	}
	return problems
}
