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
	// Redis or an older state file cannot undo it.
	tombstoneTime = replicated.MaxAbsence
	// expiredTime is how long a key is still listed after it has expired.
	expiredTime = 30 * 24 * time.Hour
)

// The key of an entry in the replicated map is one of these prefixes, followed by a hash.
const (
	keyEntry      = "k" // followed by the ID of an API key
	changeEntry   = "c" // followed by the ID of an API key, and the name of the change
	deletionEntry = "d" // followed by the hash of a nameDeletion
)

// secretPrefix begins the name of a change that is a rotation. The hash of the new secret follows.
const secretPrefix = "secret."

// Errors of a [Store].
var (
	ErrExists    = errors.New("a key with this name already exists")
	ErrNotFound  = errors.New("there is no key with this name")
	ErrInConfig  = errors.New("this key is in the configuration, change it there")
	ErrExpired   = errors.New("this key has expired, change its expires_at first")
	ErrNotLoaded = errors.New("API keys, revocations and blocks are not loaded yet")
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

// Key is an API key that was added through the admin port. It is immutable; a change replaces it with a new Key.
type Key struct {
	Info

	IsDeleted  bool   `json:"deleted,omitempty"`
	Generation uint64 `json:"-"` // differs after each change, which invalidates cached principals
	// IsUnsupported means that a later release has restricted or changed the key in a way that this release does not
	// understand.
	IsUnsupported bool `json:"-"`

	id secretHash // hash of its first secret
	// entry is the key's value in the replicated map: the JSON of the key as it was created, except that expires_at is
	// kept current. The expiry is not a separate change, because it determines how long the map keeps this entry.
	entry   []byte
	changes []change // sorted

	isUnreadable bool // a later release has changed the form of a field in entry
}

// nameDeletion is a tombstone that deletes every key with this name that was created up to the time At. Keys are
// normally deleted by ID, but a node that has not loaded the keys yet does not know their IDs, and writes this instead.
// The tombstone never expires: the entries of the deleted keys stay in the map, and would become valid again without
// it.
type nameDeletion struct {
	Name string    `json:"name"`
	At   time.Time `json:"at"`
}

// Store holds the API keys that administrators add while the cluster runs. It is an index of a replicated map, and safe
// for concurrent use. A change takes effect on this node at once. The methods return it as [replicated.Change] values,
// which the caller must commit.
//
// A deletion is final, and each change has a map entry of its own. So when a node that was partitioned from the cluster
// edits a key, it writes only the field that was edited. Its outdated copy cannot restore a deleted key, an old secret
// or another field.
//
// If two nodes add the same name at the same moment, both keys are valid, and each later change applies to both.
type Store struct {
	now      func() time.Time
	shared   *replicated.Map
	uses     keyUses
	hasKeys  atomic.Bool // lets Find skip the lock until the map has had an entry
	changing sync.Mutex  // held while a change reads and writes the map

	mu         sync.RWMutex              // guards the fields below
	keys       map[secretHash]*Key       // by ID
	secrets    map[secretHash]secretHash // the ID of the key, for each secret from a rotation
	changes    map[secretHash][]change   // by ID of the key; sorted
	names      map[string][]*Key         // without deleted keys
	plans      map[string]map[*Key]bool  // by PlanClaim; without deleted keys
	deletedAt  map[string]time.Time      // time of the latest nameDeletion, by name
	configured map[string]Info           // the keys of the configuration, by name
	generation uint64
}

// New returns an empty store. If uses is not nil, the nodes use it to share the time of each key's last use; see
// [Store.Run].
func New(group *replicated.Group, uses UseStore) *Store {
	s := &Store{
		now:       group.Now,
		uses:      keyUses{store: uses, byName: map[string]*keyUse{}},
		keys:      map[secretHash]*Key{},
		secrets:   map[secretHash]secretHash{},
		names:     map[string][]*Key{},
		plans:     map[string]map[*Key]bool{},
		changes:   map[secretHash][]change{},
		deletedAt: map[string]time.Time{},
	}
	s.shared = group.NewMap(replicated.MapOptions{Name: "api_keys", Capacity: maxKeyEntries, OnChange: s.index})
	return s
}

// index updates the store's maps when an entry of the replicated map changes.
func (s *Store) index(e replicated.Entry) {
	const nameStart = len(keyEntry) + sha256.Size
	if len(e.Key) < nameStart {
		return
	}
	kind := e.Key[:1]
	if len(e.Key) > nameStart && kind != changeEntry { // only changes have a name after the hash
		return
	}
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
			s.addLocked(*k) // applies the changes again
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
				s.addLocked(*k) // marks the key as deleted unless it is newer
			}
		}
	}
}

