package quota

import (
	"cmp"
	"context"
	"maps"
	"slices"
	"sync"
	"time"

	"github.com/go-api-gateway-pro/gateway/internal/fairmap"
	"github.com/go-api-gateway-pro/gateway/internal/redisclient"
	"github.com/go-api-gateway-pro/gateway/limiter/quota/ledger"
)

// While Redis lacks usage because of a fault, a node saves the next call of each such counter in its state file. The
// next process with that file replays these calls in the name of the earlier one, and so with its receipts. If Redis
// has the receipt of a later call, it ignores the replay: either the earlier process has sent the usage after its last
// save, or the call was replayed before. So a record can be stale, or be replayed any number of times.

const (
	// maxUnsentRecords bounds the records of all processes in a file, because each restart in an outage can add more.
	maxUnsentRecords = 2 * maxCountersInOutage
	// rollbackTime is how long after a failed call a replay relies on its receipt. It is receipt_seconds in
	// receipts.lua, less a margin for the clocks.
	rollbackTime = 50 * time.Minute
)

// unsentFile is the part of a [Set] that keeps the usage that Redis lacks in the state file.
type unsentFile struct {
	ledger     *ledger.Ledger
	maxRecords int // see maxUnsentRecords

	stop     func() // closes stopping, after the last call to Redis
	stopping chan struct{}
	stopped  chan error // receives the result of the last save, and is closed

	replaying sync.Mutex      // is held during a replay, and guards the fields below
	doubtful  map[string]bool // the periods in which a replay may have left the bill wrong
	hasWarned bool            // a failed replay was logged

	// The store's lock guards these.
	earlier    map[string]*ledger.Process // by name, the earlier processes in the file; their values never change
	isReplayed bool                       // Redis has all of earlier, which can be deleted
	pending    map[string][]replay        // by key, the records of earlier that Redis has not confirmed
	own        map[string]*ledger.Unsent  // by key, the records of this process; nil if their write may have failed
}

// replay is one record of an earlier process.
type replay struct {
	*ledger.Unsent

	process string
	key     string
}

// loadUnsent takes over what earlier processes have left in the state file.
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
			s.unsent.pending[key] = append(s.unsent.pending[key], replay{Unsent: usage, process: name, key: key})
			periods[usage.Period] = true
		}
		s.warnOfStopped(name, process, periods)
	}
}

// warnOfStopped replaces the warning of a process that has stopped cleanly. The warning of one that has crashed stays,
// because its last requests were not saved.
func (s *Set) warnOfStopped(name string, process *ledger.Process, periods map[string]bool) {
	if process.Stop == nil {
		return
	}

	all := slices.AppendSeq(slices.Clone(process.Stop.LostPeriods), maps.Keys(periods))
	slices.Sort(all)
	s.losses.tracker.SetUnsentOf(name, slices.Compact(all), s.redisTime(s.now()))
}

// restoreLocked tells a counter that is new, or was evicted, what the state file has for its key.
func (u *unsentFile) restoreLocked(c *counter) {
	if _, hasRecord := u.own[c.key]; hasRecord {
		c.receipts.isSaved = true
	}

	c.inherited = 0
	for _, r := range u.pending[c.key] {
		c.inherited += max(r.Tokens, 0)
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
		room -= len(process.Unsent)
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
		case c == nil, !c.isMisstatedInRedis() && c.reporting == 0:
			changes[key] = nil

		case c.receipts.hasCallInProgress():
			// The old record stays valid, because it is ignored if that call runs.
			leftOut[c.period.Name] = true

		default:
			usage := s.recordOfLocked(c)
			if !isSameRecord(usage, own[key]) {
				changes[key] = usage
				own[key] = nil
			}
		}
	}
	return changes, leftOut
}

// recordOfLocked returns the record of a counter that has no call in progress.
func (s *Set) recordOfLocked(c *counter) *ledger.Unsent {
	request := c.lastRequest
	usage := &ledger.Unsent{
		Period:    c.period.Name,
		ExpiresAt: expiryOf(c).UTC(),
		Tokens:    c.unreported,
		Taken:     c.taken,
		Refunded:  c.refunded,
		LastCall:  int64(c.receipts.noteSaved(s.now())),
		InDoubt:   c.receipts.inDoubt,
		Plan:      request.terms.Plan,
		Quota:     request.terms.Quota,
		Claimed:   request.terms.Claimed,
	}
	if request.at != 0 {
		usage.TermsAt = s.redisTime(request.at).UnixMicro()
	}

	for _, id := range c.receipts.needed {
		usage.FailedCalls = append(usage.FailedCalls, int64(id))
	}
	if len(c.receipts.needed) > 0 {
		usage.FailedAt = s.redisTime(c.receipts.needed[0].began()).UTC()
	}
	return usage
}

// isSameRecord reports whether a saved record, which can be nil, needs no update. Other terms alone are not worth a
// write, because anybody can cause requests that are rejected.
func isSameRecord(current, saved *ledger.Unsent) bool {
	return saved != nil && current.Tokens == saved.Tokens && current.LastCall == saved.LastCall
}

