package access

import (
	"crypto/sha256"
	"fmt"
	"strings"
	"testing"

	"github.com/go-api-gateway-pro/gateway/auth/apikeys"
	"github.com/go-api-gateway-pro/gateway/tests/harness/nodetest"
)

func TestPublicRouteKeepsOnlyForeignAPIKeys(t *testing.T) {
	t.Parallel()
	const imported = "a-key-from-another-gateway"
	const foreign = "sk-of-the-upstream"
	const routes = `routes: [{path: "/*", upstream: "${UPSTREAM}"}]`

	entry := func(name, key string) string {
		return fmt.Sprintf("- {name: %q, hash: 'sha256:%x'}\n", name, sha256.Sum256([]byte(key)))
	}
	keys := "api_keys:\n" + entry("ann", imported)
	n, _ := nodetest.Start(t, keys+routes)

	expect := func(key string, want bool, headers ...string) {
		t.Helper()
		got := fmt.Sprint(nodetest.Received(t, n.Get("/", headers...)).Headers)
		if strings.Contains(got, key) != want {
			t.Errorf("sent %q, and the upstream received %s", headers, got)
		}
	}
	expect(foreign, true, "X-API-Key", foreign)
	expect(foreign, true, "X-API-Key", "Token "+foreign)
	expect(foreign, true, "X-API-Key", foreign, "Authorization", "Bearer "+imported)

	expect(imported, false, "X-API-Key", imported)
	expect(imported, false, "X-API-Key", `"`+imported+`"`)
	expect(imported, false, "X-API-Key", "a,\t"+imported+";")
	expect(imported, false, "X-API-Key", "Bearer "+imported)
	expect(imported, false, "X-API-Key", foreign+", "+imported)
	expect(imported, false, "X-API-Key", strings.Repeat("a,", 20)+imported)
	expect(imported, false, "X-API-Key", foreign, "X-API-Key", imported)
	expect(imported, false, "X-API-Key", foreign, "X_API_Key", imported)
	expect(imported, false, "X_API_Key", imported)

	// It may have been deleted from the file, or only other nodes have it so far.
	generated := apikeys.Generate()
	expect(generated, false, "X-API-Key", generated)

	// This key becomes valid as soon as somebody corrects its name.
	nodetest.Reload(t, n, nodetest.ConfigFile(keys+entry("not a name", "ignored-key")+routes))
	expect("ignored-key", false, "X-API-Key", "ignored-key")
}
