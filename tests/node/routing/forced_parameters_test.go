package routing

import (
	"strings"
	"testing"

	"github.com/go-api-gateway-pro/gateway/tests/harness/nodetest"
)

func TestClientCannotRemoveOrReplaceAForcedParameter(t *testing.T) {
	t.Parallel()
	n, _ := nodetest.Start(t, `
defaults: {upstream: "${UPSTREAM}", auth_optional: true}
routes:
  - {path: /tenant, rewrite: "?tenant_id={claim:tenant}"}
  - {path: /filter, rewrite: "?filter[by]={user}"}
  - {path: /other, rewrite: "?from={header:X-From}"}
`)
	token := nodetest.TokenWith(t, map[string]any{"tenant": "acme"})
	expect := func(target, want string) {
		t.Helper()
		if got := nodetest.Received(t, n.Get(target, "Authorization", token)).URI; got != want {
			t.Errorf("%s: the upstream received %s, want %s", target, got, want)
		}
	}
	for name := range strings.FieldsSeq("tenant_id TENANT_ID tenant.id tenant-id tenantId tenant_id[] tenant_id[x] +tenant_id ]tenant_id " +
		"]tenant_id[x] [tenant_id] tenant[id tenant[id] tenant_id%00x %74enant_id a=1;tenant_id") {
		expect("/tenant?a=1&"+name+"=evil&b=2", "/tenant?tenant_id=acme&a=1&b=2")
	}
	expect("/tenant?tenant=1&tenant_ids=2&a[tenant_id]=3", "/tenant?tenant_id=acme&tenant=1&tenant_ids=2&a[tenant_id]=3")
	// In PHP, each of these would replace or delete the whole array.
	for _, name := range []string{"filter", "filter%00x", "filter[]", "filter" + strings.Repeat("[x]", 65)} {
		expect("/filter?filter[status]=1&"+name+"=evil", "/filter?filter[by]=ann&filter[status]=1")
	}
	expect("/other?from=evil&a=1", "/other?a=1")

	n.Get("/tenant", "Authorization", nodetest.TokenWith(t, nil)).CheckProblem(t, 403, "forbidden")
	n.Get("/tenant", "Authorization", nodetest.TokenWith(t, map[string]any{"tenant": []string{}})).CheckProblem(t, 403, "forbidden")
	token = nodetest.TokenWith(t, map[string]any{"tenant": []string{"acme", "a&b"}})
	expect("/tenant", "/tenant?tenant_id=acme%2Ca%26b")
	n.Get("/filter").CheckProblem(t, 403, "forbidden")
	nodetest.WaitForLog(t, n, "routes[0].rewrite needs {claim:tenant}")
}

// PHP and Express ignore all parameters after the first 1,000.
func TestNumberOfParametersIsBoundedWhereTheyMatter(t *testing.T) {
	t.Parallel()
	n, _ := nodetest.Start(t, `
defaults: {upstream: "${UPSTREAM}"}
routes:
  - {path: /forced, rewrite: "?tenant=acme"}
  - {path: /matched}
  - {path: /matched, query: {page: public}}
  - {path: /plain, rewrite: /other}
  - {path: /plain, headers: {X-Beta: "1"}}
`, "max_header_bytes: 16384")
	for path, want := range map[string]int{"/forced": 400, "/matched": 400, "/plain": 200} {
		if got := n.Get(path + "?" + strings.Repeat("a&", 1000) + "page=public").Status; got != want {
			t.Errorf("%s with 1,001 parameters: got status %d, want %d", path, got, want)
		}
		if got := n.Get(path + "?" + strings.Repeat("a&", 899) + "page=public").Status; got != 200 {
			t.Errorf("%s with 900 parameters: got status %d, want 200", path, got)
		}
	}
}
