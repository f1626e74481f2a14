package quota

import (
	"cmp"
	"context"
	"errors"
	"maps"
	"slices"
	"strings"
	"time"

	"github.com/go-api-gateway-pro/gateway/limiter"
	"github.com/go-api-gateway-pro/gateway/limiter/quota/history"
	"github.com/go-api-gateway-pro/gateway/limiter/quota/ledger"
)

const (
	// saveInterval is how often the dirty counters are saved. A crash must lose at most a second, which leaves the
	// other half for the write.
	saveInterval = 500 * time.Millisecond
	// countsPerWrite bounds a transaction, because the changes of operators wait for the same file.
	countsPerWrite = 4096
	// saveTimeout is how long an operator, a reload or a stopping node waits for a save.
	saveTimeout = 10 * time.Second
	// openAhead is how long before its start a period is opened, so that its first request finds it open.
	openAhead = 2 * time.Second
)

// UseQuotas tells the Set which quotas are configured. Call it before they are first checked. If the counts are on the
// disk, it waits until a crash would be noticed in their periods, see package ledger.
func (s *Set) UseQuotas(quotas []*limiter.Limit) {
	s.noteRetention(quotas)

	if s.disk == nil {
		if len(quotas) > 0 {
			s.noteRedis()
		}
		return
	}

	s.mu.Lock()
	s.disk.quotas = quotas
	s.mu.Unlock()

	if len(quotas) == 0 {
		return
	}

	_ = s.awaitSave(s.ctx) // is logged and repeated
}

// noteChangeLocked makes the next save write the counter, unless it is known to equal the count on the disk.
func (s *Set) noteChangeLocked(c *counter) {
	if _, isLoaded := s.disk.saved[c]; isLoaded {
		s.capUsageLocked(c)
		if !s.differsFromDiskLocked(c) {
			return
		}
	}

	// Dirty counters cannot be evicted. So a crowd of new callers must not wait for the next tick.
	s.dirty[c] = struct{}{}
	if len(s.dirty) == countsPerWrite {
		select {
		case s.disk.isFull <- struct{}{}:
		default:
		}
	}
}

// capUsageLocked keeps the usage of a loaded counter from 0 to the maximum, as quota.lua does.
func (s *Set) capUsageLocked(c *counter) {
	excess := c.unreported - min(max(c.unreported, 0), limiter.MaxQuota)
	if excess == 0 {
		return
	}

	var row history.RowID
	if c.history != nil {
		row = history.NewRowID(c.period.dayAt(s.redisTime(s.now())), "", "")
	}
	c.add(row, -excess)
}

// differsFromDiskLocked reports whether a loaded counter has something to save. The terms of a caller who has used
// nothing are not worth a write, because anybody can cause requests that are rejected.
func (s *Set) differsFromDiskLocked(c *counter) bool {
	saved := s.disk.saved[c]
	hasNewTerms := saved.used > 0 && c.lastRequest.terms != saved.terms
	return c.unreported != saved.used || hasNewTerms || c.history.hasUnreported()
}

// saveUntilClosed is the only goroutine that writes to the ledger.
func (s *Set) saveUntilClosed() {
	ticker := time.NewTicker(saveInterval)
	defer ticker.Stop()

	var lastErr error
	for {
		var result chan<- error
		select {
		case <-s.ctx.Done():
			s.disk.stopped <- s.saveLast()
			return
		case <-ticker.C:
		case <-s.disk.isFull:
		case result = <-s.disk.saves:
		}

		s.setClock(s.now(), s.disk.now()) // the monotonic clock misses a suspend, and a correction of the date
		s.refundOldEstimates()

		redisUntil := s.disk.ledger.RedisUntil()
		err := s.save()
		if !s.disk.ledger.RedisUntil().Equal(redisUntil) {
			s.log.Warn().Msg("limiter: redis is no longer configured, so quotas lack the usage that was counted there")
		}

		if err == nil {
			s.closeOldPeriods()
			err = s.expireTables()
		}

		switch {
		case err != nil && lastErr == nil:
			s.log.Error().Err(err).Msg("limiter: cannot save the counts of quotas")
		case err == nil && lastErr != nil:
			s.log.Info().Msg("limiter: saving the counts of quotas again")
		}
		lastErr = err

		if result != nil {
			result <- err
		}
	}
}

