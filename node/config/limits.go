package config

import (
	"errors"
	"fmt"
	"maps"
	"reflect"
	"slices"
	"strings"

	"github.com/go-api-gateway-pro/gateway/internal/check"
	"github.com/go-api-gateway-pro/gateway/limiter"
)

// LimitClaims returns the names of the claims that limits and other request values use, and the one that
// selects a plan.
func (c *Config) LimitClaims() []string {
	names := c.valueClaims()
	if len(c.Plans) > 0 {
		names = append(names, PlanClaim)
	}
	for _, l := range c.allLimits() {
		for _, key := range append(slices.Clone(l.config.KeyBy), l.config.NumberFrom) {
			if name, isClaim := strings.CutPrefix(key, limiter.ScopeClaim+":"); isClaim && !slices.Contains(names, name) {
				names = append(names, name)
			}
		}
	}
	return names
}

// validatePlans checks the limits of all plans.
func (c *Config) validatePlans() error {
	var errs []error
	if _, ok := c.Plans[DefaultPlan]; !ok && len(c.Plans) > 0 {
		errs = append(errs, check.Errorf("plans."+DefaultPlan, "must be set for users without a plan; off allows everything"))
	}
	for name, limits := range c.Plans {
		errs = append(errs, check.Section("plans", limits.validate(name)))
	}
	return errors.Join(errs...)
}

// validate checks the limits at a path.
func (limits RateLimits) validate(path string) error {
	var errs []error
	if n := len(limits); n > MaxLimits {
		errs = append(errs, check.Errorf(path, "must have at most %d elements, got %d", MaxLimits, n))
	}
	seen := map[string]bool{}
	for i := range limits {
		l, itemPath := &limits[i], check.Element(path, i, len(limits))
		errs = append(errs, check.Section(itemPath, l.Validate()))
		if seen[l.idSuffix()] {
			errs = append(errs, check.Errorf(itemPath+".key_by", "must differ from the other limits here, or its per or name must, got %q again",
				l.KeyBy.String()))
		}
		seen[l.idSuffix()] = true
	}
	return errors.Join(errs...)
}

// limitAt is a limit and its path in the file.
type limitAt struct {
	path   string
	config *RateLimit
}

// allLimits returns every limit.
func (c *Config) allLimits() []limitAt {
	var all []limitAt
	add := func(path string, limits RateLimits) {
		for i := range limits {
			all = append(all, limitAt{check.Element(path, i, len(limits)), &limits[i]})
		}
	}
	add("global_rate_limit", c.GlobalRateLimit)
	for _, name := range slices.Sorted(maps.Keys(c.Plans)) {
		add("plans."+name, c.Plans[name])
	}
	for i := range c.Routes {
		add(fmt.Sprintf("routes[%d].rate_limit", i), c.Routes[i].RateLimits)
	}
	return all
}

// validateNames rejects limits with the same name and different values. They share their buckets, so only
// cost and except may differ.
func (c *Config) validateNames() error {
	var errs []error
	type values struct {
		limiter.Limit
		keyBy      string
		numberFrom string
		blockS     int
	}
	first := map[string]values{}
	for _, l := range c.allLimits() {
		name := l.config.Name
		limit := values{l.config.Limit(""), l.config.KeyBy.String(), l.config.NumberFrom, l.config.BlockS}
		if known, ok := first[name]; name != "" && ok && !reflect.DeepEqual(known, limit) {
			errs = append(errs, check.Errorf(l.path+".name",
				"must not be shared with a limit that has different settings, got %q; only cost and except may differ", name))
			continue
		}
		first[name] = limit
	}
	return errors.Join(errs...)
}
