package access

import (
	"net/http"
	"strconv"
	"strings"
	"sync"
	"testing"

	"github.com/go-api-gateway-pro/gateway/tests/harness"
	"github.com/go-api-gateway-pro/gateway/tests/harness/nodetest"
	"github.com/go-api-gateway-pro/gateway/tests/harness/testutil"
)

// startBasicSite runs a node with this rate_limit, in front of a site that responds with 401 unless a request has
// rightPassword and no query parameter "fails". Requests for /slow wait until release is called.
func startBasicSite(t *testing.T, limit string) (node *harness.Node, upstream *harness.Upstream, release func()) {
	t.Helper()
	node, upstream = nodetest.Start(t, `
api_key_auth: {headers: [X-API-Key, X-Client], query: k}
routes:
  - path: "/*"
    upstream: "${UPSTREAM}"
    rate_limit: `+limit)

	released := make(chan struct{})
	release = sync.OnceFunc(func() { close(released) })
	t.Cleanup(release)
	upstream.Handle(func(w http.ResponseWriter, r *http.Request) {
		if r.URL.Path == "/slow" {
			<-released
		}
		if r.Header.Get("Authorization") != rightPassword || r.URL.Query().Has("fails") {
			w.Header().Set("WWW-Authenticate", `Negotiate, Basic realm="site"`)
			w.WriteHeader(http.StatusUnauthorized)
		}
	})
	return node, upstream, release
}

// WebDAV clients send each request without a password first. Those 401s are no failed logins. So five of them pass a
// limit of two failures.
func TestWebDAVClientsWaitForTheChallenge(t *testing.T) {
	t.Parallel()
	node, _, _ := startBasicSite(t, `{key_by: ip, rate: 2, per: hour, cost_from: "status:401,403", block_s: 900}`)

	for _, method := range []string{"PROPFIND", "PUT", "REPORT", "PROPFIND", "DELETE"} {
		first := harness.Request(t, method, node.URL("/file"), "<xml/>").Status
		second := harness.Request(t, method, node.URL("/file"), "<xml/>", "Authorization", rightPassword).Status
		if first != 401 || second != 200 {
			t.Fatalf("%s: got the statuses %d and %d, want 401 and 200", method, first, second)
		}
	}

	// Django REST framework also sends a challenge after a wrong password in a form. That does count.
	for _, want := range []int{401, 401, 429} {
		if got := harness.Request(t, "POST", node.URL("/login"), "password=wrong").Status; got != want {
			t.Errorf("a form got status %d, want %d", got, want)
		}
	}
}

// Any request in flight may still fail, but requests with the same password are one attempt. So 30 of them at once get
// no 429 from a limit of 10 failures.
func TestParallelRequestsWithTheRightPasswordPassWithoutRedis(t *testing.T) {
	t.Parallel()
	node, upstream, release := startBasicSite(t,
		`{key_by: ip, rate: 10, per: hour, cost_from: "status:401,403", block_s: 900}`)

	var all sync.WaitGroup
	for range 30 {
		all.Go(func() {
			if got := node.Get("/slow", "Authorization", rightPassword).Status; got != 200 {
				t.Errorf("got status %d, want 200", got)
			}
		})
	}

	// Ten open requests would have used up the limit if each were an attempt.
	testutil.Eventually(t, "ten requests are open", func() bool { return upstream.Count() >= 10 })
	release()
	all.Wait()
}

// Any request in flight may still fail, but requests with the same password are one attempt. So a user's five long
// polls do not use up a limit of five failures, and their page loads.
func TestPageLoadsBesideLongPolls(t *testing.T) {
	t.Parallel()
	node, upstream, release := startBasicSite(t,
		`{key_by: ip, rate: 5, per: hour, cost_from: "status:401,403", block_s: 900}`)

	var polls sync.WaitGroup
	for i := range 5 {
		polls.Go(func() { node.Get("/slow?since="+strconv.Itoa(i), "Authorization", rightPassword) })
	}
	testutil.Eventually(t, "all polls are open", func() bool { return upstream.Count() == 5 })

	if got := node.Get("/page", "Authorization", rightPassword).Status; got != 200 {
		t.Errorf("the page got status %d, want 200", got)
	}

	release()
	polls.Wait()
}

