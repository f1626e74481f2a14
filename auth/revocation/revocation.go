// Package revocation refuses tokens and client certificates before they expire. All nodes know the same revocations.
package revocation

import (
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"maps"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	"github.com/go-api-gateway-pro/gateway/internal/jsonlist"
)

const (
	maxEntries = 10_000

	// margin is how much longer than its token a revocation is kept: for leeway_s, and for clocks that differ.
	margin = 10 * time.Minute

	maxNameLength = 512                  // bytes of a token ID or a user, in JSON
	maxTime       = 366 * 24 * time.Hour // how far in the future the tokens may expire
	defaultTime   = 30 * 24 * time.Hour  // if the expiry of the tokens is unknown
)

// Prefixes of users who have no token. Tokens with such a user are rejected.
const (
	APIKeyUser      = "key:"
	CertificateUser = "cert:"
)

// ErrTooMany means that no further token can be revoked until others have expired.
var ErrTooMany = fmt.Errorf("%d tokens and users are revoked, which is the limit", maxEntries)

// ErrNotRevoked means that there is nothing to withdraw.
var ErrNotRevoked = errors.New("no such token or user is revoked")

// Revocation refuses one token, or all tokens of a user that were issued before a time. Operators can withdraw it, and revoke
// again. The last decision counts.
type Revocation struct {
	TokenID     string    `json:"jti,omitempty"`
	User        string    `json:"user,omitempty"`
	Before      time.Time `json:"before"` // when this was decided; tokens of User that were issued later are accepted
	WithdrawnAt time.Time `json:"withdrawn_at,omitzero"`
	Until       time.Time `json:"until"` // when the tokens have expired, so that this can be forgotten
}

func (v Revocation) isInForce() bool { return v.Before.After(v.WithdrawnAt) }

// List has the tokens that are refused before they expire. It is a cluster.State and safe for concurrent use.
type List struct {
	now       func() time.Time
	broadcast func([]byte)

	count   atomic.Int32 // of entries; saves the lock while there are none
	mu      sync.RWMutex // guards entries
	entries map[revokedName]Revocation
}

// revokedName has one of the fields of a [Revocation].
type revokedName struct{ tokenID, user string }

// New returns an empty list. See also [List.SetBroadcast] and [List.Run].
func New(now func() time.Time) *List {
	return &List{now: now, broadcast: func([]byte) {}, entries: map[revokedName]Revocation{}}
}

// SetBroadcast sets the function that sends a message to all nodes. Call it before the first request.
func (r *List) SetBroadcast(broadcast func([]byte)) { r.broadcast = broadcast }

// Revoke refuses a token, or all tokens that a user has now, on all nodes. If Until is zero, it holds for 30 days, and for
// client certificates 366 days. The result contains the times that apply. The error says which field is wrong, or is
// [ErrTooMany].
func (r *List) Revoke(v Revocation) (Revocation, error) {
	now := r.now().UTC().Truncate(time.Second) // as in tokens, so that the user can log in again at once
	if v.Until.IsZero() {
		v.Until = now.Add(defaultTime)
		if strings.HasPrefix(v.User, CertificateUser) {
			v.Until = now.Add(maxTime)
		}
	}
	if err := v.check(now, now.Add(maxTime)); err != nil {
		return Revocation{}, err
	}
	if strings.HasPrefix(v.User, APIKeyUser) {
		return Revocation{}, fmt.Errorf("user: must not be an API key, which is refused after DELETE /keys/NAME or after its removal from the configuration, got %q", v.User)
	}
	v.Before = later(now, r.find(v).WithdrawnAt.Add(time.Second))
	v.Until = v.Until.Add(margin)
	return r.decide(v)
}

// Withdraw accepts the tokens of an earlier revocation again, on all nodes. Only TokenID and User are used.
func (r *List) Withdraw(v Revocation) (Revocation, error) {
	if v = r.find(v); !v.isInForce() {
		return Revocation{}, ErrNotRevoked
	}
	v.WithdrawnAt = later(r.now().UTC().Truncate(time.Second), v.Before)
	return r.decide(v)
}

// decide applies a decision of an operator to all nodes.
func (r *List) decide(v Revocation) (Revocation, error) {
	if !r.merge([]Revocation{v}) {
		return Revocation{}, ErrTooMany
	}
	v = r.find(v) // an earlier one may last longer
	message, err := json.Marshal([]Revocation{v})
	if err != nil {
		return Revocation{}, err
	}
	r.broadcast(message)
	return v, nil
}

// Describe says what holds now for the same token or user, for people.
func (r *List) Describe(v Revocation) string {
	if v = r.find(v); v.isInForce() {
		return "revoked until " + v.Until.UTC().Format(time.RFC3339)
	}
	return "accepted"
}