// addLocked adds or replaces a key, after applying its changes and any nameDeletion.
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

	if plan := k.Claims[PlanClaim]; plan != "" && !k.IsDeleted {
		if s.plans[plan] == nil {
			s.plans[plan] = map[*Key]bool{}
		}
		s.plans[plan][&k] = true
	}
}

func (s *Store) removeLocked(id secretHash) {
	old := s.keys[id]
	if old == nil {
		return
	}

	delete(s.keys, id)
	s.names[old.Name] = slices.DeleteFunc(s.names[old.Name], func(k *Key) bool { return k == old })
	if len(s.names[old.Name]) == 0 {
		delete(s.names, old.Name)
	}

	plan := old.Claims[PlanClaim]
	delete(s.plans[plan], old)
	if len(s.plans[plan]) == 0 {
		delete(s.plans, plan)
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

// IsLoaded reports whether the store has received the keys that were added before this node started. s can be nil.
func (s *Store) IsLoaded() bool { return s == nil || s.shared.IsLoaded() }

// SetConfigured tells the store which keys the configuration file defines. The store includes them in its lists, and
// [Store.Add] rejects their names.
func (s *Store) SetConfigured(keys []Info) {
	configured := make(map[string]Info, len(keys))
	for _, k := range keys {
		configured[k.Name] = k
	}

	s.mu.Lock()
	defer s.mu.Unlock()
	s.configured = configured
}

// NewSecret is a secret that has been created, but not yet shown to the administrator.
type NewSecret struct {
	Key     string              // the secret itself; the store keeps only its hash
	Info    Info                // the key that the secret belongs to
	Changes []replicated.Change // for the caller to commit
	// Discard invalidates the secret, for example because it could not be stored.
	Discard func() replicated.Change
	// EndOthers makes the earlier secrets of a rotated key expire no later than at. Only [Store.Rotate] sets it.
	EndOthers func(at time.Time) ([]replicated.Change, error)
}

// Add creates a key. The error is [ErrExists], [ErrTooMany] or [ErrNotLoaded], or it joins one [check.FieldError] for
// each invalid field.
func (s *Store) Add(info Info) (NewSecret, error) {
	if err := errors.Join(info.validate(), checkExpiry(info.ExpiresAt, s.now())); err != nil {
		return NewSecret{}, err
	}

	s.changing.Lock()
	defer s.changing.Unlock()

	_, err := s.keysNamed(info.Name)
	switch {
	case errors.Is(err, ErrNotLoaded):
		return NewSecret{}, err
	case !errors.Is(err, ErrNotFound):
		return NewSecret{}, ErrExists
	}

	// A nameDeletion deletes all keys of this name that were created up to its time, which can be in the future if its
	// node's clock is ahead. Move CreatedAt past that time, so that the new key is not deleted at once.
	s.mu.RLock()
	if at, ok := s.deletedAt[info.Name]; ok && !info.CreatedAt.After(at) {
		info.CreatedAt = at.Truncate(time.Second).Add(time.Second)
	}
	s.mu.RUnlock()

	key := Generate()
	id := sha256.Sum256([]byte(key))
	changes, err := s.set(write{key: entryKey(keyEntry, id), value: info, expiresAt: info.ExpiresAt})
	discard := func() replicated.Change { return s.deleteKey(id, info.Name) }
	return NewSecret{Key: key, Info: info, Changes: changes, Discard: discard}, err
}

// Patch changes a key, as a JSON merge patch does (RFC 7396). A nil field leaves that part of the key unchanged.
type Patch struct {
	Scope     *string
	Claims    map[string]*string // a nil value removes the claim; claims that are not listed stay
	ExpiresAt *time.Time         // the zero time means that the key never expires

	RemovesClaims bool // removes all claims

	// ReceivedAt is when the request for the patch arrived; the zero time means now. ExpiresAt is checked against this
	// time instead of the clock. So an administrator can suspend a key with an expiry one second ahead, even if that
	// second passes while the request waits for Redis or other nodes.
	ReceivedAt time.Time
}

// NewClaims returns the claims that the patch sets.
func (p Patch) NewClaims() map[string]string { return withoutRemoved(p.Claims) }

// Update changes a key, and keeps its secrets. It returns the key before and after the change. The error is
// [ErrNotFound], [ErrInConfig], [ErrNotLoaded] or [ErrTooMany], or it names invalid fields as in [Store.Add]. After
// ErrTooMany, some fields may have changed.
func (s *Store) Update(name string, patch Patch) (was, is Info, changes []replicated.Change, err error) {
	s.changing.Lock()
	defer s.changing.Unlock()

	keys, err := s.keysNamed(name)
	if err != nil {
		return was, is, nil, err
	}

	values := Info{Name: name, Scope: *cmp.Or(patch.Scope, new("")), Claims: patch.NewClaims()}
	expiryErr := checkExpiry(*cmp.Or(patch.ExpiresAt, &time.Time{}), cmp.Or(patch.ReceivedAt, s.now()))
	if err := errors.Join(values.validate(), expiryErr); err != nil {
		return was, is, nil, err
	}

	// Each field becomes a change of its own.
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
			// The expiry is not a separate change, but part of the key's own entry, so rewrite that entry. Decode it
			// into a map rather than a struct, to preserve fields that a later release may have added.
			fields := map[string]any{}
			decoder := json.NewDecoder(bytes.NewReader(k.entry))
			decoder.UseNumber()
			_ = decoder.Decode(&fields)

			fields["expires_at"] = patch.ExpiresAt
			writes = append(writes, write{key: entryKey(keyEntry, k.id), value: fields, expiresAt: *patch.ExpiresAt})
		}
	}

	changes, err = s.set(writes...)
	updated, _ := s.Find(keys[0].id)
	return keys[0].Info, cmp.Or(updated, keys[0]).Info, changes, err
}

