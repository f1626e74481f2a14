package status

import (
	"cmp"
	"maps"
	"reflect"
	"slices"

	"github.com/go-api-gateway-pro/gateway/node/config"
	"github.com/go-api-gateway-pro/gateway/node/pipeline"
	"github.com/go-api-gateway-pro/gateway/node/pipeline/limits"
	"github.com/go-api-gateway-pro/gateway/node/pipeline/routes"
)

// Route is a route with its limits and what the cluster did on it in the last second.
type Route struct {
	Route     string   `json:"route"`
	Methods   []string `json:"methods"`   // empty: all except TRACE and CONNECT
	Auth      string   `json:"auth"`      // required, optional or none
	Upstreams []string `json:"upstreams"` // as [Backend] names them
	Backups   []string `json:"backups,omitempty"`
	Paths     []string `json:"paths"`
	Hosts     []string `json:"hosts,omitempty"`
	Access    []string `json:"access,omitempty"` // the keys of its other access rules, such as allow
	Errors    uint64   `json:"errors_5xx"`
	Limits    []Limit  `json:"limits"`

	Load
	Failing string `json:"failing,omitempty"` // 4xx or 5xx if too many recent responses have such a status

	CacheHitRatio *float64 `json:"cache_hit_ratio,omitempty"` // 0 to 1; nil: no cache
}

// Load is the traffic of a route or a backend in the whole cluster. The statuses of a backend are not counted.
type Load struct {
	RPS    uint64    `json:"rps"`
	Recent Responses `json:"recent,omitzero"`   // the last 5 seconds; up to a minute if there are few requests
	MeanMS float64   `json:"mean_ms,omitempty"` // the mean latency of the recent requests
}

// RouteDetail is the response of GET /routes/INDEX.
type RouteDetail struct {
	Route   string      `json:"route"`
	Node    string      `json:"node"` // whose requests History counts
	StepS   int         `json:"step_s"`
	History []Responses `json:"history"` // one element for each step, newest last
	// Settings are the keys of the route with all that it inherits, and without secrets.
	Settings any `json:"settings,omitempty"`
}

// RouteDetail describes a route by its position in the configuration. It returns false if there is no such route.
func (c *Collector) RouteDetail(index int, withSettings bool) (RouteDetail, bool) {
	snapshot := c.options.Pipeline.Snapshot()
	if index < 0 || index >= len(snapshot.Routes) {
		return RouteDetail{}, false
	}
	latest, _, _ := c.history.snapshot()
	r := snapshot.Routes[index]
	detail := RouteDetail{
		Route:   r.Label,
		Node:    c.options.Cluster.Name(),
		StepS:   chartStep,
		History: latest.traffic[r.Label].chart(latest.second),
	}
	if withSettings {
		route := *r.Config
		if len(snapshot.Config.CORS.AllowOrigins) > 0 {
			route.CORS = cmp.Or(route.CORS, &snapshot.Config.CORS)
		}
		detail.Settings = snapshot.Config.Source().Show(reflect.ValueOf(route), r.Key)
	}
	return detail, true
}

// Plan is a plan with its limits.
type Plan struct {
	Plan   string  `json:"plan"`
	Limits []Limit `json:"limits"`
}

// Limit is a rate limit as it is configured.
type Limit struct {
	ID     string `json:"id"` // for GET /limits/ID
	Name   string `json:"name"`
	About  string `json:"about"` // what it allows, in words
	KeyBy  string `json:"key_by"`
	Rate   int    `json:"rate"`  // 0 for quotas and concurrency limits
	Per    string `json:"per"`   // second, minute, hour, day, week or month
	Burst  int    `json:"burst"` // the burst, quota or concurrency
	Shadow bool   `json:"shadow,omitempty"`
	Strict bool   `json:"strict,omitempty"`
}

// addRoutes adds all routes, plans and limits, and the load of the backends. The routes of latest are ignored if it
// belongs to an earlier configuration.
func (c *Collector) addRoutes(view *View, latest *sample, statuses map[string]Status) {
	snapshot := c.options.Pipeline.Snapshot()
	others := newReports(statuses, c.options.Cluster.Name())
	routeUsages := make([]routeUsage, len(snapshot.Routes))
	if latest.snapshot == snapshot {
		copy(routeUsages, latest.routes)
	}
	view.Unmatched = others.addTo(latest.unmatched, pipeline.LabelUnmatched).load()
	for i, b := range view.Backends {
		view.Backends[i].Load = others.addTo(latest.backends[b.Backend], backendPrefix+b.Backend).load()
	}
	view.Global, view.Plans, view.Routes = newLimits(snapshot.Limits.Global), []Plan{}, make([]Route, len(snapshot.Routes))
	for _, name := range slices.Sorted(maps.Keys(snapshot.Limits.Plans)) {
		view.Plans = append(view.Plans, Plan{Plan: name, Limits: newLimits(snapshot.Limits.Plans[name])})
	}
	for i, r := range snapshot.Routes {
		view.Routes[i] = newRoute(r, &snapshot.Config.Routes[i], others.addTo(routeUsages[i], r.Label))
		view.Routes[i].Limits = newLimits(r.Limits.All[len(view.Global):])
	}
}

func newRoute(r *routes.Route, c *config.Route, usage routeUsage) Route {
	route := Route{
		Route:     r.Label,
		Methods:   cloneNonNil(c.Methods),
		Auth:      "none",
		Upstreams: []string{},
		Load:      usage.load(),
		Errors:    usage.errors,
		Paths:     c.Path,
		Hosts:     c.Hosts,
	}
	if r.Upstream != nil {
		route.Upstreams, route.Backups = r.Upstream.Names()
	}
	if c.Respond == nil || c.Respond.Status < 400 { // otherwise, errors are its purpose
		route.Failing = failingClass(usage.recent)
	}
	for key, isSet := range map[string]bool{
		"allow":        len(c.Allow) > 0,
		"deny":         len(c.Deny) > 0,
		"require":      c.Require != nil,
		"forward_auth": r.Access.AuthService != nil,
		"middleware":   len(c.Middleware) > 0,
	} {
		if isSet {
			route.Access = append(route.Access, key)
		}
	}
	slices.Sort(route.Access)
	switch {
	case c.AuthRequired:
		route.Auth = "required"
	case c.AuthOptional:
		route.Auth = "optional"
	}
	if r.Cache != nil {
		route.CacheHitRatio = new(min(float64(usage.fromCache)/float64(max(usage.requests, 1)), 1))
	}
	return route
}

func newLimits(list []*limits.Limit) []Limit {
	views := make([]Limit, len(list))
	for i, l := range list {
		views[i] = Limit{
			ID:     l.ID,
			Name:   l.Config.Name,
			About:  l.Config.String(),
			KeyBy:  l.Config.KeyBy.String(),
			Rate:   l.Rate,
			Per:    cmp.Or(l.Config.Per, "second"),
			Burst:  l.Capacity,
			Shadow: l.Shadow,
			Strict: l.Strict,
		}
	}
	return views
}
