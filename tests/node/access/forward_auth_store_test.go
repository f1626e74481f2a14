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

func TestCachedAnswersFitTheMemoryLimit(t *testing.T) {
	t.Parallel()
	var questions atomic.Int64
	service := nodetest.StartAuthService(t, func(w http.ResponseWriter, _ *http.Request) {
		questions.Add(1)
		w.Header().Set("X-Token", strings.Repeat("a", 3500))
	})
	configWith := func(path string) string {
		return nodetest.ConfigFile(`
forward_auth: {url: "` + service + `", timeout_ms: 60000, upstream_headers: [X-Token], ttl_s: 3600}
routes: [{path: "/*", respond: {}}, {path: ` + path + `, respond: {}}]
`)
	}
	n := harness.StartWithOptions(t, configWith("/old"), node.Options{MemoryLimit: 4 << 20}) // 128 KiB, or 32 answers
	questionsToRepeat := func(urls int) int64 {
		for i := range urls {
			n.Get(fmt.Sprint("/", i))
		}
		questions.Store(0)
		for i := range urls {
			n.Get(fmt.Sprint("/", i))
		}
		return questions.Load()
	}

	if got := questionsToRepeat(50); got < 50-32 {
		t.Errorf("repeating 50 requests took %d questions, want at least 18 for the evicted answers", got)
	}

	// The answers from before a reload leave all the room to the new ones.
	nodetest.Reload(t, n, configWith("/new"))
	if got := questionsToRepeat(30); got != 0 {
		t.Errorf("repeating 30 requests took %d questions, want none", got)
	}
}
