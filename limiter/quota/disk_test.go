package quota

import (
	"errors"
	"maps"
	"strconv"
	"strings"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/go-api-gateway-pro/gateway/internal/state"
	"github.com/go-api-gateway-pro/gateway/limiter"
	"github.com/go-api-gateway-pro/gateway/limiter/quota/ledger"
)

var (
	errDiskFull  = errors.New("no space left on device")
	errNotSynced = errors.New("input/output error") // a [fakeDisk] has stored the write all the same
)

// fakeDisk is a [ledger.File] in memory. The clock of synctest starts on January 1, 2000.
type fakeDisk struct {
	mu      sync.Mutex
	tables  map[string]map[string][]byte
	written int          // how many records were written, and tables dropped
	onRead  func() error // can fail or block a read
	onWrite func() error // can fail or block a write
	spares  []*fakeDisk  // the unused files on the same volume
}

func newFakeDisk() *fakeDisk {
	d := &fakeDisk{tables: map[string]map[string][]byte{}}
	d.repair()
	return d
}

func noFault() error { return nil }

func (d *fakeDisk) setFaults(onRead, onWrite func() error) {
	d.mu.Lock()
	defer d.mu.Unlock()

	d.onRead = onRead
	d.onWrite = onWrite
}

func (d *fakeDisk) repair() { d.setFaults(noFault, noFault) }

// hang returns a fault that blocks until it is released.
func hang() (fault func() error, release func()) {
	released := make(chan struct{})
	fault = func() error {
		<-released
		return nil
	}
	return fault, sync.OnceFunc(func() { close(released) })
}

// access runs a fault, and then use with the lock.
func (d *fakeDisk) access(fault *func() error, use func()) error {
	d.mu.Lock()
	run := *fault
	d.mu.Unlock()

	err := run()
	if err != nil && !errors.Is(err, errNotSynced) {
		return err
	}

	d.mu.Lock()
	defer d.mu.Unlock()

	use()
	return err
}

func (d *fakeDisk) Write(records ...state.Record) error {
	return d.access(&d.onWrite, func() {
		for _, r := range records {
			if d.tables[r.Table] == nil {
				d.tables[r.Table] = map[string][]byte{}
			}
			d.tables[r.Table][r.Key] = r.Value
			if r.Value == nil {
				delete(d.tables[r.Table], r.Key)
			}
			d.written++
		}
	})
}

func (d *fakeDisk) DropTable(table string) error {
	return d.access(&d.onWrite, func() {
		delete(d.tables, table)
		d.written++
	})
}

func (d *fakeDisk) Get(table, key string) (value []byte, err error) {
	err = d.access(&d.onRead, func() { value = d.tables[table][key] })
	return value, err
}

func (d *fakeDisk) Each(table string, each func(string, []byte) error) error {
	var records map[string][]byte
	if err := d.access(&d.onRead, func() { records = maps.Clone(d.tables[table]) }); err != nil {
		return err
	}

	for key, value := range records {
		if err := each(key, value); err != nil {
			return err
		}
	}
	return nil
}

// afterKill returns a copy of the disk, as a kill at this moment would leave it.
func (d *fakeDisk) afterKill() *fakeDisk {
	d.mu.Lock()
	defer d.mu.Unlock()

	left := newFakeDisk()
	for name, table := range d.tables {
		left.tables[name] = maps.Clone(table)
	}
	return left
}

// writesDuring returns how many records are written during act, and in the second after it.
func (d *fakeDisk) writesDuring(act func()) int {
	count := func() int {
		time.Sleep(time.Second)
		synctest.Wait()

		d.mu.Lock()
		defer d.mu.Unlock()
		return d.written
	}

	before := count()
	act()
	return count() - before
}

// diskNode is a node that can be stopped before its test ends.
type diskNode struct {
	*Set

	stopCleanly func()
}

// startOnDisk returns a single node without Redis, with these quotas in its configuration.
func startOnDisk(t *testing.T, disk *fakeDisk, quotas ...*limiter.Limit) diskNode {
	t.Helper()
	return startWithLedger(t, nodeOptions(nil, 1), disk, quotas...)
}

