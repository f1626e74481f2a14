package dashboard

import (
	"cmp"
	"maps"
	"net/url"
	"slices"

	"github.com/go-api-gateway-pro/gateway/node/config"
	"github.com/go-api-gateway-pro/gateway/node/limits"
	"github.com/go-api-gateway-pro/gateway/node/routes"
	"github.com/go-api-gateway-pro/gateway/proxy"
)

// Route is a route with its limits and what the cluster did on it in the last second.
type Route struct {
	Route     string   `json:"route"`
	Methods   []string `json:"methods"` // empty: all except TRACE and CONNECT
	Auth      string   `json:"auth"`    // required, optional or none
	Upstreams []string `json:"upstreams"`
	RPS       uint64   `json:"rps"`
	Errors    uint64   `json:"errors_5xx"`
	Limits    []Limit  `json:"limits"`

	CacheHitRatio *float64 `json:"cache_hit_ratio,omitempty"` // share of the requests that were answered from memory, 0 to 1; nil: no cache
}

// Plan is a plan with its limits.
type Plan struct {
	Plan   string  `json:"plan"`
	Limits []Limit `json:"limits"`
}

// Limit is a rate limit and its use. Members only report their busiest limits, so the numbers can be too low.
type Limit struct {
	ID      string  `json:"id"` // for GET /limits/ID
	Name    string  `json:"name"`
	About   string  `json:"about"` // what it allows, in words
	KeyBy   string  `json:"key_by"`
	Rate    int     `json:"rate"`  // 0 for quotas and parallel requests
	Per     string  `json:"per"`   // second, minute, hour, day, week or month
	Burst   int     `json:"burst"` // or the quota, or the number of parallel requests
	Shadow  bool    `json:"shadow,omitempty"`
	Strict  bool    `json:"strict,omitempty"`
	Used    float64 `json:"used"`    // used fraction of the emptiest bucket, 0 to 1
	Denied  uint64  `json:"denied"`  // requests
	Waiting uint64  `json:"waiting"` // requests that wait in a queue
}

// Caller is a user, address or value that has used much of a limit.
type Caller struct {
	Key   string  `json:"key"`
	Limit string  `json:"limit"` // its ID
	Used  float64 `json:"used"`  // fraction of the limit, 0 to 1
}

// addLimits adds all routes, plans and limits. latest is nil before the first sample, and it is ignored if it belongs to an
// earlier configuration.
func (d *Dashboard) addLimits(view *View, latest *sample, statuses map[string]Status) {
	snapshot, self := d.options.Pipeline.Snapshot(), d.options.Cluster.Name()
	routeUsages, limitUsages := make([]routeUsage, len(snapshot.Routes)), make([]limitUsage, len(snapshot.Limits.All))
	if latest != nil && latest.snapshot == snapshot {
		copy(routeUsages, latest.routes)
		copy(limitUsages, latest.limits)
	}
	usages := make(map[string]limitUsage, len(snapshot.Limits.All))
	for i, l := range snapshot.Limits.All {
		limitUsages[i].add(statuses, self, l.ID)
		usages[l.ID] = limitUsages[i]
	}
	view.Plans, view.Routes, view.Callers = []Plan{}, make([]Route, len(snapshot.Routes)), []Caller{}
	for _, name := range slices.Sorted(maps.Keys(snapshot.Limits.Plans)) {
		plan := Plan{Plan: name, Limits: []Limit{}}
		for _, l := range snapshot.Limits.Plans[name] {
			plan.Limits = append(plan.Limits, newLimit(l, usages[l.ID]))
		}
		view.Plans = append(view.Plans, plan)
	}
	for i, r := range snapshot.Routes {
		routeUsages[i].add(statuses, self, r.Label)
		view.Routes[i] = newRoute(r, &snapshot.Config.Routes[i], routeUsages[i])
		for _, l := range r.Limits.All {
			limit := newLimit(l, usages[l.ID])
			if l.Config == snapshot.Config.GlobalRateLimit {
				view.Global = &limit
				continue
			}
			view.Routes[i].Limits = append(view.Routes[i].Limits, limit)
		}
	}
	for _, c := range d.options.Limiter.Closest() {
		view.Callers = append(view.Callers, Caller{Key: c.Key, Limit: c.Limit.ID, Used: c.Used})
	}
}

func newRoute(r *routes.Route, c *config.Route, usage routeUsage) Route {
	route := Route{
		Route: r.Label, Methods: c.Methods, Auth: "none", Upstreams: upstreamHosts(c),
		RPS: usage.requests, Errors: usage.errors, Limits: []Limit{},
	}
	switch {
	case c.AuthRequired:
		route.Auth = "required"
	case c.AuthOptional:
		route.Auth = "optional"
	}
	if r.Cache != nil {
		route.CacheHitRatio = new(min(float64(usage.fromCache)/float64(max(usage.requests, 1)), 1))
	}
	if route.Methods == nil {
		route.Methods = []string{} // an empty list in JSON, not null
	}
	return route
}

func newLimit(l *limits.Limit, usage limitUsage) Limit {
	return Limit{
		ID: l.ID, Name: l.Config.Name, About: l.Config.String(), KeyBy: l.Config.KeyBy.String(), Rate: l.Rate, Per: cmp.Or(l.Config.Per, "second"), Burst: l.Capacity,
		Shadow: l.Shadow, Strict: l.Strict, Used: usage.used, Denied: usage.denied, Waiting: usage.waiting,
	}
}

// upstreamHosts returns host and port of each upstream of a route, with a note at backups.
func upstreamHosts(c *config.Route) []string {
	upstreams, hosts := c.Upstreams, []string{}
	if c.URL != "" {
		upstreams = []proxy.WeightedURL{{URL: c.URL}}
	}
	for _, upstream := range upstreams {
		host := upstream.URL
		if u, err := url.Parse(host); err == nil {
			host = u.Host
		}
		if upstream.Backup {
			host += " (backup)"
		}
		hosts = append(hosts, host)
	}
	return hosts
}
