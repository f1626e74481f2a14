package quota

import (
	"bytes"
	"errors"
	"sync/atomic"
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

func TestTwoCopiesFromAnOutageBillWhatTheNewerOneHas(t *testing.T) {
	for _, test := range []struct {
		name          string
		isNewerFirst  bool
		hasFailedSync bool // between the two copies
	}{
		{name: "the newer copy adds the difference"},
		{name: "the newer copy adds the difference after a failed sync", hasFailedSync: true},
		{name: "the older copy adds nothing", isNewerFirst: true},
	} {
		t.Run(test.name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				redis := newRedisInBubbleTime(t)
				disk := newFakeDisk()
				ann := strictQuota()
				node := startInOutage(t, redis, disk)
				sendRequests(t, node.Set, 10, ann)
				awaitNextSave()
				older := disk.afterKill()

				if test.hasFailedSync {
					time.Sleep(time.Millisecond) // otherwise the sync has the ID of the older copy's replay
					failCall(node.Set, startSync(node.Set), errors.New("connection reset"))
				}
				sendRequests(t, node.Set, 20, ann)
				node.stopCleanly()

				// Each is replayed twice.
				copies := []*fakeDisk{older, disk, older, disk}
				if test.isNewerFirst {
					copies = []*fakeDisk{disk, older, disk, older}
				}
				for _, copied := range copies {
					startLinked(t, redis, copied.afterKill()).stopCleanly()
				}

				expectExport(t, startLinked(t, redis, newFakeDisk()).Set, ann.Limit, CurrentPeriod, 30, "")
			})
		})
	}
}

// A sync carries the whole outage, so leaving out what it may have charged would drop all of it.
func TestLateReplayRollsBackASyncThatFailedAfterASave(t *testing.T) {
	for _, test := range []struct {
		name           string
		hasSyncRun     bool
		hasUnsavedCall bool // a call has failed before the first save, and has not run

		wantWarning string
	}{
		{name: "a sync that has run is billed once", hasSyncRun: true},
		{name: "a sync that has not run is billed"},
		{name: "only the earlier call is left out", hasUnsavedCall: true, wantWarning: unsentWarning},
		{
			name:           "only the earlier call is left out of a sync that has run",
			hasSyncRun:     true,
			hasUnsavedCall: true,
			wantWarning:    unsentWarning,
		},
	} {
		t.Run(test.name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				redis := newRedisInBubbleTime(t)
				disk := newFakeDisk()
				ann := strictQuota()
				node := startLinked(t, redis, disk)
				if test.hasUnsavedCall {
					node.sendWithoutReply(t, ann, false)
				}
				beginOutage(node.Set)
				sendRequests(t, node.Set, 30, ann)
				awaitNextSave()

				sync := startSync(node.Set)
				if test.hasSyncRun {
					runInRedis(t, node.Set, sync)
				}
				failCall(node.Set, sync, errors.New("i/o timeout"))
				node.loseRedis()
				node.stopCleanly()

				passTime(redis, 2*time.Hour)
				expectExport(t, startLinked(t, redis, disk).Set, ann.Limit, CurrentPeriod, 30, test.wantWarning)
			})
		})
	}
}

func TestRefusedReplayBacksOff(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		redis := newRedisInBubbleTime(t)
		disk := newFakeDisk()
		ann := strictQuota()
		node := startInOutage(t, redis, disk)
		sendRequests(t, node.Set, 30, ann)
		node.stopCleanly()

		var replays atomic.Int64
		link := redis.Link()
		link.Requests(func(data []byte) ([]byte, bool) {
			// Invalid JSON makes the script fail.
			replays.Add(int64(bytes.Count(data, []byte(`"IsReplay":`))))
			return bytes.ReplaceAll(data, []byte(`"IsReplay":`), []byte(`"IsReplay"!`)), true
		})
		successor := startWithLedger(t, nodeOptions(link, 1), disk)
		successor.TrackLosses()
		time.Sleep(20 * time.Second)

		want := int64(5) // after 0, 1, 3, 7 and 15 s
		if got := replays.Load(); got != want {
			t.Errorf("got %d replays, want %d", got, want)
		}

		link.Requests(nil)
		time.Sleep(20 * time.Second)
		expectExport(t, successor.Set, ann.Limit, CurrentPeriod, 30, "")
	})
}

