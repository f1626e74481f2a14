package limits

import (
	"fmt"
	"slices"

	"github.com/go-api-gateway-pro/gateway/auth"
	"github.com/go-api-gateway-pro/gateway/auth/clientip"
	"github.com/go-api-gateway-pro/gateway/internal/check"
	"github.com/go-api-gateway-pro/gateway/internal/reqvalue"
	"github.com/go-api-gateway-pro/gateway/limiter"
	"github.com/go-api-gateway-pro/gateway/limiter/exceptions"
	"github.com/go-api-gateway-pro/gateway/node/config"
	"github.com/go-api-gateway-pro/gateway/node/pipeline/limits/quotaid"
	"github.com/go-api-gateway-pro/gateway/node/problem"
)

// Set has the compiled limits of one configuration. It does not change once the routes are added.
type Set struct {
	*common

	All    []*Limit // every limit once
	Global []*Limit // the limits in global_rate_limit, which hold for all routes together
	Claims []string // the claims that a principal must keep, for bucket keys and plan selection

	// Requirements are the conditions of plan_rules on users. [auth.Options.Requirements] must begin with them.
	Requirements []auth.Requirement

	ofPlans  []*Limit          // the limits of all Plans
	shadows  []*Limit          // all shadow limits, including those with the same ID
	byName   map[string]*Limit // the limits in All, by their labels and IDs, and by the IDs of their byIP fallbacks
	ofRoutes map[string]*Limit // the named limits of routes, by their names
	names    map[string]bool   // see [config.Config.LimitNames]
	ids      assignedIDs

	llmRoutes []string // the labels of the routes on which a limit can count the tokens of a language model
}

// common is the part of a [Set] that all its routes use. A stream keeps its [Route] alive after a reload, so this part
// must not lead to the limits of other routes.
type common struct {
	Plans map[string][]*Limit // by the name of the plan; they hold for all routes together

	planRules []planRule
	planClaim int // the index in [Set.Claims] of the claim that names the plan
	addresses *clientip.Resolver
	hasRedis  bool

	exceptions *exceptions.List // has the overrides; can be nil
}

// Route has the limits of one route.
type Route struct {
	All     []*Limit // the global limits first
	OfPlans []*Limit // the limits of all plans, or none if the route has plans: off

	common *common
	label  string
	// inHistory is the label as the rows of a history have it.
	inHistory string

	// clientKeys are the headers and other client-controlled values that a limit in All or OfPlans uses as a key.
	// See [Reservations.RemoveRepeatedKeys].
	clientKeys []reqvalue.Name

	login     []*Limit // the limits of All that [Reservations.ReserveLogin] checks
	byAddress []*Limit // the limits of All that [Reservations.ReserveByAddress] checks
	bodyIDs   []string // the IDs of the limits of All that use JSON fields

	failedAuth     *limiter.Limit // the rate at which an address may fail to authenticate
	errFailedAuth  error          // the error for exceeding failedAuth
	countsFailures bool           // a limit of the route or of a plan counts failed logins
}

// NewSet compiles the global limits and the plans. addresses decides which addresses count as one client. overrides
// can be nil. quotas is a result of [quotaid.Table.Assign]; without it, all quotas count under their default IDs.
func NewSet(
	cfg *config.Config, addresses *clientip.Resolver, overrides *exceptions.List, quotas ...quotaid.Quota,
) *Set {
	s := &Set{
		common:   &common{addresses: addresses, hasRedis: cfg.Redis.Enabled(), exceptions: overrides},
		Claims:   cfg.LimitClaims(),
		byName:   map[string]*Limit{},
		ofRoutes: map[string]*Limit{},
		names:    cfg.LimitNames(),
		ids:      newAssignedIDs(quotas),
	}
	s.planClaim = slices.Index(s.Claims, config.PlanClaim)

	for i := range cfg.GlobalRateLimit {
		path := check.Element("global_rate_limit", i, len(cfg.GlobalRateLimit))
		s.Global = append(s.Global, s.compileLimit("global", path, &cfg.GlobalRateLimit[i]))
	}
	s.compilePlans(cfg.Plans)
	s.compilePlanRules(cfg.PlanRules)

	return s
}