// nextChangeTime returns [change.At] for a new change of the given keys. That is the current time, or just after their
// latest change if that is later, so that the new change sorts last even if clocks differ.
func (s *Store) nextChangeTime(keys []*Key) int64 {
	at := s.now().UnixMicro()
	for _, k := range keys {
		if len(k.changes) > 0 {
			at = max(at, k.changes[len(k.changes)-1].At+1)
		}
	}
	return at
}

// Rotate adds a secret to a key. Its earlier secrets stay valid until [NewSecret.EndOthers] is called. The error is
// [ErrNotFound], [ErrInConfig], [ErrExpired], [ErrTooMany] or [ErrNotLoaded].
func (s *Store) Rotate(name string) (NewSecret, error) {
	s.changing.Lock()
	defer s.changing.Unlock()

	keys, err := s.keysNamed(name)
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

		// Concurrent adds can leave several keys with one name, and the secrets of all of them must expire. Only the
		// first key gets the new secret, so rotate the others to random secrets that are thrown away.
		for _, k := range keys[1:] {
			writes = append(writes, write{key: rotationKey(k.id, Generate()), value: rotation})
		}

		// Let the entry of the previous rotation expire. It is no longer needed to invalidate older secrets, because
		// this rotation invalidates them too.
		for _, c := range slices.Backward(keys[0].changes) {
			if !c.OthersUntil.IsZero() {
				previous := entryKey(changeEntry, keys[0].id) + c.name
				writes = append(writes, write{key: previous, value: c.value, expiresAt: at})
				break
			}
		}

		return s.set(writes...)
	}

	return added, err
}

// rotationKey returns the map key for the rotation that adds a secret to the API key with this ID.
func rotationKey(id secretHash, secret string) string {
	return entryKey(changeEntry, id) + entryKey(secretPrefix, sha256.Sum256([]byte(secret)))
}

// Delete deletes a key with all its secrets, and returns its last state. If the keys are not loaded, it deletes every
// key created under this name so far. The error is [ErrNotFound], [ErrInConfig] or [ErrTooMany].
func (s *Store) Delete(name string) (was Info, changes []replicated.Change, err error) {
	s.changing.Lock()
	defer s.changing.Unlock()

	keys, err := s.keysNamed(name)
	switch {
	case errors.Is(err, ErrNotLoaded) && !isName(name):
		return was, nil, ErrNotFound
	case errors.Is(err, ErrNotLoaded):
		deletion := nameDeletion{Name: name, At: s.now().UTC()}
		key := entryKey(deletionEntry, sha256.Sum256(fmt.Append(nil, deletion)))
		changes, err = s.set(write{key: key, value: deletion})
		return Info{Name: name}, changes, err
	case err != nil:
		return was, nil, err
	}

	for _, k := range keys {
		changes = append(changes, s.deleteKey(k.id, name))

		// The key's changes are no longer needed. Write them again with an expiry, so that the map drops them.
		for _, c := range k.changes {
			key := entryKey(changeEntry, k.id) + c.name
			changes = append(changes, s.shared.SetFinal(key, c.value, s.now().Add(tombstoneTime)))
		}
	}
	return keys[0].Info, changes, nil
}

