package quota

import (
	"errors"
	"strconv"
	"testing"
	"testing/synctest"
	"time"

	"github.com/go-api-gateway-pro/gateway/internal/state"
	"github.com/go-api-gateway-pro/gateway/limiter"
	"github.com/go-api-gateway-pro/gateway/limiter/quota/ledger"
)

const (
	crashWarning   = "did not stop cleanly"
	unsavedWarning = "cannot save it in its state file"
)

func TestKillLosesLessThanASecondAndWarnsOfItsPeriod(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		disk := newFakeDisk()
		ann := limiter.Bucket{Key: "ann", Limit: daily(limiter.Limit{Capacity: 100})}
		node := startOnDisk(t, disk, ann.Limit)
		sendRequests(t, node.Set, 7, ann)

		// The node is killed on the second day, in its first requests.
		time.Sleep(25 * time.Hour)
		sendRequests(t, node.Set, 20, ann)
		time.Sleep(900 * time.Millisecond)
		sendRequests(t, node.Set, 3, ann)
		disk = disk.afterKill()
		node.stopCleanly()

		for range 2 {
			node = startOnDisk(t, disk, ann.Limit)
			expectExport(t, node.Set, ann.Limit, PreviousPeriod, 7, "")
			expectExport(t, node.Set, ann.Limit, CurrentPeriod, 20, crashWarning)
			node.stopCleanly()
		}

		time.Sleep(24 * time.Hour)
		node = startOnDisk(t, disk, ann.Limit)
		expectExport(t, node.Set, ann.Limit, PreviousPeriod, 20, crashWarning)
		expectExport(t, node.Set, ann.Limit, CurrentPeriod, 0, "")
	})
}

// Nothing of the period was saved, so only what the node has written beforehand can reveal the loss.
func TestKillInTheFirstMomentOfAPeriodWarns(t *testing.T) {
	for name, uptime := range map[string]time.Duration{"at the start": 0, "at midnight": time.Minute} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				disk := newFakeDisk()
				ann := limiter.Bucket{Key: "ann", Limit: daily(limiter.Limit{Capacity: 100})}
				time.Sleep(24*time.Hour - time.Minute + 100*time.Millisecond) // no tick is at midnight
				node := startOnDisk(t, disk, ann.Limit)

				time.Sleep(max(uptime-50*time.Millisecond, 0))
				sendRequests(t, node.Set, 3, ann)

				node = startOnDisk(t, disk.afterKill(), ann.Limit)
				expectExport(t, node.Set, ann.Limit, CurrentPeriod, 0, crashWarning)
			})
		})
	}
}

func TestWritesFollowTheChangedCounters(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		disk := newFakeDisk()
		quota := monthly(limiter.Limit{Capacity: 2})
		stranger := limiter.Bucket{Key: "stranger", Limit: quota, Cost: 3}
		expectWrites := func(what string, want int, act func()) {
			if got := disk.writesDuring(act); got != want {
				t.Errorf("%s: %d records were written, want %d", what, got, want)
			}
		}

		expectWrites("a node without quotas", 0, func() { startOnDisk(t, disk).stopCleanly() })
		node := startOnDisk(t, disk, quota)
		sendFromCrowd(t, node.Set, quota, 1000)

		expectWrites("three callers", 3, func() { sendFromCrowd(t, node.Set, quota, 3) })
		expectWrites("rejected callers", 0, func() { sendFromCrowd(t, node.Set, quota, 3) })
		expectWrites("a rejected new caller", 0, func() { sendRequest(t, node.Set, stranger) })
		expectWrites("an idle hour", 0, func() { time.Sleep(time.Hour) })
		expectWrites("a rejected caller with a new plan", 1, func() {
			sendRequest(t, node.Set, limiter.Bucket{Key: "0", Limit: quota, Plan: "pro"})
		})
	})
}