// awaitSave returns when all that was counted before the call is on the disk.
func (s *Set) awaitSave(ctx context.Context) error {
	ctx, cancel := context.WithTimeoutCause(ctx, saveTimeout, errDiskHangs)
	defer cancel()

	result := make(chan error, 1)
	select {
	case s.disk.saves <- result:
	case <-ctx.Done():
		return context.Cause(ctx)
	}

	select {
	case err := <-result:
		return err
	case <-ctx.Done():
		return context.Cause(ctx)
	}
}

// awaitLastSave waits for the save that follows [Set.stop]. If it fails, the periods stay open, as after a crash.
func (s *Set) awaitLastSave() {
	err := errDiskHangs
	select {
	case err = <-s.disk.stopped:
	case <-time.After(saveTimeout):
	}

	if err != nil {
		s.log.Error().Err(err).Msg("limiter: stopping before the state file has all usage and refunds")
	}
}

// saveLast saves the dirty counters, and then closes all periods.
func (s *Set) saveLast() error {
	if err := s.save(); err != nil {
		return err
	}

	change := s.startChange()
	change.Open = nil
	return s.disk.ledger.Save(change)
}

// save writes the dirty counters and the open periods. What it cannot write stays dirty.
func (s *Set) save() error {
	dirty := s.dirtyCounters()
	if len(dirty) == 0 || len(s.disk.unsavedDays) > 0 {
		if err := s.saveWithDays(s.startChange()); err != nil {
			return err
		}
	}

	// A count that cannot be read must not keep the others from being saved.
	var loadErr error
	for batch := range slices.Chunk(dirty, countsPerWrite) {
		loadErr = cmp.Or(loadErr, s.loadAll(batch))

		err := s.saveBatch(batch)
		if err != nil && !errors.Is(err, errUnreadableHistory) {
			return err
		}
		loadErr = cmp.Or(loadErr, err)
	}
	return loadErr
}

// loadAll loads the counters that are not loaded, and returns the first error.
func (s *Set) loadAll(counters []*counter) (err error) {
	for _, c := range counters {
		s.mu.Lock()
		_, isLoaded := s.disk.saved[c]
		table := tableOf(c)
		s.mu.Unlock()

		if !isLoaded {
			err = cmp.Or(err, s.load(c, table))
		}
	}
	return err
}

// saveBatch writes the loaded counters in one transaction. They stay dirty until it has succeeded. Otherwise one could
// be evicted meanwhile, and its successor would load the old count.
func (s *Set) saveBatch(counters []*counter) error {
	written := make(map[*counter]savedCount, len(counters))
	change := s.startChange()
	change.Rows = map[ledger.RowGroup]int{}
	var daysErr error // a history that cannot be read must not keep any count from being saved

	for _, c := range counters {
		s.mu.Lock()
		saved, isLoaded := s.disk.saved[c]
		_, isDirty := s.dirty[c]
		current := savedCount{used: c.unreported, terms: c.lastRequest.terms}
		count := ledger.Count{Table: tableOf(c), Key: c.key, ExpiresAt: expiryOf(c, change.Now)}
		group, isBounded := rowGroupOf(c)
		var taken takenRows
		if isLoaded && isDirty {
			taken = s.takeRowsToSaveLocked(c) // only a counter that is not bounded has any
		}
		s.mu.Unlock()

		if !isLoaded || !isDirty {
			continue
		}

		if isBounded && !saved.hasRow {
			hasRoom, err := s.addRow(&change, group)
			if err != nil {
				return err
			}
			if !hasRoom {
				// The counter passes for saved, so that it can be evicted. It limits its caller until then.
				written[c] = current
				continue
			}
		}

		current.hasRow = true
		written[c] = current
		count.Value = current.format()
		change.Counts = append(change.Counts, count)

		daysErr = cmp.Or(daysErr, s.prepareDays(c, count, taken))
	}

	if err := s.saveWithDays(change); err != nil {
		return err
	}

	for c, count := range written {
		s.noteSaved(c, count)
	}
	return daysErr
}

