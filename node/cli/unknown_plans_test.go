package cli_test

import (
	"testing"

	"github.com/go-api-gateway-pro/gateway/tests/harness/nodetest"
)

// After a plan is renamed, its API keys would silently drop to the default plan.
func TestStatusNamesUnknownPlansOfKeys(t *testing.T) {
	t.Parallel()
	admin := startOperatorWithoutRedis(t, protectedRoute)
	reload := func(plans string) { nodetest.Reload(t, admin.Node, configWithoutRedis(protectedRoute+plans)) }

	admin.succeeds("keys add shop --claim plan=pro", anyOutput)
	admin.succeeds("keys add blog --claim plan=pro", anyOutput)
	admin.succeeds("keys add without-plan", anyOutput)
	admin.succeeds("status", `^ok`) // without plans, the claim is the application's own

	reload("plans: {default: [], pro: []}")
	admin.succeeds("status", `^ok`)

	const renamed = "plans: {default: [], business: []}\n"
	reload(renamed)
	admin.fails("status", `2 API keys name the unknown plan "pro": .*gateway keys update`)

	// A rule that maps the old name solves that.
	reload(renamed + "plan_rules: [{plan: business, claims: {plan: pro}}]")
	admin.succeeds("route GET /a --claim sub=key:shop --admin "+admin.Admin, `plan +business`)
	admin.succeeds("status", `^ok`)

	// A rule for only some addresses does not, so each key has to be updated or deleted.
	reload(renamed + "plan_rules: [{plan: business, claims: {plan: pro}, addresses: 192.0.2.0/24}]")
	admin.succeeds("keys update shop --claim plan=business", anyOutput)
	admin.fails("status", `1 API key names the unknown plan "pro"`)

	admin.succeeds("keys delete blog", anyOutput)
	admin.succeeds("status", `^ok`)
}
