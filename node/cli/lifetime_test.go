package cli_test

import (
	"strings"
	"testing"
)

const creditRoutes = `
routes:
  - path: /a
    respond: {}
    auth_required: true
    rate_limit: {name: credits, key_by: "claim:org", quota: 100, per: lifetime, number_from: "claim:credits"}
`

func TestCommandsShowThatALifetimeQuotaNeverResets(t *testing.T) {
	t.Parallel()
	admin := startOperator(t, creditRoutes)

	admin.succeeds("limits list", `credits .* 100 requests in total for each claim:org`)
	admin.succeeds("limits show credits acme", `credits +acme +0 .* never `)
	admin.succeeds("limits reset credits acme", `credits +acme +0 .* never `)

	route := "route GET /a --claim sub=ann --claim org=acme --config=" + writeConfig(t, "jwt: {secret: a}"+creditRoutes)
	admin.succeeds(route, `100 requests in total for each claim:org`)
	admin.succeeds(route+" --claim credits=0", `429(?s:.*)which is 0 for this caller`)
}

// Counts that never expire would fill Redis if clients could invent their keys.
func TestLifetimeQuotaRefusesKeysThatClientsChoose(t *testing.T) {
	t.Parallel()
	for _, keyBy := range []string{`ip`, `"header:X-Org"`, `[user, ip]`, `["claim:org", "header:X-Team"]`} {
		t.Run(keyBy, func(t *testing.T) {
			t.Parallel()
			file := writeConfig(t, "jwt: {secret: a}"+strings.Replace(creditRoutes, `"claim:org"`, keyBy, 1))

			expectOutput(t, exitFailure, `key_by: must be user, claim:NAME, .* with per: lifetime`,
				"check", "--config="+file)
		})
	}
}
