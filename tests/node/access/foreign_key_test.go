package access

import (
	"fmt"
	"strings"
	"testing"

	"github.com/go-api-gateway-pro/gateway/auth/apikeys"
	"github.com/go-api-gateway-pro/gateway/tests/harness/nodetest"
)

// An upstream may have API keys of its own, which must reach it. The keys of the gateway must not.
func TestPublicRouteKeepsOnlyForeignAPIKeys(t *testing.T) {
	t.Parallel()
	const (
		own     = "a-key-from-another-gateway" // imported, so only its hash shows that it is ours
		foreign = "sk-of-the-upstream"
	)
	config := `
routes:
  - {path: "/*", upstream: "${UPSTREAM}"}
api_keys:
  - {name: ann, hash: "` + nodetest.KeyHash(own) + `"}
`
	node, _ := nodetest.Start(t, config)

	keeps := func(key string, headers ...string) {
		t.Helper()
		if got := receivedHeaders(t, node.Get("/", headers...)); !strings.Contains(fmt.Sprint(got), key) {
			t.Errorf("sent %q: the upstream received %v, want %s in it", headers, got, key)
		}
	}
	removes := func(key string, headers ...string) {
		t.Helper()
		if got := receivedHeaders(t, node.Get("/", headers...)); strings.Contains(fmt.Sprint(got), key) {
			t.Errorf("sent %q: the upstream received %v, want no %s", headers, got, key)
		}
	}

	keeps(foreign, "X-API-Key", foreign)
	keeps(foreign, "X-API-Key", "Token "+foreign)
	keeps(foreign, "X-API-Key", foreign, "Authorization", "Bearer "+own)

	// A key of the gateway is removed however it is wrapped, and under each spelling of the header.
	removes(own, "X-API-Key", own)
	removes(own, "X-API-Key", `"`+own+`"`)
	removes(own, "X-API-Key", "a,\t"+own+";")
	removes(own, "X-API-Key", "Bearer "+own)
	removes(own, "X-API-Key", foreign+", "+own)
	// The gateway checks only four words of a value, and takes a longer one for a key.
	removes(own, "X-API-Key", strings.Repeat("a,", 20)+own)
	removes(own, "X-API-Key", foreign, "X-API-Key", own)
	removes(own, "X-API-Key", foreign, "X_API_Key", own)
	removes(own, "X_API_Key", own)

	// An unknown key in the gateway's format may have been deleted from the file, or only other nodes have it so far.
	generated := apikeys.Generate()
	removes(generated, "X-API-Key", generated)

	// The node ignores an entry with an invalid name. But its key becomes valid as soon as somebody corrects that.
	invalidEntry := `  - {name: "not a name", hash: "` + nodetest.KeyHash("ignored-key") + `"}`
	nodetest.Reload(t, node, nodetest.ConfigFile(config+invalidEntry))
	removes("ignored-key", "X-API-Key", "ignored-key")
}
