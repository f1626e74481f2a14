package cache

import (
	"strings"
	"testing"

	"github.com/go-api-gateway-pro/gateway/tests/harness"
)

// cachedRoute sends every path through a cache with the default settings.
const cachedRoute = `routes: [{path: "/*", upstream: "${UPSTREAM}", cache: {}}]`

// cacheStatus returns the Cache-Status header (RFC 9211), which says what the cache has done.
func cacheStatus(resp harness.Response) string { return resp.Header.Get("Cache-Status") }

// isHit reports whether the response has come from the cache, without a request to the upstream.
func isHit(resp harness.Response) bool { return strings.Contains(cacheStatus(resp), "; hit") }

// checkHit reports an error unless the response to the described request has come from the cache.
func checkHit(t *testing.T, request string, resp harness.Response) {
	t.Helper()
	if !isHit(resp) {
		t.Errorf("%s: got Cache-Status %q, want a hit", request, cacheStatus(resp))
	}
}

// checkMiss reports an error if the response to the described request has come from the cache.
func checkMiss(t *testing.T, request string, resp harness.Response) {
	t.Helper()
	if isHit(resp) {
		t.Errorf("%s: got Cache-Status %q, want a miss", request, cacheStatus(resp))
	}
}

// sharing says whether a second client gets the response that was stored for the first one.
type sharing string

const (
	shared   sharing = "one response"
	separate sharing = "different responses"
)

// checkSharing compares two successful responses of an upstream that never sends the same body twice.
func checkSharing(t *testing.T, what string, first, second harness.Response, want sharing) {
	t.Helper()
	if first.Status != 200 || second.Status != 200 {
		t.Errorf("%s: got the statuses %d and %d, want 200", what, first.Status, second.Status)
	}

	got := separate
	if first.Body == second.Body {
		got = shared
	}
	if got != want {
		t.Errorf("%s: got %q (%s), then %q (%s), want %s",
			what, first.Body, cacheStatus(first), second.Body, cacheStatus(second), want)
	}
}
