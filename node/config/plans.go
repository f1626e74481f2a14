package config

import (
	"errors"
	"fmt"
	"maps"
	"net/netip"
	"slices"
	"strconv"
	"strings"

	"github.com/go-api-gateway-pro/gateway/auth"
	"github.com/go-api-gateway-pro/gateway/auth/apikeys"
	"github.com/go-api-gateway-pro/gateway/auth/clientip"
	"github.com/go-api-gateway-pro/gateway/internal/check"
	"github.com/go-api-gateway-pro/gateway/limiter"
)

// PlanClaim is the claim that selects a plan.
const PlanClaim = apikeys.PlanClaim

// DefaultPlan is the plan of users for whom neither their claim nor a [PlanRule] selects one.
const DefaultPlan = "default"

// PlanRule gives a plan to the callers who meet all of its conditions. There is no condition on headers, because
// clients choose their headers, and so would choose their plan.
type PlanRule struct {
	Plan string `yaml:"plan" is:"grant"`
	// Claims maps claims to accepted values, as in [auth.Requirement].
	Claims map[string][]string `yaml:"claims" is:"single commas grant"`
	// Issuers names the accepted entries of jwt, and can include api_keys. If it is empty, all are accepted.
	Issuers []string `yaml:"issuers" is:"restriction grant"`
	// Addresses lists the CIDRs of the accepted clients. If it is empty, all are accepted.
	Addresses []string `yaml:"addresses" is:"restriction grant"`
}

// NeedsUser reports whether only authenticated callers can match the rule.
func (r PlanRule) NeedsUser() bool { return len(r.Claims) > 0 || len(r.Issuers) > 0 }

// Requirement returns the rule's conditions on the user.
func (r PlanRule) Requirement() auth.Requirement {
	return auth.Requirement{Claims: r.Claims, Issuers: r.Issuers}
}

// IsUnlimitedFor reports whether ByPlan says unlimited for a plan. A quota still counts the requests of that plan;
// other limits ignore them.
func (l *RateLimit) IsUnlimitedFor(plan string) bool { return l.ByPlan[plan] == check.Unlimited(plan) }

// IsZeroFor reports whether ByPlan says 0 for a plan, so that the limit admits none of its requests.
func (l *RateLimit) IsZeroFor(plan string) bool {
	number, isListed := l.ByPlan[plan]
	return isListed && number == 0
}

// IsStrictFor reports whether the limit asks Redis for every request of a plan in ByPlan.
func (l *RateLimit) IsStrictFor(plan string) bool {
	if l.IsZeroFor(plan) || (l.IsUnlimitedFor(plan) && l.Quota == 0) {
		return false
	}

	limit := l.ForPlan(plan).Limit("")
	return limit.IsStrict()
}

// ForPlan returns the limit as it applies to the callers of a plan. ByPlan must have a number for that plan.
//
// If that is 0, the result keeps the limit's own number, because no bucket has the size 0. An override can still give
// such a caller a number. So ask [RateLimit.IsZeroFor] first.
func (l *RateLimit) ForPlan(plan string) *RateLimit {
	number := l.ByPlan[plan]

	own := *l
	own.ByPlan = nil
	own.NumberFrom = "" // a caller with that claim does not get the number of the plan

	switch {
	case number == 0:
		own.AllowsNothing = true
		return &own
	case l.Quota != 0:
		own.Quota = number
		if l.IsUnlimitedFor(plan) {
			own.Quota = check.Unlimited("quota")
		}
	case l.Concurrency != 0:
		own.Concurrency = number
	case l.Rate != 0:
		own.Rate = number
	default:
		own.RPS = number
	}

	if l.Burst != 0 {
		limit := l.Limit("")
		own.Burst = limit.WithNumber(number).Capacity
	}
	return &own
}

// DescribeByPlan returns the numbers of the plans, as in "office unlimited, pro 2000", or "" if there are none.
func (l *RateLimit) DescribeByPlan() string {
	var entries []string
	for _, plan := range slices.Sorted(maps.Keys(l.ByPlan)) {
		number := strconv.Itoa(l.ByPlan[plan])
		if l.IsUnlimitedFor(plan) {
			number = "unlimited"
		}
		entries = append(entries, plan+" "+number)
	}
	return strings.Join(entries, ", ")
}

