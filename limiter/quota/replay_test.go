package quota

import (
	"testing"
	"testing/synctest"
	"time"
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

func TestCopyFromAnOutageIsNotBilledAfterItsCounterWasEvicted(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		redis := newRedisInBubbleTime(t)
		disk := newFakeDisk()
		ann := strictQuota()
		node := startInOutage(t, redis, disk)
		sendRequests(t, node.Set, 30, ann)
		awaitNextSave()
		backup := disk.afterKill()

		// The record is deleted, so the next counter does not know that there was one.
		node.regainRedis(t)
		awaitNextSave()
		node.Retain(nil)
		sendRequest(t, node.Set, ann)
		node.stopCleanly()

		passTime(redis, 2*time.Hour)
		expectExport(t, startLinked(t, redis, backup).Set, ann.Limit, CurrentPeriod, 31, "")
	})
}