// AddRoute compiles the limits of a route. Their default IDs begin with the route's name, or with id if it has no name.
// setting is where the route is in the configuration, such as routes[2]. If the route is a variant of another route,
// base is that route, and the variant shares its limits and buckets. Otherwise base is nil.
func (s *Set) AddRoute(c *config.Route, id, setting string, base *Route) *Route {
	if c.Name != "" {
		id = "route:" + c.Name
	}

	r := &Route{
		common:        s.common,
		label:         c.Label(),
		inHistory:     quoteIfUnprintable(c.Label()),
		failedAuth:    builtInLimit(failedAuthRPS),
		errFailedAuth: errFailedAuth,
	}
	if c.Plans {
		r.OfPlans = s.ofPlans
	}
	if base != nil {
		r.All = slices.Clone(base.All)
		r.failedAuth = base.failedAuth
		r.errFailedAuth = base.errFailedAuth
	} else {
		r.All = slices.Clone(s.Global)
	}

	// Add the route's own limits. A plain rate per address replaces the built-in rate for failed authentications.
	for i := range c.RateLimits {
		path := check.Element(setting+".rate_limit", i, len(c.RateLimits))
		l := s.compileLimit(id, path, &c.RateLimits[i])
		s.makeNameUnique(l, slices.Concat(r.All, r.OfPlans))
		r.All = append(r.All, l)
		if l.Config.Name != "" {
			s.ofRoutes[l.Name] = l
		}

		if base == nil && l.isPlainRatePerAddress() {
			r.failedAuth = &l.Limit
			r.errFailedAuth = problem.RateLimited.Because("too many failed logins; %w", l.describe())
		}
	}

	countsTokens := func(l *Limit) bool { return config.IsLLMCost(l.CostFrom) }
	if slices.ContainsFunc(r.All, countsTokens) || slices.ContainsFunc(r.OfPlans, countsTokens) {
		s.llmRoutes = append(s.llmRoutes, r.label)
	}

	for _, l := range r.All {
		if l.readsJSON {
			r.bodyIDs = append(r.bodyIDs, l.ID)
		}
	}

	// Find the limits that can be checked before the user and the body are known.
	for _, l := range r.All {
		s.add(l)

		// A concurrency limit with a queue is left for Reserve, which runs after the middleware. So requests that a
		// middleware rejects never occupy the queue. A limit with by_plan is also left for Reserve, because a
		// middleware can set the user, and with it the plan.
		hasPermitQueue := l.Kind == limiter.Concurrency && l.Wait > 0
		switch {
		case r.needsBody(l):
		case l.countsFailures() && !l.needsUser():
			r.login = append(r.login, l)
		case l.isByAddress() && !hasPermitQueue && !l.dependsOnPlan():
			r.byAddress = append(r.byAddress, l)
		}
	}

	possible := slices.Concat(r.All, r.OfPlans)
	r.countsFailures = slices.ContainsFunc(possible, (*Limit).countsFailures)
	r.clientKeys = clientKeys(possible)
	return r
}

// compileLimit compiles a limit. owner is the ID of its route or plan, and path is where it is in the configuration.
func (s *Set) compileLimit(owner, path string, c *config.RateLimit) *Limit {
	id, c := s.ids.apply(owner, c)
	return newLimit(id, path, c, s.Claims)
}

// makeNameUnique adds a number to the default name of a limit, as in user-2, if that name is taken: by the
// configuration, or by one of the others, which can be in the same RateLimit header. The limit keeps its ID, and so its
// buckets.
func (s *Set) makeNameUnique(l *Limit, others []*Limit) {
	if l.Config.Name != "" || l.Scope == limiter.ScopeGlobal {
		return
	}

	name := l.Name
	hasName := func(other *Limit) bool { return other.Name == name && !other.Shadow }
	for number := 2; s.names[name] || slices.ContainsFunc(others, hasName); number++ {
		name = fmt.Sprintf("%s-%d", l.Name, number)
	}
	l.rename(name)
}

// clientKeys returns the client-controlled request values that these limits use as keys.
func clientKeys(limits []*Limit) (names []reqvalue.Name) {
	for _, l := range limits {
		keys := l.keys
		if l.split != nil {
			keys = append(slices.Clone(keys), *l.split)
		}

		for _, k := range keys {
			if k.scope == limiter.ScopeHeader && !slices.Contains(names, k.Name) {
				names = append(names, k.Name)
			}
		}
	}
	return names
}

// add lists a limit in s.All, unless one with the same ID is there. Lookups by that ID find the first limit, so add
// marks it as variesByCaller if l has another capacity, or takes its number from a claim or a plan.
func (s *Set) add(l *Limit) {
	if s.byName[l.ID] == nil {
		s.byName[l.ID] = l
		s.byName[l.byIP.ID] = l
		s.byName[l.Label()] = l
		s.All = append(s.All, l)
	}

	if l.Shadow && l.plan == "" {
		s.shadows = append(s.shadows, l)
	}

	first := s.byName[l.ID]
	l.first = first
	first.maxCost = max(first.maxCost, l.cost)

	hasNumberFromPlan := l.dependsOnPlan() && l.isSharedByPlans()
	if l.hasNumberFromClaim() || hasNumberFromPlan ||
		l.Capacity != first.Capacity || l.IsUnlimited != first.IsUnlimited {
		first.variesByCaller = true
	}

	for _, own := range l.byPlan {
		if own != nil {
			s.add(own)
		}
	}
}

// find returns the limit with this name or ID, or nil. isAnonymous means that the ID is that of its byIP fallback.
func (s *Set) find(name string) (_ *Limit, isAnonymous bool) {
	l := s.byName[name]
	if quota := s.ids.byDefaultID[name]; l == nil && quota != nil {
		l = s.byName[quota.ID]
	}
	return l, l != nil && name == l.byIP.ID
}

// HasQuota reports whether any of the limits is a quota.
func (s *Set) HasQuota() bool {
	return slices.ContainsFunc(s.All, func(l *Limit) bool { return l.Kind == limiter.Quota })
}

// IDs returns the IDs of the limits whose buckets the limiter must keep.
func (s *Set) IDs() map[string]bool {
	ids := map[string]bool{failedAuthID: true}
	for _, l := range s.All {
		ids[l.ID] = true
		ids[l.byIP.ID] = true
	}
	return ids
}
