package apikeys

import (
	"bytes"
	"cmp"
	"crypto/sha256"
	"encoding/json"
	"errors"
	"fmt"
	"maps"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"github.com/go-api-gateway-pro/gateway/internal/check"
	"github.com/go-api-gateway-pro/gateway/internal/header"
	"github.com/go-api-gateway-pro/gateway/internal/replicated"
)

const (
	// maxKeyEntries is the capacity of the map. A key needs one entry, even when it is deleted, and one
	// more for each rotation.
	maxKeyEntries = 500_000
	// tombstoneTime is how long the deletion or expiry of a key or secret is remembered, so that an older backup of
	// Redis cannot undo it.
	tombstoneTime = 400 * 24 * time.Hour
	// expiredTime is how long a key is still listed after it has expired.
	expiredTime = 30 * 24 * time.Hour

	// The map has three kinds of entries. Each prefix is followed by a hash: of a secret, or of a nameDeletion.
	keyEntry, secretEntry, deletionEntry = "k", "s", "d"
)

// Errors of a [Store].
var (
	ErrExists    = errors.New("a key with this name already exists")
	ErrNotFound  = errors.New("there is no key with this name")
	ErrInConfig  = errors.New("this key is in the configuration, change it there")
	ErrExpired   = errors.New("this key has expired, change its expires_at first")
	ErrNotLoaded = errors.New("API keys and revocations are not loaded yet")
	ErrTooMany   = fmt.Errorf("there are %d keys, rotations and deletions in the last 400 days, which is the limit", maxKeyEntries)
)

// Info describes an API key. It contains nothing secret.
type Info struct {
	Name      string            `json:"name"`
	Scope     string            `json:"scope,omitempty"`
	Claims    map[string]string `json:"claims,omitempty"`
	ExpiresAt time.Time         `json:"expires_at,omitzero"`
	CreatedAt time.Time         `json:"created_at,omitzero"`
	CreatedBy string            `json:"created_by,omitempty"`
}

type secretHash = [sha256.Size]byte

// Key is a key that was added through the admin port. It is never modified.
type Key struct {
	Info

	IsDeleted  bool   `json:"deleted,omitempty"`
	Generation uint64 `json:"-"` // differs after each change, for the cache of principals

	id secretHash // hash of its first secret
}

// storedSecret is a secret of a key that has been rotated. Until then, the only secret of a key needs no entry.
type storedSecret struct {
	Key   []byte    `json:"key"`            // its ID
	Until time.Time `json:"until,omitzero"` // zero: it is the current one
}

// nameDeletion is a tombstone for all keys with a name that were created up to a given time. A node that
// has not loaded the keys writes it, because it does not know their IDs. Its entry never expires, because
// the entries of these keys stay.
type nameDeletion struct {
	Name string    `json:"name"`
	At   time.Time `json:"at"`
}

// Store has the API keys that administrators add while the cluster runs. It is an index of a replicated map, and safe
// for concurrent use. Its changes are in effect on this node at once; the caller commits them.
//
// A deletion is final, and secrets have entries of their own. So a change of claims on a node that was cut off cannot
// bring back a key or a secret. If two nodes add the same name at the same moment, both keys are valid, and each later
// change applies to both.
type Store struct {
	now      func() time.Time
	shared   *replicated.Map
	uses     keyUses
	hasKeys  atomic.Bool // saves the lock while there are none
	changing sync.Mutex  // held while a change reads and writes the map

	mu         sync.RWMutex        // guards the fields below
	keys       map[secretHash]*Key // by ID
	secrets    map[secretHash]storedSecret
	names      map[string][]*Key    // without deleted keys
	deletedAt  map[string]time.Time // time of the latest nameDeletion, by name
	configured map[string]Info      // the keys of the configuration, by name
	generation uint64
}

// New returns an empty store. With uses, the nodes share when each key was last used; see [Store.Run].
func New(group *replicated.Group, uses UseStore) *Store {
	s := &Store{
		now: group.Now, uses: keyUses{store: uses, byName: map[string]*keyUse{}},
		keys: map[secretHash]*Key{}, secrets: map[secretHash]storedSecret{}, names: map[string][]*Key{},
		deletedAt: map[string]time.Time{},
	}
	s.shared = group.NewMap(replicated.MapOptions{Name: "api_keys", Capacity: maxKeyEntries, FailsClosed: true, OnChange: s.index})
	return s
}

