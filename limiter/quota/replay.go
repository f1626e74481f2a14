package quota

import (
	"cmp"
	"context"
	"maps"
	"slices"
	"time"

	"github.com/go-api-gateway-pro/gateway/internal/fairmap"
	"github.com/go-api-gateway-pro/gateway/internal/redisclient"
	"github.com/go-api-gateway-pro/gateway/limiter/quota/ledger"
)

// This file sends the records that earlier processes have saved to Redis. unsent.go saves them, and explains why.

const (
	// rollbackTime is how long after a failed call a replay relies on its receipt. It is receipt_seconds in
	// receipts.lua, less a margin for the clocks.
	rollbackTime = 50 * time.Minute
	// maxReplayBackoff bounds the pause after a failed replay, which doubles each time.
	maxReplayBackoff = time.Minute
)

// replay is one record of an earlier process.
type replay struct {
	*ledger.Unsent

	process string
	key     string
	isSpare bool
}

// inherited returns how much of this node's share the record has used. A spare has used the share of another node,
// which may have taken that file since.
func (r replay) inherited() int {
	if r.isSpare {
		return 0
	}
	return max(r.Tokens, 0)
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

// replayUnsent sends what earlier processes have left, and then withdraws their warnings. If that fails, the next call
// after a backoff continues. The end of an outage also ends the backoff.
func (s *Set) replayUnsent(hasRecovered bool) {
	if s.unsent == nil {
		return
	}

	s.unsent.replaying.Lock()
	defer s.unsent.replaying.Unlock()

	s.mu.Lock()
	earlier := s.unsent.earlier
	isDone := s.unsent.isReplayed || len(earlier) == 0
	s.mu.Unlock()

	isBackingOff := s.now() < s.unsent.retryAt && !hasRecovered
	if isDone || isBackingOff {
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
		if s.unsent.backoff == 0 {
			s.log.Warn().Err(err).Msg("limiter: cannot send the usage in the state file to redis yet")
		}
		s.unsent.backoff = min(max(2*s.unsent.backoff, lossInterval), maxReplayBackoff)
		s.unsent.retryAt = s.now() + instant(s.unsent.backoff)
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
		args := r.args(s.redisTime(sent))
		if args.TTL <= 0 {
			s.finishReplay(r, reply{}) // nobody can list the period any more
			continue
		}

		ofEarlierProcess := &counter{key: r.key, receiptsKey: r.key + ":" + r.process}
		replay := &call{items: []item{{counter: ofEarlierProcess, args: args}}}
		scripts = append(scripts, s.newScript(ctx, replay, replay.items))
		replays = append(replays, r)
	}
	if len(scripts) == 0 {
		return nil
	}

	s.redis.Run(ctx, scripts)

	for i, r := range replays {
		values, err := s.valuesOf(scripts[i], valuesPerItem, sent)
		if err != nil {
			firstErr = cmp.Or(firstErr, err)
			continue
		}

		// Only Redis knows whether this replay counts, or an earlier one.
		result := s.appendReplies(nil, make([]item, 1), values, sent, nil)[0]
		if !result.fits {
			s.unsent.doubtful[r.Period] = true
		}
		s.finishReplay(r, result)
	}
	return firstErr
}

// args returns the call that the earlier process would have sent next. If some failed calls cannot be rolled back any
// more, it leaves out all that they can have charged, so that nothing is billed twice.
func (r replay) args(now time.Time) scriptArgs {
	args := scriptArgs{
		TTL:       int(cmp.Or(r.ReceiptsExpireAt, r.ExpiresAt).Sub(now) / time.Second),
		IsForever: !r.ReceiptsExpireAt.IsZero(),
		Report:    r.Tokens,
		Taken:     r.Taken,
		Refunded:  r.Refunded,
		Receipt:   receiptArgs{ID: callID(r.LastCall + 1), IsSaved: true, IsReplay: true},
	}
	if r.TermsAt != 0 {
		args.Terms = termsArgs{Terms: Terms{Plan: r.Plan, Quota: r.Quota, Claimed: r.Claimed}, At: r.TermsAt}
	}

	isLate := now.Sub(r.FailedAt) > rollbackTime
	for _, id := range r.FailedCalls {
		isLongLived := r.SavedFrom != 0 && id >= r.SavedFrom
		if isLate && !isLongLived {
			args.Receipt.IsPartial = true
		} else {
			args.Receipt.RollBack = append(args.Receipt.RollBack, callID(id))
		}
	}

	if args.Receipt.IsPartial {
		args.Report -= min(r.InDoubt-r.SavedInDoubt, max(r.Tokens, 0))
	}

	if h := r.History; h != nil && h.ExpiresAt.Sub(now) >= time.Second {
		args.History = historyArgs{Day: h.Day, TTL: int(h.ExpiresAt.Sub(now).Seconds()), key: historyKeyOf(r.key)}
		if !args.Receipt.IsPartial { // nobody knows which rows the rest belongs to
			args.History.Report = h.Rows
		}
	}
	return args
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
		c.inherited -= done.inherited()
		c.taken = max(c.taken, totals.taken)
		c.refunded = max(c.refunded, totals.refunded)
	}
}
