package config

import (
	"fmt"
	"slices"
	"strings"

	"github.com/go-api-gateway-pro/gateway/limiter"
)

// quotaNotes points out quotas that some caller reaches without a rate. A request that cannot be sent is
// charged to the quota and then refunded, so the quota alone never stops a flood of such requests, and each of them can
// call Redis twice. There is at most one note, because hundreds of routes may have the same mistake.
func (c *Config) quotaNotes() []string {
	var note string
	paths := map[string]bool{}
	for i := range c.Routes {
		for _, limits := range c.limitsByCaller(i) {
			if slices.ContainsFunc(limits, boundsRefunds) {
				continue
			}

			for _, l := range limits {
				// A quota that rejects nothing calls Redis for each request too, unless it uses write-behind.
				usesWriteBehind := l.config.Strict != nil && !*l.config.Strict
				if l.config.Quota == 0 || (!l.config.canReject() && usesWriteBehind) {
					continue
				}

				path := c.pathAsWritten(l)
				paths[path] = true
				if note == "" {
					note = describeMissingRate(path, l.config, i)
				}
			}
		}
	}

	if len(paths) == 0 {
		return nil
	}
	if len(paths) > 1 {
		note += fmt.Sprintf(" In all, %d quotas lack a rate.", len(paths))
	}
	return []string{note}
}

// boundsRefunds reports whether a limit is an enforced rate that stays charged if the request is not sent. A rate with
// cost_from does not, and that includes the limits for failed logins.
func boundsRefunds(l limitAt) bool {
	isRate := l.config.Quota == 0 && l.config.Concurrency == 0
	return isRate && !l.config.Shadow && l.config.CostFrom == "" && !l.config.IsConditional()
}

// pathAsWritten returns the path of a limit, or its path under defaults if a route has inherited it.
func (c *Config) pathAsWritten(l limitAt) string {
	if !strings.HasPrefix(l.path, "routes[") || c.source.IsSet(l.path) {
		return l.path
	}

	_, pathInRoute, _ := strings.Cut(l.path, ".")
	return "defaults." + pathInRoute
}

// describeMissingRate returns the note for the quota at path, which lacks a rate on the route with that index.
func describeMissingRate(path string, quota *RateLimit, route int) string {
	keyBy := limiter.ScopeIP
	if limiter.IsCustomerScope(quota.KeyBy.Scope()) {
		keyBy = limiter.ScopeUser
	}

	return fmt.Sprintf("%s is a quota without a rate for some or all callers of routes[%d]. Requests that cannot be "+
		"sent are refunded, so a flood of them can keep Redis busy. Beside it, add a limit such as "+
		"{key_by: %s, rps: 10}. See docs/operate/redis.md#sizing.", path, route, keyBy)
}
