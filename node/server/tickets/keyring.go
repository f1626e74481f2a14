package tickets

import (
	"cmp"
	"context"
	"crypto/rand"
	"crypto/sha256"
	"crypto/tls"
	mathrand "math/rand/v2"
	"slices"
	"sync"
	"time"

	"github.com/go-api-gateway-pro/gateway/internal/deadline"
	"github.com/go-api-gateway-pro/gateway/internal/sealed"
)

const (
	// keyLifetime is how long a key exists. RFC 5246 appendix F.1.4 suggests this limit for sessions.
	keyLifetime = 24 * time.Hour

	// A node creates a key when the newest one has reached an age between these two.
	minRotationAge = 50 * time.Minute
	maxRotationAge = time.Hour

	// activationAge is the age from which a key encrypts tickets. It covers many rounds of anti-entropy.
	activationAge = 5 * time.Minute

	// checkInterval is how often a node without handshakes rotates its keys, and deletes the expired ones.
	checkInterval = time.Minute

	// maxKeys bounds the memory and the messages. Rotation needs at most 29 keys, and each side of a partition has its
	// own. Beyond the bound, the oldest keys are evicted.
	maxKeys = 256

	secretSize = 32 // bytes
	nameSize   = 8  // bytes
)

// key is one session ticket key.
type key struct {
	name    [nameSize]byte   // public; each ticket begins with it
	secret  [secretSize]byte // for the other nodes
	cipher  *tls.Config      // has only this key, and encrypts and decrypts tickets
	created time.Time        // by this node's clock; guarded by Keyring.mu
}

func newKey(secret *[secretSize]byte, created time.Time) *key {
	k := &key{name: nameOf(secret), secret: *secret, cipher: &tls.Config{}, created: created}
	k.cipher.SetSessionTicketKeys([][secretSize]byte{*secret})
	return k
}

func nameOf(secret *[secretSize]byte) [nameSize]byte {
	hash := sha256.Sum256(secret[:])
	return [nameSize]byte(hash[:])
}

// age returns how old the key is. It asks both clocks, because the wall clock can be set back, and the monotonic clock
// stops while the machine is suspended.
func (k *key) age(now time.Time) time.Duration {
	monotonic := now.Sub(k.created)
	wall := now.Round(0).Sub(k.created)
	return max(monotonic, wall, 0)
}

func (k *key) isExpired(now time.Time) bool { return k.age(now) >= keyLifetime }

// Keyring holds the session ticket keys of a node. It implements the State of package cluster. Its methods are safe for
// concurrent use, and none waits for the network.
type Keyring struct {
	now         func() time.Time
	rotationAge time.Duration // age of the newest key at which this node creates the next one

	mu         sync.Mutex       // guards the fields below
	keys       []*key           // newest first
	tombstones [][nameSize]byte // names of the last maxKeys keys that have expired
	sealer     *sealed.Key      // encrypts messages; nil without cluster.secret_key
	broadcast  func(message []byte)
}

// New returns an empty keyring. It shares no keys before [Keyring.UseSecrets] is called.
func New(now func() time.Time) *Keyring {
	return &Keyring{
		now:         now,
		rotationAge: minRotationAge + mathrand.N(maxRotationAge-minRotationAge),
		broadcast:   func([]byte) {},
	}
}

// Run rotates the keys and deletes the expired ones, until ctx is canceled. Start it once the node has the state of the
// cluster, or each restart would add a key.
func (r *Keyring) Run(ctx context.Context) {
	for ctx.Err() == nil {
		r.mu.Lock()
		now := r.now()
		r.pruneLocked(now)
		r.rotateLocked(now)
		r.mu.Unlock()

		deadline.Sleep(ctx, checkInterval)
	}
}

// encryptionKey returns the key for a new ticket.
func (r *Keyring) encryptionKey() *key {
	r.mu.Lock()
	defer r.mu.Unlock()

	now := r.now()
	r.rotateLocked(now) // a handshake cannot wait for Run, for example after UseSecrets has deleted all keys

	for _, k := range r.keys {
		if k.age(now) >= activationAge && !k.isExpired(now) {
			return k
		}
	}
	return r.keys[0]
}

// decryptionKey returns the key with a name, or nil if it is unknown or has expired.
func (r *Keyring) decryptionKey(name [nameSize]byte) *key {
	r.mu.Lock()
	defer r.mu.Unlock()

	k := r.findLocked(name)
	if k == nil || k.isExpired(r.now()) {
		return nil
	}
	return k
}

func (r *Keyring) findLocked(name [nameSize]byte) *key {
	for _, k := range r.keys {
		if k.name == name {
			return k
		}
	}
	return nil
}

// rotateLocked creates and broadcasts a key, unless there is a recent one.
func (r *Keyring) rotateLocked(now time.Time) {
	if len(r.keys) > 0 && r.keys[0].age(now) < r.rotationAge {
		return
	}

	var secret [secretSize]byte
	_, _ = rand.Read(secret[:]) // never fails
	r.keys = append(r.keys, newKey(&secret, now))
	r.pruneLocked(now)

	if r.sealer != nil {
		r.broadcast(r.sealLocked(now))
	}
}

// pruneLocked sorts the keys, and deletes those that have expired or exceed maxKeys.
func (r *Keyring) pruneLocked(now time.Time) {
	for _, k := range r.keys {
		if k.isExpired(now) {
			r.tombstones = append(r.tombstones, k.name)
		}
	}
	r.tombstones = r.tombstones[max(0, len(r.tombstones)-maxKeys):]

	r.keys = slices.DeleteFunc(r.keys, func(k *key) bool { return k.isExpired(now) })
	slices.SortFunc(r.keys, func(a, b *key) int {
		return cmp.Or(cmp.Compare(a.age(now), b.age(now)), slices.Compare(a.name[:], b.name[:]))
	})

	if len(r.keys) > maxKeys {
		r.keys = slices.Clone(r.keys[:maxKeys]) // a copy, so that the evicted keys are freed
	}
}
