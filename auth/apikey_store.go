package auth

import (
	"bytes"
	"crypto/sha256"
	"encoding/json"
	"errors"
	"fmt"
	"maps"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"github.com/go-api-gateway-pro/gateway/internal/jsonlist"
	"github.com/go-api-gateway-pro/gateway/internal/secret"
)

const (
	// maxStoredBytes bounds the keys in JSON, because Redis returns them as one value. A key with a scope and a plan needs 220 bytes, so 19,000 fit.
	maxStoredBytes = 4 << 20
	// concurrentBytes is room for the keys that other nodes have added at the same time.
	concurrentBytes = 256 << 10
	// maxWithdrawn is how many withdrawn keys are remembered, so that an old copy of the list cannot bring them back.
	maxWithdrawn = 10_000
	// expiredTime is how long a key is still listed after it has expired.
	expiredTime = 30 * 24 * time.Hour
)

// Errors of a [KeyStore].
var (
	ErrKeyExists   = errors.New("a key with this name exists")
	ErrNoSuchKey   = errors.New("there is no key with this name")
	ErrKeyInConfig = errors.New("this key is in the configuration, remove it there")
	ErrTooManyKeys = fmt.Errorf("the keys need %d MiB, which is the limit", maxStoredBytes>>20)
)

// KeyInfo describes an API key. It contains nothing secret.
type KeyInfo struct {
	Name      string            `json:"name"`
	Scope     string            `json:"scope,omitempty"`
	Claims    map[string]string `json:"claims,omitempty"`
	ExpiresAt time.Time         `json:"expires_at,omitzero"`
	CreatedAt time.Time         `json:"created_at,omitzero"`
	CreatedBy string            `json:"created_by,omitempty"`
}

// storedKey is a key that was added through the admin port. It is replaced when it is withdrawn, and never modified.
type storedKey struct {
	KeyInfo

	Hash        string    `json:"hash"` // as in [APIKey]
	WithdrawnAt time.Time `json:"withdrawn_at,omitzero"`

	text []byte // in JSON
}

func (k *storedKey) isWithdrawn() bool { return !k.WithdrawnAt.IsZero() }

func (k *storedKey) isForgotten(now time.Time) bool {
	return !k.ExpiresAt.IsZero() && now.Sub(k.ExpiresAt) > expiredTime
}

func (k *storedKey) config() APIKey {
	return APIKey{Name: k.Name, Hash: secret.String(k.Hash), Scope: k.Scope, Claims: k.Claims}
}

// KeyStore has the API keys that are added and withdrawn while the cluster runs. Each node has all of them in memory, so requests never wait for
// Redis. It is a cluster.State and safe for concurrent use.
//
// A key is identified by its hash. It never changes, and a withdrawal is final. So all nodes agree, in whatever order the messages arrive.
// If two nodes add the same name at the same moment, both keys are valid, and one withdrawal ends both.
type KeyStore struct {
	// Uses has the last use of these keys, and of those in the configuration.
	Uses *KeyUses

	now       func() time.Time
	broadcast func([]byte)
	hasKeys   atomic.Bool // saves the lock while there are none
	changing  sync.Mutex  // held during Add and Withdraw

	mu         sync.RWMutex // guards the fields below
	keys       map[[sha256.Size]byte]*storedKey
	names      map[string]int    // how many keys that are not withdrawn have a name
	size       int               // of these keys, in bytes
	withdrawn  int               // number of the others
	configured map[string]APIKey // the keys of the configuration, by name
}

// NewKeyStore returns an empty store.
func NewKeyStore(now func() time.Time) *KeyStore {
	s := &KeyStore{now: now, broadcast: func([]byte) {}, keys: map[[sha256.Size]byte]*storedKey{}, names: map[string]int{}}
	s.Uses = &KeyUses{store: s, lastAt: map[string]*atomic.Int64{}}
	return s
}

// SetBroadcast sets the function that sends a message to all nodes. Call it before the first change.
func (s *KeyStore) SetBroadcast(broadcast func([]byte)) { s.broadcast = broadcast }

// SetConfigured sets the keys of the configuration. They are listed too, and their names cannot be used again.
func (s *KeyStore) SetConfigured(keys []APIKey) {
	configured := make(map[string]APIKey, len(keys))
	for _, k := range keys {
		configured[k.Name] = k
	}
	s.mu.Lock()
	defer s.mu.Unlock()
	s.configured = configured
}

// Add creates a key on all nodes, and returns it. Only its hash is kept. The error is [ErrKeyExists] or [ErrTooManyKeys], or it joins
// problems that begin with the name of a field.
func (s *KeyStore) Add(info KeyInfo) (key string, err error) {
	key, entry := NewAPIKey(info.Name)
	k := &storedKey{KeyInfo: info, Hash: string(entry.Hash)}
	problems := k.config().problems()
	if err := checkText(info.Scope); err != nil {
		problems = append(problems, fmt.Errorf("scope: must be plain text, got one that %w", err))
	}
	if !info.ExpiresAt.IsZero() && !info.ExpiresAt.After(s.now()) {
		problems = append(problems, fmt.Errorf("expires_at: must be in the future, got %s", info.ExpiresAt.Format(time.RFC3339)))
	}
	if len(problems) > 0 {
		return "", errors.Join(problems...)
	}
	s.changing.Lock()
	defer s.changing.Unlock()
	if s.hasName(info.Name) {
		return "", ErrKeyExists
	}
	return key, s.change([]*storedKey{k})
}

