// Package exceptions holds what operators decide about single callers while the cluster runs. A block keeps out a user,
// a network, or everybody with a claim. An override gives a caller another number in one limit.
//
// Both are entries of one replicated map, so requests never wait for the network, and the last writer wins. An
// exception expires, because lasting rules belong in the configuration. Only the override of a lifetime quota needs no
// end, because it is what a customer has bought.
package exceptions

import (
	"cmp"
	"errors"
	"fmt"
	"net/netip"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"github.com/go-api-gateway-pro/gateway/internal/claimset"
	"github.com/go-api-gateway-pro/gateway/internal/replicated"
)

const (
	// MaxEntries is how many exceptions a list holds. One that was ended early counts until it would have expired, or
	// for [replicated.MaxAbsence] if it had no end.
	MaxEntries = 100_000
	// MaxBytes is about how much memory a full list needs, for users whose names are UUIDs. See BenchmarkFullList.
	MaxBytes = 40 << 20
	// MaxDuration is the longest time after which an exception may end.
	MaxDuration = 366 * 24 * time.Hour
	// MaxNameBytes is the size of the longest user or bucket key.
	MaxNameBytes = 512
)

// Errors of a [List].
var (
	ErrTooMany = fmt.Errorf("there are %d blocks and overrides, which is the limit; "+
		"deleted ones count until they would have expired", MaxEntries)
	ErrNotSet = errors.New("nothing is set")
)

// Exception is a block or an override.
type Exception struct {
	Subject
	Terms
}

// Subject is whom an exception is for. A block has Network, or User, or Claim and Value. An override has Limit and
// Key.
type Subject struct {
	Network netip.Prefix `json:"address,omitzero"` // has no bits set beyond its length
	User    string       `json:"user,omitempty"`
	Claim   string       `json:"claim,omitempty"` // the name of a claim, as in the configuration
	Value   string       `json:"value,omitempty"` // what that claim is, or contains if it is a list
	Limit   string       `json:"limit,omitempty"` // the name of a limit, or its ID if it has none
	Key     string       `json:"key,omitempty"`   // the key of the caller's bucket
}

// String returns "address NETWORK", "user NAME", "claim NAME=VALUE" or "LIMIT KEY".
func (s Subject) String() string {
	switch {
	case s.Network.IsValid():
		return "address " + s.Network.String()
	case s.User != "":
		return "user " + s.User
	case s.Claim != "":
		return "claim " + s.ClaimText()
	}
	return s.Limit + " " + s.Key
}

// Terms are an exception's number, expiry and author. An override has either Number or IsUnlimited, and a block has
// neither.
type Terms struct {
	Number      *int `json:"number,omitempty"` // replaces the rate, quota or concurrency; 0 admits nothing
	IsUnlimited bool `json:"unlimited,omitempty"`
	// Unit is a checksum of what the limit counted when the override was set. With it, readers can ignore an override
	// whose limit has changed, so that 1,000 a day do not become 1,000 an hour.
	Unit uint32 `json:"-"`

	Until time.Time `json:"until,omitzero"` // is stored in whole seconds; zero if there is no end
	By    string    `json:"by"`             // the administrator who has set it
}

// isInEffect reports whether the exception has not expired.
func (t Terms) isInEffect(now time.Time) bool { return t.Until.IsZero() || t.Until.After(now) }

// EndsAfter reports whether an exception lasts longer than another.
func (t Terms) EndsAfter(other Terms) bool { return !other.Until.IsZero() && t.isInEffect(other.Until) }

// HasSameNumber reports whether two overrides allow the same.
func (t Terms) HasSameNumber(other Terms) bool {
	if t.Number == nil || other.Number == nil {
		return t.Number == other.Number && t.Unit == other.Unit
	}
	return *t.Number == *other.Number && t.Unit == other.Unit
}

// String returns a text such as "blocked until 2027-01-31T00:00:00Z, set by ann" or "500 without an end, …".
func (t Terms) String() string {
	what := "blocked"
	if t.IsUnlimited {
		what = "unlimited"
	} else if t.Number != nil {
		what = fmt.Sprint(*t.Number)
	}

	if t.Until.IsZero() {
		return fmt.Sprintf("%s without an end, set by %s", what, t.By)
	}
	return fmt.Sprintf("%s until %s, set by %s", what, t.Until.Format(time.RFC3339), t.By)
}

// List holds the exceptions. It is an index of a replicated map, and safe for concurrent use. The [Terms] that it
// returns must not be modified.
type List struct {
	now    func() time.Time
	shared *replicated.Map

	hasEntries atomic.Bool  // avoids the lock while there are none
	hasClaims  atomic.Bool  // avoids the lock while no claim is blocked
	mu         sync.RWMutex // guards the fields below, whose entries may have expired
	networks   networkTable
	users      map[string]*Terms
	claims     map[claimset.Hash]claimBlock
	overrides  map[bucket]*Terms
}

// bucket is the subject of an override.
type bucket struct{ limit, key string }

// New returns an empty list.
func New(group *replicated.Group) *List {
	l := &List{
		now:       group.Now,
		networks:  networkTable{terms: map[netip.Prefix]*Terms{}},
		users:     map[string]*Terms{},
		claims:    map[claimset.Hash]claimBlock{},
		overrides: map[bucket]*Terms{},
	}
	l.shared = group.NewMap(replicated.MapOptions{Name: "exceptions", Capacity: MaxEntries, OnChange: l.index})
	return l
}

