package status

import (
	"cmp"
	"maps"
	"net/http"
	"reflect"
	"slices"

	"github.com/go-api-gateway-pro/gateway/node/config"
	"github.com/go-api-gateway-pro/gateway/node/pipeline"
	"github.com/go-api-gateway-pro/gateway/node/pipeline/limits"
	"github.com/go-api-gateway-pro/gateway/node/pipeline/routes"
)

// Route is a route with its limits and its traffic in the whole cluster during the last second.
type Route struct {
	Route     string   `json:"route"`
	Methods   []string `json:"methods"`   // if empty, all methods except TRACE and CONNECT match
	Auth      string   `json:"auth"`      // required, optional or none
	Upstreams []string `json:"upstreams"` // named as in the Upstream field of [Backend]
	Backups   []string `json:"backups,omitempty"`
	Paths     []string `json:"paths"`
	Hosts     []string `json:"hosts,omitempty"`
	Access    []string `json:"access,omitempty"` // which access settings it has besides Auth, such as "allow"
	Errors    uint64   `json:"errors_5xx"`
	Limits    []Limit  `json:"limits"`
	HasPlans  bool     `json:"has_plans"` // the limits of the plans can apply too

	// Groups is set if an upstream has if_json, in the order in which the groups are tried. Upstreams and Backups then
	// have the upstreams of all groups.
	Groups      []UpstreamGroup `json:"upstream_groups,omitempty"`
	RequireJSON string          `json:"require_json,omitempty"` // what the body must have, in words

	Load
	Failing string `json:"failing,omitempty"` // 4xx, 499 or 5xx if too many recent requests have such a status

	CacheHitRatio *float64 `json:"cache_hit_ratio,omitempty"` // from 0 to 1, or nil if the route has no cache
}

// Load is the traffic of a route or a backend in the whole cluster. For a backend, 4xx and 5xx responses are not
// counted separately.
type Load struct {
	RPS    uint64    `json:"rps"`
	Recent Responses `json:"recent,omitzero"`   // the last 5 seconds; up to a minute if there are few requests
	MeanMS float64   `json:"mean_ms,omitempty"` // the mean latency of the recent requests
}

// RouteDetail is the response of GET /routes/INDEX.
type RouteDetail struct {
	Route   string      `json:"route"`
	Node    string      `json:"node"`    // the node whose requests History counts
	StepS   int         `json:"step_s"`  // seconds for each element of History
	History []Responses `json:"history"` // one element for each step, newest last
	// Settings is the route's configuration, including what it inherits and excluding secrets.
	Settings any `json:"settings,omitempty"`
}

// RouteDetail describes the route at the given position in the configuration, counted from 0. It returns false if
// there is no such route.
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
		// A route without its own CORS settings inherits the global ones.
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
	Kind   string `json:"kind"`  // rate, quota or concurrency
	Rate   int    `json:"rate"`  // 0 for quotas and concurrency limits
	Per    string `json:"per"`   // second, minute, hour, day, week, month or lifetime
	Burst  int    `json:"burst"` // the burst, quota or concurrency; 0 for an unlimited quota
	Shadow bool   `json:"shadow,omitempty"`
	Strict bool   `json:"strict,omitempty"` // for callers with the limit's own number

	// The entries of a price list have the same ID, and differ in IfJSON and Cost.
	IfJSON string `json:"if_json,omitempty"` // the condition in words, as in "model is large-*"
	Cost   int    `json:"cost"`              // the tokens that a request takes in advance

	Unit       string `json:"unit"` // what it counts, see [config.RateLimit.Counted]
	NumberFrom string `json:"number_from,omitempty"`
	// ByPlan has the rate, quota or concurrency of each plan in by_plan. It is 0 for a plan that is allowed nothing,
	// and for the plans in UnlimitedPlans.
	ByPlan         map[string]int `json:"by_plan,omitempty"`
	UnlimitedPlans []string       `json:"unlimited_plans,omitempty"`
	// StrictByPlan says for each plan in by_plan whether the limit is strict for its callers.
	StrictByPlan map[string]bool `json:"strict_by_plan,omitempty"`

	HistoryDays int    `json:"history_days,omitempty"` // 0 unless GET /limits/ID/history has rows
	SplitBy     string `json:"split_by,omitempty"`     // the request value in the split of these rows
	TimeZone    string `json:"time_zone,omitempty"`    // where the days of a quota begin; "" is UTC

	// PlanIDs has the ID for each plan in by_plan whose callers have buckets of their own.
	PlanIDs map[string]string `json:"plan_ids,omitempty"`
	// ShadowResult is the sum over the running nodes. It is nil unless the limit is a shadow limit.
	ShadowResult *limits.ShadowResult `json:"shadow_result,omitempty"`
}