func startWithLedger(t *testing.T, options Options, disk *fakeDisk, quotas ...*limiter.Limit) diskNode {
	t.Helper()
	var err error
	if options.Ledger, err = ledger.Open(disk, time.Now()); err != nil {
		t.Fatal(err)
	}
	for _, spare := range disk.spares {
		if err := options.Ledger.AddSpare(spare); err != nil {
			t.Fatal(err)
		}
	}

	node := diskNode{Set: New(options)}
	node.stopCleanly = sync.OnceFunc(node.Close)
	t.Cleanup(node.stopCleanly)

	node.UseQuotas(quotas)
	return node
}

// export lists all callers of a quota.
func export(t *testing.T, node *Set, quota *limiter.Limit, period string) (Usage, error) {
	isOfQuota := func(id string) bool { return id == quota.ID }
	return node.ListUsage(t.Context(), UsageQuery{Quota: quota, Period: period, Top: 1_000_000, Includes: isOfQuota})
}

// expectExport checks the sum of an export, and that it has one warning with this text, or none if that is empty.
func expectExport(t *testing.T, node *Set, quota *limiter.Limit, period string, wantSum int, wantWarning string) {
	t.Helper()
	usage, err := export(t, node, quota, period)
	if err != nil {
		t.Fatal(err)
	}

	sum := 0
	for _, caller := range usage.Callers {
		sum += caller.Used
	}
	if sum != wantSum {
		t.Errorf("the %s period has %d tokens, want %d", period, sum, wantSum)
	}

	warnings := strings.Join(usage.Warnings, "; ")
	if !strings.Contains(warnings, wantWarning) || len(usage.Warnings) != min(len(wantWarning), 1) {
		t.Errorf("the %s period has the warnings %q, want %q", period, warnings, wantWarning)
	}
}

// sendFromCrowd sends one request from each of many callers, and returns how many were admitted.
func sendFromCrowd(t *testing.T, node *Set, quota *limiter.Limit, callers int) (admitted int) {
	for i := range callers {
		admitted += sendRequests(t, node, 1, limiter.Bucket{Limit: quota, Key: strconv.Itoa(i)})
		if i%1000 == 0 {
			synctest.Wait() // the disk is faster than the callers
		}
	}
	return admitted
}

func TestRestartKeepsCountsAndTerms(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		disk := newFakeDisk()
		ann := limiter.Bucket{Key: "a:n n", Plan: "pro plus", Claimed: 5, Limit: monthly(limiter.Limit{Capacity: 5})}
		wantTerms := Terms{Plan: "pro plus", Quota: 5, Claimed: 5}
		firstStart := time.Now()

		restart := func(node diskNode) diskNode {
			node.stopCleanly()
			time.Sleep(time.Minute)
			return startOnDisk(t, disk, ann.Limit)
		}
		node := startOnDisk(t, disk, ann.Limit)
		sendRequests(t, node.Set, 3, ann)

		node = restart(node)
		usage, err := export(t, node.Set, ann.Limit, CurrentPeriod)
		want := CallerUsage{LimitID: "q", Key: ann.Key, Used: 3, Terms: wantTerms}
		if err != nil || len(usage.Callers) != 1 || usage.Callers[0] != want || len(usage.Warnings) > 0 {
			t.Errorf("got %+v, %v; want only %+v", usage, err, want)
		}
		if !usage.CountingSince.Equal(firstStart) {
			t.Errorf("counting since %v, want %v", usage.CountingSince, firstStart)
		}

		node = restart(node)
		if got, err := node.LastTerms(ann); got != wantTerms || err != nil {
			t.Errorf("got the terms %+v, %v; want %+v", got, err, wantTerms)
		}

		node = restart(node)
		if got, err := node.Read([]limiter.Bucket{ann}); err != nil || got[0].Used != 3 {
			t.Errorf("the caller reads %+v, %v; want 3 used", got, err)
		}

		node = restart(node)
		if got := sendRequests(t, node.Set, 5, ann); got != 2 {
			t.Errorf("%d requests were admitted after a restart, want the 2 that were left", got)
		}
	})
}

