package config

import (
	"errors"
	"fmt"
	"maps"
	"net/http"
	"slices"
	"strings"

	"github.com/go-api-gateway-pro/gateway/internal/check"
	"github.com/go-api-gateway-pro/gateway/limiter"
)

// maxShownQuotas bounds the work that one request to a route with respond.usage causes in Redis.
const maxShownQuotas = 8

// ShowsUsage reports whether the route responds with the caller's own usage.
func (r *Route) ShowsUsage() bool { return r.Respond != nil && r.Respond.Usage != nil }

// validateUsageRoute checks route i, which has respond.usage.
func (c *Config) validateUsageRoute(i int) error {
	const path = "respond.usage"
	r := &c.Routes[i]
	names := r.Respond.Usage

	hasUser := r.AuthRequired || r.serviceNamesUser() || len(r.Middleware) > 0
	hasFixedResponse := r.Respond.Status != http.StatusOK || r.Respond.Body != "" || len(r.Respond.Headers) > 0
	hasPeers := slices.ContainsFunc(c.Cluster.Join, func(peer string) bool { return peer != "" })

	errs := []error{
		check.If(len(names) == 0 || len(names) > maxShownQuotas, path,
			"must name 1 to %d quotas, got %d", maxShownQuotas, len(names)),
		check.If(!hasUser, path,
			"needs auth_required, forward_auth with user_header, or a middleware that sets the user"),
		check.If(hasFixedResponse, path,
			"must not be used together with status, body or headers; to add headers, write response_headers"),
		check.If(hasPeers && !c.Redis.Enabled(), path,
			"needs redis.addrs or redis.url in a cluster, because each node would otherwise show only its own count"),
	}

	for j, name := range names {
		if slices.Contains(names[:j], name) {
			errs = append(errs, check.Errorf(path, "must name each quota once, got %q again", name))
		} else {
			errs = append(errs, c.validateShownQuota(i, name))
		}
	}
	return errors.Join(errs...)
}

// validateShownQuota checks one name in respond.usage of route i.
func (c *Config) validateShownQuota(i int, name string) error {
	const path = "respond.usage"

	quotas, isAmbiguous := c.limitsCalled(name)
	switch {
	case len(quotas) == 0:
		return check.Errorf(path, "must be the name of a quota, got %q; an unnamed quota under plans has the name "+
			"from RateLimit-Policy, such as user-quota-day", name)
	case isAmbiguous:
		return check.Errorf(path, "must identify one quota in each plan, got %q; give the quota a name", name)
	}

	isNoIdentity := func(key string) bool { return !limiter.IsCustomerScope(KeyBy{key}.Scope()) }
	for _, l := range quotas {
		if l.config.Quota == 0 || slices.ContainsFunc(l.config.KeyBy, isNoIdentity) {
			return check.Errorf(path,
				"must name quotas whose key_by has only user and claims, got %q, which is %s in %s",
				name, l.config.String(), l.path)
		}
	}

	if c.chargesAny(i, quotas) {
		return check.Errorf(path, "must not name a quota that the route is charged to, got %q; give the route its own "+
			"rate_limit, write plans: off, or move the quota out of global_rate_limit", name)
	}

	if quotas[0].config.KeyBy.Scope() == limiter.ScopeClaim {
		return c.validateClaimSources(i, name, quotas)
	}
	return nil
}

