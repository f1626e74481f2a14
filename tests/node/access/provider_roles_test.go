package access

import (
	"encoding/json"
	"os"
	"regexp"
	"strings"
	"testing"

	"github.com/go-api-gateway-pro/gateway/tests/harness"
	"github.com/go-api-gateway-pro/gateway/tests/harness/nodetest"
	"github.com/go-api-gateway-pro/gateway/tests/harness/testutil"
)

// The table in docs/guides/identity-providers.md says how to require a role. Each provider has its own format.
func TestDocumentedRolesMatchTheClaimsOfProviders(t *testing.T) {
	t.Parallel()
	guide := string(testutil.Must(os.ReadFile(harness.Path("docs/guides/identity-providers.md"))))

	tests := []struct {
		provider string
		role     string // the one that the table requires
		claims   string // of a user with that role
	}{
		{"Auth0", "delete:orders", `{"permissions": ["read:orders", "delete:orders"]}`},
		{"Entra ID", "admin", `{"roles": ["reader", "admin"]}`},
		{"Okta", "Admins", `{"groups": ["Everyone", "Admins"]}`},
		{"Keycloak", "admin", `{"realm_access": {"roles": ["offline_access", "admin"]}}`},
		{"Cognito", "admin", `{"cognito:groups": ["reader", "admin"]}`},
		{"Zitadel", "admin", `{"urn:zitadel:iam:org:project:PROJECT_ID:roles": {
			"reader": {"ORG_ID": "ORG_DOMAIN"},
			"admin": {"ORG_ID": "ORG_DOMAIN", "456": "other.example"}
		}}`},
	}
	for _, test := range tests {
		t.Run(test.provider, func(t *testing.T) {
			t.Parallel()
			row := regexp.MustCompile(`\| ` + test.provider + " \\|.*?\\| `({.*?})`").FindStringSubmatch(guide)
			if row == nil {
				t.Fatal("the table has no row for this provider")
			}
			node, _ := nodetest.Start(t, `
routes: [{path: /a, respond: {}, auth_required: true, require: {claims: `+row[1]+`}}]`)

			withRole := tokenWithJSON(t, test.claims)
			withoutRole := tokenWithJSON(t, strings.ReplaceAll(test.claims, test.role, "guest"))

			node.Get("/a", "Authorization", withRole).CheckStatus(t, "a user with the role", 200)
			node.Get("/a", "Authorization", withoutRole).CheckStatus(t, "a user without the role", 403)
		})
	}
}

func tokenWithJSON(t *testing.T, text string) string {
	t.Helper()
	var claims map[string]any
	if err := json.Unmarshal([]byte(text), &claims); err != nil {
		t.Fatal(err)
	}
	return nodetest.TokenWith(t, claims)
}
