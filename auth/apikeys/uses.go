package apikeys

import (
	"cmp"
	"context"
	"maps"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	"github.com/go-api-gateway-pro/gateway/internal/deadline"
)

const (
	// useInterval is how often a node exchanges the times at which keys were last used with the [UseStore].
	useInterval = 5 * time.Second
	// exchangeTimeout is how long one exchange with the UseStore may take.
	exchangeTimeout = time.Second
	// maxUnstored is how many last-use times a node sends in one exchange. The rest wait for the next exchange.
	maxUnstored = 5000
	// latestUses is how many of the most recent last-use times a node fetches in one exchange, for [Store.Recent].
	latestUses = 200
)

// UseStore keeps the time when each key was last used on any node, in Unix seconds by name. These times change too
// often for the replicated map. See redisclient.Times for what the methods do.
type UseStore interface {
	Record(ctx context.Context, times map[string]int64) error
	Get(ctx context.Context, names []string) (map[string]int64, error)
	Latest(ctx context.Context, n int) (map[string]int64, error)
}

// keyUses records when each key was last used, as far as this node knows.
type keyUses struct {
	store UseStore // if nil, each node knows only its own uses

	mu     sync.RWMutex // guards byName
	byName map[string]*keyUse
}

type keyUse struct {
	at     atomic.Int64 // Unix seconds
	stored atomic.Int64 // the latest value of at that the UseStore is known to have
}

// RecordUse notes that a stored or configured key was used. Only its first use allocates.
func (s *Store) RecordUse(name string, at time.Time) { s.uses.record(name, at.Unix()) }

// record sets the last use of a key to at, in Unix seconds, unless a later use is already recorded. It returns the
// key's record. Only the first use of a key allocates.
func (u *keyUses) record(name string, at int64) *keyUse {
	u.mu.RLock()
	use := u.byName[name]
	u.mu.RUnlock()

	if use == nil {
		u.mu.Lock()
		use = cmp.Or(u.byName[name], new(keyUse))
		u.byName[name] = use
		u.mu.Unlock()
	}

	// Raise use.at, unless another request sets a later time first.
	for known := use.at.Load(); known < at && !use.at.CompareAndSwap(known, at); {
		known = use.at.Load()
	}
	return use
}

// Run exchanges the last uses with the other nodes until ctx is canceled. Uses that cannot be stored are tried again in
// the next exchange. Without a [UseStore], Run returns at once.
func (s *Store) Run(ctx context.Context) {
	for s.uses.store != nil && ctx.Err() == nil {
		// A canceled ctx cuts the sleep short, but one more exchange follows, so that the last uses are stored.
		deadline.Sleep(ctx, useInterval)

		exchangeCtx, cancel := context.WithTimeout(context.WithoutCancel(ctx), exchangeTimeout)
		s.exchangeUses(exchangeCtx)
		cancel()
	}
}

// exchangeUses sends this node's new uses to the UseStore, and fetches the latest uses of all nodes. It also drops the
// uses of keys that no longer exist.
func (s *Store) exchangeUses(ctx context.Context) {
	unstored := map[string]int64{}
	s.uses.mu.Lock()
	for name, use := range s.uses.byName {
		if !s.Has(name) {
			delete(s.uses.byName, name)
		} else if at := use.at.Load(); at > use.stored.Load() && len(unstored) < maxUnstored {
			unstored[name] = at
		}
	}
	s.uses.mu.Unlock()

	s.mu.RLock()
	hasKeys := len(s.names)+len(s.configured) > 0
	s.mu.RUnlock()

	if !hasKeys {
		return
	}

	if err := s.uses.store.Record(ctx, unstored); err != nil {
		return
	}
	s.learnUses(unstored, nil) // marks them as stored
	s.learnUses(s.uses.store.Latest(ctx, latestUses))
}

// learnUses merges last-use times from the UseStore into this node's records, and marks them as stored so that they are
// not sent back. Its parameters are the results of a UseStore method. It ignores the times if err is not nil.
func (s *Store) learnUses(times map[string]int64, err error) {
	now := s.now().Unix()
	for name, at := range times {
		isPlausible := 0 < at && at <= now // record would ignore all real uses before a future time
		if err == nil && isPlausible && s.Has(name) {
			s.uses.record(name, at).stored.Store(at)
		}
	}
}

// IsConfigured reports whether the configuration has a key with this name.
func (s *Store) IsConfigured(name string) bool {
	s.mu.RLock()
	defer s.mu.RUnlock()

	_, isConfigured := s.configured[name]
	return isConfigured
}

// Has reports whether a stored or configured key has this name.
func (s *Store) Has(name string) bool {
	s.mu.RLock()
	defer s.mu.RUnlock()

	_, isConfigured := s.configured[name]
	return isConfigured || len(s.names[name]) > 0
}

// Describe returns the stored or configured key with this name, and whether there is one.
func (s *Store) Describe(name string) (info Info, exists bool) {
	s.mu.RLock()
	defer s.mu.RUnlock()

	if keys := s.keysNamedLocked(name, s.now()); len(keys) > 0 {
		return keys[0].Info, true
	}
	info, exists = s.configured[name]
	return info, exists
}

