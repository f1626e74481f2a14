package config

import (
	"cmp"
	"errors"
	"fmt"
	"maps"
	"reflect"
	"slices"
	"strings"

	"github.com/go-api-gateway-pro/gateway/internal/check"
	"github.com/go-api-gateway-pro/gateway/limiter"
)

// LimitClaims returns the names of the claims that must be available for each request: those that rate limits read, the
// one that selects a plan, and those that routes use as request values, such as {claim:tenant}.
func (c *Config) LimitClaims() []string {
	names := c.valueClaims()
	if len(c.Plans) > 0 {
		names = append(names, PlanClaim)
	}

	for _, l := range c.allLimits() {
		for _, key := range append(slices.Clone(l.config.requestValues()), l.config.NumberFrom) {
			name, isClaim := strings.CutPrefix(key, limiter.ScopeClaim+":")
			if isClaim && !slices.Contains(names, name) {
				names = append(names, name)
			}
		}
	}
	return names
}

// LimitNames returns the set of the names that the configuration gives to limits.
func (c *Config) LimitNames() map[string]bool {
	names := map[string]bool{}
	for _, l := range c.allLimits() {
		if l.config.Name != "" {
			names[l.config.Name] = true
		}
	}
	return names
}

// CheckClaims returns an error for a claim value that rate limits cannot use: an unknown plan, or a number_from claim
// that is no number. A user with such a claim would silently get another plan, or no requests at all. The error is a
// [check.FieldError].
func (c *Config) CheckClaims(claims map[string]string) error {
	if err := c.checkNumberClaims(claims); err != nil {
		return err
	}

	if claims[PlanClaim] == "" || len(c.Plans) == 0 {
		return nil
	}

	return check.OneOf("claims."+PlanClaim, claims[PlanClaim], slices.Sorted(maps.Keys(c.Plans))...)
}

// validate checks a list of limits. path is the list's path in the file, for errors.
func (limits RateLimits) validate(path string) error {
	var errs []error
	if n := len(limits); n > MaxLimits {
		errs = append(errs, check.Errorf(path, "must have at most %d elements, got %d", MaxLimits, n))
	}

	byID := map[string][]limitAt{}
	for i := range limits {
		l := &limits[i]
		itemPath := check.Element(path, i, len(limits))
		errs = append(errs, check.Section(itemPath, l.Validate()))

		id := l.idSuffix()
		for _, earlier := range byID[id] {
			if err := l.validateRepeated(earlier); err != nil {
				errs = append(errs, check.Section(itemPath, err))
				break
			}
		}
		byID[id] = append(byID[id], limitAt{path: itemPath, config: l})
	}
	return errors.Join(errs...)
}

// limitAt is a limit and its path in the file.
type limitAt struct {
	path   string
	config *RateLimit
}

// at pairs each limit with its path in the file. path is the path of the list, such as "global_rate_limit".
func (limits RateLimits) at(path string) (located []limitAt) {
	for i := range limits {
		located = append(located, limitAt{path: check.Element(path, i, len(limits)), config: &limits[i]})
	}
	return located
}

// routeLimits returns the limits that are written in a route.
func (c *Config) routeLimits(i int) []limitAt {
	return c.Routes[i].RateLimits.at(fmt.Sprintf("routes[%d].rate_limit", i))
}

// allLimits returns every limit.
func (c *Config) allLimits() []limitAt {
	all := c.GlobalRateLimit.at("global_rate_limit")
	for _, name := range slices.Sorted(maps.Keys(c.Plans)) {
		all = append(all, c.Plans[name].at("plans."+name)...)
	}
	for i := range c.Routes {
		all = append(all, c.routeLimits(i)...)
	}
	return all
}

// commonLimits returns the limits that apply on route i, except the limits under plans.
func (c *Config) commonLimits(i int) []limitAt {
	limits := slices.Concat(c.GlobalRateLimit.at("global_rate_limit"), c.routeLimits(i))
	if base := c.BaseOf(i); base >= 0 && c.Routes[i].IsVariant() {
		limits = append(limits, c.routeLimits(base)...)
	}
	return limits
}

