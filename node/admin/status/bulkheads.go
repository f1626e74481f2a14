package status

import (
	"cmp"
	"slices"
	"time"

	"github.com/rs/zerolog"

	"github.com/go-api-gateway-pro/gateway/internal/budget"
	"github.com/go-api-gateway-pro/gateway/node/pipeline/refusal"
)

// This file reports the bulkheads that are full: as problems for the whole cluster, and as events and log lines for
// this node. Package budget decides which bulkhead is to blame for a refusal.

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
func fullBulkheads(refusals []refusal.Refusal, now time.Time) (shares []budget.Share) {
	for _, r := range refusals {
		if showsFullBulkhead(r, now) {
			shares = append(shares, r.Share.For(r.Culprit))
		}
	}

	slices.SortFunc(shares, func(a, b budget.Share) int {
		return cmp.Or(cmp.Compare(a.Upstream, b.Upstream), cmp.Compare(a.Kind, b.Kind))
	})
	return slices.Compact(shares)
}

// bulkheadProblems lists the bulkheads that are full on any node.
func bulkheadProblems(view *View) (problems []Problem) {
	for _, share := range fullBulkheads(view.Refusals, view.Now) {
		isInBulkhead := func(r Route) bool { return r.usesBulkhead(share.Upstream) }
		upstream := "upstream " + share.Upstream + nameRoutes(view, isInBulkhead)

		// Clients alone can fill the queue and the buffers while the upstream is idle, so it is not blamed for them.
		problem := Problem{Kind: "bulkhead", Subject: share.Upstream}
		switch share.Kind {
		case budget.Streams:
			problem.Text = "the streams of " + upstream + " have used up their share of a node"
			problem.Cause = "further WebSockets and event streams get a 503; add nodes or memory"
		case budget.Queue:
			problem.Text = "the queue for " + upstream + " is full on a node"
			problem.Cause = "further requests that would wait for a limit get a 503; " +
				"raise that limit, or lower its wait_ms"
		case budget.Buffers:
			problem.Text = "the buffers for " + upstream + " are full on a node"
			problem.Cause = "further bodies get a 503; look for slow clients or slow responses, " +
				"or raise server.max_buffered_bytes"
		default:
			problem.Text = upstream + " has used up its share of a node"
			problem.Cause = "further requests for it get a 503; if it hangs, lower its timeout_ms, " +
				"and if it is only busy, add nodes or memory"
		}
		problems = append(problems, problem)
	}
	return problems
}

// diffBulkheads logs and emits events for the bulkheads that have become full, or no longer are.
func diffBulkheads(before, after []budget.Share, emit emitFunc, log *zerolog.Logger) {
	for _, share := range after {
		if !slices.Contains(before, share) {
			kind := string(share.Kind)
			emit("bulkhead", severityError, "bulkhead full", share.Upstream, "has a full bulkhead (%s)", kind)
			log.Warn().Str("upstream", share.Upstream).Str("share", kind).Msg("bulkhead is full")
		}
	}

	for _, share := range before {
		if !slices.Contains(after, share) {
			kind := string(share.Kind)
			emit("bulkhead", severityInfo, "bulkhead has room", share.Upstream, "has room again (%s)", kind)
			log.Info().Str("upstream", share.Upstream).Str("share", kind).Msg("bulkhead has room again")
		}
	}
}
