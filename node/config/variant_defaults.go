package config

import (
	"errors"
	"fmt"
	"reflect"
	"slices"
)

// checkLostDefaults returns an error for each default that variant i has lost without writing its key. defaults are the
// rules that the variant had before it inherited from base route b.
//
// A base route can opt out of a default, for example to make a website public, and its variants inherit that. But the
// decision was about the base's upstream, and must not open another one unnoticed.
func (c *Config) checkLostDefaults(i, b int, defaults Access) error {
	r := &c.Routes[i]
	base := &c.Routes[b]
	if !r.leadsElsewhereThan(base) {
		return nil
	}

	var errs []error
	lostIf := func(key, origin string, isLost bool) {
		if isLost && !c.source.IsSet(fmt.Sprintf("routes[%d].%s", i, key)) {
			errs = append(errs, fmt.Errorf("must write %s, because it has another upstream than routes[%d], and would "+
				"lose %s like that route; repeat the default to keep it (with a path of its own if routes[%[2]d] "+
				"forbids that), or the value of routes[%[2]d] to do without", key, b, origin))
		}
	}

	// A route always has defaults.deny, so that cannot be lost.
	lostIf("auth_required", "defaults.auth_required", defaults.AuthRequired && !r.AuthRequired)
	lostIf("auth_optional", "defaults.auth_optional", defaults.AuthOptional && !r.Authenticates())
	lostIf("allow", "defaults.allow", len(defaults.Allow) > 0 && !isWithin(r.Allow, defaults.Allow))
	lostIf("middleware", "defaults.middleware", len(without(defaults.Middleware, r.Middleware)) > 0)
	lostIf("forward_auth", "the top-level forward_auth",
		c.ForwardAuth != nil && !reflect.DeepEqual(r.ForwardAuth, c.ForwardAuth))

	hasOtherSettings := func(middleware string) bool {
		settings, hasDefault := defaults.MiddlewareSettings[middleware]
		own, hasOwn := r.MiddlewareSettings[middleware]
		return hasDefault && (!hasOwn || own.Canonical() != settings.Canonical())
	}
	lostIf("middleware_settings", "defaults.middleware_settings", slices.ContainsFunc(r.Middleware, hasOtherSettings))

	// These two have no meaning without authentication.
	if r.Authenticates() {
		acceptsOthers := len(r.Issuers) == 0 || len(without(r.Issuers, defaults.Issuers)) > 0
		lostIf("issuers", "defaults.issuers", len(defaults.Issuers) > 0 && acceptsOthers)
	}
	if r.AuthRequired {
		lostIf("require", "defaults.require", !demandsAll(r.Require, defaults.Require))
	}
	lostIf("require", "defaults."+requireJSON, !demandsAllJSON(r.Require, defaults.Require))

	// A variant gets these keys only through its base.
	hasDefaultPlans := !c.source.IsSet("defaults.plans") || c.Defaults.Plans
	hasDefaultHeaders := c.source.IsSet("defaults.request_headers") && !c.source.IsOff("defaults.request_headers")
	baseDropsHeaders := c.source.IsOff(fmt.Sprintf("routes[%d].request_headers", b))

	lostIf("plans", "the limits of the plans", len(c.Plans) > 0 && hasDefaultPlans && !r.Plans)
	lostIf("rate_limit", "defaults.rate_limit",
		c.Defaults != nil && !canStandIn(base.RateLimits, c.Defaults.RateLimits))
	lostIf("request_headers", "defaults.request_headers", hasDefaultHeaders && baseDropsHeaders)

	return errors.Join(errs...)
}

// leadsElsewhereThan reports whether a variant forwards to a server or a virtual host that its base route does not.
func (r *Route) leadsElsewhereThan(base *Route) bool {
	if len(r.upstreamURLs()) == 0 {
		return false
	}

	hasOtherServer := len(base.upstreamURLs()) == 0 || len(r.otherUpstreams(base)) > 0
	hasOtherHost := r.UpstreamHost != base.UpstreamHost || r.PreserveHost != base.PreserveHost
	return hasOtherServer || hasOtherHost
}

// canStandIn reports whether a route's own limits do the job of the default ones, with whatever numbers: they reject
// requests if the defaults do, and count usage for a bill if the defaults do.
func canStandIn(own, defaults RateLimits) bool {
	rejects := func(l RateLimit) bool { return l.canReject() && !l.IsConditional() }
	isQuota := func(l RateLimit) bool { return l.Quota != 0 && !l.IsConditional() }

	keeps := func(job func(RateLimit) bool) bool {
		return slices.ContainsFunc(own, job) || !slices.ContainsFunc(defaults, job)
	}
	return keeps(rejects) && keeps(isQuota)
}
