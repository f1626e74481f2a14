package access

import (
	"crypto/sha256"
	"fmt"
	"net/http"
	"testing"

	"github.com/go-api-gateway-pro/gateway/tests/harness"
	"github.com/go-api-gateway-pro/gateway/tests/harness/nodetest"
)

func TestNestedClaimsWorkEverywhere(t *testing.T) {
	t.Parallel()
	n := harness.Start(t, fmt.Sprintf(`
server: {host: 127.0.0.1, port: 0, drain_delay_ms: 0}
admin: {port: 0}
jwt:
  secret: %s
  audience: [web, mobile]
  user_claim: account.id
  user_prefix: "kc:"
  forward_claims: {account.id: X-User-ID, realm_access.roles: X-Roles, "https://example.com/tier": X-Tier}
api_keys: [{name: ann, hash: "sha256:%x", claims: {realm_access.roles: admin, account.id: forged}}]
defaults: {auth_required: true}
routes:
  - path: /admin
    upstream: "${UPSTREAM}"
    require: {claims: {realm_access.roles: [editor, admin]}}
    request_headers: {set: {X-Values: "{user} {claim:account.id} {claim:realm_access.roles}"}}
  - path: /limited
    upstream: "${UPSTREAM}"
    rate_limit: {key_by: "claim:org.id", rate: 1, per: day, number_from: "claim:org.daily"}
`, harness.Secret, sha256.Sum256([]byte(keyOfAnn))), "UPSTREAM="+harness.StartUpstream(t).URL)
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
	for authorization, want := range map[string]string{
		token("a", "user", "admin"): "kc:7|user,admin|gold|kc:7 kc:7 user,admin",
		"Bearer " + keyOfAnn:        "key:ann|admin||key:ann key:ann admin",
	} {
		h := http.Header(nodetest.Received(t, n.Get("/admin", "Authorization", authorization)).Headers)
		if got := h.Get("X-User-Id") + "|" + h.Get("X-Roles") + "|" + h.Get("X-Tier") + "|" + h.Get("X-Values"); got != want {
			t.Errorf("the upstream got %s, want %s", got, want)
		}
	}
	n.Get("/admin", "Authorization", token("a", "user")).CheckProblem(t, 403, "forbidden")

	var statuses []int
	for _, org := range []string{"a", "a", "a", "b"} {
		statuses = append(statuses, n.Get("/limited", "Authorization", token(org)).Status)
	}
	if got := fmt.Sprint(statuses); got != "[200 200 429 200]" {
		t.Errorf("got %s", got)
	}
}
