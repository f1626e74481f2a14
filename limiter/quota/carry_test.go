package quota

import (
	"context"
	"strings"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/rs/zerolog"

	"github.com/go-api-gateway-pro/gateway/limiter"
	"github.com/go-api-gateway-pro/gateway/tests/harness/fakeredis"
)

// newRedisInBubbleTime returns a Redis whose clock shows the same time as the nodes without Redis.
func newRedisInBubbleTime(t *testing.T) *fakeredis.Server {
	redis := fakeredis.New(t)
	redis.StepClock(time.Since(redis.Now()))
	return redis
}

// startWithRedisAndDisk is like [startNode], for a node with a state file.
func startWithRedisAndDisk(t *testing.T, redis *fakeredis.Server, disk *fakeDisk) diskNode {
	t.Helper()
	ctx, stop := context.WithCancel(context.Background())
	var probing sync.WaitGroup
	t.Cleanup(func() {
		stop()
		probing.Wait()
	})

	node := startWithLedger(t, nodeOptions(redis, 1), disk)
	probing.Go(func() { node.health.Run(ctx) })
	node.TrackLosses()
	return node
}

// diskWith returns the disk of a node that has served requests, and has stopped.
func diskWith(t *testing.T, requests int, bucket limiter.Bucket) *fakeDisk {
	t.Helper()
	disk := newFakeDisk()
	node := startOnDisk(t, disk, bucket.Limit)
	sendRequests(t, node.Set, requests, bucket)
	node.stopCleanly()
	return disk
}

func TestCountsOfAllDisksAreAddedToRedisOnce(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		ann := strictQuota()
		first := diskWith(t, 30, ann)
		second := diskWith(t, 20, ann)
		backup := first.afterKill()
		redis := newRedisInBubbleTime(t)
		witness := startNode(t, redis)
		sendRequests(t, witness, 5, ann)

		// The backup is what a node has that was killed after Redis had run its calls.
		for _, disk := range []*fakeDisk{first, second, backup} {
			startWithRedisAndDisk(t, redis, disk)
			time.Sleep(settleWait)
		}

		expectExport(t, witness, ann.Limit, CurrentPeriod, 55, "")
		expectExport(t, startOnDisk(t, first, ann.Limit).Set, ann.Limit, CurrentPeriod, 0, "")
	})
}

func TestFinishedPeriodIsCarriedOverWithItsTermsAndLoss(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		disk := newFakeDisk()
		ann := limiter.Bucket{Key: "ann", Plan: "pro", Limit: daily(limiter.Limit{Capacity: 100})}
		node := startOnDisk(t, disk, ann.Limit)
		sendRequests(t, node.Set, 30, ann)
		time.Sleep(time.Second)
		disk = disk.afterKill()
		node.stopCleanly()

		time.Sleep(25 * time.Hour)
		redis := newRedisInBubbleTime(t)
		startWithRedisAndDisk(t, redis, disk)
		time.Sleep(settleWait)

		witness := startNode(t, redis)
		expectExport(t, witness, ann.Limit, CurrentPeriod, 0, "")
		expectExport(t, witness, ann.Limit, PreviousPeriod, 30, "has not reported all its usage")
		usage, _ := export(t, witness, ann.Limit, PreviousPeriod)
		if want := (Terms{Plan: "pro", Quota: 100}); len(usage.Callers) != 1 || usage.Callers[0].Terms != want {
			t.Errorf("got %+v, want the terms %+v", usage.Callers, want)
		}
	})
}

func TestExportWarnsUntilTheCountsAreCarriedOver(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		ann := strictQuota()
		disk := diskWith(t, 30, ann)
		redis := newRedisInBubbleTime(t)
		witness := startNode(t, redis)

		link := redis.Link()
		link.Refuse(true)
		startWithRedisAndDisk(t, link, disk)
		time.Sleep(settleWait)
		disk.setFaults(func() error { return errDiskHangs }, noFault)
		link.Refuse(false)
		time.Sleep(settleWait)
		expectExport(t, witness, ann.Limit, CurrentPeriod, 0, "has not reported all its usage")

		disk.repair()
		time.Sleep(settleWait)
		expectExport(t, witness, ann.Limit, CurrentPeriod, 30, "")
	})
}

func TestDiskThatHangsInTheCarryOverDoesNotKeepTheNodeFromStopping(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		disk := diskWith(t, 30, strictQuota())
		hung, release := hang()
		defer release()
		disk.setFaults(noFault, hung)
		node := startWithRedisAndDisk(t, newRedisInBubbleTime(t), disk)
		time.Sleep(settleWait)

		start := time.Now()
		node.stopCleanly()

		if took := time.Since(start); took > saveTimeout+patientTime {
			t.Errorf("stopping took %v, want about %v", took, saveTimeout)
		}
	})
}

func TestExportWarnsOfThePeriodsThatARemovedRedisHasCounted(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		const warning = "Redis was removed"
		disk := newFakeDisk()
		ann := limiter.Bucket{Key: "ann", Limit: daily(limiter.Limit{Capacity: 100})}
		node := startWithRedisAndDisk(t, newRedisInBubbleTime(t), disk)
		node.UseQuotas([]*limiter.Limit{ann.Limit})
		sendRequests(t, node.Set, 30, ann)
		time.Sleep(settleWait)
		node.stopCleanly()

		node = startOnDisk(t, disk, ann.Limit)
		sendRequests(t, node.Set, 2, ann)
		expectExport(t, node.Set, ann.Limit, CurrentPeriod, 2, warning)
		node.stopCleanly()

		time.Sleep(25 * time.Hour)
		node = startOnDisk(t, disk, ann.Limit)
		expectExport(t, node.Set, ann.Limit, PreviousPeriod, 2, warning)
		expectExport(t, node.Set, ann.Limit, CurrentPeriod, 0, "")
	})
}

func TestRemovedRedisIsLoggedOnceWhicheverSaveNoticesIt(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		disk := newFakeDisk()
		ann := strictQuota()
		node := startWithRedisAndDisk(t, newRedisInBubbleTime(t), disk)
		node.UseQuotas([]*limiter.Limit{ann.Limit})
		time.Sleep(settleWait)
		node.stopCleanly()

		// The save of UseQuotas fails, so a periodic save is the first.
		var log strings.Builder
		options := nodeOptions(nil, 1)
		options.Log = zerolog.New(&log)
		disk.setFaults(noFault, func() error { return errDiskFull })
		node = startWithLedger(t, options, disk, ann.Limit)
		disk.repair()
		time.Sleep(settleWait)
		node.stopCleanly()

		if got := strings.Count(log.String(), "redis is no longer configured"); got != 1 {
			t.Errorf("got %d warnings, want 1, in the log:\n%s", got, &log)
		}
	})
}
