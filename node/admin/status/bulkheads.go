package status

import (
	"slices"
	"time"

	"github.com/rs/zerolog"

	"github.com/go-api-gateway-pro/gateway/node/pipeline/refusal"
	"github.com/go-api-gateway-pro/gateway/node/pipeline/routes"
)

// This file reports the upstreams whose bulkhead is full: as problems for the whole cluster, and as events and log
// lines for this node. Package budget decides which upstream is to blame for a refusal.

// maxBulkheadAge is how long a bulkhead counts as full after it has caused a refusal.
const maxBulkheadAge = 10 * time.Second

// showsFullBulkhead reports whether a refusal is recent, and has a culprit.
func showsFullBulkhead(r refusal.Refusal, now time.Time) bool {
	return r.Culprit != "" && now.Sub(r.At) <= maxBulkheadAge
}

// isRefusedByBulkhead reports whether one of the [bulkheadProblems] has caused a refusal on a route.
func isRefusedByBulkhead(view *View, route string) bool {
	return slices.ContainsFunc(view.Refusals, func(r refusal.Refusal) bool {
		return r.Route == route && showsFullBulkhead(r, view.Now)
	})
}

// fullBulkheads returns the culprits of the recent refusals, sorted.
func fullBulkheads(refusals []refusal.Refusal, now time.Time) (upstreams []string) {
	for _, r := range refusals {
		if showsFullBulkhead(r, now) {
			upstreams = append(upstreams, r.Culprit)
		}
	}

	slices.Sort(upstreams)
	return slices.Compact(upstreams)
}

// bulkheadProblems lists the upstreams that have used up their share of any node.
func bulkheadProblems(view *View) (problems []Problem) {
	for _, upstream := range fullBulkheads(view.Refusals, view.Now) {
		isInBulkhead := func(r Route) bool { return routes.BulkheadName(r.Upstreams, r.Backups) == upstream }

		problems = append(problems, Problem{
			Kind:    "bulkhead",
			Subject: upstream,
			Text:    "upstream " + upstream + nameRoutes(view, isInBulkhead) + " has used up its share of a node",
			Cause: "further requests for it get a 503; if it hangs, lower its timeout_ms, " +
				"and if it is only busy, add nodes or memory",
		})
	}
	return problems
}

// diffBulkheads logs and emits events for the bulkheads that have become full, or no longer are.
func diffBulkheads(before, after []string, emit emitFunc, log *zerolog.Logger) {
	for _, upstream := range after {
		if !slices.Contains(before, upstream) {
			emit("bulkhead", severityError, "bulkhead full", upstream, "has used up its share of this node")
			log.Warn().Str("upstream", upstream).Msg("upstream has used up its share of the node")
		}
	}

	for _, upstream := range before {
		if !slices.Contains(after, upstream) {
			emit("bulkhead", severityInfo, "bulkhead has room", upstream, "no longer causes refusals")
			log.Info().Str("upstream", upstream).Msg("upstream no longer causes refusals")
		}
	}
}
