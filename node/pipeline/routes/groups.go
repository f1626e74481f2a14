package routes

import (
	"slices"
	"strings"

	"github.com/go-api-gateway-pro/gateway/internal/jsonfield"
	"github.com/go-api-gateway-pro/gateway/node/problem"
	"github.com/go-api-gateway-pro/gateway/proxy"
)

// Group is a set of upstreams that can serve the same requests. A route has one, unless its upstreams have if_json.
//
// Only a request with a body can meet a condition, and such a request bypasses the cache. So all stored responses of a
// route come from the group without a condition.
type Group struct {
	Upstream *proxy.Forwarder // is nil if the gateway responds itself

	// Bulkhead is the upstream that the group's requests count for in the node's budgets. A list of upstreams counts as
	// one, because a request can wait for any of them. Bulkhead is empty if the route does not forward.
	Bulkhead string

	// Condition describes if_json, as in "model is large-*". It is empty for the group that gets the remaining requests.
	Condition string

	matcher jsonfield.Matcher
}

// BulkheadName returns the [Group.Bulkhead] for these upstreams, such as "a:80+b:80".
func BulkheadName(primaries, backups []string) string {
	names := slices.Concat(primaries, backups)
	slices.Sort(names)
	return strings.Join(slices.Compact(names), "+")
}

// compileGroups sets the groups of a route that forwards. stableID is its [routeID].
func (c *Compiler) compileGroups(r *Route, stableID string) {
	var names []string
	for _, upstreams := range r.Config.Groups() {
		group := &Group{Condition: upstreams.IfJSON.String(), matcher: upstreams.IfJSON.Compile()}

		id := stableID
		if group.Condition != "" {
			id += " " + upstreams.IfJSON.ID()
		}
		group.Upstream = c.options.Backends.Forwarder(id, upstreams.Config, r.Config.Hosts...)

		primaries, backups := group.Upstream.Names()
		group.Bulkhead = BulkheadName(primaries, backups)
		names = append(append(names, primaries...), backups...)

		r.Groups = append(r.Groups, group)
	}

	r.Group = Group{Upstream: r.Groups[len(r.Groups)-1].Upstream, Bulkhead: BulkheadName(names, nil)}
}

// SelectGroup returns the first group whose condition a body meets. If there is none, the error is
// [problem.JSONDenied].
func (r *Route) SelectGroup(values jsonfield.Values) (*Group, error) {
	if r.Upstream == nil {
		return &r.Group, nil
	}

	for _, group := range r.Groups {
		if group.matcher.Matches(values) {
			return group, nil
		}
	}
	return nil, problem.JSONDenied.Because("the body meets the if_json of none of %s", r.Setting("upstreams"))
}

// onlyUpstream returns the value for [Snapshot.OnlyUpstream].
func onlyUpstream(routes []*Route) string {
	only := ""
	for _, r := range routes {
		for _, group := range r.Groups {
			if only != "" && only != group.Bulkhead {
				return ""
			}
			only = group.Bulkhead
		}
	}
	return only
}
