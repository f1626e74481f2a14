package quota

import (
	"maps"
	"slices"
	"strings"
	"sync"
	"time"

	"github.com/go-api-gateway-pro/gateway/internal/fairmap"
	"github.com/go-api-gateway-pro/gateway/limiter"
	"github.com/go-api-gateway-pro/gateway/limiter/quota/ledger"
)

// MaxBytes is about how much memory the counters of a node need when it stores as many as it can, for users whose names
// are UUIDs. See BenchmarkMillionCallers.
const MaxBytes = 64 << 20

const (
	// maxCounters is how many counters a node stores. It evicts only those that Redis or the disk can replace.
	maxCounters = 64 << 10
	// maxCountersInOutage is how many counters a node stores if it cannot report their usage. Beyond that, it drops
	// usage, and records the loss.
	maxCountersInOutage = 2 * maxCounters
)

// countSuffix ends the key of a count. It tells a count from the keys of rates and receipts.
const countSuffix = "}:count"

// store contains the counters that this node has seen. Its lock is never held for a time that grows with their number.
type store struct {
	max int // see maxCounters

	mu        sync.Mutex             // guards the fields below, all counters, and all calls
	counters  *fairmap.Map[*counter] // by key, and grouped by the ID of the limit
	dirty     map[*counter]struct{}  // the counters to sync or to save, see [Set.noteDirtyLocked]
	failing   map[*counter]struct{}  // the counters whose last call has failed
	estimates map[account]int        // the tokens that running requests with CostFrom have reserved
	dropped   map[string]bool        // the names of the periods for which usage or a refund was dropped
	periods   map[calendar]*Period   // the current periods, because computing one takes longer than a check
	key       []byte                 // the buffer for [Set.keyLocked]

	pendingRows int // in the histories of all counters; see maxPendingRows
}

// calendar is what the periods of a quota depend on.
type calendar struct{ window, timeZone string }

func (s *store) initStore() {
	s.max = maxCounters
	s.counters = fairmap.New[*counter]()
	s.dirty = map[*counter]struct{}{}
	s.failing = map[*counter]struct{}{}
	s.estimates = map[account]int{}
	s.dropped = map[string]bool{}
	s.periods = map[calendar]*Period{}
}

// periodLocked returns the period of a quota that contains a date.
func (s *store) periodLocked(l *limiter.Limit, date time.Time) *Period {
	calendar := calendar{window: l.Window, timeZone: location(l).String()}

	period := s.periods[calendar]
	if period == nil || date.Before(period.Start) || !date.Before(period.End) {
		period = new(PeriodAt(l, date))
		s.periods[calendar] = period
	}
	return period
}

// keyLocked returns the key of a bucket's count, both in the store and in Redis: PREFIX{LIMIT_ID:CALLER:PERIOD}:count.
// The next call overwrites the result.
func (s *Set) keyLocked(b limiter.Bucket, period *Period) []byte {
	s.key = limiter.AppendKey(s.key[:0], s.prefix, b.Limit.ID, b.Key)
	s.key = append(s.key, ':')
	s.key = append(s.key, period.Name...)
	s.key = append(s.key, countSuffix...)
	return s.key
}

// countName is what the key of a count consists of.
type countName struct{ limitID, caller, period string }

// parseCountKey undoes [Set.keyLocked].
func parseCountKey(prefix, key string) (_ countName, isCount bool) {
	bucket, isBucket := strings.CutPrefix(strings.TrimSuffix(key, countSuffix), prefix+"{")

	// The caller can contain any character, but [limiter.AppendKey] has escaped the colons in the ID.
	escapedID, rest, _ := strings.Cut(bucket, ":")
	caller, period, hasPeriod := strings.CutLast(rest, ":")
	limitID := strings.ReplaceAll(strings.ReplaceAll(escapedID, "%3A", ":"), "%25", "%")

	return countName{limitID: limitID, caller: caller, period: period}, isBucket && hasPeriod
}

// useLocked returns the counter of a bucket in the current period, and adds it if it is new. Call [Set.trimLocked]
// after changing it, because until then it may count as one that can be evicted.
func (s *Set) useLocked(b limiter.Bucket, v view) *counter {
	period := s.periodLocked(b.Limit, v.date)
	key := s.keyLocked(b, period)

	c := s.counters.Use(key)
	if c == nil {
		c = s.newCounter(key, b.Limit, period)
		if s.disk != nil {
			c.customer = ledger.CustomerOf(b.Limit.CustomerOf(b.Key))
		}
		s.addLocked(c)
	}

	c.period = period // a reload can change the time zone, and so the end of a period that keeps its name
	return c
}

