package keys_test

import (
	"bytes"
	"errors"
	"io"
	"net/http"
	"net/http/httptrace"
	"os"
	"strings"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/go-api-gateway-pro/gateway/internal/replicated"

	"github.com/prometheus/client_golang/prometheus"
	"github.com/rs/zerolog"

	"github.com/golang-jwt/jwt/v5"
	"github.com/prometheus/client_golang/prometheus/testutil"

	"github.com/go-api-gateway-pro/gateway/auth"
	"github.com/go-api-gateway-pro/gateway/auth/keys"
	"github.com/go-api-gateway-pro/gateway/internal/secret"
	"github.com/go-api-gateway-pro/gateway/tests/harness/testkeys"
)

const jwksURL = "https://id.example/jwks.json"

const testSecret = "a secret of more than thirty-two bytes"

// verify authenticates a bearer token.
func verify(v *auth.Verifier, token string) (auth.Principal, error) {
	return auth.Policy{Verifier: v}.Authenticate(auth.Credentials{Authorization: []byte("Bearer " + token)})
}

// sign returns a token that is valid for a day.
func sign(tb testing.TB, method jwt.SigningMethod, key any, kid, user string) string {
	tb.Helper()
	token := jwt.NewWithClaims(method, jwt.MapClaims{
		"sub": user,
		"iss": "api-gateway",
		"exp": time.Now().Add(24 * time.Hour).Unix(),
	})
	token.Header["kid"] = kid
	signed, err := token.SignedString(key)
	if err != nil {
		tb.Fatal(err)
	}
	return signed
}

// keyServer simulates an identity provider that publishes keys and signs tokens with them.
type keyServer struct {
	tb      testing.TB
	ring    *keys.Keyring
	shared  *replicated.Group
	plays   atomic.Pointer[part]
	fetches atomic.Int64
}

// part is a response of a keyServer.
type part struct {
	body   []byte
	status int // 0: the connection fails
	takes  time.Duration
	lookup time.Duration // how long DNS takes before that
}

// newKeyServer returns a keyServer that publishes the P-256 key as "a".
func newKeyServer(tb testing.TB) *keyServer {
	tb.Helper()
	return newSharingKeyServer(tb, nil)
}

// newSharingKeyServer returns a keyServer whose keyring shares its documents.
func newSharingKeyServer(tb testing.TB, shared *replicated.Group) *keyServer {
	tb.Helper()
	i := &keyServer{tb: tb, shared: shared}
	i.publish(testkeys.JWK(tb, testkeys.Private().P256.Public(), "kid", "a"))
	i.ring = keys.New(keys.Options{
		Client:     &http.Client{Transport: i},
		Log:        zerolog.Nop(),
		Registerer: prometheus.NewRegistry(),
		Shared:     shared,
	})
	tb.Cleanup(i.ring.Close)
	return i
}

// publish makes the keyServer respond with these keys.
func (i *keyServer) publish(keys ...map[string]any) {
	i.plays.Store(&part{body: testkeys.JWKS(i.tb, keys...), status: 200})
}

// RoundTrip implements [http.RoundTripper].
func (i *keyServer) RoundTrip(r *http.Request) (*http.Response, error) {
	i.fetches.Add(1)
	p := i.plays.Load()

	trace := httptrace.ContextClientTrace(r.Context())
	if trace != nil {
		trace.DNSStart(httptrace.DNSStartInfo{})
	}
	time.Sleep(p.lookup)
	if trace != nil {
		trace.DNSDone(httptrace.DNSDoneInfo{})
	}

	select {
	case <-time.After(p.takes):
	case <-r.Context().Done():
		return nil, r.Context().Err()
	}
	if p.status == 0 {
		return nil, errors.New("connection refused")
	}
	return &http.Response{
		StatusCode: p.status,
		Header:     http.Header{},
		Body:       io.NopCloser(bytes.NewReader(p.body)),
		Request:    r,
	}, nil
}

// verifier returns a verifier that uses the keys of the keyServer.
func (i *keyServer) verifier(change func(*auth.Config)) *auth.Verifier {
	i.tb.Helper()
	c := auth.DefaultConfig()
	c.Secret = secret.List{testSecret}
	c.Algorithms = []string{"ES256", "HS256"}
	c.JWKSURL = jwksURL
	if change != nil {
		change(&c)
	}
	v, err := auth.NewVerifier(auth.Issuers{c}, auth.Options{Now: time.Now, Keys: i.ring})
	if err != nil {
		i.tb.Fatal(err)
	}
	i.ring.Retain(v.KeySources())
	return v
}

// token returns a token of the keyServer. Key "b" is the other P-256 key.
func (i *keyServer) token(kid string) string {
	key := testkeys.Private().P256
	if kid == "b" {
		key = testkeys.Private().OtherP256
	}
	return sign(i.tb, jwt.SigningMethodES256, key, kid, "alice")
}

