package routes

import (
	"cmp"
	"slices"

	"github.com/valyala/fasthttp"
)

// linkVariants gives each route its variants, the most specific one first.
func (s *Snapshot) linkVariants() {
	for i, route := range s.Routes {
		if route.Config.IsVariant() {
			base := s.Routes[s.Config.BaseOf(i)]
			route.conditions, route.CORS = route.Config.Conditions(), base.CORS
			base.variants = append(base.variants, route)
		}
	}
	for _, base := range s.Routes {
		slices.SortFunc(base.variants, func(a, b *Route) int {
			// A request with a repeated header can match two that are equally specific.
			return cmp.Or(a.conditions.Compare(b.conditions), cmp.Compare(routeID(a.Config), routeID(b.Config)))
		})
	}
}

// selectVariant returns the most specific variant that a request matches, or the route itself. isAmbiguous means that
// an upstream can read the query so that other access rules would apply.
func (r *Route) selectVariant(query string, h *fasthttp.RequestHeader) (selected *Route, isAmbiguous bool) {
	for _, variant := range r.variants {
		some, all := variant.matches(query, h)
		if !some {
			continue
		}
		selected = cmp.Or(selected, variant)
		if variant.Access != selected.Access {
			return selected, true
		}
		if all {
			return selected, false
		}
	}
	selected = cmp.Or(selected, r)
	return selected, selected.Access != r.Access
}

// MeetsConditions reports whether a request has the headers and query parameters that the route asks for.
func (r *Route) MeetsConditions(query string, h *fasthttp.RequestHeader) bool {
	some, _ := r.matches(query, h)
	return some
}

// matches reports whether a request fulfils the conditions of a variant for some servers, and whether it does for all.
func (r *Route) matches(query string, h *fasthttp.RequestHeader) (some, all bool) {
	all = true
	for _, c := range r.conditions {
		isCertain := true
		if c.IsQuery {
			some, isCertain = c.MatchesQuery(query)
		} else {
			some = slices.ContainsFunc(h.PeekAll(c.Name), c.Matches)
		}
		if !some {
			return false, false
		}
		all = all && isCertain
	}
	return true, all
}