func TestEvictionGivesNoFreshQuota(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		const callers = maxCountersInOutage + 10_000
		quota := monthly(limiter.Limit{Capacity: 1})
		node := startOnDisk(t, newFakeDisk(), quota)

		// No time passes, so the saves cannot wait for a tick.
		first := sendFromCrowd(t, node.Set, quota, callers)
		second := sendFromCrowd(t, node.Set, quota, 10_000)

		if first != callers || second != 0 {
			t.Errorf("admitted %d and then %d requests, want %d and 0", first, second, callers)
		}
		expectExport(t, node.Set, quota, CurrentPeriod, callers, "")
		if got := node.counters.Len(); got > maxCounters+countsPerWrite || len(node.disk.saved) != got {
			t.Errorf("%d counters and %d saved counts are in memory, want about %d",
				got, len(node.disk.saved), maxCounters)
		}
	})
}

// A request outlives its counter, and also the counter's successor. Its refund must not bring back its old count.
func TestRefundAfterEvictionKeepsLaterUsage(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		ann := strictQuota()
		node := startOnDisk(t, newFakeDisk(), ann.Limit)
		evict := func() {
			time.Sleep(time.Second)
			node.Retain(nil)
		}

		slow := reserve(t, node.Set, ann)
		evict()
		sendRequests(t, node.Set, 10, ann)
		evict()
		slow.refund()

		expectExport(t, node.Set, ann.Limit, CurrentPeriod, 10, "")
	})
}

func TestRestoredQuotaKeepsItsCount(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		ann := strictQuota()
		node := startOnDisk(t, newFakeDisk(), ann.Limit)
		sendRequests(t, node.Set, 60, ann)

		// The first reload finds the counter dirty, and the second one saved.
		for range 2 {
			node.Retain(nil)
			node.UseQuotas(nil)
			time.Sleep(time.Hour)
		}
		node.UseQuotas([]*limiter.Limit{ann.Limit})

		if got := sendRequests(t, node.Set, 100, ann); got != 40 {
			t.Errorf("%d requests were admitted, want the 40 that were left", got)
		}
	})
}

func TestParallelFirstRequestsLoadTheCountOnce(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		disk := newFakeDisk()
		ann := strictQuota()
		node := startOnDisk(t, disk, ann.Limit)
		sendRequests(t, node.Set, 30, ann)
		node.stopCleanly()

		node = startOnDisk(t, disk, ann.Limit)
		slow, release := hang()
		disk.setFaults(slow, noFault)
		var requests sync.WaitGroup
		for range 100 {
			requests.Go(func() { sendRequest(t, node.Set, ann) })
		}
		synctest.Wait()
		release()
		requests.Wait()

		expectExport(t, node.Set, ann.Limit, CurrentPeriod, 100, "")
	})
}

func TestUnreadableCountIsAddedLater(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		disk := newFakeDisk()
		ann := strictQuota()
		node := startOnDisk(t, disk, ann.Limit)
		sendRequests(t, node.Set, 30, ann)
		node.stopCleanly()

		node = startOnDisk(t, disk, ann.Limit)
		hung, release := hang()
		defer release()
		disk.setFaults(hung, hung)

		start := time.Now()
		admitted := sendRequests(t, node.Set, 10, ann)
		if took := time.Since(start); admitted != 10 || took != loadTimeout {
			t.Errorf("%d requests were admitted in %v, want 10 of which only the first one waits", admitted, took)
		}
		if got, err := node.State(ann); !errors.Is(err, errDiskHangs) {
			t.Errorf("a lookup got %+v, %v; want %v", got, err, errDiskHangs)
		}
		if got, err := export(t, node.Set, ann.Limit, CurrentPeriod); !errors.Is(err, errDiskHangs) {
			t.Errorf("the export is %+v, %v; want %v", got, err, errDiskHangs)
		}

		release()
		synctest.Wait()
		expectExport(t, node.Set, ann.Limit, CurrentPeriod, 40, "")
	})
}