func (i *keyServer) count(outcome string) float64 {
	return testutil.ToFloat64(i.ring.JWKSFetches(outcome))
}

func (i *keyServer) expect(v *auth.Verifier, kid string, want error) {
	i.tb.Helper()
	if _, err := verify(v, i.token(kid)); !errors.Is(err, want) {
		i.tb.Errorf("token of kid %q: got %v, want %v", kid, err, want)
	}
}

// inBubble runs a test with a fake clock and stops what it started.
func inBubble(t *testing.T, f func(t *testing.T, i *keyServer)) {
	t.Helper()
	testkeys.Private()
	synctest.Test(t, func(t *testing.T) { f(t, newKeyServer(t)) })
}

func TestStartWithoutJWKSEndpoint(t *testing.T) {
	t.Parallel()
	inBubble(t, func(t *testing.T, i *keyServer) {
		i.plays.Store(&part{})
		v := i.verifier(nil)
		i.expect(v, "a", auth.ErrUnavailable)
		if _, err := verify(v, sign(t, jwt.SigningMethodHS256, []byte(testSecret), "", "alice")); err != nil {
			t.Errorf("a token that needs no public key: %v", err)
		}
		i.publish(testkeys.JWK(t, testkeys.Private().P256.Public(), "kid", "a"))
		time.Sleep(keys.JWKSInterval)
		i.expect(v, "a", nil)
		i.expect(v, "b", auth.ErrInvalid)
	})
}

// The first requests wait a short time for the first keys.
func TestRequestsWaitForFirstKeys(t *testing.T) {
	t.Parallel()
	inBubble(t, func(t *testing.T, i *keyServer) {
		i.plays.Store(&part{body: i.plays.Load().body, status: 200, takes: keys.MaxKeyWait / 2})
		i.expect(i.verifier(nil), "a", nil)
	})
	inBubble(t, func(t *testing.T, i *keyServer) {
		i.plays.Store(&part{takes: time.Hour})
		v := i.verifier(nil)
		start := time.Now()
		i.expect(v, "a", auth.ErrUnavailable)
		if took := time.Since(start); took > keys.MaxKeyWait {
			t.Errorf("a request waited %s", took)
		}
	})
}

func TestKeyRotation(t *testing.T) {
	t.Parallel()
	inBubble(t, func(t *testing.T, i *keyServer) {
		v := i.verifier(nil)
		i.expect(v, "a", nil)

		time.Sleep(keys.JWKSInterval)
		i.publish(
			testkeys.JWK(t, testkeys.Private().P256.Public(), "kid", "a"),
			testkeys.JWK(t, testkeys.Private().OtherP256.Public(), "kid", "b"),
		)
		i.expect(v, "b", nil) // an unknown key ID causes a refresh
		i.expect(v, "a", nil)
		if n := i.fetches.Load(); n != 2 {
			t.Errorf("%d fetches, want 2", n)
		}
	})
}

func TestUnknownKeyIDsCauseOneRefreshPerInterval(t *testing.T) {
	t.Parallel()
	inBubble(t, func(t *testing.T, i *keyServer) {
		v := i.verifier(nil)
		i.expect(v, "a", nil)
		time.Sleep(keys.JWKSInterval)
		before := i.fetches.Load()
		for range 100 {
			i.expect(v, "made-up", auth.ErrInvalid)
		}
		time.Sleep(keys.JWKSInterval - time.Millisecond)
		i.expect(v, "made-up", auth.ErrInvalid)
		if n := i.fetches.Load() - before; n != 1 {
			t.Errorf("%d fetches within an interval, want 1", n)
		}
		// Nor do tokens with symmetric algorithms cause one.
		time.Sleep(keys.JWKSInterval)
		before = i.fetches.Load()
		_, _ = verify(v, sign(t, jwt.SigningMethodHS256, []byte("x"), "made-up", "alice"))
		_, _ = verify(v, sign(t, jwt.SigningMethodNone, jwt.UnsafeAllowNoneSignatureType, "made-up", "alice"))
		if n := i.fetches.Load() - before; n != 0 {
			t.Errorf("%d fetches for tokens that need no public key", n)
		}
	})
}

func TestCachedKeysAreUsedWhileEndpointIsDown(t *testing.T) {
	t.Parallel()
	inBubble(t, func(t *testing.T, i *keyServer) {
		v := i.verifier(nil)
		i.expect(v, "a", nil)
		i.plays.Store(&part{})
		time.Sleep(48 * time.Hour)
		i.expect(v, "a", nil)
		if i.count("ok") != 1 || i.count("failed") < 100 {
			t.Errorf("%g good and %g failed fetches are counted", i.count("ok"), i.count("failed"))
		}
	})
}

