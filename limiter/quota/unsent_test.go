package quota

import (
	"context"
	"errors"
	"testing"
	"testing/synctest"
	"time"

	"github.com/go-api-gateway-pro/gateway/limiter"
	"github.com/go-api-gateway-pro/gateway/limiter/quota/ledger"
	"github.com/go-api-gateway-pro/gateway/tests/harness/fakeredis"
)

const unsentWarning = "has not reported all its usage"

// linkedNode is a node with Redis and a state file, whose outages the test begins and ends.
type linkedNode struct {
	diskNode

	link *fakeredis.Server
}

// startLinked returns a single node that reaches Redis. It does not probe.
func startLinked(t *testing.T, redis *fakeredis.Server, disk *fakeDisk) linkedNode {
	t.Helper()
	link := redis.Link()
	node := linkedNode{diskNode: startWithLedger(t, nodeOptions(link, 1), disk), link: link}
	node.TrackLosses()
	synctest.Wait()
	return node
}

// startInOutage returns a single node that does not reach Redis.
func startInOutage(t *testing.T, redis *fakeredis.Server, disk *fakeDisk) linkedNode {
	t.Helper()
	link := redis.Link()
	link.Requests(breakConnection)
	node := linkedNode{diskNode: startWithLedger(t, nodeOptions(link, 1), disk), link: link}
	beginOutage(node.Set)
	node.TrackLosses()
	return node
}

func (n linkedNode) loseRedis() {
	n.link.Requests(breakConnection)
	beginOutage(n.Set)
}

func (n linkedNode) regainRedis(t *testing.T) {
	t.Helper()
	n.link.Requests(nil)
	if !n.health.Recover(context.Background()) {
		t.Fatal("Redis is still unavailable")
	}
}

// tell passes the node's record of losses on, as gossip does.
func (n linkedNode) tell(t *testing.T, other *Set) {
	t.Helper()
	record, _ := n.Losses().MarshalBinary()
	if err := other.Losses().Merge(record); err != nil {
		t.Fatal(err)
	}
}

// sendWithoutReply admits a request whose call has failed. Redis has run the call if hasRun is set.
func (n linkedNode) sendWithoutReply(t *testing.T, bucket limiter.Bucket, hasRun bool) {
	t.Helper()
	call := startCheck(n.Set, bucket)
	if hasRun {
		runInRedis(t, n.Set, call)
	}
	failCall(n.Set, call, errors.New("connection reset"))
}

func unsentRecords(disk *fakeDisk) int { return len(disk.afterKill().tables["quota/unsent"]) }

// passTime lets the keys in Redis expire while no node runs.
func passTime(redis *fakeredis.Server, d time.Duration) {
	redis.StepClock(d)
	redis.FastForward(d)
}

func TestRestartsInAnOutageKeepTheShareAndTheBill(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		redis := newRedisInBubbleTime(t)
		disk := newFakeDisk()
		ann := strictQuota()
		ann.Plan = "pro"

		first := startLinked(t, redis, disk)
		sendRequests(t, first.Set, 10, ann)
		first.loseRedis()
		ann.Plan = "max"
		sendRequests(t, first.Set, 30, ann)
		first.stopCleanly()

		second := startInOutage(t, redis, disk)
		sendRequests(t, second.Set, 20, ann)
		second.stopCleanly()

		third := startInOutage(t, redis, disk)
		want := 40 // 100 - 10 - 30 - 20
		if got := sendRequests(t, third.Set, 100, ann); got != want {
			t.Errorf("the third process admitted %d requests, want %d", got, want)
		}

		first.tell(t, third.Set)
		second.tell(t, third.Set)
		third.regainRedis(t)
		expectExport(t, third.Set, ann.Limit, CurrentPeriod, 100, "")

		time.Sleep(2 * time.Second)
		if got := unsentRecords(disk); got != 0 {
			t.Errorf("the state file still has %d records", got)
		}
	})
}

func TestReplayedUsageCountsOnceInTheNextOutage(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		redis := newRedisInBubbleTime(t)
		disk := newFakeDisk()
		ann := strictQuota()
		node := startInOutage(t, redis, disk)
		sendRequests(t, node.Set, 30, ann)
		node.stopCleanly()

		node = startInOutage(t, redis, disk)
		sendRequests(t, node.Set, 5, ann)
		node.regainRedis(t)
		node.loseRedis()

		if got, want := sendRequests(t, node.Set, 100, ann), 65; got != want {
			t.Errorf("admitted %d requests, want %d", got, want)
		}
	})
}

