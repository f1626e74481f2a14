package auth

import (
	"cmp"
	"encoding/json"
	"fmt"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	"github.com/go-api-gateway-pro/gateway/internal/jsonlist"
)

// KeyUses has the time at which each API key was last used, on any node. Requests send no message: the times spread with the full
// syncs of the cluster, mostly within half a minute. It is a cluster.State and safe for concurrent use.
type KeyUses struct {
	store *KeyStore

	mu     sync.RWMutex             // guards lastAt
	lastAt map[string]*atomic.Int64 // Unix time in seconds, by the name of the key
}

// keyUse is an element of the shared list.
type keyUse struct {
	Name string `json:"name"`
	At   int64  `json:"at"`
}

// record notes a use, unless a later one is known. Only the first use of a key allocates.
func (u *KeyUses) record(name string, at int64) {
	u.mu.RLock()
	last := u.lastAt[name]
	u.mu.RUnlock()
	if last == nil {
		u.mu.Lock()
		last = cmp.Or(u.lastAt[name], new(atomic.Int64))
		u.lastAt[name] = last
		u.mu.Unlock()
	}
	for known := last.Load(); known < at && !last.CompareAndSwap(known, at); {
		known = last.Load()
	}
}

// last returns the zero time if the key was never used.
func (u *KeyUses) last(name string) time.Time {
	u.mu.RLock()
	defer u.mu.RUnlock()
	if last := u.lastAt[name]; last != nil {
		return time.Unix(last.Load(), 0).UTC()
	}
	return time.Time{}
}

// MarshalBinary returns all uses, always in the same order. It forgets those of keys that no longer exist.
func (u *KeyUses) MarshalBinary() ([]byte, error) {
	uses := []keyUse{}
	u.mu.Lock()
	for name, last := range u.lastAt {
		if u.store.hasName(name) {
			uses = append(uses, keyUse{name, last.Load()})
		} else {
			delete(u.lastAt, name)
		}
	}
	u.mu.Unlock()
	slices.SortFunc(uses, func(a, b keyUse) int { return strings.Compare(a.Name, b.Name) })
	return json.Marshal(uses)
}

// Merge adds the uses that another node knows.
func (u *KeyUses) Merge(message []byte) error {
	uses, err := jsonlist.Decode[keyUse](message)
	if err != nil {
		return fmt.Errorf("cannot decode the uses of API keys: %w", err)
	}
	now := u.store.now().Unix()
	for _, use := range uses {
		if use.At <= now && u.store.hasName(use.Name) { // a time in the future would hide all uses until then
			u.record(use.Name, use.At)
		}
	}
	return nil
}

// ListedKey is an API key with its last use.
type ListedKey struct {
	KeyInfo

	Source     string    `json:"source"` // admin or config
	LastUsedAt time.Time `json:"last_used_at,omitzero"`
}

// List returns all keys that are not withdrawn, also those of the configuration, sorted by name.
func (s *KeyStore) List() []ListedKey {
	list := []ListedKey{}
	for _, k := range s.all() {
		if !k.isWithdrawn() {
			list = append(list, ListedKey{KeyInfo: k.KeyInfo, Source: "admin"})
		}
	}
	s.mu.RLock()
	configured := s.configured // it is replaced, never modified
	s.mu.RUnlock()
	for _, k := range configured {
		list = append(list, ListedKey{KeyInfo: KeyInfo{Name: k.Name, Scope: k.Scope, Claims: k.Claims}, Source: "config"})
	}
	for i, k := range list {
		if at := s.Uses.last(k.Name); !at.Before(k.CreatedAt) { // otherwise it was an earlier key with the same name
			list[i].LastUsedAt = at
		}
	}
	slices.SortFunc(list, func(a, b ListedKey) int {
		return cmp.Or(strings.Compare(a.Name, b.Name), a.CreatedAt.Compare(b.CreatedAt))
	})
	return list
}
