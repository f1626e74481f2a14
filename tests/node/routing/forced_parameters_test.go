package routing

import (
	"strings"
	"testing"

	"github.com/go-api-gateway-pro/gateway/tests/harness/nodetest"
)

// A rewrite can force a parameter, such as the user's tenant. The gateway removes each parameter of the client that
// some framework would read as that one.
func TestClientCannotRemoveOrReplaceAForcedParameter(t *testing.T) {
	t.Parallel()
	node, _ := nodetest.Start(t, `
defaults: {upstream: "${UPSTREAM}", auth_optional: true}
routes:
  - {path: /tenant, rewrite: "?tenant_id={claim:tenant}"}
  - {path: /filter, rewrite: "?filter[by]={user}"}
  - {path: /other, rewrite: "?from={header:X-From}"}
`)
	annOf := func(tenant any) string { return nodetest.TokenWith(t, map[string]any{"tenant": tenant}) }
	f := func(token, target, wantURI string) {
		t.Helper()
		if got := nodetest.Received(t, node.Get(target, "Authorization", token)).URI; got != wantURI {
			t.Errorf("%s: the upstream received %s, want %s", target, got, wantURI)
		}
	}
	ann := annOf("acme")

	for _, name := range []string{
		"tenant_id", "TENANT_ID", "tenant.id", "tenant-id", "tenantId", "tenant_id[]", "tenant_id[x]", "+tenant_id",
		"]tenant_id", "]tenant_id[x]", "[tenant_id]", "tenant[id", "tenant[id]", "tenant_id%00x", "%74enant_id",
		"a=1;tenant_id",
	} {
		f(ann, "/tenant?a=1&"+name+"=evil&b=2", "/tenant?tenant_id=acme&a=1&b=2")
	}

	// Names that are only similar stay.
	f(ann, "/tenant?tenant=1&tenant_ids=2&a[tenant_id]=3",
		"/tenant?tenant_id=acme&tenant=1&tenant_ids=2&a[tenant_id]=3")

	// In PHP, each of these would replace or delete the whole array. The last one exceeds PHP's 64 levels of nesting.
	for _, name := range []string{"filter", "filter%00x", "filter[]", "filter" + strings.Repeat("[x]", 65)} {
		f(ann, "/filter?filter[status]=1&"+name+"=evil", "/filter?filter[by]=ann&filter[status]=1")
	}

	// A list is joined and escaped.
	f(annOf([]string{"acme", "a&b"}), "/tenant", "/tenant?tenant_id=acme%2Ca%26b")

	// Without the header, the parameter is left out. Without the claim or the user, the request is rejected.
	f(ann, "/other?from=evil&a=1", "/other?a=1")
	node.Get("/tenant", "Authorization", nodetest.TokenWith(t, nil)).CheckProblem(t, 403, "forbidden")
	node.Get("/tenant", "Authorization", annOf([]string{})).CheckProblem(t, 403, "forbidden")
	node.Get("/filter").CheckProblem(t, 403, "forbidden")
	// The log tells the operator which value was missing.
	nodetest.WaitForLog(t, node, "routes[0].rewrite needs {claim:tenant}")
}

// PHP and Express ignore all parameters after the first 1,000, so they could miss one that a route forces or matches.
// So such a route allows 900. Other routes, such as /plain, allow any number.
func TestNumberOfParametersIsBoundedWhereTheyMatter(t *testing.T) {
	t.Parallel()
	node, _ := nodetest.Start(t, `
defaults: {upstream: "${UPSTREAM}"}
routes:
  - {path: /forced, rewrite: "?tenant=acme"}
  - {path: /matched}
  - {path: /matched, query: {page: public}}
  - {path: /plain, rewrite: /other}
  - {path: /plain, headers: {X-Beta: "1"}}
`, "max_header_bytes: 16384")

	for path, want := range map[string]int{"/forced": 400, "/matched": 400, "/plain": 200} {
		if got := node.Get(path + "?" + strings.Repeat("a&", 1000) + "page=public").Status; got != want {
			t.Errorf("%s with 1,001 parameters: got status %d, want %d", path, got, want)
		}
		if got := node.Get(path + "?" + strings.Repeat("a&", 899) + "page=public").Status; got != 200 {
			t.Errorf("%s with 900 parameters: got status %d, want 200", path, got)
		}
	}
}
