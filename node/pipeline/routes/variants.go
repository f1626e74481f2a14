package routes

import (
	"cmp"
	"slices"

	"github.com/valyala/fasthttp"
)

// linkVariants attaches each variant to its base route, sorted with the most specific variant first. A variant inherits
// the CORS rules and the limits of its base.
//
// A variant is a route that differs from its base route by conditions on headers or query parameters. The router only
// finds the base, which then selects the variant.
func (s *Snapshot) linkVariants() {
	s.variants = make([][]*Route, len(s.Routes))

	for i, route := range s.Routes {
		if !route.Config.IsVariant() {
			continue
		}
		base := s.Routes[s.Config.BaseOf(i)]

		route.conditions = route.Config.Conditions()
		route.CORS = base.CORS
		route.Limits = s.Limits.AddRoute(route.Config, routeID(route.Config), route.Key, base.Limits)

		s.variants[base.index] = append(s.variants[base.index], route)
		base.readsQuery = base.readsQuery || route.readsQuery
	}

	for _, variants := range s.variants {
		slices.SortFunc(variants, func(a, b *Route) int {
			// A request with a repeated header can match two equally specific variants. Break the tie by ID, so that
			// the winner does not depend on the order in the configuration.
			return cmp.Or(a.conditions.Compare(b.conditions), cmp.Compare(routeID(a.Config), routeID(b.Config)))
		})
	}
}

// selectVariant returns the most specific variant that a request matches, or else the base route.
func (s *Snapshot) selectVariant(base *Route, query string, h *fasthttp.RequestHeader) *Route {
	for _, variant := range s.variants[base.index] {
		if variant.MeetsConditions(query, h) {
			return variant
		}
	}
	return base
}

// MeetsConditions reports whether a request has the headers and query parameters that the route asks for.
func (r *Route) MeetsConditions(query string, h *fasthttp.RequestHeader) bool {
	for _, c := range r.conditions {
		var isMet bool
		if c.IsQuery {
			isMet = c.MatchesQuery(query)
		} else {
			isMet = slices.ContainsFunc(h.PeekAll(c.Name), c.Matches)
		}

		if !isMet {
			return false
		}
	}
	return true
}
