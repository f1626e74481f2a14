package cli_test

import (
	"strings"
	"testing"

	"github.com/go-api-gateway-pro/gateway/tests/harness"
)

func TestOperatorFindsTheRateOfAPlan(t *testing.T) {
	t.Parallel()
	config := harness.Config{
		Token: adminToken,
		More:  "plans: {default: [], pro: [], office: []}",
		Routes: []string{`path: /a, auth_required: true, respond: {}, ` +
			`rate_limit: {name: search, key_by: user, rate: 1, per: day, by_plan: {pro: 2, office: unlimited}}`},
	}
	o := operator{harness.Start(t, config.YAML()), t}

	key := strings.TrimSpace(o.run("keys add shop --claim plan=pro", 0, `^\S+\n`))
	for range 3 {
		o.Get("/a", "X-API-Key", strings.Fields(key)[0])
	}

	o.run("route GET /a --claim sub=key:shop --admin "+o.Admin, 0, `plan +pro \(by claim\)`)
	o.run("refusals", 0, `key:shop \(plan pro\) .* for the plan pro`)
	o.run("limits list", 0, `search .*; by plan: office unlimited, pro 2\nname:search@pro `)
	o.run("limits show search key:shop", 0, `warning: .*"name:search@pro"`)
	o.run("limits show name:search@pro key:shop", 0, ` 2 +2 +0 `)
	o.run("limits reset name:search@pro key:shop", 0, ` 0 +2 +2 `)
}
