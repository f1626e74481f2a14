// Package revocation keeps the list of tokens and client certificates that must be rejected before they expire. The
// list is replicated, so all nodes know the same revocations.
//
// A revocation must not end before its tokens do. If their expiry is unknown, it is open-ended: it stays until the list
// is full and a new revocation needs its room.
package revocation

import (
	"cmp"
	"encoding/json"
	"errors"
	"fmt"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	"github.com/go-api-gateway-pro/gateway/internal/check"
	"github.com/go-api-gateway-pro/gateway/internal/replicated"
)

const (
	maxEntries = 100_000

	// margin is how long a revocation is kept after its token has expired. Nodes can still accept a token shortly after
	// its expiry, because of leeway_s and clock skew.
	margin = 10 * time.Minute

	// maxLeeway is the highest leeway_s. A token that has expired more recently may still be accepted.
	maxLeeway = 5 * time.Minute

	maxNameLength = 512 // bytes of a token ID or a user

	// A full list evicts an open-ended revocation only from this age on.
	minAge            = 30 * 24 * time.Hour
	minCertificateAge = 366 * 24 * time.Hour
)

//nolint:gochecknoglobals // constants
var (
	// openEnd is the Until of an open-ended revocation. It is the last second that JSON can hold as a time.
	openEnd = time.Date(9999, time.December, 31, 23, 59, 59, 0, time.UTC)
	// lastEnd is the latest Until of any other revocation.
	lastEnd = openEnd.Add(-time.Second)

	// openEndPrefix begins the key of each open-ended revocation, see [Revocation.key].
	openEndPrefix = fmt.Sprint(openEnd.Unix(), " ")
)

// These prefixes begin the names of users who authenticate with an API key or a client certificate. A token that names
// such a user is rejected.
const (
	APIKeyUser      = "key:"
	CertificateUser = "cert:"
)

// Errors of a [List].
var (
	ErrTooMany    = fmt.Errorf("%d tokens and users are or were recently revoked, which is the limit", maxEntries)
	ErrNotRevoked = errors.New("no such token or user is revoked")
)

// Revocation rejects one token, or all tokens of a user that were issued before a time. Operators can delete a
// revocation, and later revoke again. If nodes write the same entry concurrently, the last writer wins.
type Revocation struct {
	TokenID string    `json:"jti,omitempty"`
	User    string    `json:"user,omitempty"`
	Before  time.Time `json:"before"` // time of the revocation; User's tokens issued later are accepted
	Until   time.Time `json:"until"`  // when the tokens will have expired, or the end of 9999 if that is unknown
}

// Subject returns what is revoked, as "user NAME" or "jti ID".
func (v Revocation) Subject() string {
	if v.User != "" {
		return "user " + v.User
	}
	return "jti " + v.TokenID
}

// key returns the revocation's key in the replicated map, such as "1767225600 user alice". The key includes Until, so
// revocations with different expiries are separate entries. Otherwise a node that has not yet received a long
// revocation could overwrite it with a short one.
func (v Revocation) key() string { return fmt.Sprint(v.Until.Unix(), " ", v.Subject()) }

// List holds the revocations. It is an index of a replicated map, and safe for concurrent use.
type List struct {
	now      func() time.Time
	shared   *replicated.Map
	changing sync.Mutex // held while Revoke or Delete reads and writes the map

	count   atomic.Int32 // number of entries; avoids the lock while there are none
	mu      sync.RWMutex // guards entries
	entries map[subject][]Revocation
}

// subject is what a [Revocation] applies to. Exactly one field is set.
type subject struct{ tokenID, user string }

// New returns an empty list.
func New(group *replicated.Group) *List { return newWithCapacity(group, maxEntries) }

func newWithCapacity(group *replicated.Group, capacity int) *List {
	l := &List{now: group.Now, entries: map[subject][]Revocation{}}
	l.shared = group.NewMap(replicated.MapOptions{Name: "revocations", Capacity: capacity, OnChange: l.index})
	return l
}

