package tickets

import (
	"encoding/binary"
	"fmt"
	"slices"
	"time"

	"github.com/go-api-gateway-pro/gateway/internal/sealed"
	"github.com/go-api-gateway-pro/gateway/internal/secret"
	"github.com/go-api-gateway-pro/gateway/internal/wire"
)

// SetBroadcast sets the function that sends a message to all other nodes. It must neither block nor call the keyring.
func (r *Keyring) SetBroadcast(broadcast func(message []byte)) {
	r.mu.Lock()
	defer r.mu.Unlock()

	r.broadcast = broadcast
}

// UseSecrets sets the elements of cluster.secret_key, whose order does not matter. Keys are shared only among nodes
// that have the same elements, and not at all without any. If the elements change, all keys are deleted.
func (r *Keyring) UseSecrets(secrets secret.List) error {
	sealer, err := newSealer(secrets)
	if err != nil {
		return fmt.Errorf("cannot derive the key that seals session ticket keys: %w", err)
	}

	r.mu.Lock()
	defer r.mu.Unlock()

	if fingerprint(sealer) != fingerprint(r.sealer) {
		r.sealer = sealer
		r.keys = nil
	}
	return nil
}

// newSealer derives one key from all secrets, so that a leaked one does not open it. It returns nil without secrets.
func newSealer(secrets secret.List) (*sealed.Key, error) {
	if len(secrets) == 0 {
		return nil, nil
	}

	joined := []byte("session ticket keys")
	for _, s := range slices.Compact(slices.Sorted(slices.Values(secrets))) {
		joined = wire.AppendBytes(joined, string(s))
	}

	var keyring sealed.Keyring
	if err := keyring.Use([]secret.String{secret.String(joined)}); err != nil {
		return nil, err
	}
	return &keyring.Keys()[0], nil
}

func fingerprint(sealer *sealed.Key) string {
	if sealer == nil {
		return ""
	}
	return sealer.Fingerprint
}

// MarshalBinary returns all keys as a sealed message, which is empty without cluster.secret_key. It never fails.
func (r *Keyring) MarshalBinary() ([]byte, error) {
	r.mu.Lock()
	defer r.mu.Unlock()

	if r.sealer == nil {
		return nil, nil
	}
	return r.sealLocked(r.now()), nil
}

// sealLocked returns a message with an element for each key: its secret, and its age in nanoseconds.
func (r *Keyring) sealLocked(now time.Time) []byte {
	plaintext := []byte{wire.Version}
	for _, k := range r.keys {
		if k.isExpired(now) {
			continue
		}

		element := wire.AppendBytes(nil, k.secret[:])
		element = binary.AppendUvarint(element, uint64(k.age(now)))
		plaintext = wire.AppendBytes(plaintext, element)
	}
	return r.sealer.Seal(nil, nil, plaintext, nil)
}

// Merge adds the keys in another node's message. It ignores a message that is sealed with other secrets, which is
// normal while cluster.secret_key is being rotated. A malformed message is an error, and changes nothing.
func (r *Keyring) Merge(message []byte) error {
	// The lock is held throughout, so that no key that was sealed with old secrets is added after UseSecrets.
	r.mu.Lock()
	defer r.mu.Unlock()

	if r.sealer == nil {
		return nil
	}
	plaintext, err := r.sealer.Open(nil, nil, message, nil)
	if err != nil {
		return nil
	}

	received, err := decodeKeys(plaintext)
	if err != nil {
		return fmt.Errorf("cannot decode session ticket keys: %w", err)
	}

	now := r.now()
	for _, theirs := range received {
		name := nameOf(theirs.secret)
		if slices.Contains(r.tombstones, name) {
			continue
		}

		created := now.Add(-theirs.age)
		known := r.findLocked(name)
		switch {
		case known == nil:
			r.keys = append(r.keys, newKey(theirs.secret, created))
		case theirs.age > known.age(now): // the message that brought the key was delayed
			known.created = created
		}
	}
	r.pruneLocked(now)
	return nil
}

// sharedKey is a key as a message has it.
type sharedKey struct {
	secret *[secretSize]byte
	age    time.Duration // at most keyLifetime
}

// decodeKeys returns the first maxKeys keys of an opened message, which are the newest.
func decodeKeys(plaintext []byte) ([]sharedKey, error) {
	var keys []sharedKey

	message := wire.Open(plaintext)
	for message.More() && len(keys) < maxKeys {
		element := message.Element()
		keySecret := element.Bytes()
		age := min(element.Uvarint(), uint64(keyLifetime))

		if err := element.Err(); err != nil {
			return nil, err
		}
		if len(keySecret) != secretSize {
			return nil, fmt.Errorf("a key must have %d bytes, got %d", secretSize, len(keySecret))
		}
		keys = append(keys, sharedKey{secret: (*[secretSize]byte)(keySecret), age: time.Duration(age)})
	}
	return keys, message.Err()
}
