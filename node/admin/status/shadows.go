package status

import (
	"maps"
	"slices"

	"github.com/go-api-gateway-pro/gateway/node/pipeline/limits"
)

// maxSharedShadows is for how many shadow limits the status of a member in a small cluster names callers.
const maxSharedShadows = 50

// shadowResults has the results of shadow limits, by the [nameHash] of their [limits.Limit.ShadowName].
type shadowResults map[uint64]limits.ShadowResult

// shareShadows returns this node's results for its status. All counts are included, so that their sums are exact. But
// only the limits with the highest counts keep their callers, which need far more space.
func shareShadows(results map[string]limits.ShadowResult, members int) shadowResults {
	rejected := func(name string) uint64 { return results[name].Rejected }
	withCallers := highest(slices.Collect(maps.Keys(results)), maxPerStatus(maxSharedShadows, members), rejected)

	shared := shadowResults{}
	for name, result := range results {
		if !slices.Contains(withCallers, name) {
			result.Callers = nil
		}
		shared[nameHash(name)] = result
	}
	return shared
}

// sumShadows adds up the results of all members.
func sumShadows(statuses map[string]Status) shadowResults {
	sums := shadowResults{}
	for _, member := range slices.Sorted(maps.Keys(statuses)) {
		for hash, result := range statuses[member].Shadows {
			sum := sums[hash]
			sum.Rejected += result.Rejected
			for _, caller := range result.Callers {
				if len(sum.Callers) < limits.MaxShadowCallers && !slices.Contains(sum.Callers, caller) {
					sum.Callers = append(sum.Callers, caller)
				}
			}
			sums[hash] = sum
		}
	}
	return sums
}
