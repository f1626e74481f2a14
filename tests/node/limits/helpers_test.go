package limits

import (
	"fmt"
	"strings"
	"testing"

	"github.com/go-api-gateway-pro/gateway/tests/harness"
	"github.com/go-api-gateway-pro/gateway/tests/harness/nodetest"
	"github.com/go-api-gateway-pro/gateway/tests/harness/testutil"
)

// claims are the claims of a token, besides those that make it valid.
type claims = map[string]any

// bearer returns the headers of a request whose token has these claims. The user is ann, unless "sub" names another.
func bearer(t *testing.T, c claims) []string {
	t.Helper()
	return []string{"Authorization", nodetest.TokenWith(t, c)}
}

// statuses sends that many GET requests, one after the other. It returns their statuses in order: "2×200 1×429" means
// that two were admitted, and then one was rejected.
func statuses(node *harness.Node, path string, requests int, headers ...string) string {
	var runs []string
	var last, count int
	for range requests {
		if status := node.Get(path, headers...).Status; status != last {
			runs = append(runs, "")
			last = status
			count = 0
		}
		count++
		runs[len(runs)-1] = fmt.Sprintf("%d×%d", count, last)
	}
	return strings.Join(runs, " ")
}

// expectStatuses sends that many GET requests, and compares their [statuses], such as "2×200 1×429".
func expectStatuses(t *testing.T, node *harness.Node, path string, requests int, want string, headers ...string) {
	t.Helper()
	if got := statuses(node, path, requests, headers...); got != want {
		t.Errorf("%d requests to %s: got %s, want %s", requests, path, got, want)
	}
}

// waitForUsage waits until the caller with this key has used exactly that much of a limit. A cost that depends on the
// response is settled only after the client has received it.
func waitForUsage(t *testing.T, node *harness.Node, limit, key string, want int) {
	t.Helper()
	used := func() int { return nodetest.LimitOf(t, node, limit, key).Used }
	condition := fmt.Sprintf("%s has used %d of %s (at first: %d)", key, want, limit, used())
	testutil.Eventually(t, condition, func() bool { return used() == want })
}
