package config

import (
	"errors"
	"fmt"
	"maps"
	"net/textproto"
	"slices"
	"strings"

	"github.com/go-api-gateway-pro/gateway/internal/check"
	"github.com/go-api-gateway-pro/gateway/internal/httptoken"
	"github.com/go-api-gateway-pro/gateway/internal/strictyaml"
	"github.com/go-api-gateway-pro/gateway/proxy/router"
)

// IsVariant reports whether the route has headers or query, and so replaces another route for some requests.
func (r *Route) IsVariant() bool { return len(r.Headers)+len(r.Query) > 0 }

// BaseOf returns the route that a variant replaces for some requests, and -1 if there is none.
func (c *Config) BaseOf(i int) int {
	match := c.Routes[i].Match()
	return slices.IndexFunc(c.Routes, func(r Route) bool { return !r.IsVariant() && match.IsVariantOf(r.Match()) })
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
	for i := range c.Routes {
		if r := &c.Routes[i]; r.IsVariant() && r.Match().IsVariantOf(c.Routes[base].Match()) {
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
	r, base, key := &c.Routes[i], c.BaseOf(i), "headers"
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
	for j := range c.Routes {
		if c.Routes[j].IsVariant() && c.Routes[j].Match().IsVariantOf(c.Routes[i].Match()) {
			variants[j] = c.Routes[j].Conditions()
		}
	}
	own := variants[i]
	for j := range i {
		if own.Compare(variants[j]) != 0 || own.Excludes(variants[j]) {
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
