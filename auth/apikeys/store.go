package apikeys

import (
	"bytes"
	"cmp"
	"crypto/sha256"
	"encoding/json"
	"errors"
	"fmt"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	"github.com/go-api-gateway-pro/gateway/internal/check"
	"github.com/go-api-gateway-pro/gateway/internal/header"
	"github.com/go-api-gateway-pro/gateway/internal/replicated"
)

const (
	// maxKeyEntries is the capacity of the map. A key needs one entry, even when it is deleted, and one more for each
	// rotation, and for each claim or scope that was changed.
	maxKeyEntries = 500_000
	// tombstoneTime is how long the deletion or expiry of a key or secret is remembered, so that an older backup of
	// Redis cannot undo it.
	tombstoneTime = 400 * 24 * time.Hour
	// expiredTime is how long a key is still listed after it has expired.
	expiredTime = 30 * 24 * time.Hour

	// The map has three kinds of entries. Each prefix is followed by a hash: the ID of a key, or the hash of a
	// nameDeletion. The name of a change follows the ID.
	keyEntry, changeEntry, deletionEntry = "k", "c", "d"
	secretPrefix                         = "secret."
)

// Errors of a [Store].
var (
	ErrExists    = errors.New("a key with this name already exists")
	ErrNotFound  = errors.New("there is no key with this name")
	ErrInConfig  = errors.New("this key is in the configuration, change it there")
	ErrExpired   = errors.New("this key has expired, change its expires_at first")
	ErrNotLoaded = errors.New("API keys and revocations are not loaded yet")
	ErrTooMany   = fmt.Errorf("keys and their changes have %d entries, which is the limit", maxKeyEntries)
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
	// IsUnsupported means that a later release has restricted or changed the key in a way that this one does not know.
	IsUnsupported bool `json:"-"`

	id      secretHash // hash of its first secret
	entry   []byte     // the key as it was created, but with its current expiry, which the entry must outlast
	changes []change   // sorted

	isUnreadable bool // a later release has changed the form of a field in entry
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
// A deletion is final, and each change has an entry of its own. So a node that was cut off cannot bring back
// a key, a secret or a field that it did not set. If two nodes add the same name at the same moment, both keys are
// valid, and each later change applies to both.
type Store struct {
	now      func() time.Time
	shared   *replicated.Map
	uses     keyUses
	hasKeys  atomic.Bool // saves the lock while there are none
	changing sync.Mutex  // held while a change reads and writes the map

	mu         sync.RWMutex              // guards the fields below
	keys       map[secretHash]*Key       // by ID
	secrets    map[secretHash]secretHash // the ID of the key, for each secret from a rotation
	changes    map[secretHash][]change   // by ID of the key; sorted
	names      map[string][]*Key         // without deleted keys
	deletedAt  map[string]time.Time      // time of the latest nameDeletion, by name
	configured map[string]Info           // the keys of the configuration, by name
	generation uint64
}

// New returns an empty store. With uses, the nodes share when each key was last used; see [Store.Run].
func New(group *replicated.Group, uses UseStore) *Store {
	s := &Store{
		now:       group.Now,
		uses:      keyUses{store: uses, byName: map[string]*keyUse{}},
		keys:      map[secretHash]*Key{},
		secrets:   map[secretHash]secretHash{},
		names:     map[string][]*Key{},
		changes:   map[secretHash][]change{},
		deletedAt: map[string]time.Time{},
	}
	s.shared = group.NewMap(replicated.MapOptions{Name: "api_keys", Capacity: maxKeyEntries, OnChange: s.index})
	return s
}

func (s *Store) index(e replicated.Entry) {
	const nameStart = len(keyEntry) + sha256.Size
	if len(e.Key) < nameStart || (len(e.Key) > nameStart && e.Key[:1] != changeEntry) {
		return
	}
	kind := e.Key[:1]
	hash := secretHash([]byte(e.Key[1:nameStart]))
	s.mu.Lock()
	defer s.mu.Unlock()
	s.hasKeys.Store(true)
	switch kind {
	case changeEntry:
		name := e.Key[nameStart:]
		s.changes[hash] = withChange(s.changes[hash], name, e.Value)
		if len(s.changes[hash]) == 0 {
			delete(s.changes, hash)
		}
		if secret, ok := strings.CutPrefix(name, secretPrefix); ok && len(secret) == sha256.Size {
			delete(s.secrets, secretHash([]byte(secret)))
			if len(e.Value) > 0 {
				s.secrets[secretHash([]byte(secret))] = hash
			}
		}
		if k := s.keys[hash]; k != nil {
			s.addLocked(*k)
		}
	case keyEntry:
		s.removeLocked(hash)
		k := Key{id: hash, entry: e.Value}
		k.isUnreadable = json.Unmarshal(e.Value, &k) != nil
		if k.IsDeleted || isName(k.Name) {
			s.addLocked(k)
		}
	case deletionEntry:
		var deletion nameDeletion
		if json.Unmarshal(e.Value, &deletion) == nil && deletion.At.After(s.deletedAt[deletion.Name]) {
			s.deletedAt[deletion.Name] = deletion.At
			for _, k := range slices.Clone(s.names[deletion.Name]) {
				s.addLocked(*k)
			}
		}
	}
}

// addLocked adds or replaces a key, with its changes applied.
func (s *Store) addLocked(k Key) {
	s.removeLocked(k.id)
	k.applyChanges(s.changes[k.id])
	if at, ok := s.deletedAt[k.Name]; ok && !k.CreatedAt.After(at) {
		k.IsDeleted = true
	}
	s.generation++
	k.Generation = s.generation
	s.keys[k.id] = &k
	if !k.IsDeleted {
		s.names[k.Name] = append(s.names[k.Name], &k)
	}
}

func (s *Store) removeLocked(id secretHash) {
	if old := s.keys[id]; old != nil {
		delete(s.keys, id)
		s.names[old.Name] = slices.DeleteFunc(s.names[old.Name], func(k *Key) bool { return k == old })
		if len(s.names[old.Name]) == 0 {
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

func checkExpiry(at, now time.Time) error {
	if !at.IsZero() && !at.After(now) {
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
	Key     string // only its hash is kept
	Info    Info
	Changes []replicated.Change
	// Discard invalidates the secret, for example because it could not be stored.
	Discard func() replicated.Change
	// EndOthers makes the earlier secrets of a rotated key expire at this time at the latest.
	EndOthers func(at time.Time) ([]replicated.Change, error)
}

// Add creates a key. The error is [ErrExists], [ErrTooMany] or [ErrNotLoaded], or it joins problems that begin with
// the name of a field.
func (s *Store) Add(info Info) (NewSecret, error) {
	if err := errors.Join(info.validate(), checkExpiry(info.ExpiresAt, s.now())); err != nil {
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
	changes, err := s.set(write{entryKey(keyEntry, id), info, info.ExpiresAt})
	discard := func() replicated.Change { return s.deleteKey(id, info.Name) }
	return NewSecret{Key: key, Info: info, Changes: changes, Discard: discard}, err
}

// Patch changes a key, as a JSON merge patch does (RFC 7396).
type Patch struct {
	Scope     *string            // nil: unchanged
	Claims    map[string]*string // nil removes a claim; others stay
	ExpiresAt *time.Time         // nil: unchanged; zero: never

	RemovesClaims bool // removes all claims

	// ReceivedAt is the time that ExpiresAt must follow; zero: now. A patch that suspends a key with an expiry in one
	// second stays valid while it waits for Redis or other nodes.
	ReceivedAt time.Time
}

// NewClaims returns the claims that the patch sets.
func (p Patch) NewClaims() map[string]string { return withoutRemoved(p.Claims) }

// Update changes a key, and keeps its secrets. The error is [ErrNotFound], [ErrInConfig] or [ErrNotLoaded], or it
// names fields as for [Store.Add]. After [ErrTooMany], some fields may have changed.
func (s *Store) Update(name string, patch Patch) (was, is Info, changes []replicated.Change, err error) {
	s.changing.Lock()
	defer s.changing.Unlock()
	keys, err := s.named(name)
	if err != nil {
		return was, is, nil, err
	}
	values := Info{Name: name, Scope: *cmp.Or(patch.Scope, new("")), Claims: patch.NewClaims()}
	expiryErr := checkExpiry(*cmp.Or(patch.ExpiresAt, &time.Time{}), cmp.Or(patch.ReceivedAt, s.now()))
	if err := errors.Join(values.validate(), expiryErr); err != nil {
		return was, is, nil, err
	}
	at := s.nextChangeTime(keys)
	patches := map[string]map[string]any{}
	if patch.Scope != nil {
		patches["scope"] = map[string]any{"at": at, "scope": patch.Scope}
	}
	if patch.RemovesClaims {
		patches["claims"] = map[string]any{"at": at, "claims": nil}
	}
	for claim, value := range patch.Claims {
		patches["claims."+claim] = map[string]any{"at": at, "claims": map[string]any{claim: value}}
	}
	var writes []write
	for _, k := range keys {
		for field, value := range patches {
			writes = append(writes, write{key: entryKey(changeEntry, k.id) + field, value: value})
		}
		if patch.ExpiresAt != nil {
			fields := map[string]any{} // so that the fields of later releases stay
			decoder := json.NewDecoder(bytes.NewReader(k.entry))
			decoder.UseNumber()
			_ = decoder.Decode(&fields)
			fields["expires_at"] = patch.ExpiresAt
			writes = append(writes, write{entryKey(keyEntry, k.id), fields, *patch.ExpiresAt})
		}
	}
	changes, err = s.set(writes...)
	updated, _ := s.Find(keys[0].id)
	return keys[0].Info, cmp.Or(updated, keys[0]).Info, changes, err
}

// nextChangeTime returns [change.At] for a change of the given keys.
func (s *Store) nextChangeTime(keys []*Key) int64 {
	at := s.now().UnixMicro()
	for _, k := range keys {
		if len(k.changes) > 0 {
			at = max(at, k.changes[len(k.changes)-1].At+1)
		}
	}
	return at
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
	if checkExpiry(keys[0].ExpiresAt, s.now()) != nil {
		return NewSecret{}, ErrExpired
	}
	added := NewSecret{Key: Generate(), Info: keys[0].Info}
	rotation := change{At: s.nextChangeTime(keys)}
	entry := rotationKey(keys[0].id, added.Key)
	added.Changes, err = s.set(write{key: entry, value: rotation})
	added.Discard = func() replicated.Change { return s.shared.SetFinal(entry, nil, s.now().Add(tombstoneTime)) }
	added.EndOthers = func(at time.Time) ([]replicated.Change, error) {
		rotation.OthersUntil = at
		if !at.After(s.now()) {
			rotation.OthersUntil = time.Unix(0, 0).UTC() // in the past even for a node whose clock is behind
		}
		writes := []write{{key: entry, value: rotation}}
		for _, k := range keys[1:] { // they are rotated to a secret that nobody gets
			writes = append(writes, write{key: rotationKey(k.id, Generate()), value: rotation})
		}
		for _, c := range slices.Backward(keys[0].changes) {
			if !c.OthersUntil.IsZero() { // the previous rotation can expire, because this one ends the same secrets
				writes = append(writes, write{entryKey(changeEntry, keys[0].id) + c.name, c.value, at})
				break
			}
		}
		return s.set(writes...)
	}
	return added, err
}

func rotationKey(id secretHash, secret string) string {
	return entryKey(changeEntry, id) + entryKey(secretPrefix, sha256.Sum256([]byte(secret)))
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
		key := entryKey(deletionEntry, sha256.Sum256(fmt.Append(nil, deletion)))
		changes, err = s.set(write{key: key, value: deletion})
		return Info{Name: name}, changes, err
	} else if err != nil {
		return was, nil, err
	}
	for _, k := range keys {
		changes = append(changes, s.deleteKey(k.id, name))
		for _, c := range k.changes { // they have ended with the key; this only lets their entries expire
			key := entryKey(changeEntry, k.id) + c.name
			changes = append(changes, s.shared.SetFinal(key, c.value, s.now().Add(tombstoneTime)))
		}
	}
	return keys[0].Info, changes, nil
}

func (s *Store) deleteKey(id secretHash, name string) replicated.Change {
	value, _ := json.Marshal(Key{Info: Info{Name: name}, IsDeleted: true}) // cannot fail
	return s.shared.SetFinal(entryKey(keyEntry, id), value, s.now().Add(tombstoneTime))
}

func entryKey(kind string, hash secretHash) string { return kind + string(hash[:]) }

// write is an entry to be set.
type write struct {
	key   string
	value any
	ends  time.Time // the entry is kept for tombstoneTime after this; zero: for ever
}

// set writes entries in the given order, until one fails.
func (s *Store) set(writes ...write) (changes []replicated.Change, err error) {
	for _, w := range writes {
		text, err := json.Marshal(w.value)
		if err != nil {
			return nil, err
		}
		if !w.ends.IsZero() {
			w.ends = w.ends.Add(tombstoneTime)
		}
		change, err := s.shared.Set(w.key, text, w.ends)
		if errors.Is(err, replicated.ErrFull) {
			return nil, ErrTooMany
		} else if err != nil {
			return nil, err
		}
		changes = append(changes, change)
	}
	return changes, nil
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

// IsEmpty reports whether there is no key and never was one. s can be nil.
func (s *Store) IsEmpty() bool { return s == nil || (!s.hasKeys.Load() && s.IsLoaded()) }

// Find returns the key of a secret, even if it was deleted, or nil. until is when the secret expires; zero: with the
// key. s can be nil.
func (s *Store) Find(hash [sha256.Size]byte) (k *Key, until time.Time) {
	if s.IsEmpty() {
		return nil, until
	}
	s.mu.RLock()
	defer s.mu.RUnlock()
	id := cmp.Or(s.secrets[hash], hash)
	for _, c := range slices.Backward(s.changes[id]) {
		if strings.TrimPrefix(c.name, secretPrefix) == string(hash[:]) {
			break // only later rotations end a secret
		} else if !c.OthersUntil.IsZero() && (until.IsZero() || c.OthersUntil.Before(until)) {
			until = c.OthersUntil
		}
	}
	return s.keys[id], until
}
