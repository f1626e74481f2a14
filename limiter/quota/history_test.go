package quota

import (
	"errors"
	"fmt"
	"math/rand/v2"
	"slices"
	"strconv"
	"strings"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/go-api-gateway-pro/gateway/limiter"
	"github.com/go-api-gateway-pro/gateway/limiter/quota/history"
	"github.com/go-api-gateway-pro/gateway/tests/harness/fakeredis"
)

// withHistory returns a strict quota of a million tokens with a history of 400 days.
func withHistory(window string) *limiter.Limit {
	return quotaPer(window, limiter.Limit{Capacity: 1_000_000, Strict: true, HistoryDays: 400})
}

// annOn returns ann's bucket for a request on a route.
func annOn(quota *limiter.Limit, route, split string) limiter.Bucket {
	return limiter.Bucket{Limit: quota, Key: "ann", Route: route, Split: split}
}

// wholeHistory returns the query for all rows of all callers.
func wholeHistory(quota *limiter.Limit) HistoryQuery {
	return HistoryQuery{Quota: quota, From: 1, ByDay: true, ByRoute: true, BySplit: true, MaxRows: 10_000}
}

// listRows returns the rows of a query, each as "KEY DAY ROUTE SPLIT USED" without the empty fields.
func listRows(t *testing.T, node *Set, query HistoryQuery) (rows []string) {
	t.Helper()
	listed, err := node.ListHistory(t.Context(), query)
	if err != nil {
		t.Fatal(err)
	}

	for row := range listed.Rows.All() {
		fields := strings.Fields(fmt.Sprintln(row.Key, row.Day, row.Route, row.Split, row.Used))
		rows = append(rows, strings.Join(fields, " "))
	}
	return rows
}

// expectHistory checks all rows of a quota.
func expectHistory(t *testing.T, node *Set, quota *limiter.Limit, want ...string) {
	t.Helper()
	expectRows(t, node, wholeHistory(quota), want...)
}

func expectRows(t *testing.T, node *Set, query HistoryQuery, want ...string) {
	t.Helper()
	synctest.Wait() // for the reports of refunds and real costs
	if got := listRows(t, node, query); !slices.Equal(got, want) {
		t.Errorf("got the rows %q, want %q", got, want)
	}
}

// storage is where a test of a history keeps its counts. The test begins on January 1, 2000.
type storage struct {
	start func(quotas ...*limiter.Limit) diskNode
	pass  func(time.Duration) // lets a long time pass; no node may be running
}

// inRedisAndOnDisk runs a test twice in virtual time.
func inRedisAndOnDisk(t *testing.T, test func(t *testing.T, in storage)) {
	t.Helper()
	t.Run("redis", func(t *testing.T) {
		synctest.Test(t, func(t *testing.T) {
			redis := newRedisInBubbleTime(t)
			start := func(quotas ...*limiter.Limit) diskNode {
				node := startWithLedger(t, nodeOptions(redis, 1), newFakeDisk(), quotas...)
				time.Sleep(time.Second)
				return node
			}
			test(t, storage{start: start, pass: func(d time.Duration) { passTime(redis, d) }})
		})
	})

	t.Run("disk", func(t *testing.T) {
		synctest.Test(t, func(t *testing.T) {
			disk := newFakeDisk()
			start := func(quotas ...*limiter.Limit) diskNode { return startOnDisk(t, disk, quotas...) }
			test(t, storage{start: start, pass: time.Sleep})
		})
	})
}

func TestRefundsAndRealCostsGoToTheRowOfTheirRequest(t *testing.T) {
	inRedisAndOnDisk(t, func(t *testing.T, in storage) {
		quota := withHistory(limiter.Month)
		quota.CostFrom = "bytes"
		node := in.start(quota).Set

		small := reserve(t, node, annOn(quota, "chat", "small"))
		large := reserve(t, node, annOn(quota, "chat", "large"))
		unsent := reserve(t, node, annOn(quota, "search", ""))
		large.commitCost(900)
		unsent.refund()
		small.commitCost(30)

		expectHistory(t, node, quota, "ann 2000-01-01 chat large 900", "ann 2000-01-01 chat small 30")
	})
}

