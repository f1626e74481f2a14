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

// A session cookie holds the account name, followed by the encrypted expiry and token. So a session is valid on all
// nodes that know the token, even after a restart, and it ends when the token is removed. Nothing is stored. The price
// is that a single session cannot be ended.
//
// The key is derived from the hash of the token. A signature with it would not be enough: anyone who reads the hash in
// the configuration could log in.
const (
	sessionCookie = "gateway_admin"
	sessionTTL    = 8 * time.Hour
)

// pbkdf2Iterations makes brute-forcing the token from a stolen cookie slow: each attempt takes this many hashes. A node
// needs them once for each account, which takes some tens of milliseconds.
const pbkdf2Iterations = 200_000

// sessionCipher returns the cipher for the sessions of one token. It is derived when it is first needed.
type sessionCipher func() cipher.AEAD

func newSessionCipher(hash [sha256.Size]byte) sessionCipher {
	return sync.OnceValue(func() cipher.AEAD {
		key := must(pbkdf2.Key(sha256.New, string(hash[:]), []byte("gateway admin session"), pbkdf2Iterations, sha256.Size))
		return must(cipher.NewGCMWithRandomNonce(must(aes.NewCipher(key))))
	})
}

func must[T any](value T, err error) T {
	if err != nil {
		panic("BUG: cannot derive the key of sessions: " + err.Error())
	}
	return value
}

// newSession returns the value of a cookie.
func (a *tokenAccount) newSession(token string, now time.Time) string {
	content := append(binary.BigEndian.AppendUint64(nil, uint64(now.Add(sessionTTL).Unix())), token...)
	return a.cookiePrefix() + base64.RawURLEncoding.EncodeToString(a.sessions().Seal(nil, nil, content, nil))
}

func (a *tokenAccount) cookiePrefix() string {
	return base64.RawURLEncoding.EncodeToString([]byte(a.name)) + "."
}

// withSession returns the account of a cookie whose session has not ended, or nil.
func (a *accounts) withSession(cookie string, now time.Time) *tokenAccount {
	for _, account := range a.byHash {
		text, hasName := strings.CutPrefix(cookie, account.cookiePrefix())
		if !hasName {
			continue
		}
		encrypted, err := base64.RawURLEncoding.DecodeString(text)
		if err != nil {
			return nil
		}
		content, err := account.sessions().Open(nil, nil, encrypted, nil)
		if err != nil || len(content) < 8 {
			continue // the name can have several tokens
		}
		endAt := time.Unix(int64(binary.BigEndian.Uint64(content)), 0)
		token := string(content[8:])
		if now.Before(endAt) && a.withToken(token) == account {
			return account
		}
	}
	return nil
}