func TestPeriodsAreDroppedAfterTheirRetention(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		const day = 24 * time.Hour
		disk := newFakeDisk()
		byUser := monthly(limiter.Limit{ID: "users", Capacity: 10})
		byAddress := monthly(limiter.Limit{ID: "addresses", Capacity: 10})
		byAddress.Scope = limiter.ScopeIP

		node := startOnDisk(t, disk, byUser, byAddress)
		sendFromCrowd(t, node.Set, byUser, 3)
		sendFromCrowd(t, node.Set, byAddress, 3)
		restartAfter := func(pause time.Duration, wantTables int) {
			t.Helper()
			node.stopCleanly()
			time.Sleep(pause)
			node = startOnDisk(t, disk, byUser, byAddress)

			if got := len(disk.afterKill().tables) - 1; got != wantTables { // one has the index
				t.Errorf("on %v, there are %d tables with counts, want %d", time.Now(), got, wantTables)
			}
		}

		restartAfter(32*day, 2) // February 2
		expectExport(t, node.Set, byAddress, PreviousPeriod, 3, "")
		restartAfter(27*day, 1) // February 29
		expectExport(t, node.Set, byUser, PreviousPeriod, 3, "")
		restartAfter(4*day, 0)
	})
}

func TestOperatorsRefundIsSavedBeforeItIsConfirmed(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		disk := newFakeDisk()
		ann := strictQuota()
		node := startOnDisk(t, disk, ann.Limit)
		sendRequests(t, node.Set, 30, ann)
		time.Sleep(time.Second)

		if got, err := node.Refund(ann, 10); err != nil || got.Used != 20 {
			t.Errorf("got %+v, %v; want 20 used", got, err)
		}
		expectExport(t, startOnDisk(t, disk.afterKill(), ann.Limit).Set, ann.Limit, CurrentPeriod, 20, crashWarning)

		disk.setFaults(noFault, func() error { return errDiskFull })
		if _, err := node.Refund(ann, 10); !errors.Is(err, limiter.ErrRefundUnconfirmed) {
			t.Errorf("with a full disk, got %v, want %v", err, limiter.ErrRefundUnconfirmed)
		}
	})
}

func TestRefundAfterAResetLeavesNoCredit(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		ann := strictQuota()
		node := startOnDisk(t, newFakeDisk(), ann.Limit)

		running := reserve(t, node.Set, ann)
		if _, err := node.Refund(ann, 100); err != nil {
			t.Fatal(err)
		}
		running.refund()

		expectExport(t, node.Set, ann.Limit, CurrentPeriod, 0, "")
	})
}

func TestStreamThatOutlastsItsPeriodIsBilledOnceOnDisk(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		ann := limiter.Bucket{Key: "ann", Cost: 5, Limit: daily(limiter.Limit{Capacity: 100, CostFrom: "bytes"})}
		node := startOnDisk(t, newFakeDisk(), ann.Limit)
		time.Sleep(23 * time.Hour)

		stream := reserve(t, node.Set, ann)
		time.Sleep(2 * time.Hour)
		stream.commitCost(40)

		expectExport(t, node.Set, ann.Limit, PreviousPeriod, 0, "")
		expectExport(t, node.Set, ann.Limit, CurrentPeriod, 40, "")
	})
}

func TestFaultyDiskDelaysNoRequestAndLosesNothing(t *testing.T) {
	for _, fault := range []string{"full", "hung"} {
		t.Run(fault, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				disk := newFakeDisk()
				ann := strictQuota()
				node := startOnDisk(t, disk, ann.Limit)
				onWrite, release := hang()
				if fault == "full" {
					onWrite = func() error { return errDiskFull }
				}
				disk.setFaults(noFault, onWrite)
				sendRequests(t, node.Set, 10, ann)
				time.Sleep(time.Second)

				start := time.Now()
				admitted := sendRequests(t, node.Set, 200, ann) + sendFromCrowd(t, node.Set, ann.Limit, 5)
				if took := time.Since(start); admitted != 95 || took != 0 {
					t.Errorf("%d requests were admitted in %v, want 90 and 5 at once", admitted, took)
				}
				expectExport(t, node.Set, ann.Limit, CurrentPeriod, 0, unsavedWarning)
				expectExport(t, node.Set, ann.Limit, PreviousPeriod, 0, "")

				disk.repair()
				release()
				expectExport(t, node.Set, ann.Limit, CurrentPeriod, 105, "")
			})
		})
	}
}

