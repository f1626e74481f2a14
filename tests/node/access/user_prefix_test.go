package access

import (
	"net/http"
	"net/url"
	"regexp"
	"testing"

	"github.com/go-api-gateway-pro/gateway/tests/harness"
	"github.com/go-api-gateway-pro/gateway/tests/harness/nodetest"
)

func TestUsersOfTwoIssuersAreDifferentUsers(t *testing.T) {
	t.Parallel()
	const secret = `secret: "` + harness.Secret + `"`
	c := harness.Config{
		Token: "a-token-for-the-admin-port",
		More:  "plans: {default: [{quota: 2, per: month}]}",
		Routes: []string{
			`path: /a, upstream: "${UPSTREAM}", auth_required: true, rewrite: "?by={user}"`,
		},
	}
	text := regexp.MustCompile(`(?m)^jwt: .*`).ReplaceAllString(c.YAML(), `jwt:
  - {name: staff, issuer: staff, user_prefix: "", `+secret+`}
  - {name: old-staff, issuer: old-staff, user_prefix: "", `+secret+`}
  - {name: partners, issuer: partners, user_prefix: "partner:", `+secret+`}
  - {name: mail, issuer: mail, user_prefix: "partner:mail:", user_claim: email, `+secret+`}
  - {name: ldap, issuer: ldap, user_prefix: "ldap:", forward_claims: {email: x-user-id}, `+secret+`}
  - {name: k, issuer: k, user_prefix: k, `+secret+`}`)
	n := harness.Start(t, text, "UPSTREAM="+harness.StartUpstream(t).URL)
	n.Token = c.Token
	get := func(issuer string, user any) harness.Response {
		return n.Get("/a", "Authorization", nodetest.TokenWith(t, map[string]any{"iss": issuer, "sub": user, "email": "a@b"}))
	}
	expectUser := func(issuer string, user any, wantHeader, wantUser string) {
		t.Helper()
		got := nodetest.Received(t, get(issuer, user))
		if header := http.Header(got.Headers).Get("X-User-Id"); header != wantHeader || got.URI != "/a?by="+url.QueryEscape(wantUser) {
			t.Errorf("%v of %s: the upstream received %s with X-User-ID: %s", user, issuer, got.URI, header)
		}
		nodetest.WaitForLog(t, n, `"user":"`+wantUser+`"`)
	}
	expectUser("partners", "42", "partner:42", "partner:42")
	expectUser("partners", 42, "partner:42", "partner:42")
	get("partners", "42").CheckProblem(t, 429, "quota-exceeded")
	expectUser("staff", "42", "42", "42")
	expectUser("old-staff", "42", "42", "42")
	get("staff", "42").CheckProblem(t, 429, "quota-exceeded")
	expectUser("mail", "42", "partner:mail:42", "partner:mail:a@b")
	expectUser("ldap", "42", "ldap:a@b", "ldap:42")

	n.AdminRequest("POST", "/auth/revocations", `{"user": "partner:9"}`)
	get("partners", "9").CheckProblem(t, 401, "token-invalid")
	expectUser("staff", "9", "9", "9")

	for _, forged := range [][2]string{{"staff", "partner:1"}, {"partners", "mail:1"}, {"k", "ey:shop"}, {"staff", "cert:a"}, {"partners", ""}} {
		get(forged[0], forged[1]).CheckProblem(t, 401, "token-invalid")
	}
}
