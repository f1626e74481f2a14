package cli_test

import (
	"net/http"
	"net/http/httptest"
	"testing"

	"github.com/go-api-gateway-pro/gateway/tests/harness"
)

func TestOverrideOfALifetimeQuotaNeedsNoEnd(t *testing.T) {
	t.Parallel()
	config := harness.Config{
		Token: adminToken,
		Redis: harness.StartRedis(t).Addr,
		Sections: `
routes:
  - path: /a
    auth_required: true
    respond: {}
    rate_limit: {name: credits, key_by: user, quota: 1, per: lifetime}
`,
	}
	admin := operator{harness.Start(t, config.YAML()), t}
	harness.WaitForRedis(t, admin.Node)
	ann := harness.Token(t, "ann")
	admin.expectStatusWith(200, ann)

	// The top-up is sent twice, and adds one credit.
	const noEnd = `2 without an end, set by admin.token`
	admin.succeeds("limits set credits ann 2", `^credits ann: `+noEnd+`\n$`)
	admin.succeeds("limits set credits ann 2", `^credits ann: `+noEnd+`\n$`)
	admin.expectStatusWith(200, ann)
	admin.succeeds("limits show credits ann", `\ncredits +ann +2 +2 +0 .*\n\noverride: `+noEnd)

	// A new node has it too.
	admin.Stop()
	admin = operator{harness.Start(t, config.YAML()), t}
	harness.WaitForRedis(t, admin.Node)
	admin.succeeds("limits overrides", `\ncredits +ann +2 +- +admin.token +in effect`)
	admin.succeeds("limits overrides --json", `"number": 2,\s+"by"`) // until would be between them

	// The number is not the purchase.
	expectOutputWithEnv(t, admin.env(), exitUsage, `must be the new total`, "limits", "set", "credits", "ann", "+5")
	admin.succeeds("limits set credits ann 1", `warning: this lowers the caller's total from 2; to add 1, set 3`)
	admin.succeeds("limits set credits ann 2", `^credits ann: `+noEnd+`\n$`)

	// An end is still possible, but must not erase the top-up.
	admin.fails("limits set credits ann 0 --for 1h", `would lose its override "`+noEnd)
	admin.succeeds("limits unset credits ann", `^ended`)
	admin.succeeds("limits set credits ann 3 --for 1h", `^credits ann: 3 until`)
	admin.succeeds("limits show credits ann", `override: 3`+untilAndBy)
	admin.succeeds("limits set credits ann 2", `credits ann: `+noEnd)

	admin.succeeds("limits unset credits ann", `^ended the override of credits ann\n$`)
	admin.succeeds("limits overrides --json", `^\[\]\n$`)
	admin.succeeds("limits set credits typo 2", `warning: "typo" has used nothing yet`)
}

func TestTopUpSurvivesAnEditOfItsQuota(t *testing.T) {
	t.Parallel()
	redis := harness.StartRedis(t)
	upstream := httptest.NewServer(http.HandlerFunc(func(http.ResponseWriter, *http.Request) {}))
	defer upstream.Close()

	withKeys := func(keys string) string {
		return harness.Config{Token: adminToken, Redis: redis.Addr, Sections: `
routes:
  - path: /a
    auth_required: true
    upstream: ` + upstream.URL + `
    rate_limit: {` + keys + `, key_by: user, quota: 1, per: lifetime}
`}.YAML()
	}
	admin := operator{harness.Start(t, withKeys("name: credits")), t}
	harness.WaitForRedis(t, admin.Node)
	ann := harness.Token(t, "ann")
	admin.expectStatusWith(200, ann)
	admin.succeeds("limits set credits ann 2", `^credits ann: 2`)

	admin.Stop()
	admin = operator{harness.Start(t, withKeys("name: coins")), t}
	harness.WaitForRedis(t, admin.Node)
	admin.succeeds("limits overrides", `\ncoins +ann +2 .*in effect`)
	admin.expectStatusWith(200, ann)
	admin.expectStatusWith(429, ann)

	admin.Stop()
	admin = operator{harness.Start(t, withKeys("name: coins, cost_from: bytes")), t}
	harness.WaitForRedis(t, admin.Node)
	admin.succeeds("limits overrides", `\ncoins +ann +2 .*in effect`)
	admin.succeeds("limits unset coins ann", `^ended the override of coins ann\n$`)
}