// The count does not change, so nothing but the rows makes the node report this.
func TestChangesThatCancelOutStillMoveBetweenRows(t *testing.T) {
	inRedisAndOnDisk(t, func(t *testing.T, in storage) {
		quota := withHistory(limiter.Month)
		quota.Strict = false
		node := in.start(quota).Set

		refunded := reserve(t, node, annOn(quota, "first", ""))
		expectHistory(t, node, quota, "ann 2000-01-01 first 1")

		sendRequest(t, node, annOn(quota, "second", ""))
		refunded.refund()
		expectHistory(t, node, quota, "ann 2000-01-01 second 1")
	})
}

func TestRejectedRequestHasNoRow(t *testing.T) {
	inRedisAndOnDisk(t, func(t *testing.T, in storage) {
		quota := withHistory(limiter.Month)
		small := limiter.Bucket{Key: "ann", Limit: monthly(limiter.Limit{ID: "small", Capacity: 1, Strict: true})}
		node := in.start(quota, small.Limit).Set

		sendRequest(t, node, annOn(quota, "admitted", ""), small)
		sendRequest(t, node, annOn(quota, "rejected", ""), small)
		expectHistory(t, node, quota, "ann 2000-01-01 admitted 1")
	})
}

func TestStreamCountsOnItsFirstDayUnlessItsPeriodIsClosed(t *testing.T) {
	inRedisAndOnDisk(t, func(t *testing.T, in storage) {
		const zone = 9 * time.Hour
		month := withHistory(limiter.Month)
		month.CostFrom = "bytes"
		month.TimeZone = time.FixedZone("Tokyo", int(zone.Seconds()))
		day := *month
		day.ID = "daily"
		day.Window = limiter.Day

		in.pass(24*time.Hour - zone - time.Minute)
		node := in.start(month, &day).Set
		stream := reserve(t, node, annOn(month, "chat", "small"), annOn(&day, "chat", "small"))
		time.Sleep(closeTime + 2*time.Minute)
		stream.commitCost(500)

		expectHistory(t, node, month, "ann 2000-01-01 chat small 500")
		expectHistory(t, node, &day, "ann 2000-01-02 chat small 500")
	})
}

func TestUsageFromBeforeTheHistoryHasNoDay(t *testing.T) {
	inRedisAndOnDisk(t, func(t *testing.T, in storage) {
		before := withHistory(limiter.Month)
		before.HistoryDays = 0
		node := in.start(before)
		sendRequests(t, node.Set, 7, annOn(before, "chat", ""))
		sendRequests(t, node.Set, 2, limiter.Bucket{Limit: before, Key: "bob"})
		node.stopCleanly()

		in.pass(days(4))
		quota := withHistory(limiter.Month)
		node = in.start(quota)
		sendRequests(t, node.Set, 3, annOn(quota, "chat", ""))
		expectHistory(t, node.Set, quota, "ann 7", "ann 2000-01-05 chat 3", "bob 2")

		sinceYesterday := wholeHistory(quota)
		sinceYesterday.From, _ = history.ParseDay("2000-01-04")
		expectRows(t, node.Set, sinceYesterday, "ann 2000-01-05 chat 3")
		node.stopCleanly()

		// Bob has sent nothing since, but his count lives as long as hers.
		in.pass(days(420))
		node = in.start(quota)
		expectHistory(t, node.Set, quota, "ann 7", "ann 2000-01-05 chat 3", "bob 2")
		expectExport(t, node.Set, quota, "2000-01", 12, "")
		expectExport(t, node.Set, quota, "2000-02", 0, "nothing is stored")
	})
}

func TestExpiryIsRestoredAfterANodeWithoutHistoryHasWritten(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		quota := withHistory(limiter.Month)
		without := withHistory(limiter.Month)
		without.HistoryDays = 0
		redis := newRedisInBubbleTime(t)
		node := startWithLedger(t, nodeOptions(redis, 1), newFakeDisk(), quota)
		time.Sleep(time.Second)

		expectLongLife := func(when string) {
			t.Helper()
			synctest.Wait()
			if ttl := redis.TTL("rate:test:{q:ann:2000-01}:count"); ttl < days(400) {
				t.Errorf("%s, the count lives for %v, want over 400 days", when, ttl)
			}
		}

		sendRequest(t, node.Set, annOn(without, "chat", ""))
		time.Sleep(rolloutTime)
		expectLongLife("after a rollout")

		node.UseQuotas([]*limiter.Limit{without})
		sendRequest(t, node.Set, annOn(without, "chat", ""))
		node.UseQuotas([]*limiter.Limit{quota})
		expectLongLife("after an edit that was undone")
	})
}