// A request whose credentials have just been accepted needs no permit. An attacker must not use that to try many
// passwords at once, by sending them beside a valid Authorization header. The limit allows three failures, so three of
// the 20 attempts get a permit, and the others wait until the lockout rejects them.
func TestKnownCredentialsDoNotHideFailedAttempts(t *testing.T) {
	t.Parallel()
	f := func(name string, attempt func(t *testing.T, node *harness.Node, password string)) {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			node, upstream, release := startBasicSite(t,
				`{key_by: ip, rate: 3, per: hour, cost_from: "status:401,403", block_s: 900}`)

			// A successful GET and a successful POST make the credentials known.
			node.Get("/page", "Authorization", rightPassword)
			harness.Request(t, "POST", node.URL("/page"), "right", "Authorization", rightPassword)

			var attempts sync.WaitGroup
			for i := range 20 {
				attempts.Go(func() { attempt(t, node, strconv.Itoa(i)) })
			}
			// The upstream has the two requests above, and three attempts.
			testutil.Eventually(t, "three attempts have the permits", func() bool { return upstream.Count() >= 2+3 })

			// A third successful request skips the queue, and gives the other attempts time to do so.
			node.Get("/page", "Authorization", rightPassword)
			release()
			attempts.Wait()

			const successful = 3
			if got := upstream.Count() - successful; got != 3 {
				t.Errorf("%d attempts were checked, want the 3 that the limit allows", got)
			}
		})
	}

	// Each case hides the guessed password in another place. The parameter "fails" makes the site respond with 401.
	for _, method := range []string{"POST", "PUT", "GET"} {
		f("body of "+method, func(t *testing.T, node *harness.Node, password string) {
			harness.Request(t, method, node.URL("/slow?fails"), password, "Authorization", rightPassword)
		})
	}
	f("key in the query", func(t *testing.T, node *harness.Node, password string) {
		node.Get("/slow?fails&k="+password, "Authorization", rightPassword)
	})
	f("second key in the query", func(t *testing.T, node *harness.Node, password string) {
		node.Get("/slow?fails&k=same&k="+password, "Authorization", rightPassword)
	})
	f("key under another spelling", func(t *testing.T, node *harness.Node, password string) {
		node.Get("/slow?fails&K="+password, "Authorization", rightPassword)
	})
	for _, header := range []string{"Cookie", "X-API-Key", "X-Client", "Authorization"} {
		f(header, func(t *testing.T, node *harness.Node, password string) {
			harness.RequestRaw(t, node.Addr, "GET /slow?fails HTTP/1.1\r\n"+
				"Host: a\r\n"+
				"Authorization: "+rightPassword+"\r\n"+
				header+": a="+password+"\r\n\r\n")
		})
	}
}

func TestLoginLimitReportsTheRemainingAttempts(t *testing.T) {
	t.Parallel()
	node, _, _ := startBasicSite(t,
		`{name: login, key_by: ip, rate: 2, per: hour, cost_from: "status:401,403", block_s: 900}`)

	// r is what remains of the two failures, and the third attempt is rejected. The policy is 2 (q) in an hour (w).
	for i, want := range []string{`"login";r=1;`, `"login";r=0;`, `"login";r=0;`} {
		headers := node.Get("/", "Authorization", wrongPassword).Header

		if got := headers.Get("RateLimit"); !strings.HasPrefix(got, want) {
			t.Errorf("attempt %d: got RateLimit: %s, want it to begin with %s", i+1, got, want)
		}
		nodetest.CheckHeaders(t, "the response", headers, map[string]string{"RateLimit-Policy": `"login";q=2;w=3600`})
	}
}

// The limit of one failure would reject the second and the third attempt.
func TestShadowLoginLimitRejectsNobody(t *testing.T) {
	t.Parallel()
	node, _, _ := startBasicSite(t,
		`{key_by: ip, rate: 1, per: hour, cost_from: "status:401,403", block_s: 900, shadow: true}`)

	for i := range 3 {
		resp := node.Get("/", "Authorization", wrongPassword, "X-Request-Id", "guess"+strconv.Itoa(i))
		if resp.Status != 401 || resp.Header.Get("RateLimit") != "" {
			t.Errorf("got status %d and %v, want a 401 without limits", resp.Status, resp.Header)
		}
	}

	if line := nodetest.WaitForLog(t, node, "guess2"); !strings.Contains(line, "shadow") {
		t.Errorf("the log does not say that the limit would have rejected the request: %s", line)
	}
}

// All requests come from one address, but each user has two failures of their own: the 403s of the upstream. Invalid
// tokens have two more, which are the 401s of the gateway.
func TestFailuresOfAUserAreCountedAfterAuthentication(t *testing.T) {
	t.Parallel()
	node, upstream := nodetest.Start(t, `
routes:
  - path: "/*"
    upstream: "${UPSTREAM}"
    auth_required: true
    rate_limit: {key_by: user, rate: 2, per: hour, cost_from: "status:401,403"}
`)
	upstream.Handle(respondWith(http.StatusForbidden))

	for token, wantStatuses := range map[string][]int{
		harness.Token(t, "ann"): {403, 403, 429},
		harness.Token(t, "bob"): {403, 403, 429},
		"wrong":                 {401, 401, 429},
	} {
		for _, want := range wantStatuses {
			node.Get("/", "Authorization", "Bearer "+token).CheckStatus(t, token, want)
		}
	}
}
