package limits

import (
	"fmt"
	"maps"
	"slices"
	"strconv"
	"strings"

	"github.com/go-api-gateway-pro/gateway/limiter"
	"github.com/go-api-gateway-pro/gateway/node/config"
	"github.com/go-api-gateway-pro/gateway/node/pipeline/limits/quotaid"
)

// DescribeQuotas returns the quotas of a configuration, for [quotaid.Table.Assign]. routeID returns the argument id of
// [Set.AddRoute]. It compiles only the limits, so it needs neither a node nor the configuration's secrets.
func DescribeQuotas(cfg *config.Config, routeID func(*config.Route) string) (quotas []quotaid.Quota) {
	indexes := map[string]int{} // in quotas, by default ID
	add := func(limits []*Limit, addOwner func(*quotaid.Traits)) {
		for _, l := range limits {
			if l.Kind != limiter.Quota {
				continue
			}
			if _, isListed := indexes[l.ID]; !isListed {
				indexes[l.ID] = len(quotas)
				quotas = append(quotas, describeQuota(cfg, l))
			}

			traits := &quotas[indexes[l.ID]].Traits
			addOwner(traits)
			traits.Numbers.Add(strconv.Itoa(l.Config.Quota))
			for _, number := range l.Config.ByPlan {
				traits.Numbers.Add(strconv.Itoa(number))
			}
		}
	}

	s := NewSet(cfg, nil, nil)
	add(s.Global, func(t *quotaid.Traits) { t.Owners.Add("global") })
	for _, plan := range slices.Sorted(maps.Keys(s.Plans)) {
		add(s.Plans[plan], func(t *quotaid.Traits) { t.Owners.Add("plan:" + plan) })
	}
	for i := range cfg.Routes {
		route := &cfg.Routes[i]
		id := routeID(route)
		compiled := s.AddRoute(route, id, fmt.Sprintf("routes[%d]", i), nil)
		add(compiled.All[len(s.Global):], func(t *quotaid.Traits) { addRouteTraits(t, route, id) })
	}
	return quotas
}

func describeQuota(cfg *config.Config, l *Limit) quotaid.Quota {
	return quotaid.Quota{
		DefaultID:     l.ID,
		Per:           l.Window,
		Name:          cfg.Source().AsWritten(l.Config.Name),
		Setting:       string(l.setting),
		KeyBy:         l.Config.KeyBy,
		CostFrom:      l.CostFrom,
		TimeZone:      l.TimeZone.String(),
		SeparatePlans: slices.Sorted(maps.Keys(l.PlanIDs())),
		HistoryDays:   l.HistoryDays,
	}
}

func addRouteTraits(t *quotaid.Traits, route *config.Route, id string) {
	t.Owners.Add(id)
	if route.Name != "" {
		t.Owners.Add("route:" + route.Name)
	}

	t.AddPaths(route.Path...)
	t.Methods.Add(route.Methods...)
	for _, host := range route.Hosts {
		t.Hosts.Add(strings.ToLower(host))
	}
	if route.IsVariant() {
		t.Conditions.Add(fmt.Sprintf("%q %q", route.Headers, route.Query))
	}

	if len(route.Upstreams) == 0 {
		t.Upstreams.Add(route.URL) // empty for all routes that respond themselves
	}
	for _, upstream := range route.Upstreams {
		t.Upstreams.Add(upstream.URL)
	}
}

// assignedIDs are the IDs under which the quotas of a [Set] count.
type assignedIDs struct {
	byDefaultID map[string]*quotaid.Quota
	isOfQuota   map[string]bool // by ID
}

func newAssignedIDs(quotas []quotaid.Quota) assignedIDs {
	ids := assignedIDs{byDefaultID: map[string]*quotaid.Quota{}, isOfQuota: map[string]bool{}}
	for i := range quotas {
		ids.byDefaultID[quotas[i].DefaultID] = &quotas[i]
		ids.isOfQuota[quotas[i].ID] = true
	}
	return ids
}

// apply returns the ID of a limit, and its settings with key_by in the order that its counts have. owner is the ID of
// its route or plan.
func (ids assignedIDs) apply(owner string, c *config.RateLimit) (id string, _ *config.RateLimit) {
	id = c.Limit(owner).ID

	if quota := ids.byDefaultID[id]; quota != nil {
		assigned := *c
		assigned.KeyBy = quota.KeyBy
		return quota.ID, &assigned
	}

	// A rate or a concurrency limit can take the former name of a quota, which still counts under that ID.
	if ids.isOfQuota[id] {
		id += "~"
	}
	return id, c
}