func (s *Store) index(e replicated.Entry) {
	if len(e.Key) != len(keyEntry)+sha256.Size {
		return
	}
	kind, hash := e.Key[:1], secretHash([]byte(e.Key[1:]))
	s.mu.Lock()
	defer s.mu.Unlock()
	s.hasKeys.Store(true)
	switch kind {
	case secretEntry:
		var secret storedSecret
		if delete(s.secrets, hash); json.Unmarshal(e.Value, &secret) == nil && len(secret.Key) == sha256.Size {
			s.secrets[hash] = secret
		}
	case keyEntry:
		s.removeLocked(hash)
		k := Key{id: hash}
		if json.Unmarshal(e.Value, &k) == nil && (k.IsDeleted || len(Problems(k.Name, k.Claims)) == 0) {
			s.addLocked(k)
		}
	case deletionEntry:
		var deletion nameDeletion
		if json.Unmarshal(e.Value, &deletion) == nil && deletion.At.After(s.deletedAt[deletion.Name]) {
			s.deletedAt[deletion.Name] = deletion.At
			for _, k := range slices.Clone(s.names[deletion.Name]) {
				s.removeLocked(k.id)
				s.addLocked(*k)
			}
		}
	}
}

func (s *Store) addLocked(k Key) {
	if at, ok := s.deletedAt[k.Name]; ok && !k.CreatedAt.After(at) {
		k.IsDeleted = true
	}
	s.generation++
	k.Generation = s.generation
	if s.keys[k.id] = &k; !k.IsDeleted {
		s.names[k.Name] = append(s.names[k.Name], &k)
	}
}

func (s *Store) removeLocked(id secretHash) {
	if old := s.keys[id]; old != nil {
		delete(s.keys, id)
		if s.names[old.Name] = slices.DeleteFunc(s.names[old.Name], func(k *Key) bool { return k == old }); len(s.names[old.Name]) == 0 {
			delete(s.names, old.Name)
		}
	}
}

// validate returns all problems joined. Each is a [check.FieldError].
func (k *Info) validate() error {
	problems := Problems(k.Name, k.Claims)
	if err := header.CheckValue(k.Scope); err != nil {
		problems = append(problems, check.Errorf("scope", "must be plain text, got one that %w", err))
	}
	return errors.Join(problems...)
}

func (s *Store) checkExpiry(at time.Time) error {
	if !at.IsZero() && !at.After(s.now()) {
		return check.Errorf("expires_at", "must be in the future, got %s", at.Format(time.RFC3339))
	}
	return nil
}

// IsLoaded reports whether the store has the keys that were added before this node started. s can be nil.
func (s *Store) IsLoaded() bool { return s == nil || s.shared.IsLoaded() }

// SetConfigured sets the keys of the configuration. They are listed too, and their names cannot be used again.
func (s *Store) SetConfigured(keys []Info) {
	configured := make(map[string]Info, len(keys))
	for _, k := range keys {
		configured[k.Name] = k
	}
	s.mu.Lock()
	defer s.mu.Unlock()
	s.configured = configured
}

// NewSecret is a secret that has not been disclosed yet.
type NewSecret struct {
	Key    string // only its hash is kept
	Info   Info
	Change replicated.Change
	// Discard invalidates the secret, for example because it could not be stored.
	Discard func() replicated.Change
	// EndOthers makes the earlier secrets of a rotated key expire at this time at the latest.
	EndOthers func(at time.Time) ([]replicated.Change, error)
}

// Add creates a key. The error is [ErrExists], [ErrTooMany] or [ErrNotLoaded], or it joins problems that begin with
// the name of a field.
func (s *Store) Add(info Info) (NewSecret, error) {
	if err := errors.Join(info.validate(), s.checkExpiry(info.ExpiresAt)); err != nil {
		return NewSecret{}, err
	}
	s.changing.Lock()
	defer s.changing.Unlock()
	switch _, err := s.named(info.Name); {
	case errors.Is(err, ErrNotLoaded):
		return NewSecret{}, err
	case !errors.Is(err, ErrNotFound):
		return NewSecret{}, ErrExists
	}
	s.mu.RLock()
	if at, ok := s.deletedAt[info.Name]; ok && !info.CreatedAt.After(at) { // the clock of the deleting node was ahead
		info.CreatedAt = at.Truncate(time.Second).Add(time.Second)
	}
	s.mu.RUnlock()
	key := Generate()
	id := sha256.Sum256([]byte(key))
	change, err := s.set(keyEntry, id, info, info.ExpiresAt)
	return NewSecret{Key: key, Info: info, Change: change, Discard: func() replicated.Change { return s.deleteKey(id, info.Name) }}, err
}

