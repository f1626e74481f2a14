package pipeline

import (
	"crypto/sha256"
	"encoding/hex"
	"net/http"
	"net/http/httptest"
	"strconv"
	"strings"
	"testing"
	"time"

	"github.com/go-api-gateway-pro/gateway/auth"
	"github.com/go-api-gateway-pro/gateway/tests/harness/testutil"
)

// loginTest is a gateway with a frozen clock. Its clients have the same address.
type loginTest struct {
	*testing.T

	start  time.Time
	clock  *testutil.Clock
	config auth.Issuers
	url    string
}

const (
	testAPIKey = "the-key-that-is-guessed"

	// The bounds of the lockout.
	maxAttempts  = 100
	attemptBytes = 8 << 10
	lockoutTime  = time.Second
)

func newLoginTest(t *testing.T) *loginTest {
	t.Helper()
	upstream := httptest.NewServer(http.HandlerFunc(func(http.ResponseWriter, *http.Request) {}))
	t.Cleanup(upstream.Close)

	hash := sha256.Sum256([]byte(testAPIKey))
	l := &loginTest{T: t, start: time.Now()}
	l.clock = testutil.NewClock(l.start)
	p, _ := newTestPipelineAt(t, `
jwt: {secret: a-secret-that-only-this-test-uses}
api_keys: [{name: a, hash: "sha256:`+hex.EncodeToString(hash[:])+`"}]
routes:
  - path: "/limited"
    upstream: "`+upstream.URL+`"
    auth_required: true
    rate_limit: {rate: 1, per: hour, burst: 5, key_by: ip}
  - path: "/blocks"
    upstream: "`+upstream.URL+`"
    auth_required: true
    rate_limit: {rate: 5, per: hour, key_by: ip, cost_from: "status:401", block_s: 900}
  - {path: "/other", upstream: "`+upstream.URL+`", auth_required: true}
`, l.clock.Now)
	l.config = p.Snapshot().Config.JWT
	l.url = serve(t, p)
	return l
}

// token returns a token that was issued this long ago and was valid for an hour.
func (l *loginTest) token(user string, age time.Duration) string {
	l.Helper()
	token, err := auth.SignToken(l.config, user, time.Hour, l.start.Add(-age), nil)
	if err != nil {
		l.Fatal(err)
	}
	return "Bearer " + token
}

// expect sends a GET request with one header, and checks its status. what describes the request in the failure message.
func (l *loginTest) expect(want int, what, path, header, value string) {
	l.Helper()
	request, err := http.NewRequest(http.MethodGet, l.url+path, nil)
	if err != nil {
		l.Fatal(err)
	}
	request.Header.Set(header, value)
	resp, err := testutil.Client.Do(request)
	if err != nil {
		l.Fatal(err)
	}
	defer resp.Body.Close()
	if resp.StatusCode != want {
		l.Errorf("%s: got status %d, want %d", what, resp.StatusCode, want)
	}
}

// A client that sends wrong credentials must not use much CPU time. Until it has sent many, others behind the same
// address can log in. API keys always work, because their check costs nothing.
func TestWrongCredentialsLockOutAClient(t *testing.T) {
	t.Parallel()
	l := newLoginTest(t)
	known := l.token("alice", 0)
	l.expect(200, "a valid token", "/other", "Authorization", known)
	for range 5 {
		l.expect(401, "a wrong key", "/limited", "X-API-Key", "wrong")
	}
	for i := range maxAttempts {
		l.expect(200, "a new token", "/other", "Authorization", l.token("user "+strconv.Itoa(i), 0))
		l.expect(200, "the right key", "/other", "X-API-Key", testAPIKey)
		l.expect(429, "one wrong key too many", "/limited", "X-API-Key", "wrong")
	}
	l.expect(200, "the right key while the client is locked out", "/other", "X-API-Key", testAPIKey)
	l.expect(200, "the same as a bearer token", "/other", "Authorization", "Bearer "+testAPIKey)
	l.expect(429, "a new token while the client is locked out", "/other", "Authorization", l.token("bob", 0))
	l.expect(200, "a token that was verified before", "/other", "Authorization", known)
	l.clock.Advance(lockoutTime)
	l.expect(200, "the right key afterwards", "/other", "X-API-Key", testAPIKey)
	l.expect(200, "a new token afterwards", "/other", "Authorization", l.token("bob", 0))
}

// The time to verify a token grows with its size, so a client can send fewer large ones.
func TestLargeCredentialsCountAsSeveralAttempts(t *testing.T) {
	t.Parallel()
	l := newLoginTest(t)
	for range 5 {
		l.expect(401, "a wrong key", "/limited", "X-API-Key", "wrong")
	}

	largeToken := "Bearer x.y." + strings.Repeat("z", attemptBytes)
	for range maxAttempts / 2 {
		l.expect(200, "the right key", "/other", "Authorization", "Bearer "+testAPIKey)
		l.expect(429, "a large wrong token", "/limited", "Authorization", largeToken)
	}
	l.expect(429, "a new token while the client is locked out", "/other", "Authorization", l.token("bob", 0))
}

// In the morning, everybody in an office has an expired token. These clients must learn that they have to log in again.
func TestExpiredTokensAreNoFailedAttempts(t *testing.T) {
	t.Parallel()
	l := newLoginTest(t)
	for i := range 2 * maxAttempts {
		l.expect(401, "an expired token", "/limited", "Authorization", l.token("user "+strconv.Itoa(i), 2*time.Hour))
	}
	l.expect(200, "a new token", "/limited", "Authorization", l.token("alice", 0))
}

// A limit for failures counts credentials that the gateway rejects, but not expired tokens or requests without
// credentials.
func TestLimitCountsRejectedCredentials(t *testing.T) {
	t.Parallel()
	l := newLoginTest(t)
	for i := range 10 {
		l.expect(401, "an expired token", "/blocks", "Authorization", l.token("user "+strconv.Itoa(i), 2*time.Hour))
		l.expect(401, "no token", "/blocks", "X-Other", "")
		l.expect(200, "the right key", "/blocks", "X-API-Key", testAPIKey)
	}
	for range 5 {
		l.expect(401, "a wrong key", "/blocks", "X-API-Key", "wrong")
	}
	l.expect(429, "one wrong key too many", "/blocks", "X-API-Key", "wrong")
	l.expect(429, "the right key while the client is locked out", "/blocks", "X-API-Key", testAPIKey)
	l.expect(200, "another route", "/other", "X-API-Key", testAPIKey)
}

// Requests that are rejected because of failed attempts on another route are refunded the token that they have
// reserved.
func TestLockedOutClientKeepsItsLoginTokens(t *testing.T) {
	t.Parallel()
	l := newLoginTest(t)
	for i := range 5 + maxAttempts {
		l.expect([]int{401, 429}[min(i/5, 1)], "a wrong key", "/limited", "X-API-Key", "wrong")
	}
	for range 10 {
		l.expect(429, "a new token while the client is locked out", "/blocks", "Authorization", l.token("bob", 0))
	}
	l.clock.Advance(lockoutTime)
	l.expect(200, "the right key afterwards", "/blocks", "X-API-Key", testAPIKey)
}
