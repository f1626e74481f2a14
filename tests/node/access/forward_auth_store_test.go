package access

import (
	"fmt"
	"net/http"
	"strings"
	"sync/atomic"
	"testing"

	"github.com/go-api-gateway-pro/gateway/node"
	"github.com/go-api-gateway-pro/gateway/tests/harness"
	"github.com/go-api-gateway-pro/gateway/tests/harness/nodetest"
)

// The cache of forward_auth gets a 32nd of the node's memory, and evicts answers beyond that.
func TestCachedAnswersFitTheMemoryLimit(t *testing.T) {
	t.Parallel()
	const (
		memoryLimit = 4 << 20
		capacity    = 32 // answers of about 4 KiB in 128 KiB
	)
	var calls atomic.Int64
	service := nodetest.StartAuthService(t, func(w http.ResponseWriter, _ *http.Request) {
		calls.Add(1)
		w.Header().Set("X-Token", strings.Repeat("a", 3500))
	})
	configWith := func(path string) string {
		return nodetest.ConfigFile(`
forward_auth: {url: "` + service + `", timeout_ms: 60000, upstream_headers: [X-Token], ttl_s: 3600}
routes: [{path: "/*", respond: {}}, {path: ` + path + `, respond: {}}]
`)
	}
	gateway := harness.StartWithOptions(t, configWith("/old"), node.Options{MemoryLimit: memoryLimit})

	// missesOfSecondPass requests that many URLs twice, and returns how often the second pass has called the service.
	missesOfSecondPass := func(urls int) int64 {
		for i := range urls {
			gateway.Get(fmt.Sprint("/", i))
		}
		calls.Store(0)
		for i := range urls {
			gateway.Get(fmt.Sprint("/", i))
		}
		return calls.Load()
	}

	// At most 32 of the 50 answers are left. More can miss, because the second pass evicts too.
	if got := missesOfSecondPass(50); got < 50-capacity {
		t.Errorf("50 URLs had %d misses, want at least %d for the evicted answers", got, 50-capacity)
	}

	// The answers from before a reload leave all the room to the new ones. Otherwise, 30 would not fit. The path only
	// makes the file differ.
	nodetest.Reload(t, gateway, configWith("/new"))
	if got := missesOfSecondPass(30); got != 0 {
		t.Errorf("30 URLs had %d misses, want none", got)
	}
}
