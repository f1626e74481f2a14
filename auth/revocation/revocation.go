// Package revocation refuses tokens and client certificates before they expire. All nodes know the same revocations.
package revocation

import (
	"cmp"
	"encoding/json"
	"errors"
	"fmt"
	"maps"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	"github.com/go-api-gateway-pro/gateway/internal/replicated"
)

const (
	maxEntries = 100_000

	// margin is how much longer than its token a revocation is kept: for leeway_s, and for clocks that differ.
	margin = 10 * time.Minute

	maxNameLength = 512                  // bytes of a token ID or a user
	maxTime       = 366 * 24 * time.Hour // how far in the future the tokens may expire
	defaultTime   = 30 * 24 * time.Hour  // if the expiry of the tokens is unknown
)

// Prefixes of users who have no token. Tokens with such a user are rejected.
const (
	APIKeyUser      = "key:"
	CertificateUser = "cert:"
)

// Errors of a [List].
var (
	ErrTooMany    = fmt.Errorf("%d tokens and users are revoked or were so lately, which is the limit", maxEntries)
	ErrNotRevoked = errors.New("no such token or user is revoked")
)

// Revocation refuses one token, or all tokens of a user that were issued before a time. Operators can delete it, and revoke
// again. The last decision counts.
type Revocation struct {
	TokenID string    `json:"jti,omitempty"`
	User    string    `json:"user,omitempty"`
	Before  time.Time `json:"before"` // when this was decided; tokens of User that were issued later are accepted
	Until   time.Time `json:"until"`  // when the tokens have expired, and this entry with them
}

// Subject names the token or the user. It is also the key in the replicated map.
func (v Revocation) Subject() string {
	if v.User != "" {
		return "user " + v.User
	}
	return "jti " + v.TokenID
}

// List has the tokens that are refused before they expire. It is an index of a replicated map, and safe for concurrent use.
type List struct {
	now      func() time.Time
	shared   *replicated.Map
	changing sync.Mutex // held while an operator's decision reads and writes the map

	count   atomic.Int32 // of entries; saves the lock while there are none
	mu      sync.RWMutex // guards entries
	entries map[subject]Revocation
}

// subject has one of the fields of a [Revocation].
type subject struct{ tokenID, user string }

// New returns an empty list.
func New(group *replicated.Group) *List {
	l := &List{now: group.Now, entries: map[subject]Revocation{}}
	l.shared = group.NewMap(replicated.MapOptions{Name: "revocations", Capacity: maxEntries, OnChange: l.index})
	return l
}

func (l *List) index(e replicated.Entry) {
	var key subject
	if user, isUser := strings.CutPrefix(e.Key, "user "); isUser {
		key.user = user
	} else if key.tokenID = strings.TrimPrefix(e.Key, "jti "); key.tokenID == "" {
		return
	}
	l.mu.Lock()
	defer l.mu.Unlock()
	var v Revocation
	if json.Unmarshal(e.Value, &v) == nil {
		l.entries[key] = v
	} else {
		delete(l.entries, key) // a tombstone
	}
	l.count.Store(int32(len(l.entries)))
}

// IsLoaded reports whether the list has what was revoked before this node started. l can be nil.
func (l *List) IsLoaded() bool { return l == nil || l.shared.IsLoaded() }

// Revoke refuses a token, or all tokens that a user has now. If Until is zero, it holds for 30 days, and for client
// certificates 366 days. It never shortens an earlier revocation. The result has the times that apply. The error says which
// field is wrong, or is [ErrTooMany].
func (l *List) Revoke(v Revocation) (Revocation, replicated.Change, error) {
	now := l.now().UTC().Truncate(time.Second) // as in tokens, so that the user can log in again at once
	if v.Until.IsZero() {
		v.Until = now.Add(defaultTime)
		if strings.HasPrefix(v.User, CertificateUser) {
			v.Until = now.Add(maxTime)
		}
	}
	if err := v.validate(now); err != nil {
		return Revocation{}, replicated.Change{}, err
	}
	l.changing.Lock()
	defer l.changing.Unlock()
	old, _ := l.find(v)
	v.Before, v.Until = later(now, old.Before), later(v.Until.Add(margin), old.Until)
	value, _ := json.Marshal(v) // validate has checked the times
	change, err := l.shared.Set(v.Subject(), value, v.Until)
	if err != nil {
		return Revocation{}, change, ErrTooMany
	}
	return v, change, nil
}

// Delete accepts the tokens of a revocation again, and returns that revocation. Only TokenID and User are used. The error
// is [ErrNotRevoked].
func (l *List) Delete(v Revocation) (Revocation, replicated.Change, error) {
	l.changing.Lock()
	defer l.changing.Unlock()
	old, isRevoked := l.find(v)
	if !isRevoked {
		return Revocation{}, replicated.Change{}, ErrNotRevoked
	}
	change, err := l.shared.Set(old.Subject(), nil, old.Until)
	return old, change, err
}

// Describe says what holds now for the token or user of v, for people.
func (l *List) Describe(v Revocation) string {
	if v, isRevoked := l.find(v); isRevoked {
		return "revoked until " + v.Until.UTC().Format(time.RFC3339)
	}
	return "accepted"
}

// find returns the revocation that is in force for the token or user of v.
func (l *List) find(v Revocation) (Revocation, bool) {
	l.mu.RLock()
	defer l.mu.RUnlock()
	if found, exists := l.entries[subject{v.TokenID, v.User}]; exists && found.Until.After(l.now()) {
		return found, true
	}
	return Revocation{}, false
}

func (v Revocation) validate(now time.Time) error {
	switch length := len(v.TokenID + v.User); {
	case (v.TokenID == "") == (v.User == ""):
		return errors.New("jti: must be given unless user is, and not both")
	case length > maxNameLength:
		return fmt.Errorf("jti, user: must have at most %d bytes, got %d", maxNameLength, length)
	case !v.Until.After(now):
		return fmt.Errorf("exp: must be in the future, got %s", v.Until.UTC().Format(time.RFC3339))
	case v.Until.After(now.Add(maxTime)):
		return fmt.Errorf("exp: must be at most a year from now, got %s", v.Until.UTC().Format(time.RFC3339))
	case strings.HasPrefix(v.User, APIKeyUser):
		return fmt.Errorf("user: must not be an API key, which is refused after DELETE /keys/NAME or after its removal from the configuration, got %q", v.User)
	}
	return nil
}

// All returns the revocations in force, sorted by user and token.
func (l *List) All() []Revocation {
	now := l.now()
	l.mu.RLock()
	all := slices.AppendSeq([]Revocation{}, maps.Values(l.entries))
	l.mu.RUnlock()
	all = slices.DeleteFunc(all, func(v Revocation) bool { return !v.Until.After(now) })
	slices.SortFunc(all, func(a, b Revocation) int {
		return cmp.Or(cmp.Compare(a.User, b.User), cmp.Compare(a.TokenID, b.TokenID))
	})
	return all
}

// IsRevoked reports whether a token of a user is revoked. A token without a time of issue counts as an old one. l can be nil.
func (l *List) IsRevoked(user, tokenID string, issuedAt time.Time) bool {
	if l == nil || l.count.Load() == 0 {
		return false
	}
	if _, isRevoked := l.find(Revocation{TokenID: tokenID}); isRevoked {
		return true
	}
	all, isRevoked := l.find(Revocation{User: user})
	return isRevoked && issuedAt.Before(all.Before)
}

func later(a, b time.Time) time.Time {
	if b.After(a) {
		return b
	}
	return a
}
