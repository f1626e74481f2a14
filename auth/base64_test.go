package auth

import (
	"encoding/base64"
	"strings"
	"testing"
	"time"

	"github.com/go-api-gateway-pro/gateway/internal/secret"
)

// base64Issuers returns an issuer with this secret and secret_is_base64.
func base64Issuers(text string) Issuers {
	c := DefaultConfig()
	c.Secret = secret.List{secret.String(text)}
	c.SecretIsBase64 = true
	return Issuers{c}
}

func TestBase64SecretIsCheckedAfterDecoding(t *testing.T) {
	t.Parallel()
	encode := base64.StdEncoding.EncodeToString

	// These are not base64, or decode to nothing or to a PEM key. No error may quote the secret.
	for _, text := range []string{"not base64!", "====", "\n", encode([]byte("-----BEGIN PUBLIC KEY-----"))} {
		err := base64Issuers(text).Validate()
		if err == nil || strings.Contains(err.Error(), text) {
			t.Errorf("%q: got %v, want an error without the secret", text, err)
		}
	}

	// HS256, the default algorithm, needs a secret of 32 bytes. One of 31 is weak, although its base64 text has 44.
	for length, wantWeak := range map[int]int{31: 1, 32: 0} {
		weak := base64Issuers(encode([]byte(testSecret[:length]))).WeakSecrets()
		if len(weak) != wantWeak {
			t.Errorf("%d bytes: got %v, want %d weak secrets", length, weak, wantWeak)
		}
	}
}

// HS256 is deterministic, so the same key, claims and time give the same token.
func TestBase64SecretSignsLikeItsBytes(t *testing.T) {
	t.Parallel()
	now := time.Now()
	plain := DefaultConfig()
	plain.Secret = secret.List{testSecret}
	want, _ := SignToken(Issuers{plain}, "ann", time.Hour, now, nil)

	text := base64.StdEncoding.EncodeToString([]byte(testSecret))
	wrapped := text[:20] + "\n" + text[20:] + "\n" // as openssl prints long keys
	got, err := SignToken(base64Issuers(wrapped), "ann", time.Hour, now, nil)
	if err != nil || got != want {
		t.Errorf("got %s and %v, want %s", got, err, want)
	}
}