// deleteReplayed deletes the records of the earlier processes, if Redis has them all.
func (s *Set) deleteReplayed() error {
	s.mu.Lock()
	isReplayed := s.unsent.isReplayed
	earlier := s.unsent.earlier
	s.mu.Unlock()

	if !isReplayed {
		return nil
	}

	for name, process := range earlier {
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

// replayUnsent sends what earlier processes have left, and then withdraws their warnings. If that fails, the next call
// continues.
func (s *Set) replayUnsent() {
	if s.unsent == nil {
		return
	}

	s.unsent.replaying.Lock()
	defer s.unsent.replaying.Unlock()

	s.mu.Lock()
	earlier := s.unsent.earlier
	isDone := s.unsent.isReplayed || len(earlier) == 0
	s.mu.Unlock()

	if isDone {
		return
	}

	err := s.replayPending()
	if err == nil {
		for name, process := range earlier {
			s.warnOfStopped(name, process, s.unsent.doubtful)
		}
		err = s.losses.tracker.Sync(s.ctx)
	}
	if err != nil {
		if !s.unsent.hasWarned {
			s.log.Warn().Err(err).Msg("limiter: cannot send the usage in the state file to redis yet")
		}
		s.unsent.hasWarned = true
		return
	}

	s.mu.Lock()
	s.unsent.isReplayed = true
	s.mu.Unlock()

	s.log.Info().Msg("limiter: sent the usage in the state file to redis")
}

// replayPending sends the pending records, and returns the first error.
func (s *Set) replayPending() error {
	// The age of a record must be measured on the Redis clock.
	if err := (watcher{s}).Prepare(s.ctx); err != nil {
		return err
	}

	var pending []replay
	s.mu.Lock()
	for replays := range fairmap.Yielding(&s.mu, maps.Values(s.unsent.pending)) {
		pending = append(pending, replays...)
	}
	s.mu.Unlock()

	// A shard that refuses its keys must not hold up the others.
	var err error
	for batch := range slices.Chunk(pending, redisclient.ItemsPerSync) {
		batchErr := cmp.Or(s.replayBatch(batch), s.ctx.Err())
		err = cmp.Or(err, batchErr)

		if s.ctx.Err() != nil || (batchErr != nil && !redisclient.IsReply(batchErr)) {
			break
		}
	}
	return err
}

// replayBatch sends records in one write, and returns the first error.
func (s *Set) replayBatch(batch []replay) (firstErr error) {
	ctx, cancel := s.redis.WithTimeout(context.Background(), s.redis.SetupTimeout)
	defer cancel()

	sent := s.now()
	var replays []replay
	var scripts []redisclient.Call
	for _, r := range batch {
		args, isDoubtful := r.args(s.redisTime(sent))
		if args.TTL <= 0 {
			s.finishReplay(r, reply{}) // nobody can list the period any more
			continue
		}
		if isDoubtful {
			s.unsent.doubtful[r.Period] = true
		}

		ofEarlierProcess := &counter{key: r.key, receiptsKey: r.key + ":" + r.process}
		scripts = append(scripts, s.newScript(ctx, []item{{counter: ofEarlierProcess, args: args}}))
		replays = append(replays, r)
	}
	if len(scripts) == 0 {
		return nil
	}

	s.redis.Run(ctx, s.script, scripts)

	for i, r := range replays {
		values, err := s.valuesOf(scripts[i], 1, sent)
		if err == nil {
			s.finishReplay(r, s.appendReplies(nil, make([]item, 1), values, sent, nil)[0])
		}
		firstErr = cmp.Or(firstErr, err)
	}
	return firstErr
}

// args returns the call that the earlier process would have sent next. isDoubtful is set if its failed calls cannot be
// rolled back any more. It then leaves out all that they can have charged, so that nothing is billed twice.
func (r replay) args(now time.Time) (args scriptArgs, isDoubtful bool) {
	args = scriptArgs{
		TTL:      int(r.ExpiresAt.Sub(now) / time.Second),
		Report:   r.Tokens,
		Taken:    r.Taken,
		Refunded: r.Refunded,
		Receipt:  receiptArgs{ID: callID(r.LastCall + 1), IsSaved: true, IsReplay: true},
	}
	if r.TermsAt != 0 {
		args.Terms = termsArgs{Terms: Terms{Plan: r.Plan, Quota: r.Quota, Claimed: r.Claimed}, At: r.TermsAt}
	}

	if len(r.FailedCalls) > 0 && now.Sub(r.FailedAt) > rollbackTime {
		args.Report -= min(r.InDoubt, max(r.Tokens, 0))
		return args, true
	}

	for _, id := range r.FailedCalls {
		args.Receipt.RollBack = append(args.Receipt.RollBack, callID(id))
	}
	return args, false
}

// finishReplay records that the totals in a reply include a record.
func (s *Set) finishReplay(done replay, totals reply) {
	s.mu.Lock()
	defer s.mu.Unlock()

	pending := s.unsent.pending
	pending[done.key] = slices.DeleteFunc(pending[done.key], func(r replay) bool { return r == done })
	if len(pending[done.key]) == 0 {
		delete(pending, done.key)
	}

	if c := s.counters.Get([]byte(done.key)); c != nil {
		c.inherited -= max(done.Tokens, 0)
		c.taken = max(c.taken, totals.taken)
		c.refunded = max(c.refunded, totals.refunded)
	}
}
