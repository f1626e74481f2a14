package limits

import (
	"maps"
	"slices"

	"github.com/go-api-gateway-pro/gateway/auth"
	"github.com/go-api-gateway-pro/gateway/internal/check"
	"github.com/go-api-gateway-pro/gateway/limiter"
	"github.com/go-api-gateway-pro/gateway/node/config"
)

// compilePlans compiles the limits of all plans.
func (s *Set) compilePlans(plans map[string]config.RateLimits) {
	s.Plans = map[string][]*Limit{}

	for _, name := range slices.Sorted(maps.Keys(plans)) {
		s.Plans[name] = []*Limit{}

		for i := range plans[name] {
			c := &plans[name][i]

			// The owner is part of the limit's ID. For the quotas and the concurrency of a user, or of a claim such as
			// a team, it omits the plan's name, so all plans share these buckets. A user who changes plans therefore
			// keeps the usage so far.
			scope := c.KeyBy.Scope()
			isByIdentity := scope == limiter.ScopeUser || scope == limiter.ScopeClaim
			isRate := c.Quota == 0 && c.Concurrency == 0
			owner := "plan"
			if isRate || !isByIdentity {
				owner += ":" + name
			}

			l := newLimit(owner, check.Element("plans."+name, i, len(plans[name])), c, s.Claims)
			s.Plans[name] = append(s.Plans[name], l)
			s.add(l)
			s.planCountsFailures = s.planCountsFailures || l.countsFailures()
		}
	}
}

// plan returns the limits of the user's plan, or of the default plan. Requests without a user have none.
func (s *Set) plan(user *auth.Principal) []*Limit {
	if len(s.Plans) == 0 || user.User == "" {
		return nil
	}

	if limits, known := s.Plans[user.Claim(s.planClaim)]; known {
		return limits
	}
	return s.Plans[config.DefaultPlan]
}
