package access

import (
	"net/url"
	"testing"

	"github.com/go-api-gateway-pro/gateway/tests/harness"
	"github.com/go-api-gateway-pro/gateway/tests/harness/nodetest"
)

// user_prefix keeps the users of issuers apart: for the upstream, the log, quotas and revocations.
func TestUsersOfTwoIssuersAreDifferentUsers(t *testing.T) {
	t.Parallel()
	const adminToken = "a-token-for-the-admin-port"
	node := harness.Start(t, harness.QuotasAtNoon(`
server: {host: 127.0.0.1, port: 0, drain_delay_ms: 0}
admin: {port: 0, token: `+adminToken+`}
jwt:
  - {name: staff, issuer: staff, user_prefix: "", secret: "${SECRET}"}
  - {name: old-staff, issuer: old-staff, user_prefix: "", secret: "${SECRET}"}
  - {name: partners, issuer: partners, user_prefix: "partner:", secret: "${SECRET}"}
  - {name: mail, issuer: mail, user_prefix: "partner:mail:", user_claim: email, secret: "${SECRET}"}
  - {name: ldap, issuer: ldap, user_prefix: "ldap:", forward_claims: {email: x-user-id}, secret: "${SECRET}"}
  - {name: k, issuer: k, user_prefix: k, secret: "${SECRET}"}
plans:
  default: [{quota: 2, per: month}]
routes:
  - {path: /a, upstream: "${UPSTREAM}", auth_required: true, rewrite: "?by={user}"}
`), "SECRET="+harness.Secret, "UPSTREAM="+harness.StartUpstream(t).URL)
	node.Token = adminToken

	get := func(issuer string, subject any) harness.Response {
		claims := map[string]any{"iss": issuer, "sub": subject, "email": "a@b"}
		return node.Get("/a", "Authorization", nodetest.TokenWith(t, claims))
	}
	type identity struct {
		user   string // in {user} and in the log
		header string // X-User-ID
	}
	check := func(resp harness.Response, want identity) {
		t.Helper()
		nodetest.CheckHeaders(t, "the upstream", receivedHeaders(t, resp), map[string]string{"X-User-ID": want.header})
		if got := nodetest.Received(t, resp).URI; got != "/a?by="+url.QueryEscape(want.user) {
			t.Errorf("the upstream received %s, want the user %s", got, want.user)
		}
		nodetest.WaitForLog(t, node, `"user":"`+want.user+`"`)
	}

	// The subject may be a string or a number. Two requests use up the quota.
	check(get("partners", "42"), identity{user: "partner:42", header: "partner:42"})
	check(get("partners", 42), identity{user: "partner:42", header: "partner:42"})
	get("partners", "42").CheckProblem(t, 429, "quota-exceeded")

	// Number 42 of the staff has another quota, which issuers with the same prefix share.
	check(get("staff", "42"), identity{user: "42", header: "42"})
	check(get("old-staff", "42"), identity{user: "42", header: "42"})
	get("staff", "42").CheckProblem(t, 429, "quota-exceeded")

	// The prefix also applies if the user or the header comes from another claim.
	check(get("mail", "42"), identity{user: "partner:mail:a@b", header: "partner:mail:42"})
	check(get("ldap", "42"), identity{user: "ldap:42", header: "ldap:a@b"})

	// A revocation hits the user of one issuer only.
	node.AdminRequest("POST", "/auth/revocations", `{"user": "partner:9"}`)
	get("partners", "9").CheckProblem(t, 401, "token-invalid")
	check(get("staff", "9"), identity{user: "9", header: "9"})

	// No issuer can name a user of another issuer, of an API key or of a client certificate, or an empty user.
	get("staff", "partner:1").CheckProblem(t, 401, "token-invalid")
	get("partners", "mail:1").CheckProblem(t, 401, "token-invalid")
	get("k", "ey:shop").CheckProblem(t, 401, "token-invalid") // would be key:shop
	get("staff", "cert:a").CheckProblem(t, 401, "token-invalid")
	get("partners", "").CheckProblem(t, 401, "token-invalid")
}
