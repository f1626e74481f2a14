package config

import (
	"cmp"
	"errors"
	"fmt"
	"maps"
	"net/netip"
	"net/textproto"
	"reflect"
	"slices"
	"strings"

	"github.com/go-api-gateway-pro/gateway/auth"
	"github.com/go-api-gateway-pro/gateway/auth/clientip"
	"github.com/go-api-gateway-pro/gateway/internal/check"
	"github.com/go-api-gateway-pro/gateway/internal/httptoken"
	"github.com/go-api-gateway-pro/gateway/internal/strictyaml"
	"github.com/go-api-gateway-pro/gateway/proxy/router"
)

// IsVariant reports whether the route is a variant: a route that also matches on headers or query parameters. For the
// requests that match, it replaces its base route, which has the same paths, methods and hosts but no such conditions.
func (r *Route) IsVariant() bool { return len(r.Headers)+len(r.Query) > 0 }

// Scope returns a map key for grouping a base route with its variants. It is equal for all routes with the same paths,
// methods and hosts.
func (r *Route) Scope() string {
	sorted := func(list []string) []string { return slices.Sorted(slices.Values(list)) }
	return fmt.Sprintf("%q %q %q", sorted(r.Path), sorted(r.Methods), sorted(r.Hosts))
}

// BaseOf returns the index of the base route of variant i, or -1 if there is none. The base route is the one that the
// variant replaces for some requests.
func (c *Config) BaseOf(i int) int {
	for _, j := range c.byScope[c.Routes[i].Scope()] {
		if !c.Routes[j].IsVariant() {
			return j
		}
	}
	return -1
}

// Conditions returns the route's conditions on headers and query parameters, with canonical header names and lower-case
// values. Parameter names stay as written, because most upstreams treat them as case-sensitive.
func (r *Route) Conditions() (all router.Conditions) {
	for _, name := range slices.Sorted(maps.Keys(r.Headers)) {
		value := strings.ToLower(r.Headers[name])
		all = append(all, router.Condition{Name: textproto.CanonicalMIMEHeaderKey(name), Value: value})
	}
	for _, name := range slices.Sorted(maps.Keys(r.Query)) {
		value := strings.ToLower(r.Query[name])
		all = append(all, router.Condition{IsQuery: true, Name: name, Value: value})
	}
	return all
}

// describeConditions returns a text such as " with X-Beta=yes", or "" if the route is not a variant. Values from
// variables are shown as they were written.
func (r *Route) describeConditions(source *strictyaml.Document) (text string) {
	for _, name := range slices.Sorted(maps.Keys(r.Headers)) {
		text += " with " + name + "=" + source.AsWritten(r.Headers[name])
	}
	for _, name := range slices.Sorted(maps.Keys(r.Query)) {
		text += " with ?" + name + "=" + source.AsWritten(r.Query[name])
	}
	return text
}

// variantsOf returns a base route and its variants, keyed by the description of their conditions. The base route has
// the key "".
func (c *Config) variantsOf(base int) map[string]*Route {
	routes := map[string]*Route{"": &c.Routes[base]}
	for _, i := range c.byScope[c.Routes[base].Scope()] {
		if r := &c.Routes[i]; r.IsVariant() {
			routes[r.describeConditions(c.source)] = r
		}
	}
	return routes
}

// validateConditions checks the names and values in headers and query.
func (r *Route) validateConditions() error {
	var errs []error
	validate := func(key, kind string, values map[string]string, isName func(string) bool) {
		for _, name := range slices.Sorted(maps.Keys(values)) {
			value := values[name]
			inner := strings.TrimSuffix(strings.TrimPrefix(value, "*"), "*")
			if !isName(name) || value == "" {
				errs = append(errs,
					check.Errorf(key+"."+name, "must be a %s and its value, or * for any, got %q", kind, value))
			} else if strings.Contains(inner, "*") {
				errs = append(errs,
					check.Errorf(key+"."+name, "must have * only at its ends, as in *json*, got %q", value))
			}
		}
	}

	validate("headers", "header", r.Headers, httptoken.IsValid)
	validate("query", "parameter", r.Query, func(name string) bool { return name != "" })
	return errors.Join(errs...)
}