// validateByPlan checks by_plan in a limit whose other keys are valid.
func (l *RateLimit) validateByPlan() error {
	switch {
	case len(l.ByPlan) == 0:
		return nil
	case l.KeyBy.Scope() == limiter.ScopeGlobal:
		return check.Errorf("by_plan", "must not be used with key_by: global, because all callers share that bucket; "+
			"write key_by: user, or put a limit with key_by: global under the plan in plans")
	case l.FailureCodes() != nil:
		return check.Errorf("by_plan", "must not be used with cost_from: %s, because a caller who fails to log in has "+
			"no plan yet; to exempt addresses, write except", l.CostFrom)
	}

	var errs []error
	limit := l.Limit("")
	for _, plan := range slices.Sorted(maps.Keys(l.ByPlan)) {
		path := "by_plan." + plan
		number := l.ByPlan[plan]
		if l.IsZeroFor(plan) || l.IsUnlimitedFor(plan) {
			continue
		}

		if number < 0 || number > limit.MaxNumber() {
			errs = append(errs,
				check.Errorf(path, "must be between 0 and %d, or unlimited, got %d", limit.MaxNumber(), number))
			continue
		}

		capacity := l.ForPlan(plan).Limit("").Capacity
		errs = append(errs, check.If(capacity < l.Tokens(), path,
			"must allow one request with the cost %d, got %d, which allows %d at once; "+
				"to keep callers out, write 0", l.Tokens(), number, capacity))
	}
	return errors.Join(errs...)
}

// validatePlans checks the plans, their rules, and the plans that limits and routes refer to.
func (c *Config) validatePlans() error {
	var errs []error
	if _, ok := c.Plans[DefaultPlan]; !ok && len(c.Plans) > 0 {
		errs = append(errs,
			check.Errorf("plans."+DefaultPlan,
				"must be set for users without a plan; for no limits, write default: []"))
	}

	for name, limits := range c.Plans {
		errs = append(errs, check.Section("plans", limits.validate(name)))
		for _, l := range limits.at("plans." + name) {
			errs = append(errs, check.If(len(l.config.ByPlan) > 0, l.path+".by_plan",
				"must not be used in a plan; write the limit in each plan, or move it to a route"))
		}
	}

	for i, rule := range c.PlanRules {
		errs = append(errs, check.Section(fmt.Sprintf("plan_rules[%d]", i), c.validatePlanRule(rule)))
	}

	for _, l := range c.allLimits() {
		for _, plan := range slices.Sorted(maps.Keys(l.config.ByPlan)) {
			errs = append(errs, c.checkPlanIsDeclared(l.path+".by_plan."+plan, plan))
		}
	}

	for i := range c.Routes {
		key := fmt.Sprintf("routes[%d].plans", i)
		isIgnored := !c.source.IsSet("plans") && (c.source.IsSet(key) || !c.Routes[i].Plans)
		errs = append(errs,
			check.If(isIgnored, key, "has no effect without plans at the top level; write that, or delete this key"))
	}
	return errors.Join(errs...)
}

// validatePlanRule returns all errors of a rule.
func (c *Config) validatePlanRule(rule PlanRule) error {
	_, addressesErr := clientip.ParseNetworks("addresses", rule.Addresses)
	errs := []error{c.checkPlanIsDeclared("plan", rule.Plan), addressesErr}

	if !rule.NeedsUser() && len(rule.Addresses) == 0 {
		errs = append(errs, errors.New("must have claims, issuers or addresses, got none of them; "+
			"users who match no rule have the plan default, "+
			"and headers cannot select a plan, because clients choose them"))
	}
	if len(rule.Claims) > 0 {
		errs = append(errs, rule.Requirement().Validate())
	}

	// Any issuer can put any claim into its tokens. So, as with require, the rule must say whose claims it trusts.
	issuerNames := c.JWT.Names()
	if len(c.JWT) > 1 && len(rule.Claims) > 0 && len(rule.Issuers) == 0 {
		errs = append(errs, check.Errorf("issuers", "must name the entries of jwt whose claims can select the plan, "+
			"got none; allowed: %s", strings.Join(issuerNames, ", ")))
	}
	for i, name := range rule.Issuers {
		errs = append(errs, check.OneOf(fmt.Sprintf("issuers[%d]", i), name, issuerNames...))
	}
	return errors.Join(errs...)
}