// find returns what is known about the same token or user.
func (r *List) find(v Revocation) Revocation {
	r.mu.RLock()
	defer r.mu.RUnlock()
	return r.entries[revokedName{v.TokenID, v.User}]
}

// check returns an error unless the tokens expire between now and latest.
func (v Revocation) check(now, latest time.Time) error {
	// JSON needs 6 bytes for a "<". With 7,000 such names, the full state was too large for gossip, and no node could join.
	quoted, _ := json.Marshal(v.TokenID + v.User)
	length := len(quoted) - len(`""`)
	switch {
	case (v.TokenID == "") == (v.User == ""):
		return errors.New("jti: must be given unless user is, and not both")
	case length > maxNameLength:
		return fmt.Errorf("jti, user: must have at most %d bytes, got %d in JSON", maxNameLength, length)
	case !v.Until.After(now):
		return fmt.Errorf("exp: must be in the future, got %s", v.Until.UTC().Format(time.RFC3339))
	case v.Until.After(latest):
		return fmt.Errorf("exp: must be at most a year from now, got %s", v.Until.UTC().Format(time.RFC3339))
	case later(v.Before, v.WithdrawnAt).After(now.Add(margin)): // new tokens of the user would be refused until then
		return errors.New("before, withdrawn_at: must not be in the future")
	}
	return nil
}

// All returns the revocations in force.
func (r *List) All() []Revocation {
	return slices.DeleteFunc(r.all(), func(v Revocation) bool { return !v.isInForce() })
}

// all returns what has not expired, always in the same order.
func (r *List) all() []Revocation {
	now := r.now()
	r.mu.RLock()
	all := make([]Revocation, 0, len(r.entries))
	for _, v := range r.entries {
		if v.Until.After(now) {
			all = append(all, v)
		}
	}
	r.mu.RUnlock()
	slices.SortFunc(all, func(a, b Revocation) int {
		return cmp.Or(cmp.Compare(a.User, b.User), cmp.Compare(a.TokenID, b.TokenID))
	})
	return all
}

// Contain reports whether a token of a user is revoked. A token without a time of issue counts as an old one.
func (r *List) Contain(user, tokenID string, issuedAt time.Time) bool {
	if r == nil || r.count.Load() == 0 {
		return false
	}
	r.mu.RLock()
	defer r.mu.RUnlock()
	if r.entries[revokedName{tokenID: tokenID}].isInForce() {
		return true
	}
	all := r.entries[revokedName{user: user}]
	return all.isInForce() && issuedAt.Before(all.Before)
}

// merge adds revocations. Of two for the same name, the later times count. It returns false if there are too many.
func (r *List) merge(list []Revocation) bool {
	r.mu.Lock()
	defer r.mu.Unlock()
	fits, now := true, r.now()
	latest := now.Add(maxTime + 2*margin) // Until includes the margin, and clocks differ
	for _, v := range list {
		if v.check(now, latest) != nil {
			continue // expired, or from another version
		}
		name := revokedName{v.TokenID, v.User}
		old, known := r.entries[name]
		if !known && (!fits || !r.hasRoomLocked()) {
			fits = false
			continue
		}
		v.Before, v.WithdrawnAt, v.Until = later(v.Before, old.Before), later(v.WithdrawnAt, old.WithdrawnAt), later(v.Until, old.Until)
		r.entries[name] = v
	}
	r.count.Store(int32(len(r.entries)))
	return fits
}

// hasRoomLocked reports whether one more fits. If not, it forgets those that were withdrawn.
func (r *List) hasRoomLocked() bool {
	if len(r.entries) >= maxEntries {
		maps.DeleteFunc(r.entries, func(_ revokedName, v Revocation) bool { return !v.isInForce() })
	}
	return len(r.entries) < maxEntries
}

func later(a, b time.Time) time.Time {
	if b.After(a) {
		return b
	}
	return a
}

// MarshalBinary returns all decisions.
func (r *List) MarshalBinary() ([]byte, error) { return json.Marshal(r.all()) }

// Merge adds the revocations of another node.
func (r *List) Merge(message []byte) error {
	list, err := jsonlist.Decode[Revocation](message)
	if err != nil {
		return fmt.Errorf("cannot decode revocations: %w", err)
	}
	if !r.merge(list) {
		return ErrTooMany
	}
	return nil
}

// Run forgets what has expired, until ctx ends.
func (r *List) Run(ctx context.Context) {
	ticker := time.NewTicker(time.Minute)
	defer ticker.Stop()
	for {
		select {
		case <-ctx.Done():
			return
		case <-ticker.C:
			r.forgetExpired()
		}
	}
}

func (r *List) forgetExpired() {
	r.mu.Lock()
	defer r.mu.Unlock()
	now := r.now()
	for name, v := range r.entries {
		if !v.Until.After(now) {
			delete(r.entries, name)
		}
	}
	r.count.Store(int32(len(r.entries)))
}