// validateVariant checks a variant against the route that it replaces, and against the other variants of that route.
func (c *Config) validateVariant(i int) error {
	r := &c.Routes[i]
	base := c.BaseOf(i)

	key := "headers"
	if len(r.Headers) == 0 {
		key = "query"
	}

	if base < 0 {
		return check.Errorf(key, "needs a route without %s for the same path, methods and hosts, "+
			"which all other requests use, got none", key)
	}
	return errors.Join(
		check.Section(key, c.findTie(i)),
		check.If(r.CORS != nil || r.AllowAmbiguousPath,
			key, "must not be used together with cors and allow_ambiguous_path, which belong to routes[%d]", base),
	)
}

// findTie returns an error if a request can match both variant i and an earlier variant that is equally specific,
// unless a more specific third variant would get that request.
func (c *Config) findTie(i int) error {
	variants := map[int]router.Conditions{}
	for _, j := range c.byScope[c.Routes[i].Scope()] {
		if c.Routes[j].IsVariant() {
			variants[j] = c.Routes[j].Conditions()
		}
	}

	own := variants[i]
	for _, j := range slices.Sorted(maps.Keys(variants)) {
		canTie := j < i && own.Compare(variants[j]) == 0 && !own.Excludes(variants[j])
		if !canTie {
			continue
		}

		both := slices.Concat(own, variants[j])
		isMissing := func(list router.Conditions) func(router.Condition) bool {
			return func(condition router.Condition) bool { return !slices.ContainsFunc(list, condition.Equal) }
		}
		if !slices.ContainsFunc(both, isMissing(own)) {
			return fmt.Errorf("must differ from the conditions of routes[%d], got the same", j)
		}

		// A third variant breaks the tie if it has more conditions, and all of them come from these two variants.
		decides := func(third router.Conditions) bool {
			return len(third) > len(own) && !slices.ContainsFunc(third, isMissing(both))
		}
		if !slices.ContainsFunc(slices.Collect(maps.Values(variants)), decides) {
			return fmt.Errorf("must be more or less specific than routes[%d], because a request can match both; "+
				"add a route with the conditions of both, or make one value longer", j)
		}
	}
	return nil
}

// inheritBases copies the rules of each base route to its variants, and returns an error if a client could escape a
// rule. For example, /orders with the header X-Beta is a variant of the base route /orders, see [Route.IsVariant].
//
// Clients choose their headers and query, so they decide which of the two routes gets a request. They could escape a
// rule in two ways: by selecting a variant that switches it off, or by avoiding a variant that adds it.
func (c *Config) inheritBases() error {
	var variants []int
	for i := range c.Routes {
		// validateVariant reports a variant that has no base route.
		if c.Routes[i].IsVariant() && c.BaseOf(i) >= 0 {
			variants = append(variants, i)
		}
	}

	// Copy the rules, and report each one that a variant switches off.
	var errs []error
	for _, variant := range variants {
		base := c.BaseOf(variant)
		section := fmt.Sprintf("routes[%d]", variant)
		rulesBefore := c.Routes[variant].Access

		contradictions, inheritErr := c.inheritBase(variant, base)
		defaultsErr := c.checkLostDefaults(variant, base, rulesBefore)
		if err := errors.Join(inheritErr, defaultsErr); err != nil {
			errs = append(errs, check.Section(section, err))
		}
		for _, key := range contradictions {
			errs = append(errs, check.Errorf(section+"."+key,
				"must not switch off or change what routes[%d] requires, "+
					"because clients choose the variant; leave it out, or make it stricter", base))
		}
	}
	if len(errs) > 0 {
		return errors.Join(errs...)
	}

	// Now that all variants have their final rules, they can be compared with each other.
	for _, variant := range variants {
		if err := c.checkAvoidableRules(variant); err != nil {
			return err
		}
	}
	return nil
}

