package quota

import (
	"testing"
	"testing/synctest"
)

// The refund and the request cancel out, but their call must still prove that the record is stale.
func TestSavedRefundThatARequestHasCarriedIsNotReplayed(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		redis := newRedisInBubbleTime(t)
		disk := newFakeDisk()
		ann := strictQuota()
		node := startLinked(t, redis, disk)
		sendRequests(t, node.Set, 10, ann)
		request := reserve(t, node.Set, ann)
		node.loseRedis()
		request.refund()
		awaitNextSave()
		killed := disk.afterKill()

		node.link.Requests(nil)
		endOutageWithoutSync(node.Set)
		sendRequest(t, node.Set, ann)
		startLinked(t, redis, killed)

		if got := usedInRedis(t, redis, ann); got != 11 {
			t.Errorf("Redis has %d requests, want 11", got)
		}
	})
}
