package config

import (
	"errors"
	"fmt"

	"github.com/go-api-gateway-pro/gateway/internal/check"
)

// checkLostDefaults returns an error for each default that variant i has lost without writing its key. defaults are the
// rules that the variant had before it inherited from base route b.
//
// A base route can opt out of a default, for example to make a website public, and its variants inherit that. But the
// decision was about the base's upstream, and must not open another one unnoticed.
func (c *Config) checkLostDefaults(i, b int, defaults Access) error {
	r := &c.Routes[i]
	base := &c.Routes[b]

	baseHasNone := len(base.upstreamURLs()) == 0 // it responds or redirects itself
	hasOtherUpstream := len(r.otherUpstreams(base)) > 0 || (baseHasNone && len(r.upstreamURLs()) > 0)
	if !hasOtherUpstream {
		return nil
	}

	var errs []error
	lostIf := func(key, origin string, isLost bool) {
		if isLost && !c.source.IsSet(fmt.Sprintf("routes[%d].%s", i, key)) {
			errs = append(errs, check.Errorf(key, "must be written, because the variant has another upstream than "+
				"routes[%d], and would lose %s as that route does; write it with either value", b, origin))
		}
	}

	lostIf("auth_required", "defaults.auth_required", defaults.AuthRequired && !r.AuthRequired)
	lostIf("allow", "defaults.allow", len(defaults.Allow) > 0 && !isWithin(r.Allow, defaults.Allow))
	lostIf("middleware", "defaults.middleware", len(without(defaults.Middleware, r.Middleware)) > 0)
	lostIf("forward_auth", "the top-level forward_auth", c.ForwardAuth != nil && r.authService() != c.ForwardAuth.URL)

	// These two have no meaning without authentication. A route always has defaults.deny, so that cannot be lost.
	if r.Authenticates() {
		acceptsOthers := len(r.Issuers) == 0 || len(without(r.Issuers, defaults.Issuers)) > 0
		lostIf("issuers", "defaults.issuers", len(defaults.Issuers) > 0 && acceptsOthers)
	}
	if r.AuthRequired {
		lostIf("require", "defaults.require", !demandsAll(r.Require, defaults.Require))
	}

	// A variant gets these keys only through its base.
	hasDefaultPlans := !c.source.IsSet("defaults.plans") || c.Defaults.Plans
	hasDefaultLimits := c.Defaults != nil && len(c.Defaults.RateLimits) > 0
	hasDefaultHeaders := c.source.IsSet("defaults.request_headers") && !c.source.IsOff("defaults.request_headers")
	baseDropsHeaders := c.source.IsOff(fmt.Sprintf("routes[%d].request_headers", b))

	lostIf("plans", "the limits of the plans", len(c.Plans) > 0 && hasDefaultPlans && !r.Plans)
	lostIf("rate_limit", "defaults.rate_limit", hasDefaultLimits && len(base.RateLimits) == 0)
	lostIf("request_headers", "defaults.request_headers", hasDefaultHeaders && baseDropsHeaders)

	return errors.Join(errs...)
}