// checkAvoidableRules returns an error if variant i adds access rules that a client can avoid. That is the case if the
// base route or another variant leads to the same upstream without them. Only the first such route is reported.
func (c *Config) checkAvoidableRules(i int) error {
	variant := &c.Routes[i]
	base := &c.Routes[c.BaseOf(i)]
	rules := c.accessRules(variant)

	added := missingKeys(rules, c.accessRules(base))
	if c.replacesAuthentication(variant, base) {
		// Another kind of authentication, such as a token instead of a cookie, is an alternative and no addition.
		added = without(added, []string{"auth_required", "issuers", "require", "forward_auth"})
	}

	for _, j := range c.byScope[variant.Scope()] {
		other := &c.Routes[j]
		clientCanChoose := other == base || other.IsVariant()
		if !clientCanChoose || !variant.sharesUpstream(other) {
			continue
		}

		var errs []error
		for _, key := range missingKeys(rules, c.accessRules(other)) {
			if slices.Contains(added, key) {
				errs = append(errs, check.Errorf(fmt.Sprintf("routes[%d].%s", i, key),
					"must not be stricter than in routes[%d], which has the same "+
						"upstream, because clients can avoid the variant; move it there, or use another path. "+
						"For \"cookie or bearer token\", see docs/reference/routing.md", j))
			}
		}
		if len(errs) > 0 {
			return errors.Join(errs...)
		}
	}
	return nil
}

// inheritBase adds the rules of base route b to variant i. It returns the keys with which the variant contradicts those
// rules. The error names credentials that the variant must not inherit.
func (c *Config) inheritBase(i, b int) (contradictions []string, err error) {
	r := &c.Routes[i]
	base := c.Routes[b] // a copy, so that rules can be left out below
	path := fmt.Sprintf("routes[%d].", i)
	isSet := func(key string) bool { return c.source.IsSet(path + key) }
	contradictsIf := func(key string, isContradiction bool) {
		if isContradiction {
			contradictions = append(contradictions, key)
		}
	}

	// Copy the access rules that the variant does not set.
	if isSet("auth_required") && r.AuthRequired {
		base.AuthOptional = false // a route cannot have both
	} else if isSet("auth_required") && base.AuthRequired {
		base.Issuers = nil // the variant has another kind of authentication
	}
	inherited := strictyaml.FieldsOf(reflect.ValueOf(base.Access))
	hasOwnAuth := (isSet("auth_required") && r.AuthRequired) || (isSet("auth_optional") && r.AuthOptional)
	for key, rule := range strictyaml.FieldsOf(reflect.ValueOf(&r.Access)) {
		// If the variant turns on authentication and the base lacks this rule, keep the variant's value, which can come
		// from defaults. For example, a public base route does not get defaults.require, but the variant must.
		keepsDefault := hasOwnAuth && inherited[key].IsZero()
		if !isSet(key) && !keepsDefault {
			rule.Set(inherited[key])
			c.source.Inherit(path+key, fmt.Sprintf("routes[%d].%s", b, key))
		}
	}

	// The rules that the variant does set must be at least as strict as the base's rules.
	if !c.replacesAuthentication(r, &base) {
		acceptsOtherIssuers := len(r.Issuers) == 0 || len(without(r.Issuers, base.Issuers)) > 0
		contradictsIf("auth_required", base.AuthRequired && !r.AuthRequired)
		contradictsIf("auth_optional", base.AuthOptional && !r.Authenticates())
		contradictsIf("issuers", len(base.Issuers) > 0 && acceptsOtherIssuers)
		contradictsIf("forward_auth", base.ForwardAuth != nil && !reflect.DeepEqual(r.ForwardAuth, base.ForwardAuth))
	}
	contradictsIf("allow", len(base.Allow) > 0 && !isWithin(r.Allow, base.Allow))
	contradictsIf("deny", len(base.Deny) > 0 && len(r.Deny) == 0)
	contradictsIf("middleware", len(base.Middleware) > 0 && len(r.Middleware) == 0)
	contradictsIf("rate_limit", len(base.RateLimits) > 0 && len(r.RateLimits) == 0 && isSet("rate_limit"))

	if !isSet("plans") {
		r.Plans = base.Plans
		c.source.Inherit(path+"plans", fmt.Sprintf("routes[%d].plans", b))
	}
	contradictsIf("plans", base.Plans && !r.Plans)

	// The variant's deny list, middleware and requirements are added to the base's lists, instead of replacing them.
	r.Deny = union(base.Deny, r.Deny)
	r.Middleware = union(base.Middleware, r.Middleware)
	if isSet("middleware_settings") {
		maps.DeleteFunc(r.MiddlewareSettings, func(name string, own strictyaml.Deferred) bool {
			inherited, exists := base.MiddlewareSettings[name]
			return exists && own.Canonical() == inherited.Canonical() // repeating them is no contradiction
		})
		merged := addEntries(&r.MiddlewareSettings, base.MiddlewareSettings)
		contradictsIf("middleware_settings", !merged)
	}
	if base.Require != nil {
		r.Require = new(*cmp.Or(r.Require, base.Require)) // a copy, because other routes may share the original
		scopes := union(strings.Fields(base.Require.Scope), strings.Fields(r.Require.Scope))
		r.Require.Scope = c.source.Derive(strings.Join(scopes, " "), base.Require.Scope, r.Require.Scope)

		hasClaims := addEntries(&r.Require.Claims, base.Require.Claims)
		hasFields := addEntries(&r.Require.JSON, base.Require.JSON)
		contradictsIf("require", c.source.IsOff(path+"require") || !hasClaims || !hasFields)
	}

	// The remaining rules change what the upstream receives.
	if len(r.upstreamURLs()) == 0 {
		return contradictions, nil
	}
	baseHeaders, headersErr := c.inheritableHeaders(i, b)
	baseRewrite, rewriteErr := c.inheritableRewrite(i, b)

	if !isSet("request_headers") {
		c.source.Inherit(path+"request_headers", fmt.Sprintf("routes[%d].request_headers", b))
	}
	dropsHeaders := c.source.IsOff(path+"request_headers") && !reflect.ValueOf(base.RequestHeaders).IsZero()
	contradictsIf("request_headers", dropsHeaders || !r.RequestHeaders.Inherit(baseHeaders))

	rewrite, ok := router.InheritParameters(r.Rewrite, baseRewrite)
	r.Rewrite = c.source.Derive(rewrite, base.Rewrite, r.Rewrite)
	contradictsIf("rewrite", !ok)

	return contradictions, errors.Join(headersErr, rewriteErr)
}