func TestHistoryExpiresWithItsPeriod(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		quota := withHistory(limiter.Month)
		redis := newRedisInBubbleTime(t)
		sendRequest(t, startManualNode(t, redis), annOn(quota, "chat", ""))
		disk := diskWith(t, 1, annOn(quota, "chat", ""))

		const untilExpired = 31 + 400 + 1
		redis.FastForward(days(untilExpired))
		time.Sleep(days(untilExpired))
		node := startOnDisk(t, disk, quota)

		if keys := redis.Keys(); len(keys) > 0 {
			t.Errorf("Redis still has %q", keys)
		}
		if tables := node.disk.ledger.Tables(); len(tables) > 0 {
			t.Errorf("the disk still has %v", tables)
		}

		const want = `period: must be current, previous, or from 2000-02 to 2001-03, got "2000-01"`
		if _, err := export(t, node.Set, quota, "2000-01"); err == nil || err.Error() != want {
			t.Errorf("got %v, want %s", err, want)
		}
	})
}

func TestHistoryWithoutRowsExpiresToo(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		ann := annOn(withHistory(limiter.Month), "chat", "")
		redis := newRedisInBubbleTime(t)
		node := startManualNode(t, redis)

		// The request is refunded, so the next call only rolls back one that has never run.
		lost := startCheck(node, ann)
		failCall(node, lost, errors.New("connection reset"))
		lost.items[0].counter.add(lost.items[0].row, -1)
		node.send([]*call{startSync(node)})

		redis.FastForward(days(31 + 400 + 1))
		if keys := redis.Keys(); len(keys) > 0 {
			t.Errorf("Redis still has %q", keys)
		}
	})
}

func TestOldDaysOfALifetimeJoinTheRowWithoutADay(t *testing.T) {
	inRedisAndOnDisk(t, func(t *testing.T, in storage) {
		quota := withHistory(limiter.Lifetime)
		quota.HistoryDays = 30

		for range 5 {
			node := in.start(quota)
			sendRequests(t, node.Set, 2, annOn(quota, "chat", "small"))
			node.stopCleanly()
			in.pass(days(20))
		}

		node := in.start(quota).Set
		expectHistory(t, node, quota, "ann 8", "ann 2000-03-21 chat small 2")

		if node.redis != nil {
			fields := node.redis.HKeys(t.Context(), "rate:test:{q:ann:lifetime}:history").Val()
			if want := 2 + 2*2; len(fields) != want { // the total and the cursor, and two days
				t.Errorf("Redis has the fields %q, want %d", fields, want)
			}
		} else if tables := node.disk.ledger.Tables(); len(tables) != 2 {
			t.Errorf("the disk has the tables %v, want the counts and March", tables)
		}
	})
}

func TestRefundOfAnOperatorIsARowWithoutARoute(t *testing.T) {
	inRedisAndOnDisk(t, func(t *testing.T, in storage) {
		quota := withHistory(limiter.Month)
		ann := annOn(quota, "chat", "")
		node := in.start(quota).Set

		sendRequests(t, node, 5, ann)
		running := reserve(t, node, ann)
		if _, err := node.Refund(ann, 100); err != nil {
			t.Fatal(err)
		}
		expectHistory(t, node, quota, "ann 2000-01-01 -6", "ann 2000-01-01 chat 6")

		// The operator has refunded this request already.
		running.refund()
		expectHistory(t, node, quota, "ann 2000-01-01 -5", "ann 2000-01-01 chat 5")
	})
}

func TestHistoryWarnsOfACountAtTheMaximum(t *testing.T) {
	inRedisAndOnDisk(t, func(t *testing.T, in storage) {
		quota := withHistory(limiter.Month)
		quota.CostFrom = "bytes"
		quota.IsCostMeasured = true
		node := in.start(quota).Set
		reserve(t, node, annOn(quota, "download", "")).commitCost(limiter.MaxQuota)
		synctest.Wait()

		listed, err := node.ListHistory(t.Context(), wholeHistory(quota))
		if err != nil || len(listed.Warnings) != 1 || !strings.Contains(listed.Warnings[0], "may have used more") {
			t.Errorf("got the warnings %q and %v, want one of the maximum", listed.Warnings, err)
		}
	})
}