// peekLocked is like [Set.useLocked], but leaves the store alone. If the counter is new, it is only temporary.
func (s *Set) peekLocked(b limiter.Bucket, v view) *counter {
	period := s.periodLocked(b.Limit, v.date)
	key := s.keyLocked(b, period)

	if c := s.counters.Get(key); c != nil {
		return c
	}
	return s.newCounter(key, b.Limit, period)
}

// newCounter returns a counter without a reply, and does not add it to the store. The store must be locked.
func (s *Set) newCounter(key []byte, limit *limiter.Limit, period *Period) *counter {
	// Each node has its own receipts. The two keys share their memory.
	receiptsKey := string(key) + ":" + s.node
	c := &counter{
		set:         s,
		key:         receiptsKey[:len(key)],
		receiptsKey: receiptsKey,
		limit:       limit,
		period:      period,
	}

	if s.unsent != nil {
		s.unsent.restoreLocked(c)
	}
	return c
}

func (s *store) addLocked(c *counter) {
	s.counters.Add(c.limit.ID, c.key, c)
	c.isStored = true
	s.pendingRows += c.history.size()
}

// currentLocked returns the stored counter with the key of c, which may have been evicted while a request was running.
// Two counters for one key would delete each other's receipts.
func (s *Set) currentLocked(c *counter) *counter {
	if c.isStored {
		return c
	}
	if successor := s.counters.Get([]byte(c.key)); successor != nil {
		return successor
	}

	// A successor may have changed the count on the disk, and been evicted too. So the count must be loaded again.
	if s.disk != nil {
		evicted := c
		c = s.newCounter([]byte(evicted.key), evicted.limit, evicted.period)
		c.customer = evicted.customer
	}

	if s.unsent != nil {
		s.unsent.restoreLocked(c)
	}

	s.addLocked(c)
	return c
}

// noteDirtyLocked makes the next sync send the counter if it has changes that Redis or the disk must learn of. It must
// be called after each change of a counter.
func (s *Set) noteDirtyLocked(c *counter) {
	switch {
	case s.disk != nil:
		s.noteChangeLocked(c)
	case s.redis != nil && c.isDirty():
		s.dirty[c] = struct{}{}
	}
}

// noteResultLocked updates s.failing after a call for the counter has finished.
func (s *store) noteResultLocked(c *counter, err error) {
	if err != nil {
		s.failing[c] = struct{}{}
	} else {
		delete(s.failing, c)
	}
}

// trimLocked evicts counters if the store has too many.
func (s *Set) trimLocked() { s.counters.Trim(s.max, s.worthLocked, s.noteEvictionLocked) }

// worthLocked says what evicting a counter would cost.
func (s *Set) worthLocked(c *counter) fairmap.Worth {
	hasRoom := s.counters.Len() <= maxCountersInOutage

	switch {
	case c.receipts.hasCallInProgress(), s.awaitsSyncLocked(c) && hasRoom:
		return fairmap.Pinned
	case c.known() == 0, c.period.isClosed(s.redisTime(s.now())):
		return fairmap.Worthless
	default:
		return fairmap.Useful
	}
}

// awaitsSyncLocked reports whether the next sync or save has something to send for the counter.
func (s *Set) awaitsSyncLocked(c *counter) bool {
	if s.disk != nil {
		_, isDirty := s.dirty[c]
		return isDirty
	}
	return s.redis != nil && c.isDirty()
}

// noteEvictionLocked cleans up after a counter that has left the store.
func (s *Set) noteEvictionLocked(c *counter) {
	if s.awaitsSyncLocked(c) && (s.disk != nil || c.isMisstatedInRedis()) {
		s.dropped[c.period.Name] = true
	}
	if s.disk != nil {
		delete(s.disk.saved, c)
	}

	c.isStored = false
	s.pendingRows -= c.history.size()
	delete(s.dirty, c)
	delete(s.failing, c)
}

// Retain evicts the counters of the quotas whose ID is not in ids, unless Redis or the disk lacks some of their usage.
func (s *Set) Retain(ids map[string]bool) {
	s.mu.Lock()
	defer s.mu.Unlock()

	for c := range fairmap.Yielding(&s.mu, s.counters.All()) {
		isNeeded := ids[c.limit.ID] || c.receipts.hasCallInProgress() || s.awaitsSyncLocked(c)
		if !isNeeded {
			s.counters.Delete(c.key)
			s.noteEvictionLocked(c)
		}
	}
}

// dirtyCounters returns the counters that wait for a sync.
func (s *store) dirtyCounters() []*counter {
	s.mu.Lock()
	defer s.mu.Unlock()

	return slices.Collect(fairmap.Yielding(&s.mu, maps.Keys(s.dirty)))
}