// replacesAuthentication reports whether a variant requires another kind of authentication instead of the kind that its
// base requires. The kinds are forward_auth, JWTs, API keys and client certificates.
func (c *Config) replacesAuthentication(r, base *Route) bool {
	usesService := r.authService() != ""
	baseUsesService := base.authService() != ""
	if usesService != baseUsesService {
		// Exactly one of the two routes has forward_auth. It is a replacement only if that route has no auth_required,
		// and the other route has it.
		return r.AuthRequired == baseUsesService && base.AuthRequired == usesService
	}

	// Otherwise, they must accept different issuers, and at most one of them may accept JWTs.
	hasJWT := func(issuers []string) bool {
		return slices.ContainsFunc(c.JWT, func(entry auth.Config) bool { return slices.Contains(issuers, entry.Name) })
	}
	bothListIssuers := len(r.Issuers) > 0 && len(base.Issuers) > 0
	isDisjoint := bothListIssuers && slices.Equal(without(r.Issuers, base.Issuers), r.Issuers)
	bothAcceptJWTs := hasJWT(r.Issuers) && hasJWT(base.Issuers)
	return r.AuthRequired && base.AuthRequired && isDisjoint && !bothAcceptJWTs &&
		reflect.DeepEqual(r.ForwardAuth, base.ForwardAuth)
}

// isWithin reports whether inner is not empty, and each of its networks lies inside a network of outer. An empty allow
// list admits everyone, so it is never within another list.
func isWithin(inner, outer []string) bool {
	own, _ := clientip.ParseNetworks("", inner) // validateAccess reports the errors
	allowed, _ := clientip.ParseNetworks("", outer)

	isOutside := func(network netip.Prefix) bool {
		return !slices.ContainsFunc(allowed, func(p netip.Prefix) bool {
			return p.Bits() <= network.Bits() && p.Contains(network.Addr())
		})
	}
	return len(inner) > 0 && !slices.ContainsFunc(own, isOutside)
}

func without(list, others []string) []string {
	return slices.DeleteFunc(slices.Clone(list), func(element string) bool { return slices.Contains(others, element) })
}

func union(first, second []string) []string { return slices.Concat(first, without(second, first)) }

// addEntries replaces *own with a copy that also has the entries of more. It returns false if *own has a different
// value for one of their keys.
func addEntries[M ~map[string]V, V any](own *M, more M) bool {
	all := maps.Collect(maps.All(*own))
	for key, value := range more {
		if old, exists := all[key]; exists && !reflect.DeepEqual(old, value) {
			return false
		}
		all[key] = value
		*own = all
	}
	return true
}
