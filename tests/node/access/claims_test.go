package access

import (
	"testing"

	"github.com/go-api-gateway-pro/gateway/tests/harness"
	"github.com/go-api-gateway-pro/gateway/tests/harness/nodetest"
)

// A dot in the name of a claim selects a field of a nested object, in every option that names a claim.
func TestNestedClaimsWorkEverywhere(t *testing.T) {
	t.Parallel()
	node, _ := nodetest.Start(t, `
jwt:
  secret: `+harness.Secret+`
  audience: [web, mobile]
  user_claim: account.id
  user_prefix: "kc:"
  forward_claims: {account.id: X-User-ID, realm_access.roles: X-Roles, "https://example.com/tier": X-Tier}
api_keys:
  - name: ann
    hash: "`+nodetest.KeyHash(keyOfAnn)+`"
    claims: {realm_access.roles: admin, account.id: forged}
defaults: {auth_required: true}
routes:
  - path: /admin
    upstream: "${UPSTREAM}"
    require: {claims: {realm_access.roles: [editor, admin]}}
    request_headers: {set: {X-Values: "{user} {claim:account.id} {claim:realm_access.roles}"}}
  - path: /limited
    upstream: "${UPSTREAM}"
    rate_limit: {key_by: "claim:org.id", rate: 1, per: day, number_from: "claim:org.daily"}
`)
	type object = map[string]any
	token := func(org string, roles ...string) string {
		return nodetest.TokenWith(t, object{
			"account":                  object{"id": 7},
			"realm_access":             object{"roles": roles},
			"https://example.com/tier": "gold",
			"org":                      object{"id": org, "daily": 2},
			"aud":                      "mobile",
		})
	}

	// The user is user_prefix and account.id, and that claim gets the prefix wherever it is used. The name of the tier
	// has a dot too, but the token has a claim with exactly that name.
	received := receivedHeaders(t, node.Get("/admin", "Authorization", token("a", "user", "admin")))
	nodetest.CheckHeaders(t, "a token", received, map[string]string{
		"X-User-ID": "kc:7",
		"X-Roles":   "user,admin",
		"X-Tier":    "gold",
		"X-Values":  "kc:7 kc:7 user,admin",
	})

	// The claims of an API key cannot replace its user.
	received = receivedHeaders(t, node.Get("/admin", "Authorization", "Bearer "+keyOfAnn))
	nodetest.CheckHeaders(t, "an API key", received, map[string]string{
		"X-User-ID": "key:ann",
		"X-Roles":   "admin",
		"X-Tier":    "",
		"X-Values":  "key:ann key:ann admin",
	})

	// This token has neither of the required roles.
	node.Get("/admin", "Authorization", token("a", "user")).CheckProblem(t, 403, "forbidden")

	// Each organization has the two requests of org.daily.
	node.Get("/limited", "Authorization", token("a")).CheckStatus(t, "first of org a", 200)
	node.Get("/limited", "Authorization", token("a")).CheckStatus(t, "second of org a", 200)
	node.Get("/limited", "Authorization", token("a")).CheckStatus(t, "third of org a", 429)
	node.Get("/limited", "Authorization", token("b")).CheckStatus(t, "first of org b", 200)
}
