package auth

import (
	"crypto/sha256"
	"fmt"
	"strings"

	"github.com/go-api-gateway-pro/gateway/auth/revocation"
)

// keySecret identifies the secret with which an API key has authenticated. The key's name does not: it survives a
// rotation, and a new key can take it.
type keySecret struct {
	hash         [sha256.Size]byte
	isConfigured bool // it is from the configuration, and not from the store
}

// Recheck returns an error if an operator has revoked, deleted or rotated out the credential with which p has
// authenticated earlier, perhaps with another Verifier. The error wraps [ErrOutdated].
//
// It is for requests in progress, so it reads only local memory, and does not verify the credential again. One that has
// merely expired passes.
func (v *Verifier) Recheck(p *Principal) error {
	if p.key == nil {
		if v.isRevoked(p) {
			return errRevoked
		}
		return nil
	}

	if _, isConfigured := v.apiKeys[p.key.hash]; isConfigured {
		return nil
	}

	name := strings.TrimPrefix(p.User, revocation.APIKeyUser)
	k, secretExpiry := v.storedKeys.Find(p.key.hash)
	switch {
	case p.key.isConfigured && k == nil:
		return fmt.Errorf("%w: the API key %s was removed from the configuration", ErrOutdated, name)
	case k != nil && k.IsDeleted:
		return fmt.Errorf("%w: the API key %s was deleted", ErrOutdated, name)
	case !secretExpiry.IsZero() && !v.now().Before(secretExpiry):
		return fmt.Errorf("%w: the API key %s was rotated", ErrOutdated, name)
	}
	return nil
}