func (s *Store) deleteKey(id secretHash, name string) replicated.Change {
	value, _ := json.Marshal(Key{Name: name, IsDeleted: true}) // cannot fail
	return s.shared.SetFinal(entryKey(keyEntry, id), value, s.now().Add(tombstoneTime))
}

func entryKey(kind string, hash secretHash) string { return kind + string(hash[:]) }

// write is an entry to be set in the replicated map.
type write struct {
	key   string
	value any // encoded as JSON
	// expiresAt is when the key or secret expires. The entry is kept for tombstoneTime after that, or forever if
	// expiresAt is zero.
	expiresAt time.Time
}

// set writes entries in the given order, until one fails.
func (s *Store) set(writes ...write) (changes []replicated.Change, err error) {
	for _, w := range writes {
		text, err := json.Marshal(w.value)
		if err != nil {
			return nil, err
		}

		keepUntil := w.expiresAt
		if !keepUntil.IsZero() {
			keepUntil = keepUntil.Add(tombstoneTime)
		}

		change, err := s.shared.Set(w.key, text, keepUntil)
		if errors.Is(err, replicated.ErrFull) {
			return nil, ErrTooMany
		}
		if err != nil {
			return nil, err
		}
		changes = append(changes, change)
	}
	return changes, nil
}

// FindByName returns the stored key with this name. The error is [ErrNotFound], [ErrInConfig] or [ErrNotLoaded]. s can
// be nil.
func (s *Store) FindByName(name string) (*Key, error) {
	if s.IsEmpty() {
		return nil, ErrNotFound
	}

	keys, err := s.keysNamed(name)
	if err != nil {
		return nil, err
	}
	return keys[0], nil
}

// keysNamed returns the stored keys with this name. There is usually one, and more only if several nodes added the
// name concurrently. If there is none, the error is [ErrInConfig], [ErrNotLoaded] or [ErrNotFound].
func (s *Store) keysNamed(name string) ([]*Key, error) {
	s.mu.RLock()
	defer s.mu.RUnlock()

	keys := s.keysNamedLocked(name, s.now())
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

func (s *Store) keysNamedLocked(name string, now time.Time) []*Key {
	return slices.DeleteFunc(slices.Clone(s.names[name]), func(k *Key) bool { return !k.isListed(now) })
}

// isListed reports whether the key is unexpired, or has expired so recently that it is still listed.
func (k *Key) isListed(now time.Time) bool {
	return k.ExpiresAt.IsZero() || now.Sub(k.ExpiresAt) <= expiredTime
}

// IsEmpty reports whether the store is loaded and has never had a key, so that lookups can be skipped. s can be nil.
func (s *Store) IsEmpty() bool { return s == nil || (!s.hasKeys.Load() && s.IsLoaded()) }

// Find returns the key whose secret has this hash, even if the key was deleted, or nil. until is when a rotation makes
// the secret expire. It is zero if the secret is valid as long as the key. s can be nil.
func (s *Store) Find(hash [sha256.Size]byte) (k *Key, until time.Time) {
	if s.IsEmpty() {
		return nil, until
	}

	s.mu.RLock()
	defer s.mu.RUnlock()

	// s.secrets has the key's ID for each secret from a rotation. For a key's first secret, the hash itself is the ID.
	id := cmp.Or(s.secrets[hash], hash)

	// Find the earliest expiry among the rotations after the one that added this secret.
	for _, c := range slices.Backward(s.changes[id]) {
		if strings.TrimPrefix(c.name, secretPrefix) == string(hash[:]) {
			break
		}
		if !c.OthersUntil.IsZero() && (until.IsZero() || c.OthersUntil.Before(until)) {
			until = c.OthersUntil
		}
	}
	return s.keys[id], until
}