func TestInventedSplitsShareOneRow(t *testing.T) {
	inRedisAndOnDisk(t, func(t *testing.T, in storage) {
		quota := withHistory(limiter.Month)
		node := in.start(quota).Set

		for i := range history.MaxSplitRows {
			sendRequest(t, node, annOn(quota, "chat", strconv.Itoa(i)))
		}
		time.Sleep(time.Second) // the node has no pending rows any more

		sendRequest(t, node, annOn(quota, "chat", "0"))
		sendRequest(t, node, annOn(quota, "chat", "late"))
		sendRequest(t, node, annOn(quota, "chat", "later"))
		reserve(t, node, annOn(quota, "chat", "refunded")).refund()
		synctest.Wait()

		rows := listRows(t, node, wholeHistory(quota))
		want := []string{"ann 2000-01-01 chat (other) 2", "ann 2000-01-01 chat 0 2"}
		if len(rows) != history.MaxSplitRows+1 || !slices.Equal(rows[:2], want) {
			t.Errorf("got %d rows that begin with %q, want 201 and %q", len(rows), rows[:2], want)
		}
	})
}

func TestInventedSplitsCannotFillTheMemoryInAnOutage(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		quota := withHistory(limiter.Month)
		node := startManualNode(t, newRedisInBubbleTime(t))
		endOutage := beginOutage(node)

		for i := range 1000 {
			sendRequest(t, node, annOn(quota, "chat", strconv.Itoa(i)))
		}
		if want := history.MaxSplitRows + 1; node.pendingRows != want {
			t.Errorf("the node holds %d rows, want %d", node.pendingRows, want)
		}

		node.pendingRows += maxPendingRows // of other callers
		sendRequest(t, node, limiter.Bucket{Limit: quota, Key: "bob", Route: "chat", Split: "small"})
		node.pendingRows -= maxPendingRows

		endOutage()
		rows := listRows(t, node, wholeHistory(quota))
		if rows[0] != "ann 2000-01-01 chat (other) 800" || rows[len(rows)-1] != "bob 2000-01-01 chat (other) 1" {
			t.Errorf("the rows go from %q to %q, want the other splits of ann and of bob", rows[0], rows[len(rows)-1])
		}
		if node.pendingRows != 0 {
			t.Errorf("the node still holds %d rows", node.pendingRows)
		}
	})
}

// Calls fail at random, before or after Redis has run them, and the node restarts in outages.
func TestHistoryStaysExactWhileCallsFail(t *testing.T) {
	for seed := range uint64(4) {
		synctest.Test(t, func(t *testing.T) {
			random := rand.New(rand.NewPCG(seed, 0))
			quota := withHistory(limiter.Month)
			redis := newRedisInBubbleTime(t)
			disk := newFakeDisk()
			node := startLinked(t, redis, disk)

			served := map[string]int{}
			for range 80 {
				// A split must not pass for a part of a receipt.
				bucket := annOn(quota, "chat", []string{"a", "b 7", "x replay partial 1"}[random.IntN(3)])
				bucket.Cost = 1 + random.IntN(9)

				switch random.IntN(8) {
				case 0, 1, 2:
					node.sendWithoutReply(t, bucket, random.IntN(2) == 0)
				case 3:
					reserve(t, node.Set, bucket).refund()
					synctest.Wait()
					continue
				case 4:
					node.loseRedis()
					sendRequest(t, node.Set, bucket)
					node.stopCleanly()
					node = startLinked(t, redis, disk)
				default:
					sendRequest(t, node.Set, bucket)
				}
				served[bucket.Split] += bucket.Cost
			}

			var want []string
			for split, tokens := range served {
				want = append(want, fmt.Sprint("ann 2000-01-01 chat ", split, " ", tokens))
			}
			slices.Sort(want)
			time.Sleep(settleWait)
			expectHistory(t, node.Set, quota, want...)
		})
	}
}