// rowGroupOf returns the rows among which a new row of c counts, and whether maxRows applies to them. The store must be
// locked.
func rowGroupOf(c *counter) (group ledger.RowGroup, isBounded bool) {
	if hasInventedKeys(c.limit) {
		return ledger.RowGroup{Table: tableOf(c)}, true
	}
	return ledger.RowGroup{Table: tableOf(c), Customer: c.customer}, c.customer != ""
}

// addRow counts a new row in a change. If its group is full, it adds a loss instead.
func (s *Set) addRow(change *ledger.Change, group ledger.RowGroup) (hasRoom bool, err error) {
	rows, isKnown := change.Rows[group]
	if !isKnown {
		if rows, err = s.disk.ledger.Rows(group); err != nil {
			return false, err
		}
	}

	if rows >= maxRows {
		change.Losses = append(change.Losses, group.LossWhenFull())
		return false, nil
	}

	change.Rows[group] = rows + 1
	return true, nil
}

// hasInventedKeys reports whether strangers can add callers to a quota.
func hasInventedKeys(l *limiter.Limit) bool {
	return !limiter.IsCustomerScope(l.Scope) || isOfAnonymous(l.ID)
}

// isOfAnonymous reports whether a limit counts the anonymous callers of a quota by user or claim. It counts them by
// address, with the same scope and "ip:" before its ID.
func isOfAnonymous(limitID string) bool { return strings.HasPrefix(limitID, "ip:") }

// expiryOf returns until when the count of c is kept if it is written at a date, as in Redis. The store must be locked.
func expiryOf(c *counter, date time.Time) time.Time {
	if c.period.IsLifetime() && isOfAnonymous(c.limit.ID) {
		return date.Truncate(days(1)).Add(days(1) + anonymousLifetime) // changes the index only once a day
	}
	return c.period.End.Add(retention(c.limit) + expiryMargin)
}

// noteSaved records what the disk has for a counter.
func (s *Set) noteSaved(c *counter, count savedCount) {
	s.mu.Lock()
	defer s.mu.Unlock()

	if !c.isStored {
		return
	}

	s.disk.saved[c] = count
	if !s.differsFromDiskLocked(c) {
		delete(s.dirty, c)
	}

	// A map never shrinks, and a loop over it visits its empty parts too. So replace it once it is empty.
	if len(s.dirty) == 0 {
		s.dirty = map[*counter]struct{}{}
	}
}

// startChange opens the current periods, and returns a change without counts.
func (s *Set) startChange() ledger.Change {
	v := s.view()

	s.mu.Lock()
	defer s.mu.Unlock()

	for _, quota := range s.disk.quotas {
		period := s.periodLocked(quota, v.date)
		s.openLocked(period)
		if period.End.Sub(v.date) <= openAhead {
			s.openLocked(new(PeriodAt(quota, period.End)))
		}
	}

	change := ledger.Change{Open: slices.Sorted(maps.Keys(s.disk.open)), Now: v.date}
	for period := range s.dropped {
		change.Losses = append(change.Losses, ledger.Loss{Period: period, Cause: ledger.Dropped})
	}
	if v.Members > 1 {
		for _, period := range change.Open {
			change.Losses = append(change.Losses, ledger.Loss{Period: period, Cause: ledger.OtherNodes})
		}
	}
	return change
}

// openLocked adds a period to the open ones. Of two with the same name in different time zones, the later one counts.
func (s *Set) openLocked(period *Period) {
	if known := s.disk.open[period.Name]; known == nil || period.End.After(known.End) {
		s.disk.open[period.Name] = period
	}
}

// isOpen reports whether this process may have usage of a period that is not saved.
func (s *Set) isOpen(period string) bool {
	s.startChange() // the goroutine that saves may hang since an earlier period

	s.mu.Lock()
	defer s.mu.Unlock()

	return s.disk.open[period] != nil
}

// closeOldPeriods removes the periods that no request can be charged to any more. Their counters must be saved.
func (s *Set) closeOldPeriods() {
	// Allow for the requests that have finished since the save began.
	date := s.redisTime(s.now()).Add(-saveTimeout)

	s.mu.Lock()
	defer s.mu.Unlock()

	for name, period := range s.disk.open {
		if period.isClosed(date) {
			delete(s.disk.open, name)
			delete(s.dropped, name)
		}
	}
}