// Withdraw makes all nodes refuse a key, and returns what it was. The error is [ErrNoSuchKey] or [ErrKeyInConfig].
func (s *KeyStore) Withdraw(name string) (was KeyInfo, err error) {
	s.changing.Lock()
	defer s.changing.Unlock()
	var withdrawals []*storedKey
	for _, k := range s.all() {
		if k.Name == name && !k.isWithdrawn() {
			was = k.KeyInfo
			withdrawals = append(withdrawals, &storedKey{KeyInfo: KeyInfo{Name: name}, Hash: k.Hash, WithdrawnAt: s.now().UTC().Truncate(time.Second)})
		}
	}
	switch {
	case len(withdrawals) > 0:
		return was, s.change(withdrawals)
	case s.hasName(name):
		return was, ErrKeyInConfig
	}
	return was, ErrNoSuchKey
}

// change applies a decision of an administrator to all nodes.
func (s *KeyStore) change(keys []*storedKey) error {
	message, err := json.Marshal(keys)
	if err == nil {
		err = s.merge(keys, maxStoredBytes)
	}
	if err == nil {
		s.broadcast(message)
	}
	return err
}

func (s *KeyStore) hasName(name string) bool {
	s.mu.RLock()
	defer s.mu.RUnlock()
	_, isConfigured := s.configured[name]
	return isConfigured || s.names[name] > 0
}

// isEmpty reports whether no key was ever added. s can be nil.
func (s *KeyStore) isEmpty() bool { return s == nil || !s.hasKeys.Load() }

// find returns the key with this hash, also if it was withdrawn, or nil. s can be nil.
func (s *KeyStore) find(sum [sha256.Size]byte) *storedKey {
	if s.isEmpty() {
		return nil
	}
	s.mu.RLock()
	defer s.mu.RUnlock()
	return s.keys[sum]
}

// all returns the stored keys in any order. It forgets those that have expired long ago.
func (s *KeyStore) all() []*storedKey {
	now := s.now()
	s.mu.Lock()
	defer s.mu.Unlock()
	all := make([]*storedKey, 0, len(s.keys))
	for sum, k := range s.keys {
		if k.isForgotten(now) {
			s.removeLocked(sum)
		} else {
			all = append(all, k)
		}
	}
	return all
}

// MarshalBinary returns all keys and withdrawals, always in the same order.
func (s *KeyStore) MarshalBinary() ([]byte, error) {
	var texts [][]byte
	for _, k := range s.all() {
		texts = append(texts, k.text)
	}
	slices.SortFunc(texts, bytes.Compare)
	return slices.Concat([]byte("["), bytes.Join(texts, []byte(",")), []byte("]")), nil
}

// Merge adds the keys and withdrawals of another node.
func (s *KeyStore) Merge(message []byte) error {
	if len(message) > concurrentBytes { // a large full state is mostly equal, and comparing is cheaper than decoding
		if own, _ := s.MarshalBinary(); bytes.Equal(own, message) {
			return nil
		}
	}
	keys, err := jsonlist.Decode[*storedKey](message)
	if err != nil {
		return fmt.Errorf("cannot decode API keys: %w", err)
	}
	return s.merge(keys, maxStoredBytes+concurrentBytes)
}

// merge adds keys until all together have maxSize bytes. There is always room for withdrawals. Invalid keys are skipped.
func (s *KeyStore) merge(keys []*storedKey, maxSize int) (err error) {
	now := s.now()
	for _, k := range keys {
		if k == nil || k.isForgotten(now) || len(k.config().problems()) > 0 {
			continue
		}
		if k.isWithdrawn() {
			k.KeyInfo = KeyInfo{Name: k.Name}
		}
		if k.text, _ = json.Marshal(k); k.text != nil && !s.put(k, maxSize) {
			err = ErrTooManyKeys
		}
	}
	s.forgetOldWithdrawals()
	return err
}

// put adds a key, unless the same one is known already. It returns false if there is no room.
func (s *KeyStore) put(k *storedKey, maxSize int) bool {
	sum, _ := k.config().sum() // merge has checked it
	s.mu.Lock()
	defer s.mu.Unlock()
	switch old := s.keys[sum]; {
	case old == nil && !k.isWithdrawn() && s.size+len(k.text) > maxSize:
		return false
	case old == nil:
	case k.WithdrawnAt.After(old.WithdrawnAt):
		s.removeLocked(sum)
	default:
		return true
	}
	s.keys[sum] = k
	s.countLocked(k, 1)
	s.hasKeys.Store(true)
	return true
}

func (s *KeyStore) removeLocked(sum [sha256.Size]byte) {
	s.countLocked(s.keys[sum], -1)
	delete(s.keys, sum)
}

// countLocked counts a key that is added (1) or removed (-1).
func (s *KeyStore) countLocked(k *storedKey, n int) {
	if k.isWithdrawn() {
		s.withdrawn += n
		return
	}
	s.size += n * len(k.text)
	if s.names[k.Name] += n; s.names[k.Name] == 0 {
		delete(s.names, k.Name)
	}
}

// forgetOldWithdrawals keeps the newest ones. All nodes keep the same.
func (s *KeyStore) forgetOldWithdrawals() {
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.withdrawn <= maxWithdrawn {
		return
	}
	withdrawn := slices.DeleteFunc(slices.Collect(maps.Values(s.keys)), func(k *storedKey) bool { return !k.isWithdrawn() })
	slices.SortFunc(withdrawn, func(a, b *storedKey) int {
		if order := b.WithdrawnAt.Compare(a.WithdrawnAt); order != 0 {
			return order
		}
		return bytes.Compare(a.text, b.text)
	})
	for _, k := range withdrawn[maxWithdrawn:] {
		sum, _ := k.config().sum() // merge has checked it
		s.removeLocked(sum)
	}
}