func TestSavedRowsAreReplayedOnce(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		quota := withHistory(limiter.Month)
		quota.Strict = false
		redis := newRedisInBubbleTime(t)
		disk := newFakeDisk()

		node := startInOutage(t, redis, disk)
		refunded := reserve(t, node.Set, annOn(quota, "first", ""))
		awaitNextSave()
		older := disk.afterKill()

		sendRequest(t, node.Set, annOn(quota, "second", ""))
		refunded.refund() // the saved number of tokens is right again, but its row is not
		node.stopCleanly()

		for _, file := range []*fakeDisk{older, disk.afterKill(), disk} {
			node = startLinked(t, redis, file)
			time.Sleep(settleWait)
		}
		expectHistory(t, node.Set, quota, "ann 2000-01-01 second 1")
	})
}

func TestLostRowsBecomeUsageWithoutADay(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		quota := withHistory(limiter.Month)
		redis := newRedisInBubbleTime(t)
		node := startManualNode(t, redis)

		sendRequests(t, node, 5, annOn(quota, "chat", ""))
		redis.FlushAll()
		sendRequest(t, node, annOn(quota, "chat", ""))
		expectHistory(t, node, quota, "ann 5", "ann 2000-01-01 chat 1")
	})
}

func TestBrokenHistoryDoesNotStopTheQuota(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		ann := annOn(withHistory(limiter.Month), "chat", "")
		redis := fakeredis.New(t)
		if err := redis.Set("rate:test:{q:ann:2027-01}:history", "no hash"); err != nil {
			t.Fatal(err)
		}

		decision := sendRequest(t, startManualNode(t, redis), ann)
		if used := usedInRedis(t, redis, ann); decision.Source != limiter.SourceRedis || used != 1 {
			t.Errorf("%s has decided, and %d tokens are used, want redis and 1", decision.Source, used)
		}
	})
}

func TestFailedSaveNeitherLosesNorRepeatsRows(t *testing.T) {
	f := func(name string, breakDisk func(*fakeDisk)) {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				quota := withHistory(limiter.Month)
				disk := newFakeDisk()
				node := startOnDisk(t, disk, quota).Set
				sendRequests(t, node, 2, annOn(quota, "chat", ""))
				time.Sleep(time.Second)

				breakDisk(disk)
				for range 3 {
					sendRequest(t, node, annOn(quota, "chat", ""))
					time.Sleep(time.Second)
				}

				disk.repair()
				expectHistory(t, node, quota, "ann 2000-01-01 chat 5")
			})
		})
	}

	fail := func() error { return errDiskFull }
	f("reads fail", func(d *fakeDisk) { d.setFaults(fail, noFault) })
	f("writes fail", func(d *fakeDisk) { d.setFaults(noFault, fail) })
	f("writes fail after they are stored", func(d *fakeDisk) {
		d.setFaults(noFault, func() error { return errNotSynced })
	})
}

func TestUnreadableHistoryDoesNotStopTheSaveOfItsCount(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		quota := withHistory(limiter.Month)
		disk := newFakeDisk()
		node := startOnDisk(t, disk, quota).Set
		sendRequest(t, node, annOn(quota, "chat", ""))

		disk.setFaults(func() error { return errDiskFull }, noFault)
		time.Sleep(time.Second)

		expectExport(t, startOnDisk(t, disk.afterKill(), quota).Set, quota, CurrentPeriod, 1, "did not stop cleanly")
	})
}

func TestDamagedDayBecomesUsageWithoutADay(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		ann := annOn(withHistory(limiter.Month), "chat", "")
		disk := diskWith(t, 5, ann)
		for name, table := range disk.tables {
			if strings.HasSuffix(name, "/2000-01") {
				table["{q:ann:2000-01}:count 10957"] = []byte("{")
			}
		}

		node := startOnDisk(t, disk, ann.Limit).Set
		sendRequest(t, node, ann)
		expectHistory(t, node, ann.Limit, "ann 5", "ann 2000-01-01 chat 1")
	})
}

