package quota

import (
	"context"
	"errors"
	"fmt"
	"sync"
	"sync/atomic"
	"time"

	"github.com/go-api-gateway-pro/gateway/limiter"
	"github.com/go-api-gateway-pro/gateway/limiter/quota/ledger"
)

// Without Redis, the store is a write-back cache of a [ledger.Ledger]. A counter has the caller's whole usage in
// [counter.unreported], and is in one of three states:
//
//	not loaded   It has only what has changed since it was added. That is added to the count on the disk later.
//	saved        The disk has the same count, so the counter can be evicted.
//	dirty        It stays until it is saved. A save writes whole counts, so a failed one can be repeated.
//
// This file reads from the disk, and save.go writes to it. Neither holds the store's lock meanwhile.

const (
	// loadTimeout is how long a request waits for a count from the disk. After that, it is decided as if the caller
	// had used nothing before, and is billed.
	loadTimeout = time.Second
	// maxReads bounds the concurrent reads, because each blocks a thread if the disk hangs.
	maxReads = 16
	// maxRows bounds the callers of a quota in one period, if strangers can invent its keys. Otherwise they could fill
	// the disk, which also stores the revocations. Further callers are counted only in memory. If customers can invent
	// a part of their keys, it bounds the callers of each customer, so that none can push another off the bill.
	maxRows = 100_000
)

var errDiskHangs = errors.New("the disk does not respond")

// disk is the part of a [Set] that keeps the counts in the state file.
type disk struct {
	ledger *ledger.Ledger
	now    func() time.Time // see [Options.Now]

	reads     chan struct{} // has a value for each running read
	lateReads atomic.Int32  // the reads that have outlasted loadTimeout, and are still running

	saves   chan chan<- error // asks for a save, and for its result
	isFull  chan struct{}     // asks for a save, because a whole batch is waiting
	stopped chan error        // receives the result of the last save

	// writing is locked while counts are written, so that a reader finds a count and its days in the same state.
	writing sync.RWMutex
	// unsavedDays has days of histories, with their counts, until they are written. A failed write may have stored them
	// all the same, so the next one repeats them instead of adding their changes again. Only saves use it.
	unsavedDays []ledger.Count

	// The store's lock guards these.
	saved  map[*counter]savedCount // what the disk has; lacks the counters that are not loaded
	quotas []*limiter.Limit        // the configured ones
	open   map[string]*Period      // by name, the periods that this process can still charge
}

// savedCount is the part of a counter that the disk keeps.
type savedCount struct {
	used  int // in tokens
	terms Terms

	// hasRow is false if the disk has no count: the caller has used nothing, or its table is full, see maxRows.
	hasRow bool
}

// format returns the count as [parseCount] reads it. The disk needs no totals and no time, because it has one writer.
func (c savedCount) format() string {
	return fmt.Sprintf("%d 0 0 %d %d %s", c.used, c.terms.Quota, c.terms.Claimed, c.terms.Plan)
}

func newDisk(counts *ledger.Ledger, now func() time.Time) *disk {
	return &disk{
		ledger:  counts,
		now:     now,
		reads:   make(chan struct{}, maxReads),
		saves:   make(chan chan<- error),
		isFull:  make(chan struct{}, 1),
		stopped: make(chan error, 1),
		saved:   map[*counter]savedCount{},
		open:    map[string]*Period{},
	}
}

// tableOf returns the table with the count of c. The store must be locked.
func tableOf(c *counter) ledger.Table {
	return ledger.Table{LimitID: c.limit.ID, Period: c.period.Name}
}

// lockLoaded locks the store. If the counts are on the disk, it first adds the counters of the buckets and loads them,
// so the caller must call [Set.trimLocked]. The store is locked after an error too, but some counters are not loaded.
func (s *Set) lockLoaded(buckets []limiter.Bucket, v view) error {
	s.mu.Lock()
	if s.disk == nil {
		return nil
	}

	// Check all buckets again after each load, because a counter can be evicted while the store is unlocked.
	for {
		missing := s.findNotLoadedLocked(buckets, v)
		if missing == nil {
			return nil
		}
		table := tableOf(missing)

		s.mu.Unlock()
		err := s.disk.readInTime(func() error { return s.load(missing, table) })
		s.mu.Lock()

		if err != nil {
			return fmt.Errorf("the usage is unknown, because the state file cannot be read: %w", err)
		}
	}
}

// findNotLoadedLocked returns the counter of one of the buckets that is not loaded, or nil.
func (s *Set) findNotLoadedLocked(buckets []limiter.Bucket, v view) *counter {
	for _, b := range buckets {
		c := s.useLocked(b, v)
		if _, isLoaded := s.disk.saved[c]; !isLoaded {
			return c
		}
	}
	return nil
}

// load adds the count on the disk to a counter, unless another goroutine has done so or has evicted it.
func (s *Set) load(c *counter, table ledger.Table) error {
	value, err := s.disk.ledger.Get(table, c.key)
	if err != nil {
		return err
	}
	stored, err := parseCount(value)
	if err != nil {
		return err
	}

	s.mu.Lock()
	defer s.mu.Unlock()

	if _, isLoaded := s.disk.saved[c]; isLoaded || !c.isStored {
		return nil
	}

	s.disk.saved[c] = savedCount{used: stored.used, terms: stored.terms, hasRow: value != ""}
	c.unreported += stored.used
	if c.lastRequest.at == 0 {
		c.lastRequest.terms = stored.terms
	}

	delete(s.dirty, c) // only now can the counter be compared with the disk
	s.noteChangeLocked(c)
	return nil
}

// readInTime is like [disk.read] with the loadTimeout. While an earlier read is late, it fails at once, so that a disk
// that hangs delays only the first requests.
func (d *disk) readInTime(read func() error) error {
	if d.lateReads.Load() > 0 {
		return errDiskHangs
	}

	result := d.startRead(read)
	select {
	case err := <-result:
		return err
	case <-time.After(loadTimeout):
	}

	d.lateReads.Add(1)
	go func() {
		<-result //nolint:errcheck // the caller has given up
		d.lateReads.Add(-1)
	}()
	return errDiskHangs
}

// read calls a function that reads from the disk. If ctx ends first, the function keeps running.
func (d *disk) read(ctx context.Context, read func() error) error {
	if d.lateReads.Load() > 0 {
		return errDiskHangs
	}

	select {
	case err := <-d.startRead(read):
		return err
	case <-ctx.Done():
		return ctx.Err()
	}
}

// startRead calls read in another goroutine, because disk I/O cannot be canceled.
func (d *disk) startRead(read func() error) <-chan error {
	result := make(chan error, 1)
	go func() {
		d.reads <- struct{}{}
		result <- read()
		<-d.reads
	}()
	return result
}