// Listed is an API key with its last use.
type Listed struct {
	Info

	Source     string    `json:"source"` // admin or config
	LastUsedAt time.Time `json:"last_used_at,omitzero"`
}

// each calls f for all keys that are not deleted, including configured keys. f must not use the store.
func (s *Store) each(f func(Listed)) {
	now := s.now()

	s.mu.RLock()
	stored := slices.Collect(maps.Values(s.keys))
	configured := s.configured // safe to read without the lock, because it is replaced and never modified
	s.mu.RUnlock()

	for _, k := range stored {
		if !k.IsDeleted && k.isListed(now) {
			f(s.withLastUse(Listed{Info: k.Info, Source: "admin"}))
		}
	}
	for _, k := range configured {
		f(s.withLastUse(Listed{Info: k, Source: "config"}))
	}
}

func (s *Store) withLastUse(k Listed) Listed {
	s.uses.mu.RLock()
	defer s.uses.mu.RUnlock()

	// A use from before the key was created belongs to a deleted key with the same name, so ignore it.
	use := s.uses.byName[k.Name]
	if use != nil && use.at.Load() >= max(k.CreatedAt.Unix(), 1) {
		k.LastUsedAt = time.Unix(use.at.Load(), 0).UTC()
	}
	return k
}

// firstN returns the n keys that come first in order, among the keys for which passes returns true. total is the number
// of all keys that pass.
func (s *Store) firstN(n int, passes func(Listed) bool, order func(a, b Listed) int) (keys []Listed, total int) {
	keys = []Listed{}
	keepFirstN := func() {
		slices.SortFunc(keys, order)
		keys = keys[:min(len(keys), n)]
	}

	// Sort only now and then, because inserting each key would move up to n others. After a sort, a key that follows
	// the nth is out.
	hasNth := false
	s.each(func(k Listed) {
		if !passes(k) {
			return
		}

		total++
		if n == 0 || (hasNth && order(k, keys[n-1]) > 0) {
			return
		}
		keys = append(keys, k)
		if len(keys) == 2*n {
			keepFirstN()
			hasNth = true
		}
	})

	keepFirstN()
	return keys, total
}

// List returns a page of up to limit keys, sorted by name. The page has only names that are greater than after. Pass ""
// for the first page, and the result next for each following one. next is "" on the last page.
//
// Only keys that contain each word in search are listed; see [Info.contains].
func (s *Store) List(ctx context.Context, search, after string, limit int) (keys []Listed, next string) {
	words := strings.Fields(strings.ToLower(search))
	isWanted := func(k Listed) bool { return k.Name > after && k.contains(words) }
	byName := func(a, b Listed) int {
		return cmp.Or(strings.Compare(a.Name, b.Name), a.CreatedAt.Compare(b.CreatedAt))
	}
	keys, total := s.firstN(limit, isWanted, byName)
	if total > len(keys) {
		next = keys[len(keys)-1].Name
	}

	// Other nodes may have seen later uses.
	if s.uses.store != nil && len(keys) > 0 {
		names := make([]string, len(keys))
		for i := range keys {
			names[i] = keys[i].Name
		}

		s.learnUses(s.uses.store.Get(ctx, names))
		for i := range keys {
			keys[i] = s.withLastUse(keys[i])
		}
	}
	return keys, next
}

// contains reports whether each of the lower-case words is a part of the key's name, its scope or a value of its
// claims.
func (k *Info) contains(words []string) bool {
	if len(words) == 0 {
		return true
	}

	texts := slices.AppendSeq([]string{k.Name, k.Scope}, maps.Values(k.Claims))
	text := strings.ToLower(strings.Join(texts, " "))
	isMissing := func(word string) bool { return !strings.Contains(text, word) }
	return !slices.ContainsFunc(words, isMissing)
}

// Recent returns the n keys that were most recently used or added, and the total number of keys.
func (s *Store) Recent(n int) (keys []Listed, total int) {
	latestFirst := func(a, b Listed) int {
		activeA := cmp.Or(a.LastUsedAt, a.CreatedAt)
		activeB := cmp.Or(b.LastUsedAt, b.CreatedAt)
		return cmp.Or(activeB.Compare(activeA), strings.Compare(a.Name, b.Name))
	}
	return s.firstN(n, func(Listed) bool { return true }, latestFirst)
}

// CountUnknownPlans returns how many unexpired stored keys name each unknown plan. It does not visit the keys of known
// plans, so it can be called often. isKnown must not use the store.
func (s *Store) CountUnknownPlans(isKnown func(plan string) bool) map[string]int {
	now := s.now()

	s.mu.RLock()
	defer s.mu.RUnlock()

	counts := map[string]int{}
	for plan, keys := range s.plans {
		if isKnown(plan) {
			continue
		}
		for k := range keys {
			if k.ExpiresAt.IsZero() || k.ExpiresAt.After(now) {
				counts[plan]++
			}
		}
	}
	return counts
}
