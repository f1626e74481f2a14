package jsonfields

import (
	"fmt"
	"testing"

	"github.com/go-api-gateway-pro/gateway/tests/harness/nodetest"
)

// In these tests, the upstream responds with the status in the query, so 401 stands for a wrong password.

func TestManyAddressesShareTheAttemptsAtOneAccount(t *testing.T) {
	t.Parallel()
	node, upstream := nodetest.Start(t, `
routes:
  - path: /login
    upstream: "${UPSTREAM}"
    max_body_bytes: 8192
    rate_limit:
      - {key_by: ip, rate: 30, per: day}
      - {name: account, key_by: "json:email", rate: 3, per: day, cost_from: "status:401"}
`, behindProxy)

	for range 5 {
		post(t, node, "/login", `{"email": "ann@example.com"}`).CheckStatus(t, "the right password", 200)
	}

	for i, attempt := range []step{
		{`{"email": "ann@example.com"}`, 401},
		{`{"email": "ANN@example.com"}`, 401},
		{`{"email": "ánn@example.com"}`, 401},
		{`{"email": "ａnn@example.com"}`, 429},
		{`{"email": "bob@example.com"}`, 401},
	} {
		resp := post(t, node, "/login?status=401", attempt.body, from(fmt.Sprint("10.0.0.", i))...)
		resp.CheckStatus(t, attempt.body, attempt.want)
	}

	post(t, node, "/login", `{"email": "ann@example.com"}`).CheckStatus(t, "the right password in a lockout", 429)
	expectReceived(t, upstream, 5+3+1)
}

// Before the body is read, every request lacks the field, and would be counted by its address.
func TestLockoutOfAnAddressWithoutTheFieldLeavesItsAccountsAlone(t *testing.T) {
	t.Parallel()
	node, _ := nodetest.Start(t, `
routes:
  - path: /login
    upstream: "${UPSTREAM}"
    max_body_bytes: 8192
    rate_limit: {key_by: "json:email", rate: 2, per: day, cost_from: "status:401"}
`)

	expectSteps(t, node, "/login?status=401", []step{
		{`{}`, 401},
		{`{}`, 401},
		{`{}`, 429},
		{`{"email": "ann@example.com"}`, 401},
	})
}

func TestConditionalLockoutCountsOnlyItsRequests(t *testing.T) {
	t.Parallel()
	node, _ := nodetest.Start(t, `
routes:
  - path: /token
    upstream: "${UPSTREAM}"
    max_body_bytes: 8192
    rate_limit: {key_by: ip, rate: 1, per: day, cost_from: "status:401", if_json: {grant_type: password}}
`)

	expectSteps(t, node, "/token?status=401", []step{
		{`{"grant_type": "refresh_token"}`, 401},
		{`{"grant_type": "password"}`, 401},
		{`{"grant_type": "password"}`, 429},
		{`{"grant_type": "refresh_token"}`, 401},
	})
}

// The body of such a request is never read, so no password in it has been tried.
func TestBadTokenDoesNotCountForALockoutByJSON(t *testing.T) {
	t.Parallel()
	node, _ := nodetest.Start(t, `
routes:
  - path: /unlock
    upstream: "${UPSTREAM}"
    auth_required: true
    rate_limit: {name: account, key_by: "json:email", rate: 1, per: day, cost_from: "status:401"}
`)

	for range 3 {
		resp := post(t, node, "/unlock", `{"email": "ann@example.com"}`, "Authorization", "Bearer wrong")
		resp.CheckProblem(t, 401, "token-invalid")
	}

	expectSteps(t, node, "/unlock", []step{{`{"email": "ann@example.com"}`, 200}, {`{}`, 200}}, as(t, "ann")...)
}
