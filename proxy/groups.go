package proxy

import (
	"errors"
	"fmt"
	"slices"

	"github.com/go-api-gateway-pro/gateway/internal/check"
	"github.com/go-api-gateway-pro/gateway/internal/jsonfield"
	"github.com/go-api-gateway-pro/gateway/proxy/pool"
)

// Group has the upstreams of a route that share one if_json. Each group gets a [Forwarder] of its own, so no retry and
// no backup can take a request to another group.
type Group struct {
	IfJSON jsonfield.Condition // is empty for the group that gets the remaining requests
	Config UpstreamConfig      // the route's settings, with only the group's upstreams

	indexes []int // of Config.Upstreams in the route's list
}

// Groups returns the route's groups in the order in which they are tried. The group without a condition is the last
// one, and is missing if all upstreams have a condition.
func (c UpstreamConfig) Groups() (groups []Group) {
	if len(c.Upstreams) == 0 {
		return []Group{{Config: c}}
	}

	byCondition := map[string]int{} // indexes in groups, by the ID of their condition
	for i, upstream := range c.Upstreams {
		condition := upstream.IfJSON.ID()
		if _, exists := byCondition[condition]; !exists {
			byCondition[condition] = len(groups)
			group := Group{IfJSON: upstream.IfJSON, Config: c}
			group.Config.Upstreams = nil
			groups = append(groups, group)
		}

		group := &groups[byCondition[condition]]
		group.Config.Upstreams = append(group.Config.Upstreams, upstream)
		group.indexes = append(group.indexes, i)
	}

	var noCondition jsonfield.Condition
	if i, exists := byCondition[noCondition.ID()]; exists {
		rest := groups[i]
		groups = append(slices.Delete(groups, i, i+1), rest)
	}
	return groups
}

// RefusesOtherBodies reports whether all upstreams have if_json, so that a request must meet one of the conditions.
func (c UpstreamConfig) RefusesOtherBodies() bool {
	takesTheRest := func(w WeightedURL) bool { return len(w.IfJSON) == 0 }
	return len(c.Upstreams) > 0 && !slices.ContainsFunc(c.Upstreams, takesTheRest)
}

// checkGroups checks each group of upstreams, and that the earlier groups leave it some requests.
func (c UpstreamConfig) checkGroups() error {
	var errs []error

	groups := c.Groups()
	for i, group := range groups {
		errs = append(errs, group.validate())

		for _, earlier := range groups[:i] {
			if earlier.IfJSON.Covers(group.IfJSON) {
				errs = append(errs, check.Errorf(group.key(0)+".if_json",
					"must match a body that %s does not, because the first match wins and case is ignored, got %q "+
						"after %q; write the narrower condition first", earlier.key(0), group.IfJSON, earlier.IfJSON))
				break
			}
		}
	}
	return errors.Join(errs...)
}

// key returns where upstream i of the group is in the route, such as upstreams[2].
func (g Group) key(i int) string { return fmt.Sprintf("upstreams[%d]", g.indexes[i]) }

func (g Group) validate() error {
	var errs []error
	upstreams := g.Config.Upstreams

	seen := map[pool.Address]int{}
	for i, upstream := range upstreams {
		parsed, err := parseURL(upstream.URL)
		if earlier, isDuplicate := seen[parsed.Address]; isDuplicate && err == nil {
			errs = append(errs, check.Errorf(g.key(i)+".url",
				"must differ from %s in host or port, got %q", g.key(earlier), upstream.URL))
		}
		seen[parsed.Address] = i
	}

	ofGroup := ""
	if len(g.IfJSON) > 0 {
		ofGroup = " where " + g.IfJSON.String()
	}

	areAllBackups := !slices.ContainsFunc(upstreams, func(w WeightedURL) bool { return !w.Backup })
	if areAllBackups {
		errs = append(errs, check.Errorf(g.key(0)+".backup",
			"must be false for at least one of the upstreams%s; a backup serves only the requests of its own if_json",
			ofGroup))
	} else if !slices.ContainsFunc(upstreams, WeightedURL.isPrimary) {
		errs = append(errs, check.Errorf("upstreams",
			"must have a weight above 0 for an upstream that is no backup%s, got only 0", ofGroup))
	}
	return errors.Join(errs...)
}