// Patch changes a key, as a JSON merge patch does (RFC 7396).
type Patch struct {
	Scope     *string            // nil: unchanged
	Claims    map[string]*string // nil removes a claim; others stay
	ExpiresAt *time.Time         // nil: unchanged; zero: never

	RemovesClaims bool // removes all claims
}

// Update changes a key, and keeps its secrets. The error is [ErrNotFound], [ErrInConfig] or [ErrNotLoaded], or it
// names fields as for [Store.Add].
func (s *Store) Update(name string, patch Patch) (was, is Info, changes []replicated.Change, err error) {
	s.changing.Lock()
	defer s.changing.Unlock()
	keys, err := s.named(name)
	if err != nil {
		return was, is, nil, err
	}
	was, is = keys[0].Info, keys[0].Info
	is.Scope, is.ExpiresAt = *cmp.Or(patch.Scope, &was.Scope), *cmp.Or(patch.ExpiresAt, &was.ExpiresAt)
	is.Claims = map[string]string{}
	if !patch.RemovesClaims {
		maps.Copy(is.Claims, was.Claims)
	}
	for claim, value := range patch.Claims {
		if delete(is.Claims, claim); value != nil {
			is.Claims[claim] = *value
		}
	}
	if err := errors.Join(is.validate(), s.checkExpiry(*cmp.Or(patch.ExpiresAt, &time.Time{}))); err != nil {
		return was, is, nil, err
	}
	for _, k := range keys {
		fields := map[string]any{} // so that the fields of later releases stay
		decoder := json.NewDecoder(bytes.NewReader(s.shared.Get(keyEntry + string(k.id[:]))))
		decoder.UseNumber()
		_ = decoder.Decode(&fields)
		fields["scope"], fields["claims"], fields["expires_at"] = is.Scope, is.Claims, is.ExpiresAt
		change, err := s.set(keyEntry, k.id, fields, is.ExpiresAt)
		if err != nil {
			return was, is, nil, err
		}
		changes = append(changes, change)
	}
	return was, is, changes, nil
}

// Rotate adds a secret to a key. The others stay valid until [NewSecret.EndOthers] is called. The error is
// [ErrNotFound], [ErrInConfig], [ErrExpired], [ErrTooMany] or [ErrNotLoaded].
func (s *Store) Rotate(name string) (NewSecret, error) {
	s.changing.Lock()
	defer s.changing.Unlock()
	keys, err := s.named(name)
	if err != nil {
		return NewSecret{}, err
	}
	if s.checkExpiry(keys[0].ExpiresAt) != nil {
		return NewSecret{}, ErrExpired
	}
	others := s.secretsOf(keys)
	key := Generate()
	hash := sha256.Sum256([]byte(key))
	added := NewSecret{Key: key, Info: keys[0].Info}
	added.Change, err = s.set(secretEntry, hash, storedSecret{Key: keys[0].id[:]}, time.Time{})
	added.Discard = func() replicated.Change {
		return s.shared.SetFinal(secretEntry+string(hash[:]), nil, s.now().Add(tombstoneTime))
	}
	added.EndOthers = func(at time.Time) (changes []replicated.Change, err error) {
		for hash, secret := range others {
			if !secret.Until.IsZero() && !secret.Until.After(at) {
				continue
			}
			ends := at
			if secret.Until = at; bytes.Equal(secret.Key, hash[:]) {
				ends = time.Time{} // without its entry, the first secret would be valid again
			}
			change, err := s.set(secretEntry, hash, secret, ends)
			if err != nil {
				return changes, err
			}
			changes = append(changes, change)
		}
		return changes, nil
	}
	return added, err
}