func TestHungDiskDoesNotKeepTheNodeFromStopping(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		disk := newFakeDisk()
		ann := strictQuota()
		node := startOnDisk(t, disk, ann.Limit)
		hung, release := hang()
		defer release()

		disk.setFaults(noFault, hung)
		sendRequests(t, node.Set, 10, ann)
		node.stopCleanly()

		expectExport(t, startOnDisk(t, disk.afterKill(), ann.Limit).Set, ann.Limit, CurrentPeriod, 0, crashWarning)
	})
}

func TestFullDiskBoundsMemoryAndRecordsTheLoss(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		disk := newFakeDisk()
		quota := monthly(limiter.Limit{Capacity: 1})
		node := startOnDisk(t, disk, quota)

		disk.setFaults(noFault, func() error { return errDiskFull })
		sendFromCrowd(t, node.Set, quota, maxCountersInOutage+1000)
		disk.repair()
		node.stopCleanly()

		if got := node.counters.Len(); got > maxCountersInOutage {
			t.Errorf("%d counters are in memory, want at most %d", got, maxCountersInOutage)
		}
		node = startOnDisk(t, disk, quota)
		expectExport(t, node.Set, quota, CurrentPeriod, maxCountersInOutage, "its disk did not store it")
	})
}

// Strangers must not fill the disk, nor make the export of another quota warn.
func TestInventedCallersGetABoundedNumberOfRows(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		disk := newFakeDisk()
		ann := strictQuota()
		byHeader := monthly(limiter.Limit{ID: "header", Capacity: 2})
		byHeader.Scope = limiter.ScopeHeader
		early := limiter.Bucket{Limit: byHeader, Key: "early"}
		late := limiter.Bucket{Limit: byHeader, Key: "late"}

		node := startOnDisk(t, disk, byHeader, ann.Limit)
		sendRequest(t, node.Set, early)
		time.Sleep(time.Second)
		sendFromCrowd(t, node.Set, byHeader, maxRows+100)
		node.stopCleanly()

		node = startOnDisk(t, disk, byHeader, ann.Limit)
		admitted := 0
		written := disk.writesDuring(func() {
			for range 3 {
				admitted += sendRequests(t, node.Set, 1, late)
				time.Sleep(time.Second)
			}
		})
		if admitted != 2 || written != 0 {
			t.Errorf("a further caller got %d requests and %d writes, want 2 and 0", admitted, written)
		}

		sendRequest(t, node.Set, early)
		sendRequest(t, node.Set, ann)
		expectExport(t, node.Set, byHeader, CurrentPeriod, maxRows+1, "no room for more callers") // early has 2
		expectExport(t, node.Set, ann.Limit, CurrentPeriod, 1, "")
	})
}