// index is called for each change of the replicated map.
func (l *List) index(entry replicated.Entry) {
	subject, ok := decodeSubject(entry.Key)
	if !ok {
		return
	}
	terms := decodeTerms(entry.Value)

	l.mu.Lock()
	defer l.mu.Unlock()

	switch {
	case subject.Network.IsValid():
		l.networks.setOrDelete(subject.Network, terms)
	case subject.User != "":
		setOrDelete(l.users, subject.User, terms)
	case subject.Claim != "" && terms == nil:
		delete(l.claims, claimset.HashOf(subject.Claim, subject.Value))
	case subject.Claim != "":
		l.claims[claimset.HashOf(subject.Claim, subject.Value)] = claimBlock{subject.Claim, subject.Value, terms}
	default:
		setOrDelete(l.overrides, bucket{subject.Limit, subject.Key}, terms)
	}

	l.hasEntries.Store(len(l.networks.terms)+len(l.users)+len(l.claims)+len(l.overrides) > 0)
	l.hasClaims.Store(len(l.claims) > 0)
}

// setOrDelete stores terms under a key, or deletes the key if they are nil.
func setOrDelete[K comparable](index map[K]*Terms, key K, terms *Terms) {
	if terms == nil {
		delete(index, key)
	} else {
		index[key] = terms
	}
}

// IsLoaded reports whether the list has the exceptions from before this node started. l can be nil.
func (l *List) IsLoaded() bool { return l == nil || l.shared.IsLoaded() }

// Set replaces the exception of a subject, and returns the change for the caller to commit. The error is [ErrTooMany].
func (l *List) Set(e Exception) (replicated.Change, error) {
	change, err := l.shared.Set(encodeSubject(e.Subject), encodeTerms(e.Terms), e.Until)
	if err != nil {
		return replicated.Change{}, ErrTooMany
	}
	return change, nil
}

// Delete ends the exception of a subject. It returns that exception, and the change for the caller to commit. The error
// wraps [ErrNotSet].
func (l *List) Delete(s Subject) (Exception, replicated.Change, error) {
	old := l.Find(s)
	if old == nil {
		return Exception{}, replicated.Change{}, fmt.Errorf("%w for %s", ErrNotSet, s)
	}

	// A tombstone without an expiry would fill the list for good. The map keeps it long enough for stale replicas.
	expires := old.Until
	if expires.IsZero() {
		expires = l.now()
	}

	change, err := l.shared.Set(encodeSubject(s), nil, expires)
	if err != nil { // the entry has just expired, and the map is full
		return Exception{}, replicated.Change{}, fmt.Errorf("%w for %s", ErrNotSet, s)
	}
	return Exception{s, *old}, change, nil
}

// Find returns the terms that are in effect for exactly this subject, or nil. l can be nil.
func (l *List) Find(s Subject) *Terms {
	if l == nil || !l.hasEntries.Load() {
		return nil
	}

	l.mu.RLock()
	defer l.mu.RUnlock()

	var terms *Terms
	switch {
	case s.Network.IsValid():
		terms = l.networks.terms[s.Network]
	case s.User != "":
		terms = l.users[s.User]
	case s.Claim != "":
		terms = l.claims[claimset.HashOf(s.Claim, s.Value)].terms
	default:
		terms = l.overrides[bucket{s.Limit, s.Key}]
	}

	if terms == nil || !terms.isInEffect(l.now()) {
		return nil
	}
	return terms
}

// FindAddress returns the widest block that covers an address. l can be nil.
func (l *List) FindAddress(ip netip.Addr) (_ Exception, isBlocked bool) {
	if l == nil || !l.hasEntries.Load() {
		return Exception{}, false
	}

	l.mu.RLock()
	defer l.mu.RUnlock()

	for network, terms := range l.networks.containing(ip) {
		if terms.isInEffect(l.now()) {
			return Exception{Subject{Network: network}, *terms}, true
		}
	}
	return Exception{}, false
}

// Blocks returns the blocks that are in effect, sorted: first users, then claims, then networks.
func (l *List) Blocks() []Exception {
	l.mu.RLock()
	all := make([]Exception, 0, len(l.users)+len(l.claims)+len(l.networks.terms))
	for user, terms := range l.users {
		all = append(all, Exception{Subject{User: user}, *terms})
	}
	for _, block := range l.claims {
		all = append(all, block.exception())
	}
	for network, terms := range l.networks.terms {
		all = append(all, Exception{Subject{Network: network}, *terms})
	}
	l.mu.RUnlock()

	return l.sortUnexpired(all)
}

// Overrides returns the overrides that have not expired, sorted by limit and key.
func (l *List) Overrides() []Exception {
	l.mu.RLock()
	all := make([]Exception, 0, len(l.overrides))
	for b, terms := range l.overrides {
		all = append(all, Exception{Subject{Limit: b.limit, Key: b.key}, *terms})
	}
	l.mu.RUnlock()

	return l.sortUnexpired(all)
}

// sortUnexpired removes the exceptions that have expired, and sorts the others.
func (l *List) sortUnexpired(all []Exception) []Exception {
	now := l.now()
	all = slices.DeleteFunc(all, func(e Exception) bool { return !e.isInEffect(now) })

	slices.SortFunc(all, func(a, b Exception) int {
		return cmp.Or(
			a.Network.Compare(b.Network),
			cmp.Compare(a.Claim, b.Claim),
			cmp.Compare(a.Value, b.Value),
			cmp.Compare(a.User, b.User),
			cmp.Compare(a.Limit, b.Limit),
			cmp.Compare(a.Key, b.Key),
		)
	})
	return all
}
