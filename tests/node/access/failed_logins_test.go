package access

import (
	"fmt"
	"io"
	"net/http"
	"strconv"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/go-api-gateway-pro/gateway/tests/harness"
	"github.com/go-api-gateway-pro/gateway/tests/harness/nodetest"
	"github.com/go-api-gateway-pro/gateway/tests/harness/testutil"
)

const (
	wrongPassword = "Basic YW5uOndyb25n"
	rightPassword = "Basic YW5uOnJpZ2h0"

	toUpstream = `upstream: "${UPSTREAM}", `
	toHTTP2    = `upstream: "${HTTP2_UPSTREAM}", `
)

// startLoginService runs a node that has a login service check passwords. checked counts the checks.
func startLoginService(t *testing.T) (n *harness.Node, checked *atomic.Int64) {
	t.Helper()
	checked = &atomic.Int64{}
	url := nodetest.StartAuthService(t, func(w http.ResponseWriter, r *http.Request) {
		checked.Add(1)
		if r.Header.Get("Authorization") != rightPassword {
			w.WriteHeader(http.StatusUnauthorized)
			return
		}
		w.Header().Set("Set-Cookie", "session=ann")
	})
	n, _ = nodetest.Start(t, `
forward_auth: {url: "`+url+`", timeout_ms: 60000}
routes:
  - {path: "/login", upstream: "${UPSTREAM}", rate_limit: {key_by: ip, rate: 5, per: hour, cost_from: "status:401", block_s: 900}}
  - {path: "/other", upstream: "${UPSTREAM}"}
`)
	return n, checked
}

// A locked-out caller could otherwise keep trying passwords, and would get a session cookie for the right one.
func TestLoginServiceSeesNoPasswordsOfLockedOutCaller(t *testing.T) {
	t.Parallel()
	n, checked := startLoginService(t)
	var all sync.WaitGroup
	for i := range 50 {
		all.Go(func() { n.Get("/login", "Authorization", wrongPassword+strconv.Itoa(i)) })
	}
	all.Wait()
	resp := n.Get("/login", "Authorization", rightPassword)
	resp.CheckProblem(t, 429, "rate-limited")
	if resp.Header.Get("Set-Cookie") != "" {
		t.Errorf("the locked-out caller got a session: %v", resp.Header)
	}
	if checked.Load() != 5 {
		t.Errorf("the login service has checked %d passwords, want 5", checked.Load())
	}
}

// fasthttp's parser would drop the JSON, and remove the quotes.
func TestLockoutLeavesCookiesAlone(t *testing.T) {
	t.Parallel()
	n, _ := startLoginService(t)
	const cookies = `a=1; prefs={"theme":"dark"}; quoted="b"`
	got := http.Header(nodetest.Received(t, n.Get("/login", "Authorization", rightPassword, "Cookie", cookies)).Headers)
	if got.Get("Cookie") != cookies {
		t.Errorf("the upstream received the cookies %s, want %s", got.Get("Cookie"), cookies)
	}
}

// A client that has used up the limit for failed authentications on another route gets no free attempts.
func TestFailedLoginsCountAfterOtherFailures(t *testing.T) {
	t.Parallel()
	n, _ := startLoginService(t)
	for i := range 10 {
		for isLimited := false; !isLimited; {
			isLimited = n.Get("/other", "Authorization", wrongPassword).Status == 429
		}
		if got, want := n.Get("/login", "Authorization", wrongPassword).Status, []int{401, 429}[i/5]; got != want {
			t.Errorf("attempt %d: got status %d, want %d", i, got, want)
		}
	}
	n.Get("/login", "Authorization", rightPassword).CheckProblem(t, 429, "rate-limited")
}

// Many applications delay the response to a wrong password, so an attacker need not wait for the status.
func TestLoginsOfClientsThatLeaveCount(t *testing.T) {
	t.Parallel()
	testutil.RequireDisconnectDetection(t)
	n, upstream := nodetest.Start(t, `
routes: [{path: "/login", upstream: "${UPSTREAM}", rate_limit: {key_by: ip, rate: 5, per: hour, cost_from: "status:401", block_s: 900}}]
`)
	upstream.Handle(func(_ http.ResponseWriter, r *http.Request) {
		if r.Header.Get("Authorization") == wrongPassword {
			<-r.Context().Done()
		}
	})
	for i := range 5 {
		conn, _ := nodetest.Dial(t, n, "GET /login HTTP/1.1\r\nHost: a\r\nX-Request-Id: guess"+strconv.Itoa(i)+"\r\nAuthorization: "+wrongPassword+"\r\n\r\n")
		testutil.Eventually(t, "the application checks the password", func() bool { return upstream.Count() == i+1 })
		_ = conn.Close()
		if line := nodetest.WaitForLog(t, n, "guess"+strconv.Itoa(i)); !strings.Contains(line, `"status":499`) {
			t.Errorf("got %s, want the status 499", line)
		}
	}
	n.Get("/login", "Authorization", rightPassword).CheckProblem(t, 429, "rate-limited")
}