// index updates l.entries when an entry of the replicated map changes.
func (l *List) index(e replicated.Entry) {
	_, name, _ := strings.Cut(e.Key, " ") // see Revocation.key
	var subj subject
	if user, isUser := strings.CutPrefix(name, "user "); isUser {
		subj.user = user
	} else {
		subj.tokenID = strings.TrimPrefix(name, "jti ")
		if subj.tokenID == "" {
			return
		}
	}

	l.mu.Lock()
	defer l.mu.Unlock()

	list := slices.DeleteFunc(l.entries[subj], func(v Revocation) bool { return v.key() == e.Key })
	var v Revocation
	if json.Unmarshal(e.Value, &v) == nil { // fails for a tombstone, which has no value
		list = append(list, v)
	}

	l.entries[subj] = list
	if len(list) == 0 {
		delete(l.entries, subj)
	}
	l.count.Store(int32(len(l.entries)))
}

// IsLoaded reports whether the list has the revocations from before this node started. l can be nil.
func (l *List) IsLoaded() bool { return l == nil || l.shared.IsLoaded() }

// Revoke revokes a token, or all tokens that a user has now. v.Until is the expiry of the tokens. If it is zero, the
// revocation is open-ended. Revoke never shortens an earlier revocation.
//
// It returns the revocation with the times that apply, and the changes for the caller to commit. The error is
// [ErrTooMany], or it says which field is wrong.
func (l *List) Revoke(v Revocation) (Revocation, []replicated.Change, error) {
	// Round down to whole seconds, because a token's iat is rounded down too. Otherwise a token from a new login later
	// in this second would seem older than the revocation, and be rejected.
	now := l.now().UTC().Truncate(time.Second)
	if err := v.validate(now); err != nil {
		return Revocation{}, nil, err
	}

	l.changing.Lock()
	defer l.changing.Unlock()

	old, _ := l.find(v)
	v.Before = later(now, old.Before)

	// A known expiry gets its own entry even beside an open-ended revocation, which can be evicted. That one is renewed
	// too, so that it covers the tokens that were issued since.
	var ends []time.Time
	if !v.Until.IsZero() {
		ends = append(ends, l.endFor(v))
	}
	if v.Until.IsZero() || old.Until.Equal(openEnd) {
		ends = append(ends, openEnd)
	}

	var changes []replicated.Change
	for _, end := range ends {
		v.Until = end
		value, _ := json.Marshal(v) // no time is later than openEnd
		written, err := l.shared.SetOrEvict(v.key(), value, v.Until, mayEvict)
		if err != nil {
			return Revocation{}, nil, ErrTooMany
		}
		changes = append(changes, written...)
	}
	return v, changes, nil
}

// endFor returns when the revocation of tokens that expire at v.Until ends. That is not before an earlier revocation
// with a known expiry does.
func (l *List) endFor(v Revocation) time.Time {
	end := v.Until.UTC().Truncate(time.Second).Add(margin)
	if end.After(lastEnd) {
		return lastEnd
	}

	l.mu.RLock()
	defer l.mu.RUnlock()

	for _, old := range l.entries[subject{v.TokenID, v.User}] {
		if !old.Until.Equal(openEnd) {
			end = later(end, old.Until)
		}
	}
	return end
}

// mayEvict reports whether a full list may evict an entry. A revocation with a known expiry always stays until then.
func mayEvict(e replicated.Entry, age time.Duration) bool {
	name, isOpenEnded := strings.CutPrefix(e.Key, openEndPrefix)
	switch {
	case len(e.Value) == 0: // a deleted revocation
		return age >= minAge
	case !isOpenEnded:
		return false
	case strings.HasPrefix(name, "user "+CertificateUser):
		return age >= minCertificateAge
	}
	return age >= minAge
}

