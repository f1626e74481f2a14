package admin

import (
	"crypto/aes"
	"crypto/cipher"
	"crypto/pbkdf2"
	"crypto/sha256"
	"encoding/base64"
	"encoding/binary"
	"strings"
	"sync"
	"time"
)

// Sessions are stateless. The cookie holds the account name, followed by the session's expiry and the admin token, both
// encrypted. So a session is valid on all nodes that know the token, even after a restart, and it becomes invalid when
// the token is removed. The price is that a single session cannot be revoked.
//
// The encryption key is derived from the token's hash, which is in the configuration file. Anyone who can read that
// file can therefore encrypt or sign a cookie. That is why the cookie must contain the token itself, which the hash
// does not reveal.
const (
	sessionCookie = "gateway_admin"
	sessionTTL    = 8 * time.Hour
)

// expiryBytes is the size of the expiry, a big-endian Unix time, at the start of a cookie's encrypted content.
const expiryBytes = 8

// pbkdf2Iterations makes brute-forcing the token from a stolen cookie slow: each attempt takes this many hashes. A node
// computes them once for each account, which takes some tens of milliseconds.
const pbkdf2Iterations = 200_000

// sessionCipher returns the cipher for the session cookies of one token. Deriving its key is slow, so that happens only
// once, at the first call.
type sessionCipher func() cipher.AEAD

func newSessionCipher(hash [sha256.Size]byte) sessionCipher {
	return sync.OnceValue(func() cipher.AEAD {
		salt := []byte("gateway admin session")
		key := must(pbkdf2.Key(sha256.New, string(hash[:]), salt, pbkdf2Iterations, sha256.Size))
		block := must(aes.NewCipher(key))
		return must(cipher.NewGCMWithRandomNonce(block))
	})
}

func must[T any](value T, err error) T {
	if err != nil {
		panic("BUG: cannot derive the key of sessions: " + err.Error())
	}
	return value
}

// newSession returns the cookie value for a session that starts now.
func (a *tokenAccount) newSession(token string, now time.Time) string {
	expiry := now.Add(sessionTTL).Unix()
	content := binary.BigEndian.AppendUint64(nil, uint64(expiry))
	content = append(content, token...)

	encrypted := a.sessions().Seal(nil, nil, content, nil)
	return a.cookiePrefix() + base64.RawURLEncoding.EncodeToString(encrypted)
}

// cookiePrefix returns the unencrypted start of the account's session cookies: its name in base64, and a dot.
func (a *tokenAccount) cookiePrefix() string {
	return base64.RawURLEncoding.EncodeToString([]byte(a.name)) + "."
}

// openSession returns the token in a session cookie, and when the session expires. The token is empty if the cookie is
// invalid.
func (a *accounts) openSession(cookie string) (token string, expiry time.Time) {
	for _, account := range a.byHash {
		text, hasName := strings.CutPrefix(cookie, account.cookiePrefix())
		if !hasName {
			continue
		}

		encrypted, err := base64.RawURLEncoding.DecodeString(text)
		if err != nil {
			break
		}
		content, err := account.sessions().Open(nil, nil, encrypted, nil)
		if err != nil || len(content) < expiryBytes {
			continue // another account can have the same name and a different token
		}

		expiry := time.Unix(int64(binary.BigEndian.Uint64(content)), 0)
		token := string(content[expiryBytes:])
		if a.withToken(token) == account {
			return token, expiry
		}
	}

	return "", time.Time{}
}