// An upstream that obeys a deadline which the gateway does not know would seem to have failed. The attempt would be free,
// and it would count against the circuit breaker.
func TestUpstreamGetsOnlyADeadlineThatTheGatewayEnforces(t *testing.T) {
	t.Parallel()
	n, upstream := nodetest.Start(t, `routes: [{path: /grpc, `+toHTTP2+`}, {path: /http, `+toUpstream+`}]`)
	upstream.Handle(func(w http.ResponseWriter, r *http.Request) { w.Header()["X-Got"] = r.Header["Grpc-Timeout"] })
	f := func(path, contentType, timeouts, want string) {
		t.Helper()
		req, _ := http.NewRequestWithContext(t.Context(), http.MethodPost, n.URL(path), http.NoBody)
		req.Header = http.Header{"Content-Type": {contentType}, "Grpc-Timeout": strings.Fields(timeouts)}
		resp, err := testutil.Client.Do(req)
		if err != nil {
			t.Fatal(err)
		}
		_ = resp.Body.Close()
		if got := resp.Header.Get("X-Got"); got != want || resp.StatusCode != http.StatusOK {
			t.Errorf("%s, %s, %s: status %d, the upstream got %q, want %q", path, contentType, timeouts, resp.StatusCode, got, want)
		}
	}
	f("/grpc", "application/grpc-web", "1H", "1H")
	f("/grpc", "application/grpc-web", "0m", "")
	f("/grpc", "application/grpc-web", "+80m", "")
	f("/grpc", "application/grpc-web", "x 80m", "")
	f("/grpc", "application/grpc-web", "1H 80m", "")
	f("/grpc", "application/grpc", "80m", "") // over HTTP/1.1
	f("/http", "application/grpc-web", "80m", "")
}

// A client can end its attempt in many ways before the status arrives. Only a failure of the upstream is free.
func TestAttemptsWithoutAStatusCount(t *testing.T) {
	t.Parallel()
	hang := func(_ http.ResponseWriter, r *http.Request) {
		_, _ = io.Copy(io.Discard, r.Body)
		<-r.Context().Done()
	}
	call := func(timeout string) func(*testing.T, *harness.Node) {
		return func(t *testing.T, n *harness.Node) {
			req, _ := http.NewRequestWithContext(t.Context(), http.MethodPost, n.URL("/login"), strings.NewReader("\x00\x00\x00\x00\x00"))
			req.Header = http.Header{
				"Content-Type":  {"application/grpc-web"},
				"Grpc-Timeout":  {timeout},
				"Authorization": {wrongPassword},
			}
			if resp, err := testutil.Client.Do(req); err == nil { // the response may break off
				_, _ = io.Copy(io.Discard, resp.Body)
				_ = resp.Body.Close()
			}
		}
	}
	for _, c := range []struct {
		name, route string
		upstream    http.HandlerFunc
		attempt     func(*testing.T, *harness.Node)
		want        int
	}{
		{"deadline", toHTTP2, hang, call("100m"), 1},
		{"deadline at the authorization service", toHTTP2 + `forward_auth: {url: "${UPSTREAM}", timeout_ms: 60000},`, hang, call("100m"), 1},
		{"deadline after the header", toHTTP2, func(w http.ResponseWriter, r *http.Request) {
			w.Header().Set("Content-Type", "application/grpc")
			w.(http.Flusher).Flush()
			hang(w, r)
		}, call("100m"), 1},
		{"deadline that the upstream notices first", toHTTP2, func(w http.ResponseWriter, _ *http.Request) {
			w.Header().Set("Content-Type", "application/grpc")
			w.Header().Set("Grpc-Status", "4")
		}, call("1H"), 1},
		{"broken chunk", toUpstream + "max_body_bytes: 100000,", hang, func(t *testing.T, n *harness.Node) {
			nodetest.Dial(t, n, "POST /login HTTP/1.1\r\nHost: a\r\nTransfer-Encoding: chunked\r\n\r\n"+nodetest.Chunk(9000)+"broken\r\n")
		}, 1},
		{"upstream is too slow", toHTTP2 + "timeout_ms: 50,", hang, call("1H"), 0},
		{"upstream fails", toHTTP2, func(http.ResponseWriter, *http.Request) { panic(http.ErrAbortHandler) }, call("1H"), 0},
		{"upstream is down", `upstream: "h2c://127.0.0.1:1",`, hang, call("1H"), 0},
	} {
		t.Run(c.name, func(t *testing.T) {
			t.Parallel()
			n, upstream := nodetest.Start(t, `routes: [{path: /login, `+c.route+` rate_limit: {name: login, rate: 5, per: hour, cost_from: "status:401"}}]`)
			upstream.Handle(c.upstream)
			c.attempt(t, n)
			line := nodetest.WaitForLog(t, n, `"path":"/login"`)
			if got := nodetest.LimitOf(n, t, "login", "127.0.0.1").Used; got != c.want {
				t.Errorf("%d failures are counted, want %d: %s", got, c.want, line)
			}
		})
	}
}

