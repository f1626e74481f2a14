package auth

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

	"github.com/go-api-gateway-pro/gateway/internal/replicated"
)

const (
	// maxKeyEntries is the capacity of the map. A key needs one entry, also when it is deleted, and one more for each rotation.
	maxKeyEntries = 500_000
	// tombstoneTime is how long the end of a key or secret is remembered, so that an older backup of Redis cannot undo it.
	tombstoneTime = 400 * 24 * time.Hour
	// expiredTime is how long a key is still listed after it has expired.
	expiredTime = 30 * 24 * time.Hour

	// The map has two kinds of entries. Each prefix is followed by the hash of a secret.
	keyEntry, secretEntry = "k", "s"
)

// Errors of a [KeyStore].
var (
	ErrKeyExists   = errors.New("a key with this name exists")
	ErrNoSuchKey   = errors.New("there is no key with this name")
	ErrKeyInConfig = errors.New("this key is in the configuration, change it there")
	ErrTooManyKeys = fmt.Errorf("there are %d keys, rotations and deletions of the last 400 days, which is the limit", maxKeyEntries)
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

type secretHash = [sha256.Size]byte

// storedKey is a key that was added through the admin port. It is never modified.
type storedKey struct {
	KeyInfo

	IsDeleted bool `json:"deleted,omitempty"`

	id         secretHash // of its first secret
	generation uint64     // differs after each change, for the cache of principals
}

// storedSecret is a secret of a key that has been rotated. Until then, the only secret of a key needs no entry.
type storedSecret struct {
	Key   []byte    `json:"key"`            // its ID
	Until time.Time `json:"until,omitzero"` // zero: it is the current one
}

// KeyStore has the API keys that administrators add while the cluster runs. It is an index of a replicated map, and safe for
// concurrent use. Its changes are in force on this node at once; the caller commits them.
//
// A deletion is final, and secrets have entries of their own. So a change of claims on a node that was cut off cannot
// bring back a key or a secret. If two nodes add the same name at the same moment, both keys are valid, and each later
// change applies to both.
type KeyStore struct {
	now      func() time.Time
	shared   *replicated.Map
	uses     keyUses
	hasKeys  atomic.Bool // saves the lock while there are none
	changing sync.Mutex  // held while a change reads and writes the map

	mu         sync.RWMutex              // guards the fields below
	keys       map[secretHash]*storedKey // by ID
	secrets    map[secretHash]storedSecret
	names      map[string][]*storedKey // without deleted keys
	configured map[string]APIKey       // the keys of the configuration, by name
	generation uint64
}

// NewKeyStore returns an empty store. With uses, the nodes share when each key was last used; see [KeyStore.Run].
func NewKeyStore(group *replicated.Group, uses UseStore) *KeyStore {
	s := &KeyStore{
		now: group.Now, uses: keyUses{store: uses, byName: map[string]*keyUse{}},
		keys: map[secretHash]*storedKey{}, secrets: map[secretHash]storedSecret{}, names: map[string][]*storedKey{},
	}
	s.shared = group.NewMap(replicated.MapOptions{Name: "api_keys", Capacity: maxKeyEntries, FailsClosed: true, OnChange: s.index})
	return s
}

func (s *KeyStore) index(e replicated.Entry) {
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
		if old := s.keys[hash]; old != nil {
			delete(s.keys, hash)
			if s.names[old.Name] = slices.DeleteFunc(s.names[old.Name], func(k *storedKey) bool { return k == old }); len(s.names[old.Name]) == 0 {
				delete(s.names, old.Name)
			}
		}
		s.generation++
		k := &storedKey{id: hash, generation: s.generation}
		if json.Unmarshal(e.Value, k) != nil || !k.IsDeleted && len(k.config().textProblems()) > 0 {
			return
		}
		if s.keys[hash] = k; !k.IsDeleted {
			s.names[k.Name] = append(s.names[k.Name], k)
		}
	}
}

func (k *KeyInfo) config() APIKey { return APIKey{Name: k.Name, Scope: k.Scope, Claims: k.Claims} }

// validate returns all problems joined. Each begins with the name of a field.
func (k *KeyInfo) validate() error {
	problems := k.config().textProblems()
	if err := checkText(k.Scope); err != nil {
		problems = append(problems, fmt.Errorf("scope: must be plain text, got one that %w", err))
	}
	return errors.Join(problems...)
}

func (s *KeyStore) checkExpiry(at time.Time) error {
	if !at.IsZero() && !at.After(s.now()) {
		return fmt.Errorf("expires_at: must be in the future, got %s", at.Format(time.RFC3339))
	}
	return nil
}

// IsLoaded reports whether the store has the keys that were added before this node started. s can be nil.
func (s *KeyStore) IsLoaded() bool { return s == nil || s.shared.IsLoaded() }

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

// NewSecret is a secret that nobody has been told yet.
type NewSecret struct {
	Key    string // only its hash is kept
	Info   KeyInfo
	Change replicated.Change
	// Discard takes the secret back, for example because it could not be stored.
	Discard func() replicated.Change
	// EndOthers makes the earlier secrets of a rotated key end at this time, unless they end before.
	EndOthers func(at time.Time) ([]replicated.Change, error)
}