// The node that has replayed a record first may have withdrawn its warning, or may have had to keep it.
func TestSecondReplayWarnsOnlyIfTheFirstHasLeftUsageOut(t *testing.T) {
	for _, test := range []struct {
		name     string
		downtime time.Duration // before the first replay

		wantBilled  int // of 31 requests
		wantWarning string
	}{
		{name: "the first replay was complete", wantBilled: 31},
		{name: "the first replay was partial", downtime: 2 * time.Hour, wantBilled: 30, wantWarning: unsentWarning},
	} {
		t.Run(test.name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				redis := newRedisInBubbleTime(t)
				disk := newFakeDisk()
				ann := strictQuota()
				node := startLinked(t, redis, disk)
				node.sendWithoutReply(t, ann, false)
				node.loseRedis()
				sendRequests(t, node.Set, 30, ann)
				node.stopCleanly()

				time.Sleep(test.downtime)
				startLinked(t, redis, disk.afterKill()).stopCleanly()
				time.Sleep(2 * time.Hour)
				redis.FastForward(2 * time.Hour)
				node = startLinked(t, redis, disk)

				expectExport(t, node.Set, ann.Limit, CurrentPeriod, test.wantBilled, test.wantWarning)
			})
		})
	}
}

func TestSpareIsBilledOnceAndStopsWarning(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		redis := newRedisInBubbleTime(t)
		disk := newFakeDisk()
		spare := newFakeDisk()
		ann := strictQuota()
		for _, file := range []*fakeDisk{disk, spare} {
			node := startInOutage(t, redis, file)
			sendRequests(t, node.Set, 20, ann)
			node.stopCleanly()
		}

		// Only one node returns.
		disk.spares = []*fakeDisk{spare}
		node := startLinked(t, redis, disk)
		expectExport(t, node.Set, ann.Limit, CurrentPeriod, 40, "")
		node.stopCleanly()

		// It does not warn of the spare again, even if it restarts without Redis.
		passTime(redis, 48*time.Hour)
		node = startInOutage(t, redis, disk)
		if got := node.Losses().Warnings("2000-01", time.Now()); len(got) != 0 {
			t.Errorf("got the warnings %q after a restart, want none", got)
		}
		node.stopCleanly()

		// A scale-up takes the spare as its own file.
		expectExport(t, startLinked(t, redis, spare).Set, ann.Limit, CurrentPeriod, 40, "")
	})
}

// When all nodes restart together, each can read as a spare the file that another one takes a moment later.
func TestSpareTakesNothingFromTheShare(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		redis := newRedisInBubbleTime(t)
		disk := newFakeDisk()
		spare := newFakeDisk()
		ann := strictQuota()
		for _, file := range []*fakeDisk{disk, spare} {
			node := startInOutage(t, redis, file)
			sendRequests(t, node.Set, 20, ann)
			node.stopCleanly()
		}

		disk.spares = []*fakeDisk{spare}
		node := startInOutage(t, redis, disk)

		want := 80 // a share of 100, less the 20 in its own file
		if got := sendRequests(t, node.Set, 100, ann); got != want {
			t.Errorf("the node admitted %d requests, want %d", got, want)
		}
	})
}

func TestSpareOfACrashedNodeKeepsItsWarning(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		redis := newRedisInBubbleTime(t)
		spare := newFakeDisk()
		spare.tables["losses"] = map[string][]byte{
			"unsent": []byte(`{"unsent": {"ABCDEFGHIJKL": {"periods": ["2000-01"], "at": "2000-01-01T00:00:00Z"}}}`),
		}
		disk := newFakeDisk()
		disk.spares = []*fakeDisk{spare}

		for range 2 {
			node := startLinked(t, redis, disk)
			expectExport(t, node.Set, strictQuota().Limit, CurrentPeriod, 0, "around 2000-01-01T00:00:00Z")
			node.stopCleanly()
			passTime(redis, 48*time.Hour)
		}
	})
}

func TestSpareThatIsANewerCopyIsBilled(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		redis := newRedisInBubbleTime(t)
		newer := newFakeDisk()
		ann := strictQuota()
		node := startInOutage(t, redis, newer)
		sendRequests(t, node.Set, 10, ann)
		awaitNextSave()
		older := newer.afterKill()
		sendRequests(t, node.Set, 20, ann)
		node.stopCleanly()

		disk := newFakeDisk()
		disk.spares = []*fakeDisk{older}
		startLinked(t, redis, disk).stopCleanly()
		disk.spares = []*fakeDisk{older, newer}

		expectExport(t, startLinked(t, redis, disk).Set, ann.Limit, CurrentPeriod, 30, "")
	})
}

func TestNewerOfTheFileAndASpareIsBilled(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		redis := newRedisInBubbleTime(t)
		newer := newFakeDisk()
		ann := strictQuota()
		node := startInOutage(t, redis, newer)
		sendRequests(t, node.Set, 10, ann)
		awaitNextSave()
		older := newer.afterKill()
		sendRequests(t, node.Set, 20, ann)
		node.stopCleanly()

		older.spares = []*fakeDisk{newer}

		expectExport(t, startLinked(t, redis, older).Set, ann.Limit, CurrentPeriod, 30, "")
	})
}
