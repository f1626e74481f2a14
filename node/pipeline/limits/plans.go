package limits

import (
	"fmt"
	"maps"
	"net/netip"
	"slices"

	"github.com/go-api-gateway-pro/gateway/auth"
	"github.com/go-api-gateway-pro/gateway/auth/clientip"
	"github.com/go-api-gateway-pro/gateway/internal/check"
	"github.com/go-api-gateway-pro/gateway/limiter"
	"github.com/go-api-gateway-pro/gateway/node/config"
)

// A plan affects a request in two ways. The limits under plans apply to it, on all routes together. And a limit with
// by_plan has another number for it; see [common.resolve].

// Plan is the plan of a request. The zero value means that the request has none.
type Plan struct {
	Name string
	From string // what has selected the plan: "claim", a rule such as "plan_rules[1]", or "default"

	limits []*Limit // its entry in [Set.Plans]
}

// planRule is a compiled [config.PlanRule].
type planRule struct {
	plan        Plan
	requirement int               // selects one of [Set.Requirements]; see [auth.Principal.Meets]
	addresses   clientip.Networks // is empty if all addresses match
}

func (r *planRule) matches(user *auth.Principal, addr netip.Addr) bool {
	matchesUser := user.Meets(r.requirement)
	matchesAddress := len(r.addresses) == 0 || r.addresses.Contains(addr)
	return matchesUser && matchesAddress
}

// planOf selects the plan of a caller. Nothing else does, so all limits and logs see the same plan.
func (c *common) planOf(user *auth.Principal, addr netip.Addr) Plan {
	if len(c.Plans) == 0 {
		return Plan{}
	}

	isUser := user.User != ""
	claim := user.Claim(c.planClaim)
	if limits, isDeclared := c.Plans[claim]; isDeclared && isUser {
		return Plan{Name: claim, From: "claim", limits: limits}
	}

	for i := range c.planRules {
		if rule := &c.planRules[i]; rule.matches(user, addr) {
			return rule.plan
		}
	}

	if isUser {
		return Plan{Name: config.DefaultPlan, From: "default", limits: c.Plans[config.DefaultPlan]}
	}
	return Plan{}
}

// Plan returns the plan of the request. The first call selects it, so it must come after the steps that can name the
// user. That call is in [Reservations.Reserve], or in the access log if the request ends earlier.
func (r *Reservations) Plan() Plan {
	if r.route != nil && !r.isPlanSelected {
		r.plan = r.route.common.planOf(r.caller.Principal, r.caller.IP)
		r.isPlanSelected = true
	}
	return r.plan
}

// planLimits returns the limits under plans that apply to a plan on the route.
func (r *Route) planLimits(plan Plan) []*Limit {
	if len(r.OfPlans) == 0 {
		return nil
	}
	return plan.limits
}

// compilePlanRules compiles the rules after the plans, and collects their conditions on users in s.Requirements.
func (s *Set) compilePlanRules(rules []config.PlanRule) {
	for i, c := range rules {
		rule := planRule{plan: Plan{Name: c.Plan, From: fmt.Sprintf("plan_rules[%d]", i), limits: s.Plans[c.Plan]}}
		rule.addresses, _ = clientip.ParseNetworks("addresses", c.Addresses) // package config has checked them
		if c.NeedsUser() {
			s.Requirements, rule.requirement = auth.InternRequirement(s.Requirements, c.Requirement())
		}

		s.planRules = append(s.planRules, rule)
	}
}

// compilePlans compiles the limits of all plans.
func (s *Set) compilePlans(plans map[string]config.RateLimits) {
	s.Plans = map[string][]*Limit{}

	for _, name := range slices.Sorted(maps.Keys(plans)) {
		s.Plans[name] = []*Limit{}

		for i := range plans[name] {
			c := &plans[name][i]
			l := s.compileLimit(c.OwnerInPlan(name), check.Element("plans."+name, i, len(plans[name])), c)
			s.makeNameUnique(l, s.Plans[name])
			s.Plans[name] = append(s.Plans[name], l)
			s.ofPlans = append(s.ofPlans, l)
			s.add(l)
		}
	}
}

// planSeparator joins the ID of a limit and a plan whose callers have buckets of their own, as in name:search@pro.
const planSeparator = "@"

// compileByPlan compiles a limit for each entry of by_plan. claims is [Set.Claims].
func (l *Limit) compileByPlan(claims []string) {
	l.byPlan = map[string]*Limit{}

	for plan := range l.Config.ByPlan {
		if l.Config.IsUnlimitedFor(plan) && l.Kind != limiter.Quota {
			l.byPlan[plan] = nil
			continue
		}

		own := newLimit(l.ID, string(l.setting), l.Config.ForPlan(plan), claims)
		own.parent = l
		own.plan = plan
		own.errExceeded = own.problem().Because("%w", own.describe())
		if !l.isSharedByPlans() {
			own.ID += planSeparator + plan
			own.byIP.ID += planSeparator + plan
		}
		l.byPlan[plan] = own
	}
}

// isSharedByPlans reports whether all plans in by_plan use the same buckets, so that a caller who changes plans keeps
// the usage so far. That is only safe if a bucket belongs to one customer. Behind one address, for example, a customer
// with a large plan would otherwise use up the bucket for a customer with a small one.
func (l *Limit) isSharedByPlans() bool {
	switch l.Kind {
	case limiter.Quota:
		return limiter.IsCustomerScope(l.Scope)
	case limiter.Concurrency:
		// A semaphore has one capacity for its whole queue, so the members of a team must not bring different ones.
		return l.Scope == limiter.ScopeUser
	default:
		// A rate limit does not store a number of tokens, but the time at which its bucket is full again (GCRA). With a
		// shared bucket, a caller who has used up 10 requests an hour and then upgrades to 1,000 an hour would find all
		// 1,000 used up. So each plan has buckets of its own.
		return false
	}
}

// PlanIDs maps plans to the IDs of their buckets. It is empty if the plans share the limit's own buckets.
func (l *Limit) PlanIDs() map[string]string {
	ids := map[string]string{}
	for plan, own := range l.byPlan {
		if own != nil && own.ID != l.ID {
			ids[plan] = own.ID
		}
	}
	return ids
}
