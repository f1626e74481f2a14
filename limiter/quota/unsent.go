package quota

import (
	"maps"
	"slices"
	"sync"
	"time"

	"github.com/go-api-gateway-pro/gateway/internal/fairmap"
	"github.com/go-api-gateway-pro/gateway/limiter/quota/ledger"
)

// While Redis lacks usage because of a fault, a node saves the next call of each such counter in its state file. The
// next process with that file replays these calls in the name of the earlier one, and so with its receipts. If Redis
// has the receipt of a later call, it ignores the replay: either the earlier process has sent the usage after its last
// save, or the call was replayed before. So a record can be stale, or be replayed any number of times.

// maxUnsentRecords bounds the records of all processes in a file, because each restart in an outage can add more.
const maxUnsentRecords = 2 * maxCountersInOutage

// unsentFile is the part of a [Set] that keeps the usage that Redis lacks in the state file.
type unsentFile struct {
	ledger     *ledger.Ledger
	maxRecords int // see maxUnsentRecords

	stop     func() // closes stopping, after the last call to Redis
	stopping chan struct{}
	stopped  chan error // receives the result of the last save, and is closed

	replaying sync.Mutex      // is held during a replay, and guards the fields below
	doubtful  map[string]bool // the periods in which a replay may have left the bill wrong
	backoff   time.Duration   // the pause after the last failed replay, or 0
	retryAt   instant         // the end of that pause

	// The store's lock guards these.
	earlier    map[string]*ledger.Process // by name, the earlier processes; their values never change
	isReplayed bool                       // Redis has all of earlier, which can be deleted
	pending    map[string][]replay        // by key, the records of earlier that Redis has not confirmed
	own        map[string]*ledger.Unsent  // by key, the records of this process; nil if their write may have failed
}

// loadUnsent takes over what earlier processes have left in the state file and in its spares.
func (s *Set) loadUnsent(file *ledger.Ledger) {
	stopping := make(chan struct{})
	s.unsent = &unsentFile{
		ledger:     file,
		maxRecords: maxUnsentRecords,
		stop:       sync.OnceFunc(func() { close(stopping) }),
		stopping:   stopping,
		stopped:    make(chan error, 1),
		doubtful:   map[string]bool{},
		earlier:    file.TakeUnsent(),
		pending:    map[string][]replay{},
		own:        map[string]*ledger.Unsent{},
	}

	for name, process := range s.unsent.earlier {
		periods := map[string]bool{}
		for key, usage := range process.Unsent {
			record := replay{Unsent: usage, process: name, key: key, isSpare: process.IsSpare}
			s.unsent.pending[key] = append(s.unsent.pending[key], record)
			periods[usage.Period] = true
		}
		s.losses.tracker.Restore(name, process.Announcement)
		s.warnOfStopped(name, process, periods)
	}
}

// restoreLocked tells a counter that is new, or was evicted, what the state file has for its key.
func (u *unsentFile) restoreLocked(c *counter) {
	if _, hasRecord := u.own[c.key]; hasRecord {
		c.receipts.isSaved = true
	}

	c.inherited = 0
	for _, r := range u.pending[c.key] {
		c.inherited += r.inherited()
		c.taken = max(c.taken, r.Taken)
		c.refunded = max(c.refunded, r.Refunded)
	}
}

// saveUnsentUntilClosed is the only goroutine that writes these records.
func (s *Set) saveUnsentUntilClosed() {
	ticker := time.NewTicker(saveInterval)
	defer ticker.Stop()

	var lastErr error
	for {
		select {
		case <-s.unsent.stopping:
			s.unsent.stopped <- s.saveLastUnsent()
			close(s.unsent.stopped)
			return
		case <-ticker.C:
		}

		_, err := s.saveUnsent(s.isInOutage())
		if err != nil && lastErr == nil {
			s.log.Error().Err(err).Msg("limiter: cannot save the usage that redis lacks")
		}
		lastErr = err
	}
}

// awaitLastUnsent saves what a stopping node could not send, unless the disk hangs.
func (s *Set) awaitLastUnsent() {
	if s.unsent == nil || !s.losses.isOn.Load() {
		return
	}
	s.unsent.stop()

	err := errDiskHangs
	select {
	case err = <-s.unsent.stopped:
	case <-time.After(saveTimeout):
	}

	if err != nil {
		s.log.Error().Err(err).Msg("limiter: stopping before the state file has the usage that redis lacks")
	}
}

// saveLastUnsent saves all usage that Redis lacks, and then that there will be no more.
func (s *Set) saveLastUnsent() error {
	lost, err := s.saveUnsent(true)
	if err != nil || len(s.unsent.own) == 0 {
		return err
	}

	maps.Copy(lost, s.droppedPeriods())
	if err := s.unsent.ledger.SaveStop(s.node, &ledger.Stop{LostPeriods: slices.Sorted(maps.Keys(lost))}); err != nil {
		return err
	}

	s.log.Info().Int("buckets", len(s.unsent.own)).Msg("limiter: saved the usage that redis lacks for the next start")
	return nil
}

// saveUnsent brings the records up to date, and returns the periods of the counters that it had to leave out. Unless
// includesDirty is set, it adds only the counters whose calls fail, so write-behind causes no writes.
func (s *Set) saveUnsent(includesDirty bool) (leftOut map[string]bool, err error) {
	if err := s.deleteReplayed(); err != nil {
		return nil, err
	}

	changes, leftOut := s.collectUnsent(includesDirty)
	for keys := range slices.Chunk(slices.Collect(maps.Keys(changes)), countsPerWrite) {
		batch := make(map[string]*ledger.Unsent, len(keys))
		for _, key := range keys {
			batch[key] = changes[key]
		}
		if err := s.unsent.ledger.SaveUnsent(s.node, batch); err != nil {
			return nil, err
		}

		s.mu.Lock()
		for key, usage := range batch {
			s.unsent.own[key] = usage
			if usage == nil {
				delete(s.unsent.own, key)
			}
		}
		s.mu.Unlock()
	}
	return leftOut, nil
}

