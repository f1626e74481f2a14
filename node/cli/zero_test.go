package cli_test

import "testing"

const prepaidRoutes = `
plans: {default: [], free: []}
routes:
  - path: /a
    upstream: "http://127.0.0.1:1"
    auth_required: true
    rate_limit: {name: calls, key_by: user, quota: 50, per: month, by_plan: {free: 0}, number_from: "claim:n"}
`

func TestCommandsShowANumberOfZero(t *testing.T) {
	t.Parallel()
	admin := startOperator(t, prepaidRoutes)

	admin.succeeds("keys add shop --claim n=0", onlyAKey)
	admin.run("limits set calls ann 0", exitOK, `calls ann: 0 until`)
	admin.succeeds("limits show calls ann", `calls +ann +0 +0 +0 (?s:.*)override: 0 until`)
	admin.succeeds("limits overrides", `calls +ann +0 `)
	admin.succeeds("limits list", `by plan: free 0`)

	// Without a node, a number of 0 is the only reason for a 429 that is known in advance.
	route := "route GET /a --claim sub=bob --config=" + writeConfig(t, "jwt: {secret: a}"+prepaidRoutes)
	admin.succeeds(route+" --claim n=0", `429(?s:.*)claim:n, which is 0 for this caller`)
	admin.succeeds(route+" --claim plan=free", `429(?s:.*): 0 requests for each user, for the plan free`)
	admin.succeeds(route+" --claim n=1", `forwarded`)
}