// Without Redis, only the node knows the failures.
func TestReloadKeepsFailedLogins(t *testing.T) {
	t.Parallel()
	config := nodetest.ConfigFile(`
routes: [{path: "/login", upstream: "${UPSTREAM}", rate_limit: {key_by: "header:X-Name", rate: 5, per: hour, cost_from: "status:401", block_s: 3000}}]
`)
	upstream := harness.StartUpstream(t)
	upstream.Handle(func(w http.ResponseWriter, _ *http.Request) { w.WriteHeader(http.StatusUnauthorized) })
	n := harness.Start(t, config, "UPSTREAM="+upstream.URL)
	var lastAttemptAt time.Time
	for i := range 5 {
		lastAttemptAt = time.Now()
		n.Get("/login", "Authorization", wrongPassword)
		if i == 3 {
			nodetest.Reload(t, n, config+"log: {access: all}\n")
		}
	}
	got, _ := strconv.Atoi(n.Get("/login").Header.Get("Retry-After")) // 0 if it is missing
	if passed := int(time.Since(lastAttemptAt).Seconds()); got < 3000-passed || got > 3000 {
		t.Errorf("%d s after the fifth attempt, the caller can try again in %d s, want a lockout of 3000 s", passed, got)
	}
}

// A download or a WebSocket does not hold on to its reserved token. Otherwise, a few of them would lock out everybody
// behind the same address.
func TestStreamKeepsNoLoginToken(t *testing.T) {
	t.Parallel()
	testutil.RequireDisconnectDetection(t)
	n, upstream := nodetest.Start(t, `
routes: [{path: "/*", upstream: "${UPSTREAM}", rate_limit: {key_by: ip, rate: 1, per: hour, cost_from: "status:401", block_s: 900}}]
`)
	upstream.Handle(func(w http.ResponseWriter, r *http.Request) {
		if r.URL.Path == "/stream" {
			_ = http.NewResponseController(w).Flush()
			<-r.Context().Done()
		}
	})
	_, response := nodetest.Dial(t, n, "GET /stream HTTP/1.1\r\nHost: a\r\n\r\n")
	if line, err := response.ReadString('\n'); err != nil || !strings.Contains(line, "200") {
		t.Fatalf("got %q, %v", line, err)
	}
	if got := n.Get("/login", "Authorization", rightPassword).Status; got != 200 {
		t.Errorf("got status %d while a stream is open, want 200", got)
	}
}

// docs/guides/login-lockout.md recommends this against pages that let their visitors send wrong passwords.
func TestCrossSiteRequestsCauseNoLockout(t *testing.T) {
	t.Parallel()
	n, upstream := nodetest.Start(t, `
routes:
  - {path: "/login", headers: {Sec-Fetch-Site: cross-site}, methods: [POST], respond: {status: 403}}
  - {path: "/login", methods: [POST], upstream: "${UPSTREAM}", rate_limit: {key_by: ip, rate: 2, per: hour, cost_from: "status:401,403", block_s: 900}}
`)
	for range 5 {
		if got := harness.Request(t, "POST", n.URL("/login"), "password=wrong", "Sec-Fetch-Site", "cross-site").Status; got != 403 {
			t.Errorf("another site got status %d, want 403", got)
		}
	}
	if got := harness.Request(t, "POST", n.URL("/login"), "password=right").Status; got != 200 || upstream.Count() != 1 {
		t.Errorf("got status %d after %d requests to the upstream, want 200 and 1", got, upstream.Count())
	}
}

// Some applications read credentials where no browser sends them.
func TestHiddenCredentialsCount(t *testing.T) {
	t.Parallel()
	f := func(what, request string) {
		t.Helper()
		t.Run(what, func(t *testing.T) {
			t.Helper()
			n, upstream := nodetest.Start(t, `
routes: [{path: "/login", upstream: "${UPSTREAM}", rate_limit: {key_by: ip, rate: 1, per: hour, cost_from: "status:401", block_s: 900}}]
`)
			upstream.Handle(func(w http.ResponseWriter, _ *http.Request) { w.WriteHeader(http.StatusUnauthorized) })
			for _, want := range []int{401, 429} {
				if got := harness.RequestRaw(t, n.Addr, "GET /login HTTP/1.1\r\nHost: a\r\n"+request).Status; got != want {
					t.Errorf("got status %d, want %d", got, want)
				}
			}
		})
	}
	f("a second header", "Authorization:\r\nAuthorization: "+wrongPassword+"\r\n\r\n")
	f("the body of a GET request", "Content-Length: 14\r\n\r\npassword=wrong")
}