// The copy is what a node has that was killed before it could delete the records, or that was restored from a backup.
func TestSavedUsageIsBilledOnceWithItsTerms(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		redis := newRedisInBubbleTime(t)
		disk := newFakeDisk()
		ann := strictQuota()
		ann.Plan = "pro"
		node := startInOutage(t, redis, disk)
		sendRequests(t, node.Set, 30, ann)
		node.stopCleanly()
		copied := disk.afterKill()

		startLinked(t, redis, disk).stopCleanly()
		passTime(redis, 2*time.Hour)
		node = startLinked(t, redis, copied)

		expectExport(t, node.Set, ann.Limit, CurrentPeriod, 30, "")
		usage, _ := export(t, node.Set, ann.Limit, CurrentPeriod)
		if want := (Terms{Plan: "pro", Quota: 100}); len(usage.Callers) != 1 || usage.Callers[0].Terms != want {
			t.Errorf("got %+v, want the terms %+v", usage.Callers, want)
		}
	})
}

func TestKillInAnOutageLosesOnlyTheLastSecondAndWarns(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		redis := newRedisInBubbleTime(t)
		disk := newFakeDisk()
		ann := strictQuota()
		killed := startInOutage(t, redis, disk)
		sendRequests(t, killed.Set, 30, ann)
		time.Sleep(time.Second)
		synctest.Wait()
		sendRequests(t, killed.Set, 2, ann)

		node := startInOutage(t, redis, disk.afterKill())
		killed.tell(t, node.Set)
		node.regainRedis(t)

		expectExport(t, node.Set, ann.Limit, CurrentPeriod, 30, unsentWarning)
	})
}

func TestUsageThatWasSentAfterItsLastSaveIsNotBilledAgain(t *testing.T) {
	for _, isEvicted := range []bool{false, true} {
		synctest.Test(t, func(t *testing.T) {
			redis := newRedisInBubbleTime(t)
			disk := newFakeDisk()
			ann := strictQuota()
			node := startInOutage(t, redis, disk)
			sendRequests(t, node.Set, 30, ann)
			time.Sleep(time.Second)

			disk.setFaults(noFault, func() error { return errDiskFull })
			node.regainRedis(t)
			if isEvicted {
				node.Retain(nil)
			}
			time.Sleep(time.Second)
			sendRequest(t, node.Set, ann)
			node.stopCleanly()

			passTime(redis, 2*time.Hour)
			disk.repair()
			node = startLinked(t, redis, disk)

			expectExport(t, node.Set, ann.Limit, CurrentPeriod, 31, "")
		})
	}
}

func TestReceiptsOfAnEvictedCounterDoNotVoidSavedUsage(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		redis := newRedisInBubbleTime(t)
		disk := newFakeDisk()
		ann := strictQuota()
		node := startLinked(t, redis, disk)
		sendRequests(t, node.Set, 10, ann)
		node.Retain(nil)
		node.loseRedis()
		sendRequests(t, node.Set, 30, ann)
		node.stopCleanly()

		expectExport(t, startLinked(t, redis, disk).Set, ann.Limit, CurrentPeriod, 40, "")
	})
}

func TestCallWithoutAReplyIsNeverBilledTwiceAfterARestart(t *testing.T) {
	for _, test := range []struct {
		name     string
		hasRun   bool
		downtime time.Duration

		wantBilled  int // of 31 requests
		wantWarning string
	}{
		{name: "a call that has run is rolled back", hasRun: true, wantBilled: 31},
		{name: "a call that has not run is billed", wantBilled: 31},
		{
			name:        "a call that has run stays charged after its receipt has expired",
			hasRun:      true,
			downtime:    2 * time.Hour,
			wantBilled:  31,
			wantWarning: unsentWarning,
		},
		{
			name:        "a call that has not run cannot be told from one whose receipt has expired",
			downtime:    2 * time.Hour,
			wantBilled:  30,
			wantWarning: unsentWarning,
		},
	} {
		t.Run(test.name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				redis := newRedisInBubbleTime(t)
				disk := newFakeDisk()
				ann := strictQuota()
				node := startLinked(t, redis, disk)

				// This doubt is resolved before a save, which would make the next receipt long-lived.
				node.sendWithoutReply(t, ann, true)
				node.syncer.Sync(t.Context())

				node.sendWithoutReply(t, ann, test.hasRun)
				node.loseRedis()
				sendRequests(t, node.Set, 29, ann)
				node.stopCleanly()

				passTime(redis, test.downtime)
				node = startLinked(t, redis, disk)

				expectExport(t, node.Set, ann.Limit, CurrentPeriod, test.wantBilled, test.wantWarning)
			})
		})
	}
}