// checkPlanIsDeclared returns an error unless plans has the plan that the key at path names.
func (c *Config) checkPlanIsDeclared(path, plan string) error {
	if _, isDeclared := c.Plans[plan]; isDeclared {
		return nil
	}

	if len(c.Plans) == 0 {
		return check.Errorf(path, "must be declared in plans, got %q; write plans: {default: [], NAME: []}", plan)
	}
	return check.Errorf(path, "must be one of the plans %s, got %q; to declare a plan, write NAME: [] under plans",
		strings.Join(slices.Sorted(maps.Keys(c.Plans)), ", "), plan)
}

// KnowsPlanOfKey reports whether this value of the claim plan selects a plan for every API key that has it: by its
// name, or through a rule that maps a former name to a plan.
func (c *Config) KnowsPlanOfKey(claim string) bool {
	mapsClaim := func(rule PlanRule) bool {
		acceptsKeys := len(rule.Issuers) == 0 || slices.Contains(rule.Issuers, auth.APIKeyIssuer)
		hasOtherConditions := len(rule.Claims) > 1 || len(rule.Addresses) > 0
		return acceptsKeys && !hasOtherConditions && slices.Contains(rule.Claims[PlanClaim], claim)
	}

	_, isDeclared := c.Plans[claim]
	return isDeclared || slices.ContainsFunc(c.PlanRules, mapsClaim)
}

// CanHavePlan reports whether a caller on the route can have a plan.
func (c *Config) CanHavePlan(r *Route) bool {
	matchesAnonymous := func(rule PlanRule) bool { return !rule.NeedsUser() }
	return r.canNameUser() || slices.ContainsFunc(c.PlanRules, matchesAnonymous)
}

// planWarnings warns of settings that do not work with plans as their author probably expects.
func (c *Config) planWarnings() (warnings []string) {
	for _, key := range c.APIKeys {
		plan := key.Claims[PlanClaim]
		if !c.KnowsPlanOfKey(plan) && plan != "" && len(c.Plans) > 0 {
			warnings = append(warnings, fmt.Sprintf("the API key %s has the plan %q, which is ignored, because it is "+
				"not in plans.", key.Name, plan))
		}

		if err := c.checkNumberClaims(key.Claims); err != nil {
			warnings = append(warnings, fmt.Sprintf("a limit admits no request of the API key %s: %v.", key.Name, err))
		}
	}

	for i := range c.Routes {
		// A variant also has the limits of its base route, and may be the one that authenticates.
		canHavePlan := func(j int) bool { return c.CanHavePlan(&c.Routes[j]) }
		hasPlans := slices.ContainsFunc(c.byScope[c.Routes[i].Scope()], canHavePlan)
		for _, l := range c.routeLimits(i) {
			if !hasPlans && c.source.IsSet(l.path+".by_plan") {
				warnings = append(warnings, l.path+".by_plan has no effect, because the route has no authentication, "+
					"so no caller has a plan. Write auth_optional: true or auth_required: true.")
			}
		}

		if path := c.limitThatMissesMiddleware(i); path != "" {
			warnings = append(warnings, fmt.Sprintf(
				"%s does not protect the middleware of routes[%d], because by_plan must wait for the user that a "+
					"middleware may set. Add a limit by ip without by_plan; its except can exempt addresses.",
				path, i))
		}
	}
	return warnings
}

// limitThatMissesMiddleware returns the path of a limit by address that would be checked before the middleware of route
// i, if it had no by_plan. It returns "" if there is none, or if another limit by address protects the middleware.
func (c *Config) limitThatMissesMiddleware(i int) (path string) {
	if len(c.Routes[i].Middleware) == 0 {
		return ""
	}

	for _, l := range c.commonLimits(i) {
		if l.config.KeyBy.String() != limiter.ScopeIP || !l.config.canReject() || l.config.IsConditional() {
			continue
		}
		if len(l.config.ByPlan) == 0 {
			return ""
		}
		path = l.path
	}
	return path
}

// planNotes points out rules that all clients would match if a load balancer's address were taken for theirs.
func (c *Config) planNotes() (notes []string) {
	if len(c.Server.TrustedProxies) > 0 {
		return nil
	}

	isPrivate := func(network netip.Prefix) bool { return network.Addr().IsPrivate() || network.Addr().IsLoopback() }
	for i, rule := range c.PlanRules {
		networks, _ := clientip.ParseNetworks("", rule.Addresses) // validatePlanRule has checked them
		if slices.ContainsFunc(networks, isPrivate) {
			notes = append(notes, fmt.Sprintf("plan_rules[%d] has private addresses. If a load balancer has "+
				"one of them, all of its clients match, unless it is in server.trusted_proxies.", i))
		}
	}
	return notes
}