func TestTokensOfRemovedKeyAreRejected(t *testing.T) {
	t.Parallel()
	inBubble(t, func(t *testing.T, i *keyServer) {
		v := i.verifier(nil)
		token := i.token("a")
		for range 2 {
			if _, err := verify(v, token); err != nil {
				t.Fatal(err)
			}
		}
		time.Sleep(keys.JWKSRefresh) // the response still has the same keys
		if !(auth.Policy{Verifier: v}).IsKnown(auth.Credentials{Authorization: []byte("Bearer " + token)}) {
			t.Error("fetching the same keys dropped a verified token")
		}
		i.publish(testkeys.JWK(t, testkeys.Private().OtherP256.Public(), "kid", "b"))
		time.Sleep(keys.JWKSRefresh)
		synctest.Wait()
		if _, err := verify(v, token); !errors.Is(err, auth.ErrInvalid) {
			t.Errorf("a token of a key that is gone: got %v", err)
		}
	})
}

func TestInvalidKeySetsAreIgnoredAndCounted(t *testing.T) {
	t.Parallel()
	k := testkeys.Private()

	type testCase struct {
		response    part
		wantOutcome string // the label under which the fetch is counted
	}
	f := func(what string, tc testCase) {
		t.Helper()
		t.Run(what, func(t *testing.T) {
			t.Helper()
			inBubble(t, func(t *testing.T, i *keyServer) {
				v := i.verifier(nil)
				i.expect(v, "a", nil)
				i.plays.Store(&tc.response)
				time.Sleep(keys.JWKSRefresh + keys.FetchTimeout)
				synctest.Wait()
				if i.count(tc.wantOutcome) != 1 {
					t.Errorf("%g %s", i.count(tc.wantOutcome), tc.wantOutcome)
				}
				i.expect(v, "a", nil)
				i.expect(v, "b", auth.ErrInvalid)
			})
		})
	}

	b := testkeys.JWK(t, k.OtherP256.Public(), "kid", "b")
	good := testkeys.JWKS(t, b)
	answer := func(status int, body []byte) part { return part{status: status, body: body} }
	set := func(keys ...map[string]any) part { return answer(200, testkeys.JWKS(t, keys...)) }

	f("10 MB", testCase{
		response:    answer(200, append(good, bytes.Repeat([]byte(" "), 10<<20)...)),
		wantOutcome: "invalid",
	})
	f("HTML", testCase{response: answer(200, []byte("<!doctype html><h1>Sign in</h1>")), wantOutcome: "invalid"})
	f("weak RSA key", testCase{response: set(testkeys.JWK(t, k.WeakRSA.Public(), "kid", "b")), wantOutcome: "invalid"})
	f("secret", testCase{
		response:    set(map[string]any{"kty": "oct", "k": "c2VjcmV0", "kid": "b"}),
		wantOutcome: "invalid",
	})
	f("empty", testCase{response: set(), wantOutcome: "invalid"})
	f("status 500", testCase{response: answer(500, good), wantOutcome: "failed"})
	f("redirect", testCase{response: answer(302, good), wantOutcome: "failed"})
	f("never ends", testCase{response: part{takes: time.Hour}, wantOutcome: "failed"})
}

func TestReloadKeepsKeys(t *testing.T) {
	t.Parallel()
	inBubble(t, func(t *testing.T, i *keyServer) {
		i.expect(i.verifier(nil), "a", nil)
		i.plays.Store(&part{})
		i.expect(i.verifier(func(c *auth.Config) { c.LeewayS = 5 }), "a", nil)
		// A reload removes the URL, and another one adds it again: its keys are fetched again.
		i.verifier(func(c *auth.Config) { c.JWKSURL = "" })
		before := i.fetches.Load()
		time.Sleep(time.Hour)
		if n := i.fetches.Load() - before; n != 0 {
			t.Errorf("%d fetches of unused keys", n)
		}
		i.expect(i.verifier(nil), "a", auth.ErrUnavailable)
	})
}

func TestKeyFileIsReloaded(t *testing.T) {
	t.Parallel()
	inBubble(t, func(t *testing.T, i *keyServer) {
		k := testkeys.Private()
		path := testkeys.File(t, testkeys.Named("a", testkeys.PEM(t, k.P256.Public())))
		v := i.verifier(func(c *auth.Config) {
			c.JWKSURL = ""
			c.PublicKeyFile = path
		})
		write := func(text []byte) {
			t.Helper()
			if err := os.WriteFile(path, text, 0o600); err != nil {
				t.Fatal(err)
			}
			time.Sleep(2 * keys.FileInterval)
		}
		i.expect(v, "a", nil)
		i.expect(v, "b", auth.ErrInvalid)
		write([]byte("half a fi"))
		i.expect(v, "a", nil)
		write(testkeys.Named("b", testkeys.PEM(t, k.OtherP256.Public())))
		i.expect(v, "a", auth.ErrInvalid)
		i.expect(v, "b", nil)
	})
}

