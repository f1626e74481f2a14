package quota

import (
	"testing"
	"testing/synctest"
	"time"

	"github.com/go-api-gateway-pro/gateway/limiter"
	"github.com/go-api-gateway-pro/gateway/limiter/quota/ledger"
	"github.com/go-api-gateway-pro/gateway/tests/harness/testutil"
)

// credits returns ann's bucket of 100 tokens for a lifetime.
func credits() limiter.Bucket {
	return limiter.Bucket{Key: "ann", Limit: quotaPer(limiter.Lifetime, limiter.Limit{Capacity: 100, Strict: true})}
}

func TestSavedUsageGivesALifetimeNoExpiry(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		redis := newRedisInBubbleTime(t)
		disk := newFakeDisk()
		node := startInOutage(t, redis, disk)
		sendRequests(t, node.Set, 3, credits())
		node.stopCleanly()

		// A release without lifetimes replays the record with this expiry.
		const key = "rate:test:{q:ann:lifetime}:count"
		for _, process := range testutil.Must(ledger.Open(disk, time.Now())).TakeUnsent() {
			if left := time.Until(process.Unsent[key].ExpiresAt); left < limiter.Never {
				t.Errorf("the record expires in %v, want never", left)
			}
		}

		startLinked(t, redis, disk)
		time.Sleep(settleWait)
		if used := usedInRedis(t, redis, credits()); used != 3 || redis.TTL(key) != 0 {
			t.Errorf("%d tokens are used, and expire in %v; want 3 and no expiry", used, redis.TTL(key))
		}
	})
}

func TestDiskForgetsOnlyTheLifetimesOfAddresses(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		ann := credits()
		stranger := limiter.Bucket{Key: "192.0.2.1", Limit: new(*ann.Limit)}
		stranger.Limit.ID = "ip:q"

		disk := newFakeDisk()
		node := startOnDisk(t, disk, ann.Limit)
		sendRequest(t, node.Set, ann, stranger)
		node.stopCleanly()

		time.Sleep(days(33))
		node = startOnDisk(t, disk, ann.Limit)
		expectExport(t, node.Set, ann.Limit, CurrentPeriod, 1, "")
		expectExport(t, node.Set, stranger.Limit, CurrentPeriod, 0, "")
	})
}

func TestLifetimeWarnsOfItsLatestCrash(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		quota := credits().Limit
		disk := newFakeDisk()

		var node diskNode
		for range 3 {
			node = startOnDisk(t, disk, quota)
			disk = disk.afterKill()
			node.stopCleanly()
			time.Sleep(days(366))
		}

		node = startOnDisk(t, disk, quota)
		expectExport(t, node.Set, quota, CurrentPeriod, 0, "did not stop cleanly before 2003-01-03")
	})
}