func TestCounterWithACallInProgressIsNotSaved(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		redis := newRedisInBubbleTime(t)
		disk := newFakeDisk()
		ann := strictQuota()
		node := startInOutage(t, redis, disk)
		sendRequests(t, node.Set, 30, ann)
		time.Sleep(time.Second)

		// The call has the 30 tokens, so a new record would lack them.
		call := startSync(node.Set)
		time.Sleep(time.Second)
		disk = disk.afterKill()
		failCall(node.Set, call, errors.New("connection reset"))

		expectExport(t, startLinked(t, redis, disk).Set, ann.Limit, CurrentPeriod, 30, "")
	})
}

// awaitNextSave returns right after the next periodic save, if the node was started a multiple of that interval ago.
func awaitNextSave() {
	time.Sleep(saveInterval)
	synctest.Wait()
}

func TestFailedCallIsSavedWithoutAnOutage(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		redis := newRedisInBubbleTime(t)
		disk := newFakeDisk()
		node := startLinked(t, redis, disk)

		node.sendWithoutReply(t, strictQuota(), false)
		awaitNextSave()

		expectExport(t, startLinked(t, redis, disk.afterKill()).Set, strictQuota().Limit, CurrentPeriod, 1, "")
	})
}

func TestSameUsageInASecondOutageIsSavedAgain(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		redis := newRedisInBubbleTime(t)
		disk := newFakeDisk()
		ann := strictQuota()
		node := startInOutage(t, redis, disk)
		sendRequests(t, node.Set, 30, ann)
		awaitNextSave()

		node.regainRedis(t)
		node.loseRedis()
		sendRequests(t, node.Set, 30, ann)
		node.stopCleanly()

		expectExport(t, startLinked(t, redis, disk).Set, ann.Limit, CurrentPeriod, 60, "")
	})
}

// A call in the microsecond of the save has the ID of the replay. Its tombstone must not make the replay fail forever.
func TestReplayEndsDespiteATombstoneWithItsID(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		redis := newRedisInBubbleTime(t)
		disk := newFakeDisk()
		ann := strictQuota()
		node := startInOutage(t, redis, disk)
		sendRequests(t, node.Set, 30, ann)
		awaitNextSave()
		disk = disk.afterKill()
		failCall(node.Set, startSync(node.Set), errors.New("connection reset"))
		node.regainRedis(t)

		node = startLinked(t, redis, disk)
		expectExport(t, node.Set, ann.Limit, CurrentPeriod, 30, "")
		node.stopCleanly()

		if got := unsentRecords(disk); got != 0 {
			t.Errorf("the state file still has %d records", got)
		}
	})
}

// A stale replay charges nothing, so a rollback would take a request that was served off the bill.
func TestStaleReplayRollsNothingBack(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		redis := newRedisInBubbleTime(t)
		disk := newFakeDisk()
		ann := strictQuota()
		node := startLinked(t, redis, disk)
		node.sendWithoutReply(t, ann, true)
		awaitNextSave()

		// A request overtakes the call with the rollback.
		overtaken := startSync(node.Set)
		defer failCall(node.Set, overtaken, errors.New("connection reset"))
		sendRequest(t, node.Set, ann)
		startLinked(t, redis, disk.afterKill())

		if got := usedInRedis(t, redis, ann); got != 2 {
			t.Errorf("Redis has %d requests, want 2", got)
		}
	})
}

func TestSavedUsageCountsOnceAgainstWhatIsLeft(t *testing.T) {
	for _, onRedisDown := range []string{limiter.DownShare, limiter.DownOpen} {
		synctest.Test(t, func(t *testing.T) {
			redis := newRedisInBubbleTime(t)
			disk := newFakeDisk()
			ann := limiter.Bucket{Key: "ann", Limit: monthly(limiter.Limit{Capacity: 100, OnRedisDown: onRedisDown})}
			node := startInOutage(t, redis, disk)
			sendRequests(t, node.Set, 30, ann)
			node.stopCleanly()

			// The counter is evicted, and comes back when a long request ends.
			node = startInOutage(t, redis, disk)
			view := node.view()
			node.mu.Lock()
			evicted := node.useLocked(ann, view)
			node.mu.Unlock()
			node.Retain(nil)
			node.mu.Lock()
			node.currentLocked(evicted)
			node.mu.Unlock()

			if got := sendRequests(t, node.Set, 100, ann); got != 70 {
				t.Errorf("on_redis_down: %s admitted %d requests, want 70", onRedisDown, got)
			}
		})
	}
}