// Django on uWSGI sends its 401 without a Content-Length.
func TestStreamedRejectionCountsOnce(t *testing.T) {
	t.Parallel()
	n, upstream := nodetest.Start(t, `
routes: [{path: /login, upstream: "${UPSTREAM}", rate_limit: {key_by: ip, rate: 10, per: hour, cost_from: "status:401", block_s: 900}}]
`)
	upstream.Handle(func(w http.ResponseWriter, _ *http.Request) {
		w.WriteHeader(http.StatusUnauthorized)
		_, _ = w.Write(make([]byte, 200_000))
	})
	for i := range 11 {
		id := fmt.Sprint("attempt-", i, ".")
		want := []int{401, 429}[i/10]
		if resp := harness.Request(t, "POST", n.URL("/login"), "wrong", "X-Request-Id", id); resp.Status != want {
			t.Fatalf("attempt %d got status %d, want %d", i+1, resp.Status, want)
		}
		nodetest.WaitForLog(t, n, id) // the request has ended
	}
}

// startForRefunds runs a node whose admin port accepts changes, in front of an upstream that responds with status.
func startForRefunds(t *testing.T, status int, sections string, server ...string) *harness.Node {
	t.Helper()
	const token = "an-admin-token-of-the-tests"
	upstream := harness.StartUpstream(t)
	upstream.Handle(func(w http.ResponseWriter, _ *http.Request) { w.WriteHeader(status) })
	config := strings.Replace(nodetest.ConfigFile(sections, server...), "admin: {", "admin: {token: "+token+", ", 1)
	n := harness.Start(t, config, "UPSTREAM="+upstream.URL)
	n.Token = token
	return n
}

// The operator does not need to know the caller's claim.
func TestRefundEndsTheLockoutOfACallerWithItsOwnNumber(t *testing.T) {
	t.Parallel()
	n := startForRefunds(t, http.StatusForbidden, `
routes:
  - path: "/login"
    upstream: "${UPSTREAM}"
    auth_required: true
    rate_limit: {name: login, key_by: user, rate: 5, per: hour, number_from: "claim:n", cost_from: "status:403", block_s: 900}
`)
	for user, number := range map[string]int{"ann": 2, "bob": 8} {
		t.Run(user, func(t *testing.T) {
			token := harness.SignToken(t, "HS256", harness.Secret, map[string]any{
				"iss": "api-gateway",
				"sub": user,
				"exp": time.Now().Add(time.Hour).Unix(),
				"n":   number,
			})
			for _, when := range []string{"before", "after"} {
				for i := range number + 1 {
					if got, want := n.For(t).Get("/login", "Authorization", "Bearer "+token).Status, []int{403, 429}[i/number]; got != want {
						t.Fatalf("attempt %d of %s %s a refund: got status %d, want %d", i+1, user, when, got, want)
					}
				}
				if got := nodetest.LimitOf(n, t, "login", user); got.Remaining != 0 {
					t.Errorf("the admin port shows %+v for %s, who is locked out", got, user)
				}
				n.For(t).AdminRequest("POST", "/limits/login?key="+user, `{"return": 5}`)
			}
		})
	}
}

// An IPv6 address is counted with its network, so any address of the network finds the bucket.
func TestRefundFindsTheNetworkOfAnIPv6Address(t *testing.T) {
	t.Parallel()
	n := startForRefunds(t, http.StatusUnauthorized, `
routes:
  - {path: "/login", upstream: "${UPSTREAM}", rate_limit: {name: login, key_by: ip, rate: 1, per: hour, cost_from: "status:401"}}
  - {path: "/rate", upstream: "${UPSTREAM}", rate_limit: {name: rate, key_by: ip, rate: 1, per: hour}}
`, `trusted_proxies: ["127.0.0.1"]`)
	for _, name := range []string{"login", "rate"} {
		t.Run(name, func(t *testing.T) {
			get := func() int {
				return n.For(t).Get("/"+name, "Authorization", wrongPassword, "X-Forwarded-For", "2001:db8:0:1::7").Status
			}
			get()
			for key, want := range map[string]int{
				"2001:db8:0:1::7":      401,
				"2001:DB8:0:1:0:0:0:8": 401,
				"2001:db8:0:1::/64":    401,
				"2001:db8:0:2::7":      429,
			} {
				n.For(t).AdminRequest("POST", "/limits/"+name+"?key="+key, `{"return": 1}`)
				if got := get(); got != want {
					t.Errorf("%s after a refund for %s: got status %d, want %d", name, key, got, want)
				}
			}
		})
	}
}