// collectUnsent returns the records that differ from the file, by key. A nil record must be deleted.
func (s *Set) collectUnsent(includesDirty bool) (changes map[string]*ledger.Unsent, leftOut map[string]bool) {
	changes = map[string]*ledger.Unsent{}
	leftOut = map[string]bool{}
	own := s.unsent.own

	s.mu.Lock()
	defer s.mu.Unlock()

	room := s.unsent.maxRecords
	for _, process := range s.unsent.earlier {
		if !process.IsSpare {
			room -= len(process.Unsent)
		}
	}

	candidates := slices.Collect(fairmap.Yielding(&s.mu, maps.Keys(s.failing)))
	if includesDirty {
		candidates = slices.AppendSeq(candidates, fairmap.Yielding(&s.mu, maps.Keys(s.dirty)))
	}
	for c := range fairmap.Yielding(&s.mu, slices.Values(candidates)) {
		if _, hasRecord := own[c.key]; hasRecord || !c.isStored || !c.isMisstatedInRedis() {
			continue
		}

		if len(own) < room {
			own[c.key] = nil
		} else {
			leftOut[c.period.Name] = true
		}
	}

	for key := range fairmap.Yielding(&s.mu, maps.Keys(own)) {
		c := s.counters.Get([]byte(key))

		switch {
		case c == nil, !c.isMisstatedInRedis() && c.reporting == 0 && c.history.size() == 0:
			changes[key] = nil

		case c.receipts.hasCallInProgress():
			// The old record stays valid, because it is ignored if that call runs.
			leftOut[c.period.Name] = true

		case !isUpToDate(own[key], c):
			changes[key] = s.recordOfLocked(c)
			own[key] = nil
		}
	}
	return changes, leftOut
}

// recordOfLocked returns a new record of a counter that has no call in progress.
func (s *Set) recordOfLocked(c *counter) *ledger.Unsent {
	date := s.redisTime(s.now())
	request := c.lastRequest
	usage := &ledger.Unsent{
		Period:    c.period.Name,
		ExpiresAt: expiryOf(c, date).UTC(),
		Tokens:    c.unreported,
		Taken:     c.taken,
		Refunded:  c.refunded,
		LastCall:  int64(c.receipts.noteSaved(s.now())),
		InDoubt:   c.receipts.inDoubt,
		Plan:      request.terms.Plan,
		Quota:     request.terms.Quota,
		Claimed:   request.terms.Claimed,
	}

	if args := c.historyArgs(date); args.key != "" {
		usage.History = &ledger.UnsentHistory{
			Rows:      c.history.unreported(),
			Day:       args.Day,
			ExpiresAt: date.Add(time.Duration(args.TTL) * time.Second).UTC(),
		}
	}
	if neverExpires(c.limit.ID, c.period.Name) {
		usage.ReceiptsExpireAt = date.Add(lifetimeRetention).UTC()
	}
	if request.at != 0 {
		usage.TermsAt = s.redisTime(request.at).UnixMicro()
	}

	for _, id := range c.receipts.needed {
		usage.FailedCalls = append(usage.FailedCalls, int64(id))
	}
	if len(c.receipts.needed) > 0 {
		usage.FailedAt = s.redisTime(c.receipts.needed[0].began()).UTC()
		usage.SavedFrom = int64(c.receipts.savedFrom)
		usage.SavedInDoubt = c.receipts.savedInDoubt
	}
	return usage
}

// isUpToDate reports whether a saved record, which can be nil, needs no update. Other terms alone are not worth a
// write, because anybody can cause requests that are rejected.
func isUpToDate(saved *ledger.Unsent, c *counter) bool {
	if saved == nil || saved.Tokens != c.unreported || callID(saved.LastCall) != c.receipts.last {
		return false
	}
	if saved.History == nil {
		return !c.history.hasUnreported()
	}
	return maps.Equal(saved.History.Rows, c.history.unreported())
}

// deleteReplayed deletes the records of the earlier processes, if Redis has them all. The records in spare files
// are noted as replayed instead.
func (s *Set) deleteReplayed() error {
	s.mu.Lock()
	isReplayed := s.unsent.isReplayed
	earlier := s.unsent.earlier
	s.mu.Unlock()

	if !isReplayed || earlier == nil {
		return nil
	}

	if err := s.unsent.ledger.NoteSparesReplayed(); err != nil {
		return err
	}

	for name, process := range earlier {
		if process.IsSpare {
			continue
		}

		// The stop goes first. Without all its records, the next process would withdraw the warning of a doubtful one.
		if err := s.unsent.ledger.SaveStop(name, nil); err != nil {
			return err
		}

		for keys := range slices.Chunk(slices.Collect(maps.Keys(process.Unsent)), countsPerWrite) {
			deletions := make(map[string]*ledger.Unsent, len(keys))
			for _, key := range keys {
				deletions[key] = nil
			}
			if err := s.unsent.ledger.SaveUnsent(name, deletions); err != nil {
				return err
			}
		}
	}

	s.mu.Lock()
	defer s.mu.Unlock()

	s.unsent.earlier = nil
	return nil
}
