package routes

import (
	"fmt"

	"github.com/go-api-gateway-pro/gateway/node/config"
	"github.com/go-api-gateway-pro/gateway/node/pipeline/limits"
)

// Diff returns what changes if next replaces old. To [config.Config.Diff], it adds what happens to the counts of
// quotas, which depends on the IDs of the compiled limits.
func Diff(old, next *config.Config) config.Difference {
	d := old.Diff(next)
	d.AffectsCustomers = append(d.AffectsCustomers, quotasOf(old).Diff(quotasOf(next))...)
	return d
}

// quotasOf compiles only the limits, so it needs neither a node nor the configuration's secrets.
func quotasOf(cfg *config.Config) *limits.Quotas {
	set := limits.NewSet(cfg, nil, nil)
	byRoute := map[string]*limits.Route{}
	for i := range cfg.Routes {
		route := &cfg.Routes[i]
		id := routeID(route)
		byRoute[id] = set.AddRoute(route, id, fmt.Sprintf("routes[%d]", i), nil)
	}
	return set.Quotas(cfg, byRoute)
}