// Add creates a key. The error is [ErrKeyExists], [ErrTooManyKeys] or [ErrNotLoaded], or it joins problems that begin with
// the name of a field.
func (s *KeyStore) Add(info KeyInfo) (NewSecret, error) {
	if err := errors.Join(info.validate(), s.checkExpiry(info.ExpiresAt)); err != nil {
		return NewSecret{}, err
	}
	s.changing.Lock()
	defer s.changing.Unlock()
	switch _, err := s.named(info.Name); {
	case errors.Is(err, ErrNotLoaded):
		return NewSecret{}, err
	case !errors.Is(err, ErrNoSuchKey):
		return NewSecret{}, ErrKeyExists
	}
	key, _ := NewAPIKey(info.Name)
	id := sha256.Sum256([]byte(key))
	change, err := s.set(keyEntry, id, info, info.ExpiresAt)
	return NewSecret{Key: key, Info: info, Change: change, Discard: func() replicated.Change { return s.deleteKey(id, info.Name) }}, err
}

// KeyPatch changes a key, as a JSON merge patch does (RFC 7396).
type KeyPatch struct {
	Scope     *string            // nil: unchanged
	Claims    map[string]*string // nil removes a claim; others stay
	ExpiresAt *time.Time         // nil: unchanged; zero: never
}

// Update changes a key, and keeps its secrets. The errors are as for [KeyStore.Delete], or name fields as for [KeyStore.Add].
func (s *KeyStore) Update(name string, patch KeyPatch) (was, is KeyInfo, changes []replicated.Change, err error) {
	s.changing.Lock()
	defer s.changing.Unlock()
	keys, err := s.named(name)
	if err != nil {
		return was, is, nil, err
	}
	was, is = keys[0].KeyInfo, keys[0].KeyInfo
	is.Scope, is.ExpiresAt = *cmp.Or(patch.Scope, &was.Scope), *cmp.Or(patch.ExpiresAt, &was.ExpiresAt)
	is.Claims = map[string]string{}
	maps.Copy(is.Claims, was.Claims)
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

// Rotate adds a secret to a key. The others stay valid until [NewSecret.EndOthers] is called. The errors are as for
// [KeyStore.Delete], or [ErrTooManyKeys].
func (s *KeyStore) Rotate(name string) (NewSecret, error) {
	s.changing.Lock()
	defer s.changing.Unlock()
	keys, err := s.named(name)
	if err != nil {
		return NewSecret{}, err
	}
	others := s.secretsOf(keys)
	key, _ := NewAPIKey(name)
	hash := sha256.Sum256([]byte(key))
	added := NewSecret{Key: key, Info: keys[0].KeyInfo}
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

// Delete ends a key with all its secrets, and returns what it was. The error is [ErrNoSuchKey], [ErrKeyInConfig] or [ErrNotLoaded].
func (s *KeyStore) Delete(name string) (was KeyInfo, changes []replicated.Change, err error) {
	s.changing.Lock()
	defer s.changing.Unlock()
	keys, err := s.named(name)
	if err != nil {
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
	return keys[0].KeyInfo, changes, nil
}

func (s *KeyStore) deleteKey(id secretHash, name string) replicated.Change {
	value, _ := json.Marshal(storedKey{KeyInfo: KeyInfo{Name: name}, IsDeleted: true}) // cannot fail
	return s.shared.SetFinal(keyEntry+string(id[:]), value, s.now().Add(tombstoneTime))
}

// set writes an entry about something that ends at a time, or never if that is zero.
func (s *KeyStore) set(kind string, hash secretHash, value any, ends time.Time) (replicated.Change, error) {
	text, err := json.Marshal(value)
	if err != nil {
		return replicated.Change{}, err
	}
	if !ends.IsZero() {
		ends = ends.Add(tombstoneTime)
	}
	change, err := s.shared.Set(kind+string(hash[:]), text, ends)
	if errors.Is(err, replicated.ErrFull) {
		err = ErrTooManyKeys
	}
	return change, err
}

// named returns the keys with a name; mostly there is one.
func (s *KeyStore) named(name string) ([]*storedKey, error) {
	s.mu.RLock()
	defer s.mu.RUnlock()
	keys := s.namedLocked(name, s.now())
	_, isConfigured := s.configured[name]
	switch {
	case len(keys) > 0:
		return keys, nil
	case isConfigured:
		return nil, ErrKeyInConfig
	case !s.IsLoaded():
		return nil, ErrNotLoaded
	}
	return nil, ErrNoSuchKey
}

func (s *KeyStore) namedLocked(name string, now time.Time) []*storedKey {
	return slices.DeleteFunc(slices.Clone(s.names[name]), func(k *storedKey) bool { return !k.isListed(now) })
}

func (k *storedKey) isListed(now time.Time) bool {
	return k.ExpiresAt.IsZero() || now.Sub(k.ExpiresAt) <= expiredTime
}

// secretsOf returns all secrets of some keys, also those that have ended.
func (s *KeyStore) secretsOf(keys []*storedKey) map[secretHash]storedSecret {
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

// isEmpty reports whether there is no key and never was one. s can be nil.
func (s *KeyStore) isEmpty() bool { return s == nil || !s.hasKeys.Load() && s.IsLoaded() }

// find returns the key of a secret, also if it was deleted, or nil. until is when the secret ends; zero: with the key. s can be nil.
func (s *KeyStore) find(hash secretHash) (k *storedKey, until time.Time) {
	if s.isEmpty() {
		return nil, until
	}
	s.mu.RLock()
	defer s.mu.RUnlock()
	if secret, isRotated := s.secrets[hash]; isRotated {
		return s.keys[secretHash(secret.Key)], secret.Until
	}
	return s.keys[hash], until
}
