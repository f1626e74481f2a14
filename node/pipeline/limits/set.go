package limits

import (
	"maps"
	"slices"

	"github.com/go-api-gateway-pro/gateway/auth"
	"github.com/go-api-gateway-pro/gateway/auth/clientip"
	"github.com/go-api-gateway-pro/gateway/internal/check"
	"github.com/go-api-gateway-pro/gateway/internal/reqvalue"
	"github.com/go-api-gateway-pro/gateway/limiter"
	"github.com/go-api-gateway-pro/gateway/node/config"
	"github.com/go-api-gateway-pro/gateway/node/problem"
)

// Set has the compiled limits of one configuration. It does not change once the routes are added.
type Set struct {
	All    []*Limit            // every limit once
	Global []*Limit            // they hold for all routes together
	Plans  map[string][]*Limit // by the name of the plan; they hold for all routes together
	Claims []string            // claims that a principal must keep, for bucket keys and plan selection

	planClaim          int               // index in Claims
	byID               map[string]*Limit // the limits in All
	addresses          *clientip.Resolver
	hasRedis           bool
	planCountsFailures bool // a limit of a plan counts failed logins
}

// Route has the limits of one route.
type Route struct {
	All []*Limit // the global limits first

	set   *Set
	label string
	// clientKeys are the keys that clients choose, of these limits and of all plans.
	clientKeys []reqvalue.Name
	// The limits of All that [Reservations.ReserveLogin] and [Reservations.ReserveByAddress] can check early.
	login, byAddress []*Limit
	failedAuth       *limiter.Limit // has the rate for the failed authentications of an address
	errFailedAuth    error
	countsFailures   bool // a limit of the route or of a plan counts failed logins
}

// NewSet compiles the global limits and the plans. addresses decides which addresses count as one client.
func NewSet(cfg *config.Config, addresses *clientip.Resolver) *Set {
	s := &Set{Claims: cfg.LimitClaims(), byID: map[string]*Limit{}, addresses: addresses, hasRedis: cfg.Redis.Enabled()}
	s.planClaim = slices.Index(s.Claims, config.PlanClaim)
	for i := range cfg.GlobalRateLimit {
		path := check.Element("global_rate_limit", i, len(cfg.GlobalRateLimit))
		s.Global = append(s.Global, newLimit("global", path, &cfg.GlobalRateLimit[i], s.Claims))
	}
	s.compilePlans(cfg.Plans)
	return s
}

// AddRoute compiles the limits of a route. Its buckets outlive a reload under its name, or under id if it has none.
// setting is where the route is in the configuration, such as routes[2]. A variant also gets the limits and buckets of
// base, which is nil for other routes.
func (s *Set) AddRoute(c *config.Route, id, setting string, base *Route) *Route {
	if c.Name != "" {
		id = "route:" + c.Name
	}
	r := &Route{
		set:            s,
		label:          c.Label(),
		countsFailures: s.planCountsFailures,
		failedAuth:     builtInLimit(failedAuthRPS),
		errFailedAuth:  errFailedAuth,
	}
	if base != nil {
		r.All = slices.Clone(base.All)
		r.failedAuth = base.failedAuth
		r.errFailedAuth = base.errFailedAuth
	} else {
		r.All = slices.Clone(s.Global)
	}
	for i := range c.RateLimits {
		l := newLimit(id, check.Element(setting+".rate_limit", i, len(c.RateLimits)), &c.RateLimits[i], s.Claims)
		r.All = append(r.All, l)
		if base == nil && l.Scope == limiter.ScopeIP && len(l.keys) == 1 && l.Kind == limiter.TokenBucket && l.CostFrom == "" && !l.Shadow {
			r.failedAuth, r.errFailedAuth = &l.Limit, problem.RateLimited.Because("too many failed logins; %w", l.describe())
		}
	}
	for _, l := range r.All {
		s.add(l)
		r.countsFailures = r.countsFailures || l.failures != nil
		// Queued concurrency limits come late, so that requests which a middleware rejects never occupy the queue.
		hasPermitQueue := l.Kind == limiter.Concurrency && l.Wait > 0
		switch {
		case l.failures != nil && !l.needsUser():
			r.login = append(r.login, l)
		case l.isByAddress() && !hasPermitQueue:
			r.byAddress = append(r.byAddress, l)
		}
	}
	limits := slices.Clone(r.All)
	for _, name := range slices.Sorted(maps.Keys(s.Plans)) {
		limits = append(limits, s.Plans[name]...)
	}
	for _, l := range limits {
		for _, k := range l.keys {
			if k.scope == limiter.ScopeHeader && !slices.Contains(r.clientKeys, k.Name) {
				r.clientKeys = append(r.clientKeys, k.Name)
			}
		}
	}
	return r
}

// compilePlans compiles the limits of all plans. Quotas and concurrency of a user, or of a claim such as a team, are
// counted once for all plans, so that what is used stays used after an upgrade.
func (s *Set) compilePlans(plans map[string]config.RateLimits) {
	s.Plans = map[string][]*Limit{}
	for _, name := range slices.Sorted(maps.Keys(plans)) {
		s.Plans[name] = []*Limit{}
		for i := range plans[name] {
			c := &plans[name][i]
			owner := "plan"
			if scope := c.KeyBy.Scope(); (c.Quota == 0 && c.Concurrency == 0) || (scope != limiter.ScopeUser && scope != limiter.ScopeClaim) {
				owner += ":" + name
			}
			l := newLimit(owner, check.Element("plans."+name, i, len(plans[name])), c, s.Claims)
			s.Plans[name] = append(s.Plans[name], l)
			s.add(l)
			s.planCountsFailures = s.planCountsFailures || l.failures != nil
		}
	}
}

func (s *Set) add(l *Limit) {
	if s.byID[l.ID] == nil {
		s.byID[l.ID] = l
		s.All = append(s.All, l)
	}
	first := s.byID[l.ID]
	first.variesByCaller = first.variesByCaller || l.number >= 0 || l.Capacity != first.Capacity
}

// plan returns the limits of the user's plan. Requests without a user have none.
func (s *Set) plan(user *auth.Principal) []*Limit {
	if len(s.Plans) == 0 || user.User == "" {
		return nil
	}
	if limits, known := s.Plans[user.Claim(s.planClaim)]; known {
		return limits
	}
	return s.Plans[config.DefaultPlan]
}

// Find returns the limit with this name or ID, or nil, and whether its capacity depends on the caller's plan or claim.
func (s *Set) Find(name string) (limit *limiter.Limit, variesByCaller bool) {
	for _, l := range s.All {
		switch name {
		case l.Config.Name, l.ID:
			return &l.Limit, l.variesByCaller
		case l.byIP.ID:
			return &l.byIP, l.variesByCaller
		}
	}
	return nil, false
}

// IDs returns the IDs of the limits whose buckets the limiter must keep.
func (s *Set) IDs() map[string]bool {
	ids := map[string]bool{failedAuthID: true}
	for _, l := range s.All {
		ids[l.ID], ids[l.byIP.ID] = true, true
	}
	return ids
}