// Delete deletes a key with all its secrets, and returns its last state. If the keys are not loaded, it deletes every
// key created under this name so far. The error is [ErrNotFound], [ErrInConfig] or [ErrTooMany].
func (s *Store) Delete(name string) (was Info, changes []replicated.Change, err error) {
	s.changing.Lock()
	defer s.changing.Unlock()
	keys, err := s.named(name)
	if errors.Is(err, ErrNotLoaded) && !isName(name) {
		return was, nil, ErrNotFound
	} else if errors.Is(err, ErrNotLoaded) {
		deletion := nameDeletion{name, s.now().UTC()}
		change, err := s.set(deletionEntry, sha256.Sum256(fmt.Append(nil, deletion)), deletion, time.Time{})
		return Info{Name: name}, []replicated.Change{change}, err
	} else if err != nil {
		return was, nil, err
	}
	for _, k := range keys {
		changes = append(changes, s.deleteKey(k.id, name))
	}
	for hash := range s.secretsOf(keys) { // they have ended with the key; this only lets their entries expire
		if key := secretEntry + string(hash[:]); s.shared.Get(key) != nil {
			changes = append(changes, s.shared.SetFinal(key, s.shared.Get(key), s.now().Add(tombstoneTime)))
		}
	}
	return keys[0].Info, changes, nil
}

func (s *Store) deleteKey(id secretHash, name string) replicated.Change {
	value, _ := json.Marshal(Key{Info: Info{Name: name}, IsDeleted: true}) // cannot fail
	return s.shared.SetFinal(keyEntry+string(id[:]), value, s.now().Add(tombstoneTime))
}

// set writes an entry for something that expires at the given time, or never if the time is zero.
func (s *Store) set(kind string, hash secretHash, value any, ends time.Time) (replicated.Change, error) {
	text, err := json.Marshal(value)
	if err != nil {
		return replicated.Change{}, err
	}
	if !ends.IsZero() {
		ends = ends.Add(tombstoneTime)
	}
	change, err := s.shared.Set(kind+string(hash[:]), text, ends)
	if errors.Is(err, replicated.ErrFull) {
		err = ErrTooMany
	}
	return change, err
}

// named returns the keys with a name; usually there is one.
func (s *Store) named(name string) ([]*Key, error) {
	s.mu.RLock()
	defer s.mu.RUnlock()
	keys := s.namedLocked(name, s.now())
	_, isConfigured := s.configured[name]
	switch {
	case len(keys) > 0:
		return keys, nil
	case isConfigured:
		return nil, ErrInConfig
	case !s.IsLoaded():
		return nil, ErrNotLoaded
	}
	return nil, ErrNotFound
}

func (s *Store) namedLocked(name string, now time.Time) []*Key {
	return slices.DeleteFunc(slices.Clone(s.names[name]), func(k *Key) bool { return !k.isListed(now) })
}

func (k *Key) isListed(now time.Time) bool {
	return k.ExpiresAt.IsZero() || now.Sub(k.ExpiresAt) <= expiredTime
}

// secretsOf returns all secrets of the given keys, including expired ones.
func (s *Store) secretsOf(keys []*Key) map[secretHash]storedSecret {
	secrets := map[secretHash]storedSecret{}
	s.mu.RLock()
	defer s.mu.RUnlock()
	for _, k := range keys {
		secrets[k.id] = storedSecret{Key: k.id[:]}
		for hash, secret := range s.secrets {
			if secretHash(secret.Key) == k.id {
				secrets[hash] = secret
			}
		}
	}
	return secrets
}

// IsEmpty reports whether there is no key and never was one. s can be nil.
func (s *Store) IsEmpty() bool { return s == nil || !s.hasKeys.Load() && s.IsLoaded() }

// Find returns the key of a secret, even if it was deleted, or nil. until is when the secret expires; zero: with the
// key. s can be nil.
func (s *Store) Find(hash [sha256.Size]byte) (k *Key, until time.Time) {
	if s.IsEmpty() {
		return nil, until
	}
	s.mu.RLock()
	defer s.mu.RUnlock()
	if secret, isRotated := s.secrets[hash]; isRotated {
		return s.keys[secretHash(secret.Key)], secret.Until
	}
	return s.keys[hash], until
}
