package status

import "slices"

// maxSharedRoutesWithoutUsage is how many routes without usage the status of a member in a small cluster names.
const maxSharedRoutesWithoutUsage = 20

// missingUsageNotes names the routes on which any member has lately estimated the tokens of a successful response. That
// is no degradation, because a client can cause it by asking for a stream without usage.
func missingUsageNotes(statuses map[string]Status) (notes []Problem) {
	var routes []string
	for _, status := range statuses {
		routes = append(routes, status.RoutesWithoutUsage...)
	}
	slices.Sort(routes)

	for _, route := range slices.Compact(routes) {
		notes = append(notes, Problem{
			Kind:    "route",
			Subject: route,
			Text:    "responses on route " + route + " have no token usage, so their cost is estimated",
			Cause: "let clients of Chat Completions set stream_options.include_usage, " +
				"or name the provider's usage in cost_from, with json: or header:",
		})
	}
	return notes
}
