package limiter

import (
	"fmt"
	"runtime"
	"testing"

	"github.com/go-api-gateway-pro/gateway/tests/harness/testutil"
)

// A node has a bucket for each active user, and its memory budget relies on MaxBucketBytes. The test is not parallel,
// because it measures the heap of the whole process.
func TestMemoryOfABucket(t *testing.T) {
	const users = 60_000
	const maxBytes = 330 // 224 for the struct, 80 for its key, and 19 for the map
	node := startNode(t, Options{Now: newClock().Now})
	node.prefix = "gateway:"
	limit := perSecond(Limit{ID: "/api/orders/*|user", Rate: 100, Capacity: 150})
	before := testutil.LiveHeap()

	for user := range users {
		sendRequest(t, node, Bucket{Limit: limit, Key: fmt.Sprintf("%08d-1111-2222-3333-444444444444", user)})
	}

	got := (testutil.LiveHeap() - before) / users
	runtime.KeepAlive(node)
	t.Logf("a bucket takes %d bytes", got)
	if want := min(maxBytes, MaxBucketBytes/maxBuckets); got > want {
		t.Errorf("a bucket takes %d bytes, want at most %d", got, want)
	}
}
