package cli_test

import (
	"testing"

	"github.com/go-api-gateway-pro/gateway/tests/harness"
	"github.com/go-api-gateway-pro/gateway/tests/harness/nodetest"
)

func TestStatusNamesUnknownPlansOfKeys(t *testing.T) {
	t.Parallel()
	config := harness.Config{Token: adminToken, Routes: []string{`path: /a, auth_required: true, respond: {}`}}
	o := operator{harness.Start(t, config.YAML()), t}
	reload := func(plans string) {
		config.More = plans
		nodetest.Reload(t, o.Node, config.YAML())
	}

	o.run("keys add shop --claim plan=pro", 0, ``)
	o.run("keys add blog --claim plan=pro", 0, ``)
	o.run("keys add without-plan", 0, ``)
	o.run("status", 0, `^ok`) // without plans, the claim is the application's own

	reload("plans: {default: [], pro: []}")
	o.run("status", 0, `^ok`)

	const renamed = "plans: {default: [], business: []}\n"
	reload(renamed)
	o.run("status", 1, `2 API keys name the unknown plan "pro": .*gateway keys update`)

	reload(renamed + "plan_rules: [{plan: business, claims: {plan: pro}}]")
	o.run("route GET /a --claim sub=key:shop --admin "+o.Admin, 0, `plan +business`)
	o.run("status", 0, `^ok`)

	reload(renamed + "plan_rules: [{plan: business, claims: {plan: pro}, addresses: 192.0.2.0/24}]")
	o.run("keys update shop --claim plan=business", 0, ``)
	o.run("status", 1, `1 API key names the unknown plan "pro"`)

	o.run("keys delete blog", 0, ``)
	o.run("status", 0, `^ok`)
}