// Delete lifts the revocation of v's token or user, and returns that revocation. The other fields of v are ignored.
// The error is [ErrNotRevoked].
func (l *List) Delete(v Revocation) (Revocation, []replicated.Change, error) {
	l.changing.Lock()
	defer l.changing.Unlock()

	old, isRevoked := l.find(v)
	if !isRevoked {
		return Revocation{}, nil, ErrNotRevoked
	}

	l.mu.RLock()
	all := slices.Clone(l.entries[subject{v.TokenID, v.User}])
	l.mu.RUnlock()

	var changes []replicated.Change
	for _, v := range all {
		change, err := l.shared.Set(v.key(), nil, v.Until)
		if err == nil { // Set fails only if the entry has just expired
			changes = append(changes, change)
		}
	}
	return old, changes, nil
}

// Describe returns a human-readable revocation status for the token or user of v.
func (l *List) Describe(v Revocation) string {
	if v, isRevoked := l.find(v); isRevoked {
		return "revoked until " + v.Until.UTC().Format(time.RFC3339)
	}
	return "accepted"
}

// find returns the revocation that is in effect for the token or user of v.
func (l *List) find(v Revocation) (found Revocation, isRevoked bool) {
	l.mu.RLock()
	defer l.mu.RUnlock()
	return l.combine(l.entries[subject{v.TokenID, v.User}])
}

// combine merges the unexpired revocations of one subject into one, which has the latest Before and the latest Until.
func (l *List) combine(list []Revocation) (merged Revocation, isRevoked bool) {
	for _, v := range list {
		if v.Until.After(l.now()) {
			merged = Revocation{
				TokenID: v.TokenID,
				User:    v.User,
				Before:  later(v.Before, merged.Before),
				Until:   later(v.Until, merged.Until),
			}
			isRevoked = true
		}
	}
	return merged, isRevoked
}

func (v Revocation) validate(now time.Time) error {
	length := len(v.TokenID + v.User)
	switch {
	case (v.TokenID == "") == (v.User == ""):
		return check.Errorf("jti", "exactly one of jti and user must be set")
	case length > maxNameLength:
		return check.Errorf("jti, user", "must have at most %d bytes, got %d", maxNameLength, length)
	case !v.Until.IsZero() && v.Until.Before(now.Add(-maxLeeway)):
		return check.Errorf("exp", "must be at most 5 minutes ago, got %s; "+
			"to end the streams of an expired token, write the current time",
			v.Until.UTC().Format(time.RFC3339))
	case strings.HasPrefix(v.User, APIKeyUser):
		return check.Errorf("user", "must not be an API key, got %q; delete the key instead", v.User)
	}
	return nil
}

// All returns the revocations in effect, sorted by user and token.
func (l *List) All() []Revocation {
	all := []Revocation{}

	l.mu.RLock()
	for _, list := range l.entries {
		if v, isRevoked := l.combine(list); isRevoked {
			all = append(all, v)
		}
	}
	l.mu.RUnlock()

	slices.SortFunc(all, func(a, b Revocation) int {
		return cmp.Or(cmp.Compare(a.User, b.User), cmp.Compare(a.TokenID, b.TokenID))
	})
	return all
}

// IsEmpty reports whether nothing is revoked. l can be nil.
func (l *List) IsEmpty() bool { return l == nil || l.count.Load() == 0 }

// IsRevoked reports whether a user's token is revoked. A token without iat counts as issued before every revocation.
// l can be nil.
func (l *List) IsRevoked(user, tokenID string, issuedAt time.Time) bool {
	if l.IsEmpty() {
		return false
	}

	if _, isRevoked := l.find(Revocation{TokenID: tokenID}); isRevoked {
		return true
	}

	ofUser, isRevoked := l.find(Revocation{User: user})
	return isRevoked && issuedAt.Before(ofUser.Before)
}

func later(a, b time.Time) time.Time {
	if b.After(a) {
		return b
	}
	return a
}