func TestReplayKeepsTheWarningOfDroppedUsage(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		redis := newRedisInBubbleTime(t)
		disk := newFakeDisk()
		ann := strictQuota()
		node := startInOutage(t, redis, disk)
		sendRequests(t, node.Set, 30, ann)

		node.mu.Lock()
		node.dropped[PeriodAt(ann.Limit, time.Now()).Name] = true // as after maxCountersInOutage callers
		node.mu.Unlock()
		node.stopCleanly()

		expectExport(t, startLinked(t, redis, disk).Set, ann.Limit, CurrentPeriod, 30, unsentWarning)
	})
}

func TestRefundInAnOutageSurvivesARestart(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		redis := newRedisInBubbleTime(t)
		disk := newFakeDisk()
		ann := strictQuota()
		node := startLinked(t, redis, disk)
		sendRequests(t, node.Set, 10, ann)
		request := reserve(t, node.Set, ann)
		node.loseRedis()
		request.refund()
		node.stopCleanly()

		expectExport(t, startLinked(t, redis, disk).Set, ann.Limit, CurrentPeriod, 10, "")
	})
}

func TestUsageOfAnExpiredPeriodIsDeleted(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		redis := newRedisInBubbleTime(t)
		disk := newFakeDisk()
		node := startInOutage(t, redis, disk)
		sendRequest(t, node.Set, strictQuota())
		node.stopCleanly()

		passTime(redis, 100*24*time.Hour)
		startLinked(t, redis, disk).stopCleanly()

		if got := unsentRecords(disk); got != 0 {
			t.Errorf("the state file still has %d records", got)
		}
	})
}

func TestRestartsCannotFillTheDiskWithUnsentUsage(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		redis := newRedisInBubbleTime(t)
		disk := newFakeDisk()
		quota := strictQuota().Limit

		for range 2 {
			node := startInOutage(t, redis, disk)
			node.unsent.maxRecords = 15
			sendFromCrowd(t, node.Set, quota, 10)
			node.stopCleanly()
		}

		expectExport(t, startLinked(t, redis, disk).Set, quota, CurrentPeriod, 15, unsentWarning)
	})
}

func TestOnlyNewUsageInAFaultIsWrittenToTheDisk(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		disk := newFakeDisk()
		ann := largeQuota()
		node := startLinked(t, newRedisInBubbleTime(t), disk)

		writeBehind := disk.writesDuring(func() { sendRequests(t, node.Set, 10, ann) })
		node.loseRedis()
		inOutage := disk.writesDuring(func() {
			sendRequests(t, node.Set, 10, ann)
			time.Sleep(time.Minute)
		})

		if writeBehind != 0 || inOutage != 1 {
			t.Errorf("got %d writes with Redis and %d without, want 0 and 1", writeBehind, inOutage)
		}
	})
}

func TestDiskThatHangsInAnOutageDoesNotKeepTheNodeFromStopping(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		disk := newFakeDisk()
		hung, release := hang()
		defer release()
		disk.setFaults(noFault, hung)
		node := startInOutage(t, newRedisInBubbleTime(t), disk)
		sendRequest(t, node.Set, strictQuota())

		start := time.Now()
		node.stopCleanly()

		if took := time.Since(start); took > 2*saveTimeout {
			t.Errorf("stopping took %v, want about %v", took, saveTimeout)
		}
	})
}

// Users have stored these records, so they must never be edited.
func TestStoredUnsentUsageStaysReadable(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		redis := newRedisInBubbleTime(t)
		key := startManualNode(t, redis).prefix + "{q:ann:2000-01}:count"
		disk := newFakeDisk()
		disk.tables["quota/unsent"] = map[string][]byte{
			"ABCDEFGHIJKL": []byte(`{"lost_periods": ["2000-01"]}`),
			"ABCDEFGHIJKL " + key: []byte(`{"period": "2000-01", "expires_at": "2000-03-03T02:00:00Z", "tokens": 30,
				"taken": 12, "refunded": 2, "last_call": 7, "failed_calls": [7], "failed_at": "1999-12-31T12:00:00Z",
				"in_doubt": 1, "plan": "pro", "quota": 100, "claimed": 100, "terms_at": 946684800000000}`),
		}

		want := 39 // 12 - 2 + 30 - 1
		expectExport(t, startLinked(t, redis, disk).Set, strictQuota().Limit, CurrentPeriod, want, unsentWarning)

		disk = newFakeDisk()
		disk.tables["quota/unsent"] = map[string][]byte{"ABCDEFGHIJKL " + key: []byte("{")}
		if _, err := ledger.Open(disk, time.Now()); err == nil {
			t.Error("a damaged record was accepted")
		}
	})
}
