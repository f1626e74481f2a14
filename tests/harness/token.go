package harness

import (
	"crypto/hmac"
	"crypto/sha256"
	"encoding/base64"
	"encoding/json"
	"testing"
	"time"
)

// Token returns a token for a user that nodes with [Config]'s secret accept for a day. Its only claims are iss
// ("api-gateway"), sub and exp.
func Token(tb testing.TB, user string) string {
	tb.Helper()
	return SignToken(tb, "HS256", Secret, map[string]any{
		"iss": "api-gateway",
		"sub": user,
		"exp": time.Now().Add(24 * time.Hour).Unix(),
	})
}

// SignToken returns a token with any claims. With algorithm "none" it has no signature.
func SignToken(tb testing.TB, algorithm, secret string, claims map[string]any) string {
	tb.Helper()
	encode := func(v any) string {
		text, err := json.Marshal(v)
		if err != nil {
			tb.Fatal(err)
		}
		return base64.RawURLEncoding.EncodeToString(text)
	}

	token := encode(map[string]string{"alg": algorithm, "typ": "JWT"}) + "." + encode(claims)
	if algorithm == "none" {
		return token + "."
	}

	mac := hmac.New(sha256.New, []byte(secret))
	mac.Write([]byte(token))
	return token + "." + base64.RawURLEncoding.EncodeToString(mac.Sum(nil))
}
