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

// IsVariant reports whether the route has headers or query, and so replaces another route for some requests.
func (r *Route) IsVariant() bool { return len(r.Headers)+len(r.Query) > 0 }

// Scope is equal for routes that have the same paths, methods and hosts, such as a route and its variants.
func (r *Route) Scope() string {
	sorted := func(list []string) []string { return slices.Sorted(slices.Values(list)) }
	return fmt.Sprintf("%q %q %q", sorted(r.Path), sorted(r.Methods), sorted(r.Hosts))
}

// BaseOf returns the route that a variant replaces for some requests, and -1 if there is none.
func (c *Config) BaseOf(i int) int {
	for _, j := range c.byScope[c.Routes[i].Scope()] {
		if !c.Routes[j].IsVariant() {
			return j
		}
	}
	return -1
}

// Conditions returns the headers and query of the route, in one spelling. Parameters keep their names as written,
// because most upstreams distinguish the case.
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

// variantsOf returns a route and its variants, by the description of their conditions.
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
			if inner := strings.TrimSuffix(strings.TrimPrefix(value, "*"), "*"); !isName(name) || value == "" {
				errs = append(errs, check.Errorf(key+"."+name, "must be a %s and its value, or * for any, got %q", kind, value))
			} else if strings.Contains(inner, "*") {
				errs = append(errs, check.Errorf(key+"."+name, "must have * only at its ends, as in *json*, got %q", value))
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

// findTie returns an error if a request can match variant i and an earlier one, and no variant is more specific.
func (c *Config) findTie(i int) error {
	variants := map[int]router.Conditions{}
	for _, j := range c.byScope[c.Routes[i].Scope()] {
		if c.Routes[j].IsVariant() {
			variants[j] = c.Routes[j].Conditions()
		}
	}
	own := variants[i]
	for _, j := range slices.Sorted(maps.Keys(variants)) {
		if j >= i || own.Compare(variants[j]) != 0 || own.Excludes(variants[j]) {
			continue
		}
		both := slices.Concat(own, variants[j])
		isMissing := func(list router.Conditions) func(router.Condition) bool {
			return func(condition router.Condition) bool { return !slices.ContainsFunc(list, condition.Equal) }
		}
		if !slices.ContainsFunc(both, isMissing(own)) {
			return fmt.Errorf("must differ from the conditions of routes[%d], got the same", j)
		}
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

// inheritBases adds the rules of their base routes to the variants. Clients choose their headers and query, so they can
// select a variant, and they can avoid it. Therefore a variant cannot switch a rule off, and stricter access rules
// protect only an upstream that no other choice reaches.
func (c *Config) inheritBases() error {
	var errs []error
	bases := map[int]int{}
	for i := range c.Routes {
		if c.Routes[i].IsVariant() && c.BaseOf(i) >= 0 {
			bases[i] = c.BaseOf(i)
			contradictions, err := c.inheritBase(i, bases[i])
			if err != nil {
				errs = append(errs, check.Section(fmt.Sprintf("routes[%d]", i), err))
			}
			for _, key := range contradictions {
				errs = append(errs, check.Errorf(fmt.Sprintf("routes[%d].%s", i, key), "must not switch off or change what routes[%d] requires, "+
					"because clients choose the variant; leave it out, or make it stricter", bases[i]))
			}
		}
	}
	for _, i := range slices.Sorted(maps.Keys(bases)) {
		r := &c.Routes[i]
		base := &c.Routes[bases[i]]
		added := missingKeys(c.accessRules(r), c.accessRules(base))
		if c.replacesAuthentication(r, base) {
			added = without(added, []string{"auth_required", "issuers", "require", "forward_auth"})
		}
		for _, j := range c.byScope[r.Scope()] {
			if len(errs) == 0 && (j == bases[i] || c.Routes[j].IsVariant()) && r.SharesUpstream(&c.Routes[j]) {
				for _, key := range missingKeys(c.accessRules(r), c.accessRules(&c.Routes[j])) {
					if slices.Contains(added, key) {
						errs = append(errs, check.Errorf(fmt.Sprintf("routes[%d].%s", i, key), "must not be stricter than in routes[%d], which has the same "+
							"upstream, because clients can avoid the variant; move it there, or use another path. For \"cookie or "+
							"bearer token\", see docs/reference/routing.md", j))
					}
				}
			}
		}
	}
	return errors.Join(errs...)
}

// inheritBase adds the rules of route b to variant i. It returns the keys with which the variant contradicts them.
// The error names credentials that the variant must not inherit.
func (c *Config) inheritBase(i, b int) (contradictions []string, err error) {
	r := &c.Routes[i]
	base := c.Routes[b]
	path := fmt.Sprintf("routes[%d].", i)
	if c.source.IsSet(path+"auth_required") && r.AuthRequired {
		base.AuthOptional = false // a route cannot have both
	} else if c.source.IsSet(path+"auth_required") && base.AuthRequired {
		base.Issuers = nil // the variant has another kind of authentication
	}
	inherited := strictyaml.FieldsOf(reflect.ValueOf(base.Access))
	hasOwnAuth := (c.source.IsSet(path+"auth_required") && r.AuthRequired) || (c.source.IsSet(path+"auth_optional") && r.AuthOptional)
	for key, rule := range strictyaml.FieldsOf(reflect.ValueOf(&r.Access)) {
		keepsDefault := hasOwnAuth && inherited[key].IsZero() // a public base has not taken defaults.require
		if !c.source.IsSet(path+key) && !keepsDefault {
			rule.Set(inherited[key])
			c.source.Inherit(path+key, fmt.Sprintf("routes[%d].%s", b, key))
		}
	}
	check := func(key string, isContradiction bool) {
		if isContradiction {
			contradictions = append(contradictions, key)
		}
	}
	if !c.replacesAuthentication(r, &base) {
		check("auth_required", base.AuthRequired && !r.AuthRequired)
		check("auth_optional", base.AuthOptional && !r.Authenticates())
		check("issuers", len(base.Issuers) > 0 && (len(r.Issuers) == 0 || len(without(r.Issuers, base.Issuers)) > 0))
		check("forward_auth", base.ForwardAuth != nil && !reflect.DeepEqual(r.ForwardAuth, base.ForwardAuth))
	}
	check("allow", len(base.Allow) > 0 && !isWithin(r.Allow, base.Allow))
	check("deny", len(base.Deny) > 0 && len(r.Deny) == 0)
	check("middleware", len(base.Middleware) > 0 && len(r.Middleware) == 0)
	check("rate_limit", len(base.RateLimits) > 0 && len(r.RateLimits) == 0 && c.source.IsSet(path+"rate_limit"))
	r.Deny, r.Middleware = union(base.Deny, r.Deny), union(base.Middleware, r.Middleware)
	check("middleware_settings", c.source.IsSet(path+"middleware_settings") && !addEntries(&r.MiddlewareSettings, base.MiddlewareSettings))
	if base.Require != nil {
		r.Require = new(*cmp.Or(r.Require, base.Require))
		scopes := union(strings.Fields(base.Require.Scope), strings.Fields(r.Require.Scope))
		r.Require.Scope = c.source.Derive(strings.Join(scopes, " "), base.Require.Scope, r.Require.Scope)
		check("require", c.source.IsOff(path+"require") || !addEntries(&r.Require.Claims, base.Require.Claims))
	}
	if len(r.upstreamURLs()) > 0 {
		baseHeaders, headersErr := c.inheritableHeaders(i, b)
		baseRewrite, rewriteErr := c.inheritableRewrite(i, b)
		err = errors.Join(headersErr, rewriteErr)

		if !c.source.IsSet(path + "request_headers") {
			c.source.Inherit(path+"request_headers", fmt.Sprintf("routes[%d].request_headers", b))
		}
		isOff := c.source.IsOff(path+"request_headers") && !reflect.ValueOf(base.RequestHeaders).IsZero()
		check("request_headers", isOff || !r.RequestHeaders.Inherit(baseHeaders))
		rewrite, ok := router.InheritParameters(r.Rewrite, baseRewrite)
		r.Rewrite = c.source.Derive(rewrite, base.Rewrite, r.Rewrite)
		check("rewrite", !ok)
	}
	return contradictions, err
}

// replacesAuthentication reports whether a variant requires another kind of authentication instead of the kind that its
// base requires. The kinds are forward_auth, JWTs, API keys and client certificates.
func (c *Config) replacesAuthentication(r, base *Route) bool {
	if asks, baseAsks := r.authService() != "", base.authService() != ""; asks != baseAsks {
		return r.AuthRequired == baseAsks && base.AuthRequired == asks
	}
	hasJWT := func(issuers []string) bool {
		return slices.ContainsFunc(c.JWT, func(entry auth.Config) bool { return slices.Contains(issuers, entry.Name) })
	}
	isDisjoint := len(r.Issuers) > 0 && len(base.Issuers) > 0 && slices.Equal(without(r.Issuers, base.Issuers), r.Issuers)
	return r.AuthRequired && base.AuthRequired && isDisjoint &&
		(!hasJWT(r.Issuers) || !hasJWT(base.Issuers)) && reflect.DeepEqual(r.ForwardAuth, base.ForwardAuth)
}

// isWithin reports whether a list of networks is not empty, and allows no address that the outer list does not.
func isWithin(inner, outer []string) bool {
	own, _ := clientip.ParseNetworks("", inner) // validateAccess reports the errors
	allowed, _ := clientip.ParseNetworks("", outer)
	return len(inner) > 0 && !slices.ContainsFunc(own, func(a netip.Prefix) bool {
		return !slices.ContainsFunc(allowed, func(b netip.Prefix) bool { return b.Bits() <= a.Bits() && b.Contains(a.Addr()) })
	})
}

func without(list, others []string) []string {
	return slices.DeleteFunc(slices.Clone(list), func(element string) bool { return slices.Contains(others, element) })
}

func union(first, second []string) []string { return slices.Concat(first, without(second, first)) }

// addEntries replaces a map with a copy that has more entries. It returns false if one of them had another value.
func addEntries[V any](own *map[string]V, more map[string]V) bool {
	all := maps.Collect(maps.All(*own))
	for key, value := range more {
		if old, exists := all[key]; exists && !reflect.DeepEqual(old, value) {
			return false
		}
		all[key], *own = value, all
	}
	return true
}
