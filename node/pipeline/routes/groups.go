package routes

import (
	"cmp"
	"slices"
	"strings"

	"github.com/go-api-gateway-pro/gateway/internal/jsonfield"
	"github.com/go-api-gateway-pro/gateway/node/problem"
	"github.com/go-api-gateway-pro/gateway/proxy"
)

// Group is a set of upstreams that can serve the same requests. A route has one, unless its upstreams have if_json.
//
// A request with a body bypasses the cache, and all others select the same group. So the cache never mixes groups.
type Group struct {
	Upstream *proxy.Forwarder // is nil if the gateway responds itself

	// Bulkhead is the upstream that the group's requests count for in the node's budgets. A list of upstreams counts as
	// one, because a request can wait for any of them. Bulkhead is empty if the route does not forward.
	Bulkhead string

	// Condition describes if_json, as in "model is large-*". It is empty for the group that gets the rest.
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

	var noBody jsonfield.Values
	usual := cmp.Or(r.findGroup(noBody), r.Groups[0])
	r.Group = Group{Upstream: usual.Upstream, Bulkhead: BulkheadName(names, nil)}
}

// SelectGroup returns the first group whose condition a body meets. If there is none, the error is
// [problem.JSONDenied].
func (r *Route) SelectGroup(values jsonfield.Values) (*Group, error) {
	if r.Upstream == nil {
		return &r.Group, nil
	}

	group := r.findGroup(values)
	if group == nil {
		return nil, problem.JSONDenied.Because("the body meets the if_json of none of %s", r.Setting("upstreams"))
	}
	return group, nil
}

func (r *Route) findGroup(values jsonfield.Values) *Group {
	for _, group := range r.Groups {
		if group.matcher.Matches(values) {
			return group
		}
	}
	return nil
}

// HasConditionalUpstreams reports whether an upstream of the route has if_json.
func (r *Route) HasConditionalUpstreams() bool {
	return len(r.Groups) > 0 && r.Groups[0].Condition != ""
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