// validateClaimSources checks route i, which shows a quota by claim. Claims have no prefix as users do, so each issuer
// and authorization service of the route can name any customer. If the routes that charge the quota do not trust one of
// them, it must be written in the route itself. That allows a portal with its own login, but no leak through a default.
func (c *Config) validateClaimSources(i int, name string, quotas []limitAt) error {
	var issuers, services []string
	for j := range c.Routes {
		if c.chargesAny(j, quotas) {
			issuers = union(issuers, c.acceptedIssuers(j))
			services = append(services, c.Routes[j].authService())
		}
	}

	r := &c.Routes[i]
	isWritten := func(key string) bool { return c.source.IsSet(fmt.Sprintf("routes[%d].%s", i, key)) }
	otherIssuers := without(c.acceptedIssuers(i), issuers)
	hasOtherService := r.serviceNamesUser() && !slices.Contains(services, r.authService())

	const text = "must be written in this route, because it would let %s read any customer's usage of %q, " +
		"although the quota's routes do not accept that"
	return errors.Join(
		check.If(len(otherIssuers) > 0 && !isWritten("issuers"), "issuers",
			text, strings.Join(otherIssuers, ", "), name),
		check.If(hasOtherService && !isWritten("forward_auth"), "forward_auth",
			text, "the authorization service", name),
	)
}

// serviceNamesUser reports whether the route has an authorization service that can name the user.
func (r *Route) serviceNamesUser() bool {
	return r.authService() != "" && r.ForwardAuth.UserHeader != ""
}

// acceptedIssuers returns the names of the issuers whose credentials route i accepts.
func (c *Config) acceptedIssuers(i int) []string {
	r := &c.Routes[i]
	if r.Authenticates() && len(r.Issuers) == 0 {
		return c.JWT.Names()
	}
	return r.Issuers
}

// limitsCalled returns the limits with a name or, if there are none, the unnamed limits under plans that have it as
// their default name. isAmbiguous means that one plan has several of these.
func (c *Config) limitsCalled(name string) (found []limitAt, isAmbiguous bool) {
	if c.LimitNames()[name] {
		return slices.DeleteFunc(c.allLimits(), func(l limitAt) bool { return l.config.Name != name }), false
	}

	isOther := func(l limitAt) bool { return l.config.Name != "" || l.config.defaultName() != name }
	for _, plan := range slices.Sorted(maps.Keys(c.Plans)) {
		inPlan := slices.DeleteFunc(c.Plans[plan].at("plans."+plan), isOther)
		found = append(found, inPlan...)
		isAmbiguous = isAmbiguous || len(inPlan) > 1
	}
	return found, isAmbiguous
}

// chargesAny reports whether one of the limits counts the requests of any caller on route i.
func (c *Config) chargesAny(i int, limits []limitAt) bool {
	// The lists by caller lack unlimited quotas, which still count.
	applied := append(slices.Concat(c.limitsByCaller(i)...), c.commonLimits(i)...)
	return slices.ContainsFunc(applied, func(l limitAt) bool { return slices.Contains(limits, l) })
}

// usageWarnings warns of routes with respond.usage on which a caller can cause any number of calls to Redis, or uses up
// a quota of the plan.
func (c *Config) usageWarnings() (warnings []string) {
	isRate := func(l limitAt) bool { return isAllowance(*l.config) && l.config.Quota == 0 && l.config.CostFrom == "" }
	lacksRate := func(limits []limitAt) bool { return !slices.ContainsFunc(limits, isRate) }

	for i := range c.Routes {
		if !c.Routes[i].ShowsUsage() {
			continue
		}

		if c.Routes[i].Plans && c.hasQuotaInPlans() {
			warnings = append(warnings, fmt.Sprintf("routes[%d] has respond.usage, but is charged to the quotas under "+
				"plans, so checking the usage is not free. Add plans: off.", i))
		}
		if slices.ContainsFunc(c.limitsByCaller(i), lacksRate) {
			warnings = append(warnings, fmt.Sprintf(
				"routes[%d] has respond.usage, which calls Redis for each request, "+
					"but no rate for each caller. Add rate_limit: {key_by: user, rps: 2, burst: 10}.", i))
		}
	}
	return warnings
}

func (c *Config) hasQuotaInPlans() bool {
	for _, limits := range c.Plans {
		if slices.ContainsFunc(limits, func(l RateLimit) bool { return l.Quota != 0 }) {
			return true
		}
	}
	return false
}