func TestHistoryMovesFromTheDiskToRedisOnce(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		quota := withHistory(limiter.Week)
		disk := diskWith(t, 30, annOn(quota, "chat", "small"))
		backup := disk.afterKill()

		redis := newRedisInBubbleTime(t)
		witness := startNode(t, redis)
		sendRequests(t, witness, 5, annOn(quota, "chat", "small"))
		for _, file := range []*fakeDisk{disk, backup} {
			startWithRedisAndDisk(t, redis, file)
			time.Sleep(settleWait)
		}

		expectHistory(t, witness, quota, "ann 2000-01-01 chat small 35")
	})
}

func TestCallerWithALargeHistoryDelaysOnlyItself(t *testing.T) {
	inRedisAndOnDisk(t, func(t *testing.T, in storage) {
		quota := withHistory(limiter.Month)
		node := in.start(quota).Set
		const rows = 50
		for i := range rows {
			sendRequest(t, node, annOn(quota, "chat", strconv.Itoa(i)))
		}

		read := func(key string) error {
			_, err := node.ReadOwnHistory(t.Context(), HistoryQuery{Quota: quota, Key: key, MaxRows: 1})
			return err
		}

		start := time.Now()
		var polls sync.WaitGroup
		for range 11 {
			polls.Go(func() { _ = read("ann") })
		}
		synctest.Wait()

		if err := read("bob"); err != nil || time.Since(start) > 0 {
			t.Errorf("another caller got %v after %v, want its history at once", err, time.Since(start))
		}
		polls.Wait()
		if want := 10 * rows * pausePerRow; time.Since(start) != want {
			t.Errorf("11 reads took %v, want 10 pauses, which are %v", time.Since(start), want)
		}
		if err := read(""); err == nil {
			t.Error("a caller without a key has read the history of all")
		}
	})
}

func TestQuerySelectsAndSumsRows(t *testing.T) {
	inRedisAndOnDisk(t, func(t *testing.T, in storage) {
		quota := withHistory(limiter.Month)
		longKey := strings.Repeat("x", 200)

		in.pass(days(29))
		for range 3 { // January 30 and 31, and February 1
			node := in.start(quota)
			sendRequest(t, node.Set, annOn(quota, "chat", "small"))
			sendRequests(t, node.Set, 2, annOn(quota, "search", "small"))
			sendRequest(t, node.Set, limiter.Bucket{Limit: quota, Key: longKey, Route: "chat"})
			node.stopCleanly()
			in.pass(days(1))
		}
		node := in.start(quota).Set

		query := func(key, from, to string) HistoryQuery {
			q := HistoryQuery{Quota: quota, Key: key, MaxRows: 100}
			if from != "" {
				q.From, _ = history.ParseDay(from)
			}
			if to != "" {
				q.To, _ = history.ParseDay(to)
			}
			return q
		}
		expectRows(t, node, query("ann", "", ""), "ann 3")
		expectRows(t, node, query("ann", "", "2000-01-31"), "ann 6")
		expectRows(t, node, query("ann", "2000-01-31", "2100-01-01"), "ann 6")
		expectRows(t, node, query("nobody", "", ""))

		expectRows(t, node, HistoryQuery{Quota: quota, Key: "ann", Period: PreviousPeriod, MaxRows: 1}, "ann 6")

		byRoute := query("ann", "1999-01-01", "")
		byRoute.ByRoute = true
		expectRows(t, node, byRoute, "ann chat 3", "ann search 6")

		all := listRows(t, node, query("", "", ""))
		if len(all) != 2 || !strings.HasPrefix(all[1], limiter.HashPrefix) {
			t.Fatalf("got the rows %q, want one for ann and one for a hashed key", all)
		}
		expectRows(t, node, query(longKey, "", ""), all[1])

		expectError := func(q HistoryQuery, want string) {
			t.Helper()
			if _, err := node.ListHistory(t.Context(), q); err == nil || !strings.Contains(err.Error(), want) {
				t.Errorf("got %v, want %s", err, want)
			}
		}
		expectError(query("", "2000-02-01", "2000-01-31"), "from: must not be after to")
		expectError(query("", "2000-02-03", ""), "from: must be at most 2000-02-02, which is today in UTC")
		expectError(query("", "", "1990-01-01"), "to: must be at least 1998-12-01")

		byRoute.MaxRows = 1
		if _, err := node.ListHistory(t.Context(), byRoute); !errors.Is(err, ErrTooManyRows) {
			t.Errorf("got %v, want %v", err, ErrTooManyRows)
		}
	})
}