// addRoutes fills in the view's routes, plans and limits, and the load of its backends.
func (c *Collector) addRoutes(view *View, latest *sample, statuses map[string]Status) {
	snapshot := c.options.Pipeline.Snapshot()
	others := newReports(statuses, c.options.Cluster.Name())

	// A sample lists the routes by their position in the configuration. If a reload has happened since it was taken,
	// the positions may have changed, so leave this node's counts at zero until the next sample.
	routeUsages := make([]routeUsage, len(snapshot.Routes))
	if latest.snapshot == snapshot {
		copy(routeUsages, latest.routes)
	}

	view.Unmatched = others.addTo(latest.unmatched, pipeline.LabelUnmatched).load()
	view.routing = others.addTo(latest.routing, labelRouting).recent
	for i, b := range view.Backends {
		view.Backends[i].Load = others.addTo(latest.backends[b.Backend], backendPrefix+b.Backend).load()
	}

	shadows := sumShadows(statuses)
	view.Global = newLimits(snapshot.Limits.Global, shadows)
	view.Plans = []Plan{}
	for _, name := range slices.Sorted(maps.Keys(snapshot.Limits.Plans)) {
		view.Plans = append(view.Plans, Plan{Plan: name, Limits: newLimits(snapshot.Limits.Plans[name], shadows)})
	}

	view.Routes = make([]Route, len(snapshot.Routes))
	for i, r := range snapshot.Routes {
		view.Routes[i] = newRoute(r, &snapshot.Config.Routes[i], others.addTo(routeUsages[i], r.Label))
		// Limits.All begins with the global limits. Skip them, because view.Global lists them once for all routes.
		view.Routes[i].Limits = newLimits(r.Limits.All[len(view.Global):], shadows)
		view.Routes[i].HasPlans = len(r.Limits.OfPlans) > 0 && snapshot.Config.CanHavePlan(r.Config)
	}
}

// newRoute describes a route, except for its limits.
func newRoute(compiled *routes.Route, cfg *config.Route, usage routeUsage) Route {
	route := Route{
		Route:     compiled.Label,
		Methods:   cloneNonNil(cfg.Methods),
		Auth:      "none",
		Upstreams: []string{},
		Load:      usage.load(),
		Errors:    usage.errors,
		Paths:     cfg.Path,
		Hosts:     cfg.Hosts,
	}
	route.setUpstreams(compiled)

	failsOnPurpose := cfg.Respond != nil && cfg.Respond.Status >= http.StatusBadRequest
	if !failsOnPurpose {
		route.Failing = failingClass(usage.recent)
	}

	// List the access settings in alphabetical order.
	if len(cfg.Allow) > 0 {
		route.Access = append(route.Access, "allow")
	}
	if len(cfg.Deny) > 0 {
		route.Access = append(route.Access, "deny")
	}
	if compiled.Access.AuthService != nil {
		route.Access = append(route.Access, "forward_auth")
	}
	if len(cfg.Middleware) > 0 {
		route.Access = append(route.Access, "middleware")
	}
	if cfg.Require.OfUser() != nil {
		route.Access = append(route.Access, "require")
	}
	if required := cfg.Require.OfBody(); len(required) > 0 {
		route.Access = append(route.Access, "require.json")
		route.RequireJSON = required.String()
	}

	switch {
	case cfg.AuthRequired:
		route.Auth = "required"
	case cfg.AuthOptional:
		route.Auth = "optional"
	}

	if compiled.Cache != nil {
		ratio := float64(usage.fromCache) / float64(max(usage.requests, 1))
		route.CacheHitRatio = new(min(ratio, 1))
	}

	return route
}

func newLimits(list []*limits.Limit, shadows shadowResults) []Limit {
	views := make([]Limit, len(list))
	for i, l := range list {
		views[i] = Limit{
			ID:      l.ID,
			Name:    l.Config.Name,
			About:   l.About(),
			KeyBy:   l.Config.KeyBy.String(),
			Kind:    l.Kind.String(),
			Rate:    l.Rate,
			Per:     cmp.Or(l.Config.Per, "second"),
			Burst:   l.Capacity,
			Shadow:  l.Shadow,
			Strict:  l.IsStrict(),
			PlanIDs: l.PlanIDs(),
			IfJSON:  l.Config.IfJSON.String(),
			Cost:    l.Config.Tokens(),

			Unit:         l.Config.Counted(),
			NumberFrom:   l.Config.NumberFrom,
			ByPlan:       maps.Clone(l.Config.ByPlan),
			StrictByPlan: map[string]bool{},

			HistoryDays: l.Config.HistoryDays,
			SplitBy:     l.Config.SplitBy,
			TimeZone:    l.Config.TimeZone,
		}
		for _, plan := range slices.Sorted(maps.Keys(l.Config.ByPlan)) {
			views[i].StrictByPlan[plan] = l.Config.IsStrictFor(plan)
			if l.Config.IsUnlimitedFor(plan) {
				views[i].ByPlan[plan] = 0
				views[i].UnlimitedPlans = append(views[i].UnlimitedPlans, plan)
			}
		}
		if l.IsUnlimited {
			views[i].Burst = 0
		}
		if l.Shadow {
			views[i].ShadowResult = new(shadows[nameHash(l.ShadowName())])
		}
	}
	return views
}