func TestUnreadableKeyFileIsAnError(t *testing.T) {
	t.Parallel()
	c := auth.DefaultConfig()
	c.Algorithms = []string{"ES256"}
	c.PublicKeyFile = testkeys.File(t, []byte("junk"))
	_, err := auth.NewVerifier(auth.Issuers{c}, auth.Options{Now: time.Now, Keys: newKeyServer(t).ring})
	if err == nil || !strings.Contains(err.Error(), "public_key_file: ") {
		t.Errorf("got %v", err)
	}
}

// An identity provider replaces a key and keeps its kid.
func TestReplacedKeyIsFetched(t *testing.T) {
	t.Parallel()
	inBubble(t, func(t *testing.T, i *keyServer) {
		v := i.verifier(nil)
		i.expect(v, "a", nil)
		time.Sleep(keys.JWKSInterval)
		i.publish(testkeys.JWK(t, testkeys.Private().OtherP256.Public(), "kid", "a"))
		replaced := sign(t, jwt.SigningMethodES256, testkeys.Private().OtherP256, "a", "bob")
		if p, err := verify(v, replaced); err != nil || p.User != "bob" {
			t.Errorf("a token of the new key: got %q, %v", p.User, err)
		}
		i.expect(v, "a", auth.ErrInvalid)
		if n := i.fetches.Load(); n != 2 {
			t.Errorf("%d fetches, want 2", n)
		}
	})
}

// An unreachable provider delays a node's startup but does not prevent it. A reload does not make a running node
// unready.
func TestReadyWithoutKeys(t *testing.T) {
	t.Parallel()
	inBubble(t, func(t *testing.T, i *keyServer) {
		i.plays.Store(&part{})
		i.verifier(nil)
		time.Sleep(keys.MaxStartTime - time.Millisecond)
		if i.ring.IsReady() {
			t.Error("ready too early")
		}
		time.Sleep(time.Millisecond)
		if !i.ring.IsReady() {
			t.Errorf("not ready after %s", keys.MaxStartTime)
		}
	})
	inBubble(t, func(t *testing.T, i *keyServer) {
		i.plays.Store(&part{})
		i.verifier(func(c *auth.Config) { c.JWKSURL = "" })
		i.verifier(nil)
		synctest.Wait()
		if !i.ring.IsReady() {
			t.Error("an issuer that a reload has added stops the node")
		}
	})
}

// Each candidate key costs a signature check, so only a few are tried for a token without a key ID.
func TestTokenWithoutKidIsTriedWithFewKeys(t *testing.T) {
	t.Parallel()
	inBubble(t, func(t *testing.T, i *keyServer) {
		var many []map[string]any
		for n := range keys.MaxTriedKeys + 1 {
			many = append(many, testkeys.JWK(t, testkeys.Private().P256.Public(), "kid", strings.Repeat("x", n+1)))
		}
		i.publish(many[:keys.MaxTriedKeys]...)
		v := i.verifier(nil)
		i.expect(v, "", nil)
		i.publish(many...)
		time.Sleep(keys.JWKSRefresh)
		synctest.Wait()
		i.expect(v, "", auth.ErrInvalid)
		i.expect(v, "x", nil)
	})
}

func TestSlowDNSDoesNotUseUpTheFetchTimeout(t *testing.T) {
	t.Parallel()
	inBubble(t, func(_ *testing.T, i *keyServer) {
		slow := *i.plays.Load()
		slow.lookup = 25 * time.Second
		slow.takes = time.Second
		i.plays.Store(&slow)

		v := i.verifier(nil)
		time.Sleep(27 * time.Second)
		i.expect(v, "a", nil)
	})
}

// Only an issuer without any keys is a failure: not one that is still being asked, or whose earlier keys are in use.
func TestFailure(t *testing.T) {
	t.Parallel()
	inBubble(t, func(t *testing.T, i *keyServer) {
		expect := func(when string, want bool) {
			t.Helper()
			synctest.Wait()
			if got := i.ring.Failure(); (got != "") != want {
				t.Errorf("%s: got the failure %q; want one: %t", when, got, want)
			}
		}

		i.plays.Store(&part{status: 500, takes: time.Second})
		i.verifier(nil)
		expect("during the first fetch", false)
		time.Sleep(time.Second)
		expect("after it has failed", true)

		i.publish(testkeys.JWK(t, testkeys.Private().P256.Public(), "kid", "a"))
		time.Sleep(keys.JWKSInterval)
		expect("with keys", false)

		i.plays.Store(&part{status: 500})
		time.Sleep(time.Hour)
		expect("with old keys", false)
	})
}