// limitsByCaller returns the limits that apply on route i, for each kind of caller: one list for each plan, and one for
// callers without a plan if there can be any.
func (c *Config) limitsByCaller(i int) (lists [][]limitAt) {
	route := &c.Routes[i]
	common := c.commonLimits(i)

	if len(c.Plans) == 0 || !route.AuthRequired {
		lists = append(lists, common)
	}
	if !c.CanHavePlan(route) {
		return lists
	}

	for _, plan := range slices.Sorted(maps.Keys(c.Plans)) {
		isUnlimited := func(l limitAt) bool { return l.config.IsUnlimitedFor(plan) }
		limits := slices.DeleteFunc(slices.Clone(common), isUnlimited)
		if route.Plans {
			limits = append(limits, c.Plans[plan].at("plans."+plan)...)
		}
		lists = append(lists, limits)
	}
	return lists
}

// budgetWarnings warns of limits with cost_from on routes that have no concurrency limit. The real cost of a request is
// only charged when it finishes, so many parallel requests can be admitted and together spend far more than the limit.
func (c *Config) budgetWarnings() (warnings []string) {
	limitsConcurrency := func(l limitAt) bool {
		return l.config.Concurrency > 0 && !l.config.Shadow && !l.config.IsConditional()
	}
	warned := map[string]bool{}
	for i := range c.Routes {
		if len(c.Routes[i].upstreamURLs()) == 0 {
			continue
		}

		for _, limits := range c.limitsByCaller(i) {
			if slices.ContainsFunc(limits, limitsConcurrency) {
				continue
			}

			for _, l := range limits {
				isBudget := l.config.CostFrom != "" && l.config.FailureCodes() == nil && l.config.canReject()
				if !isBudget || warned[l.path] {
					continue
				}

				warned[l.path] = true
				warnings = append(warnings, fmt.Sprintf(
					"%s: parallel requests can spend many times this limit, because cost_from: %s is known only "+
						"when they end. Add a limit with the same key_by and, for example, concurrency: 4.",
					l.path, l.config.CostFrom))
			}
		}
	}
	return warnings
}

// validateLimitNames rejects limits with the same name and different values. They share their buckets, so only
// cost, except, if_json and split_by may differ.
func (c *Config) validateLimitNames() error {
	// settings is what must be equal in limits with the same name.
	type settings struct {
		limiter.Limit
		keyBy      string
		byPlan     string
		numberFrom string
		blockS     int
	}

	var errs []error
	first := map[string]settings{}
	for _, l := range c.allLimits() {
		name := l.config.Name
		limit := settings{
			Limit:      l.config.Limit(""),
			keyBy:      l.config.KeyBy.String(),
			byPlan:     l.config.DescribeByPlan(),
			numberFrom: l.config.NumberFrom,
			blockS:     l.config.BlockS,
		}

		if known, ok := first[name]; name != "" && ok && !reflect.DeepEqual(known, limit) {
			errs = append(errs, check.Errorf(l.path+".name",
				"must not be shared with a limit that has different settings, got %q; "+
					"only cost, except, if_json and split_by may differ", name))
			continue
		}
		first[name] = limit
	}
	return errors.Join(errs...)
}

// validatePlanQuotas rejects unnamed quotas that several plans share, but that would not add up to one bill.
func (c *Config) validatePlanQuotas() error {
	var errs []error
	firstByID := map[string]limitAt{}
	for _, plan := range slices.Sorted(maps.Keys(c.Plans)) {
		for _, l := range c.Plans[plan].at("plans." + plan) {
			if l.config.Quota == 0 || l.config.Name != "" {
				continue
			}

			// The same keys in another order would make other buckets, so an upgrade would start the count again.
			sorted := *l.config
			sorted.KeyBy = slices.Sorted(slices.Values(sorted.KeyBy))
			id := sorted.Limit(sorted.OwnerInPlan(plan)).ID

			first, isShared := firstByID[id]
			if !isShared {
				firstByID[id] = l
				continue
			}

			mustEqual := func(key, got, want string) error {
				return check.If(got != want, l.path+"."+key, "must be %s as in %s, because plans share a customer's "+
					"quota, got %s; to count separately, give each quota its own name", want, first.path, got)
			}
			errs = append(errs,
				mustEqual("key_by", strings.Join(l.config.KeyBy, ", "), strings.Join(first.config.KeyBy, ", ")),
				mustEqual("cost_from", cmp.Or(l.config.CostFrom, "none"), cmp.Or(first.config.CostFrom, "none")),
				mustEqual("time_zone", cmp.Or(l.config.TimeZone, "UTC"), cmp.Or(first.config.TimeZone, "UTC")),
				mustEqual("history_days", l.config.describeHistoryDays(), first.config.describeHistoryDays()),
			)
		}
	}
	return errors.Join(errs...)
}
