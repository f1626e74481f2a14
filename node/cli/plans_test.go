package cli_test

import (
	"strings"
	"testing"
)

// Each plan in by_plan counts in a limit of its own, here name:search@pro. The commands must lead the operator there.
func TestOperatorFindsTheRateOfAPlan(t *testing.T) {
	t.Parallel()
	admin := startOperatorWithoutRedis(t, `
plans: {default: [], pro: [], office: []}
routes:
  - path: /a
    auth_required: true
    respond: {}
    rate_limit: {name: search, key_by: user, rate: 1, per: day, by_plan: {pro: 2, office: unlimited}}
`)

	key := admin.succeeds("keys add shop --claim plan=pro", `^\S+\n`)
	for range 3 { // the plan pro allows 2, so the third is refused
		admin.Get("/a", "X-API-Key", strings.Fields(key)[0])
	}

	// Each report names the plan, or the limit in which it counts.
	admin.succeeds("route GET /a --claim sub=key:shop --admin "+admin.Admin, `plan +pro \(by claim\)`)
	admin.succeeds("refusals", `key:shop \(plan pro\) .* for the plan pro`)
	admin.succeeds("limits list", `search .*; by plan: office unlimited, pro 2\nname:search@pro `)
	admin.succeeds("limits show search key:shop", `warning: .*"name:search@pro"`)

	// A row has what is used, the capacity, and what remains.
	admin.succeeds("limits show name:search@pro key:shop", ` 2 +2 +0 `)
	admin.succeeds("limits reset name:search@pro key:shop", ` 0 +2 +2 `)
}
