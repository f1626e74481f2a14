package quota

import (
	"cmp"
	"context"
	"maps"
	"slices"
	"strconv"
	"sync"
	"time"

	"github.com/go-api-gateway-pro/gateway/internal/deadline"
	"github.com/go-api-gateway-pro/gateway/internal/redisclient"
	"github.com/go-api-gateway-pro/gateway/limiter"
	"github.com/go-api-gateway-pro/gateway/limiter/quota/ledger"
)

// A count gets its expiry when it is written. So after history_days is set or raised, the callers who send no further
// request would vanish from their period before the others. This file extends the life of what is already stored.

const (
	// rolloutTime is how long nodes with the former configuration may go on writing the former expiry.
	rolloutTime = 15 * time.Minute
	// extendRetry is the pause after a failed extension.
	extendRetry = time.Minute
	// extendedTime is how long Redis remembers an extension, so that a node that starts need not repeat all of it.
	extendedTime = 24 * time.Hour
)

// keeper has the quotas whose stored counts must be extended.
type keeper struct {
	isDue chan struct{} // has a value if quotas has changed

	mu     sync.Mutex
	quotas []*limiter.Limit // the configured ones that have a history
}

// noteRetention starts an extension, unless the histories are configured as before.
func (s *Set) noteRetention(quotas []*limiter.Limit) {
	quotas = slices.DeleteFunc(slices.Clone(quotas), func(l *limiter.Limit) bool { return l.HistoryDays == 0 })
	isSame := func(a, b *limiter.Limit) bool { return a.ID == b.ID && a.HistoryDays == b.HistoryDays }

	s.keeper.mu.Lock()
	defer s.keeper.mu.Unlock()

	if !slices.EqualFunc(quotas, s.keeper.quotas, isSame) {
		s.keeper.quotas = quotas
		s.keeper.setDue()
	}
}

func (k *keeper) setDue() {
	select {
	case k.isDue <- struct{}{}:
	default:
	}
}

func (k *keeper) currentQuotas() []*limiter.Limit {
	k.mu.Lock()
	defer k.mu.Unlock()

	return k.quotas
}

// periodsByName returns the periods of a quota that can be listed.
func periodsByName(l *limiter.Limit, now time.Time) map[string]Period {
	byName := map[string]Period{}
	for _, period := range periodsWithHistory(l, now) {
		byName[period.Name] = period
	}
	return byName
}

// expireTables drops the tables of the state file whose time is over. It first extends them, if that is due.
func (s *Set) expireTables() error {
	now := s.redisTime(s.now())

	select {
	case <-s.keeper.isDue:
	default:
		return s.disk.ledger.Expire(now)
	}

	change := s.startChange()
	change.Keep = map[ledger.Table]time.Time{}
	for _, l := range s.keeper.currentQuotas() {
		periods := periodsByName(l, now)
		for table := range s.disk.ledger.Tables() {
			period, isKept := periods[table.Period]
			switch {
			case !isKept || table.LimitID != l.ID:
			case table.Month == "":
				change.Keep[table] = period.End.Add(retention(l) + expiryMargin)
			default:
				change.Keep[table] = expiryOfMonth(&period, table.Month, l.HistoryDays)
			}
		}
	}

	if err := s.disk.ledger.Save(change); err != nil {
		s.keeper.setDue()
		return err
	}
	return s.disk.ledger.Expire(now)
}

// extendUntilClosed extends the counts in Redis after each change of the configuration, and again after the rollout.
func (s *Set) extendUntilClosed() {
	var afterRollout <-chan time.Time
	for {
		select {
		case <-s.ctx.Done():
			return
		case <-s.keeper.isDue:
			afterRollout = time.After(rolloutTime)
		case <-afterRollout:
		}

		for _, l := range s.keeper.currentQuotas() {
			s.extendPatiently(l)
		}
	}
}

// extendPatiently repeats [Set.extendInRedis] until it succeeds, the Set is closed, or the configuration changes.
func (s *Set) extendPatiently(l *limiter.Limit) {
	isLogged := false
	for len(s.keeper.isDue) == 0 {
		pause := lossInterval
		if s.health.IsAvailable() {
			err := s.extendInRedis(l)
			if err == nil || s.ctx.Err() != nil {
				return
			}

			if !isLogged {
				s.log.Warn().Err(err).Str("limit", l.ID).Msg("limiter: cannot apply history_days to stored usage yet")
				isLogged = true
			}
			pause = extendRetry
		}

		if !deadline.Sleep(s.ctx, pause) {
			return
		}
	}
}

// extendInRedis makes the counts of a quota, and their histories, live at least as long as they would if they were
// written now. A lifetime is left alone, because its rows have no common expiry.
func (s *Set) extendInRedis(l *limiter.Limit) error {
	if l.Window == limiter.Lifetime {
		return nil
	}

	now := s.redisTime(s.now())
	periods := periodsByName(l, now)

	// Since the last extension, only the current and the previous period can have got another expiry.
	markerKey := s.prefix + "history-days:" + l.ID
	marker := strconv.Itoa(l.HistoryDays)
	isMarked := s.redis.Get(s.ctx, markerKey).Val() == marker
	if isMarked {
		currentStart := PeriodAt(l, now).Start
		maps.DeleteFunc(periods, func(_ string, p Period) bool { return p.End.Before(currentStart) })
	}

	var sendErr error
	pipe := s.redis.Pipeline()
	send := func() {
		ctx, cancel := s.redis.WithTimeout(s.ctx, s.redis.SetupTimeout)
		defer cancel()

		_, sendErr = pipe.Exec(ctx)
	}

	extend := func(key string) (toRead []string) {
		name, isCount := parseCountKey(s.prefix, key)
		period, isKept := periods[name.period]
		if !isCount || !isKept || name.limitID != l.ID || sendErr != nil {
			return nil
		}

		// With less than the whole margin, a key that has the right expiry is not written.
		untilEnd := period.End.Sub(now) + daylightSaving
		pipe.ExpireGT(context.Background(), key, untilEnd+retention(l))
		pipe.ExpireGT(context.Background(), historyKeyOf(key), untilEnd+days(l.HistoryDays))
		if pipe.Len() >= redisclient.ItemsPerSync {
			send()
		}
		return nil
	}

	err := s.redis.ScanKeys(s.ctx, redisclient.KeyScan{Suffix: countSuffix, Select: extend})
	if err = cmp.Or(err, sendErr); err != nil {
		return err
	}

	if !isMarked {
		pipe.Set(s.ctx, markerKey, marker, extendedTime)
	}
	send()
	return sendErr
}
