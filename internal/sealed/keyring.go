package sealed

import (
	"crypto/aes"
	"crypto/cipher"
	"crypto/hkdf"
	"crypto/hmac"
	"crypto/sha256"
	"encoding/hex"
	"errors"
	"sync/atomic"

	"github.com/go-api-gateway-pro/gateway/internal/secret"
)

// Keyring has the keys that are derived from cluster.secret_key. It is safe for concurrent use after the first call
// of [Keyring.Use].
type Keyring struct{ keys atomic.Pointer[[]Key] }

// Key holds the keys that are derived from one element of cluster.secret_key.
type Key struct {
	cipher.AEAD        // AES-256-GCM. Seal and Open take no nonce.
	Fingerprint string // identifies the key without revealing it

	nameKey []byte
}

// Use replaces the keys. There must be at least one.
func (r *Keyring) Use(secrets []secret.String) error {
	if len(secrets) == 0 {
		return errors.New("there is no key to encrypt values with")
	}

	keys := make([]Key, len(secrets))
	for i, s := range secrets {
		valueKey, errValues := hkdf.Key(sha256.New, []byte(s), nil, "values in Redis", 32)
		nameKey, errNames := hkdf.Key(sha256.New, []byte(s), nil, "names in Redis", sha256.Size)
		block, err := aes.NewCipher(valueKey)
		if err := errors.Join(errValues, errNames, err); err != nil {
			return err
		}

		key := &keys[i]
		key.AEAD, err = cipher.NewGCMWithRandomNonce(block)
		if err != nil {
			return err
		}
		key.nameKey = nameKey
		key.Fingerprint = key.Hide("")[:8] // the HMAC of any fixed text identifies the key
	}

	r.keys.Store(&keys)
	return nil
}

// Keys returns the current keys. The first one encrypts, and all can decrypt.
func (r *Keyring) Keys() []Key { return *r.keys.Load() }

// Hide returns a keyed hash of a name, so that Redis need not store the name itself.
func (k Key) Hide(name string) string {
	mac := hmac.New(sha256.New, k.nameKey)
	mac.Write([]byte(name))
	return hex.EncodeToString(mac.Sum(nil)[:16])
}
