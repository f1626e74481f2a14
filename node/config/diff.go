package config

import (
	"cmp"
	"fmt"
	"maps"
	"reflect"
	"slices"
	"strings"

	"github.com/go-api-gateway-pro/gateway/internal/strictyaml"
)

// Difference is what changes between two configurations. It contains no secrets.
type Difference struct {
	Changes      []strictyaml.Change `json:"changes"`
	OpensAccess  []string            `json:"opens_access"`  // a sentence for each change that can admit more requests
	NeedsRestart []string            `json:"needs_restart"` // see [RestartRequired]
	NotCompared  []string            `json:"not_compared"`  // numbers and booleans whose variables are not set

	// AffectsCustomers has a sentence for each change that takes callers off their plan, or disturbs a quota's count.
	AffectsCustomers []string `json:"affects_customers"`
}

// Diff returns what changes if next replaces c. Routes are compared after inheritance. What happens to the counts of
// quotas depends on their compiled IDs, so the function Diff of package routes adds that.
func (c *Config) Diff(next *Config) Difference {
	guessed := append([]string{}, slices.Concat(c.source.Guessed, next.source.Guessed)...)
	slices.Sort(guessed)

	d := Difference{
		Changes:      c.changes(next),
		OpensAccess:  c.openedRoutes(next),
		NeedsRestart: RestartRequired(c, next),
		NotCompared:  slices.Compact(guessed),

		AffectsCustomers: c.effectsOnCustomers(next),
	}

	// A section that is added or removed as a whole is reported once, and the keys inside it are skipped.
	section := ""
	for _, change := range d.Changes {
		if strings.HasPrefix(change.Key, section+".") || strings.HasPrefix(change.Key, section+"[") {
			continue
		}

		isAdded := change.New == "{}"
		isRemoved := change.Old == "{}"
		if isAdded || isRemoved {
			section = change.Key
		}

		// In a claim or a JSON field, false and off are values like any other.
		isValue := change.Of.Parent == "claims" || change.Of.Parent == "if_json"
		isTurnedOff := (change.New == "false" || change.New == "off") && !isValue

		switch {
		case isRemoved && change.Of.Is("limit"):
			d.OpensAccess = append(d.OpensAccess, change.Key+" is removed")
		case isRemoved || isTurnedOff || !change.Of.Is("grant"):
			// The change grants nothing.
		case isAdded:
			d.OpensAccess = append(d.OpensAccess, change.Key+" is added")
		default:
			d.OpensAccess = append(d.OpensAccess, change.Key+" changes")
		}
	}
	return d
}

// changes returns the values that differ in next. Entries of jwt are matched by their names, but the only entry stays
// the same issuer if it gets its first name.
func (c *Config) changes(next *Config) []strictyaml.Change {
	getsName := len(c.JWT) == 1 && len(next.JWT) == 1 && c.JWT[0].Name == "" && next.JWT[0].Name != ""
	if !getsName {
		return strictyaml.Diff(c, next, c.source, next.source)
	}

	name := next.source.AsWritten(next.JWT[0].Name)
	unnamed := *next
	unnamed.JWT = slices.Clone(next.JWT)
	unnamed.JWT[0].Name = ""
	return append(strictyaml.Diff(c, &unnamed, c.source, next.source), strictyaml.Change{Key: "jwt.name", New: name})
}

// effectsOnCustomers returns a sentence for each plan that next lacks, and for each change to where quotas are stored.
func (c *Config) effectsOnCustomers(next *Config) []string {
	// A rule can keep a former name alive.
	names := slices.Collect(maps.Keys(c.Plans))
	for _, rule := range c.PlanRules {
		names = append(names, rule.Claims[PlanClaim]...)
	}
	slices.Sort(names)

	warnings := []string{}
	for _, plan := range slices.Compact(names) {
		if !c.KnowsPlanOfKey(plan) || next.KnowsPlanOfKey(plan) {
			continue
		}

		effect := "API keys and tokens that name it get the plan of a matching rule, or else default, " +
			"whose quota they may have used up. To prevent that, map the old name in plan_rules"
		if len(next.Plans) == 0 {
			effect = "its callers have no plan, and get each limit's own number"
		}
		warnings = append(warnings, "the plan "+c.source.AsWritten(plan)+" is removed or renamed: "+effect)
	}

	isQuota := func(l limitAt) bool { return l.config.Quota != 0 }
	if !c.Redis.Enabled() || !slices.ContainsFunc(c.allLimits(), isQuota) {
		return warnings
	}

	location := func(c *Config) []any { return []any{c.Redis.URL, c.Redis.Addrs, c.Redis.MasterName, c.Redis.DB} }
	if !reflect.DeepEqual(location(c), location(next)) {
		warnings = append(warnings,
			"the address or database of Redis may change: unless it has the same data, all quotas start at 0")
	}
	if c.RedisKeyPrefix() != next.RedisKeyPrefix() {
		warnings = append(warnings, "redis.key_prefix (by default cluster.label) changes: all quotas start at 0, "+
			"and stored API keys, revocations and blocks are lost unless you restart one node at a time")
	}
	return warnings
}

// openedRoutes returns a sentence for each kind of request that loses an access rule if next replaces c. It does not
// compare the routes one by one, but runs sample requests through the old and the new router. So it also notices when a
// protected route is removed or hidden, and its requests go to a public route instead.
func (c *Config) openedRoutes(next *Config) []string {
	both := &Config{Routes: slices.Concat(c.Routes, next.Routes)}
	warnings := []string{}
	compared := map[routePair]bool{}

	for request := range both.sampleRequests() {
		i, _ := c.router.Match(request.method, request.host, request.path) // -1 if the request is new
		j, err := next.router.Match(request.method, request.host, request.path)
		if err != nil || compared[routePair{i, j}] {
			continue
		}
		compared[routePair{i, j}] = true

		asWritten := func(text string) string { return c.source.AsWritten(next.source.AsWritten(text)) }
		target := request.method + " " + asWritten(request.host) + asWritten(request.pattern)
		newRoutes := next.variantsOf(j)

		if i < 0 {
			if !next.restrictsCallers(newRoutes[""]) {
				warnings = append(warnings, target+" is new and has no access rules")
			}
			continue
		}

		// Compare the variants too. Where one side lacks a variant, its base route gets those requests.
		oldRoutes := c.variantsOf(i)
		all := maps.Clone(oldRoutes)
		maps.Copy(all, newRoutes)
		for _, conditions := range slices.Sorted(maps.Keys(all)) {
			before := cmp.Or(oldRoutes[conditions], oldRoutes[""])
			after := cmp.Or(newRoutes[conditions], newRoutes[""])
			if after.rejectsAll() {
				continue
			}

			rules := next.accessRules(after)
			name, _ := after.Identity(next.source)
			for _, key := range missingKeys(c.accessRules(before), rules) {
				if key == requireJSON && demandsAllJSON(after.Require, before.Require) {
					continue // it has only become stricter
				}

				verb := "loses"
				if rules[key] != nil {
					verb = "gets a different"
				}
				warnings = append(warnings, fmt.Sprintf("%s%s %s %s (route %s)", target, conditions, verb, key, name))
			}
			if before.RefusesOtherBodies() && !after.RefusesOtherBodies() {
				warnings = append(warnings, fmt.Sprintf(
					"%s%s no longer refuses bodies that meet no if_json (route %s)", target, conditions, name))
			}
			if before.Plans && !after.Plans {
				warnings = append(warnings, fmt.Sprintf("%s%s loses plans (route %s)", target, conditions, name))
			}
		}
	}
	return warnings
}