// With key_by: [header:X, user], one customer must neither fill the disk nor push another off the bill.
func TestEachCustomerGetsABoundedNumberOfRows(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		disk := newFakeDisk()
		quota := daily(limiter.Limit{Capacity: 2, CustomerParts: 0b10})

		node := startOnDisk(t, disk, quota)
		for i := range maxRows + 100 {
			sendRequest(t, node.Set, limiter.Bucket{Limit: quota, Key: strconv.Itoa(i) + ",eve"})
			if i%1000 == 0 {
				synctest.Wait() // the disk is faster than the callers
			}
		}
		node.stopCleanly()

		node = startOnDisk(t, disk, quota)
		sendRequest(t, node.Set, limiter.Bucket{Limit: quota, Key: "late,eve"})
		sendRequests(t, node.Set, 2, limiter.Bucket{Limit: quota, Key: "late,ann"})

		// A request that outlasts its counter must not get round the bound.
		request := reserve(t, node.Set, limiter.Bucket{Limit: quota, Key: "slow,eve"})
		time.Sleep(time.Second)
		node.Retain(nil)
		request.commitCost(2)

		want := maxRows + 2 // eve's first callers, and ann's requests
		expectExport(t, node.Set, quota, CurrentPeriod, want, "no room for more callers of one customer")
		node.stopCleanly()

		time.Sleep(3 * 24 * time.Hour)
		startOnDisk(t, disk, quota).stopCleanly()
		if tables := disk.afterKill().tables; len(tables) != 1 {
			t.Errorf("%d tables are left after the period has expired, want only the index", len(tables))
		}
	})
}

func TestOnlyVerifiedCallersHaveUnboundedRows(t *testing.T) {
	for _, test := range []struct {
		id, scope   string
		wantBounded bool
	}{
		{"name:calls", limiter.ScopeUser, false},
		{"name:calls", limiter.ScopeClaim, false},
		{"name:calls", limiter.ScopeIP, true},
		{"ip:name:calls", limiter.ScopeUser, true},
	} {
		if got := hasInventedKeys(&limiter.Limit{ID: test.id, Scope: test.scope}); got != test.wantBounded {
			t.Errorf("%s by %s: bounded is %v, want %v", test.id, test.scope, got, test.wantBounded)
		}
	}
}

func TestExportWarnsThatThereWereOtherNodes(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		disk := newFakeDisk()
		ann := strictQuota()
		node := startWithLedger(t, nodeOptions(nil, 2), disk, ann.Limit)
		sendRequests(t, node.Set, 10, ann)
		node.stopCleanly()

		expectExport(t, startOnDisk(t, disk, ann.Limit).Set, ann.Limit, CurrentPeriod, 10, "several nodes")
	})
}

// A machine can boot with a wrong date, or be suspended.
func TestPeriodsOnDiskFollowTheWallClock(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		ann := strictQuota()
		correctedAt := time.Now().Add(time.Minute)
		options := nodeOptions(nil, 1)
		options.Now = func() time.Time {
			if time.Now().Before(correctedAt) {
				return time.Now()
			}
			return time.Now().AddDate(27, 0, 0)
		}
		node := startWithLedger(t, options, newFakeDisk(), ann.Limit)

		time.Sleep(time.Minute + time.Second)
		sendRequest(t, node.Set, ann)

		expectExport(t, node.Set, ann.Limit, "2027-01", 1, "")
	})
}

// BenchmarkSave measures a check of each of 1,000 callers and the save of their counts in a real file, among a number
// of stored callers. With 200,000, most of the counts are loaded first.
func BenchmarkSave(b *testing.B) {
	const changed = 1000

	for _, stored := range []int{1000, 200_000} {
		b.Run(strconv.Itoa(stored), func(b *testing.B) {
			file, err := state.Open(state.Options{Dir: b.TempDir()})
			if err != nil {
				b.Fatal(err)
			}
			defer func() { _ = file.Close() }()

			options := nodeOptions(nil, 1)
			if options.Ledger, err = ledger.Open(file, time.Now()); err != nil {
				b.Fatal(err)
			}
			node := New(options)
			defer node.Close()

			quota := monthly(limiter.Limit{Capacity: 1_000_000})
			next := 0
			changeAndSave := func() {
				for range changed {
					next = (next + 7919) % stored // a prime, so that all callers take turns
					sendRequest(b, node, limiter.Bucket{Limit: quota, Key: strconv.Itoa(next)})
				}
				if err := node.awaitSave(b.Context()); err != nil {
					b.Fatal(err)
				}
			}

			for range stored / changed {
				changeAndSave()
			}
			for b.Loop() {
				changeAndSave()
			}
		})
	}
}
