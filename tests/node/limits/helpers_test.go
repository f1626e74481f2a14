package limits

import (
	"fmt"
	"net/http"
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

// checkStatus reports an error if the response to the described request has another status.
func checkStatus(t *testing.T, request string, resp harness.Response, want int) {
	t.Helper()
	if resp.Status != want {
		t.Errorf("%s: got status %d and %.100q, want %d", request, resp.Status, resp.Body, want)
	}
}

// checkHeaders compares the headers that want names. Repeated headers are joined with "|", and "" is a missing one.
func checkHeaders(t *testing.T, what string, headers http.Header, want map[string]string) {
	t.Helper()
	for name, wantValue := range want {
		if got := strings.Join(headers.Values(name), "|"); got != wantValue {
			t.Errorf("%s: got %s: %q, want %q", what, name, got, wantValue)
		}
	}
}

// waitForUsage waits until the caller with this key has used exactly that much of a limit. A cost that depends on the
// response is settled only after the client has received it.
func waitForUsage(t *testing.T, node *harness.Node, limit, key string, want int) {
	t.Helper()
	used := func() int { return nodetest.LimitOf(node, t, limit, key).Used }
	condition := fmt.Sprintf("%s has used %d of %s (at first: %d)", key, want, limit, used())
	testutil.Eventually(t, condition, func() bool { return used() == want })
}
