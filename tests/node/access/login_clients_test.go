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

// startBasicSite runs a site with Basic authentication. Requests for /slow wait until release is called.
func startBasicSite(t *testing.T, limit string) (n *harness.Node, upstream *harness.Upstream, release func()) {
	t.Helper()
	n, upstream = nodetest.Start(t, `
api_key_auth: {headers: [X-API-Key, X-Client], query: k}
routes: [{path: "/*", upstream: "${UPSTREAM}", rate_limit: {key_by: ip, per: hour, cost_from: "status:401,403", block_s: 900, `+limit+`}}]
`)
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
	return n, upstream, release
}

func TestWebDAVClientsWaitForTheChallenge(t *testing.T) {
	t.Parallel()
	n, _, _ := startBasicSite(t, "rate: 2")
	for _, method := range []string{"PROPFIND", "PUT", "REPORT", "PROPFIND", "DELETE"} {
		first := harness.Request(t, method, n.URL("/file"), "<xml/>").Status
		second := harness.Request(t, method, n.URL("/file"), "<xml/>", "Authorization", rightPassword).Status
		if first != 401 || second != 200 {
			t.Fatalf("%s: got the statuses %d and %d, want 401 and 200", method, first, second)
		}
	}
	// Django REST framework also sends a challenge after a wrong password in a form.
	for _, want := range []int{401, 401, 429} {
		if got := harness.Request(t, "POST", n.URL("/login"), "password=wrong").Status; got != want {
			t.Errorf("a form got status %d, want %d", got, want)
		}
	}
}

func TestParallelRequestsWithTheRightPasswordPassWithoutRedis(t *testing.T) {
	t.Parallel()
	n, upstream, release := startBasicSite(t, "rate: 10")
	var all sync.WaitGroup
	for range 30 {
		all.Go(func() {
			if got := n.Get("/slow", "Authorization", rightPassword).Status; got != 200 {
				t.Errorf("got status %d, want 200", got)
			}
		})
	}
	testutil.Eventually(t, "all permits are taken", func() bool { return upstream.Count() >= 10 })
	release()
	all.Wait()
}

func TestPageLoadsBesideLongPolls(t *testing.T) {
	t.Parallel()
	n, upstream, release := startBasicSite(t, "rate: 5")
	var polls sync.WaitGroup
	for i := range 5 {
		polls.Go(func() { n.Get("/slow?since="+strconv.Itoa(i), "Authorization", rightPassword) })
	}
	testutil.Eventually(t, "the polls have all permits", func() bool { return upstream.Count() == 5 })
	if got := n.Get("/page", "Authorization", rightPassword).Status; got != 200 {
		t.Errorf("the page got status %d, want 200", got)
	}
	release()
	polls.Wait()
}

func TestKnownCredentialsDoNotHideFailedAttempts(t *testing.T) {
	t.Parallel()
	f := func(what string, attempt func(t *testing.T, n *harness.Node, password string)) {
		t.Run(what, func(t *testing.T) {
			t.Parallel()
			n, upstream, release := startBasicSite(t, "rate: 3")
			n.Get("/page", "Authorization", rightPassword)
			harness.Request(t, "POST", n.URL("/page"), "right", "Authorization", rightPassword)
			var all sync.WaitGroup
			for i := range 20 {
				all.Go(func() { attempt(t, n, strconv.Itoa(i)) })
			}
			testutil.Eventually(t, "the permits are taken", func() bool { return upstream.Count() >= 2+3 })
			n.Get("/page", "Authorization", rightPassword) // skips the queue, and gives the other attempts time to do so
			release()
			all.Wait()
			if got := upstream.Count() - 3; got != 3 {
				t.Errorf("%d attempts were checked, want 3", got)
			}
		})
	}
	for _, method := range []string{"POST", "PUT", "GET"} {
		f("body of "+method, func(t *testing.T, n *harness.Node, password string) {
			harness.Request(t, method, n.URL("/slow?fails"), password, "Authorization", rightPassword)
		})
	}
	f("key in the query", func(t *testing.T, n *harness.Node, password string) {
		n.Get("/slow?fails&k="+password, "Authorization", rightPassword)
	})
	for _, name := range []string{"Cookie", "X-API-Key", "X-Client", "Authorization"} {
		f(name, func(t *testing.T, n *harness.Node, password string) {
			harness.RequestRaw(t, n.Addr, "GET /slow?fails HTTP/1.1\r\nHost: a\r\nAuthorization: "+rightPassword+"\r\n"+name+": a="+password+"\r\n\r\n")
		})
	}
}

func TestHeadersOfALoginLimit(t *testing.T) {
	t.Parallel()
	n, _, _ := startBasicSite(t, "rate: 2, name: login")
	for _, want := range []string{`"login";r=1;`, `"login";r=0;`, `"login";r=0;`} {
		h := n.Get("/", "Authorization", wrongPassword).Header
		if !strings.HasPrefix(h.Get("RateLimit"), want) || h.Get("RateLimit-Policy") != `"login";q=2;w=3600` {
			t.Errorf("got %v, want RateLimit: %s", h, want)
		}
	}
}

func TestShadowLoginLimitRejectsNobody(t *testing.T) {
	t.Parallel()
	n, _, _ := startBasicSite(t, "rate: 1, shadow: true")
	for i := range 3 {
		resp := n.Get("/", "Authorization", wrongPassword, "X-Request-Id", "guess"+strconv.Itoa(i))
		if resp.Status != 401 || resp.Header.Get("RateLimit") != "" {
			t.Errorf("got status %d and %v, want a 401 without limits", resp.Status, resp.Header)
		}
	}
	if line := nodetest.WaitForLog(t, n, "guess2"); !strings.Contains(line, "shadow") {
		t.Errorf("the log does not say that the limit would have rejected the request: %s", line)
	}
}

func TestFailuresOfAUserAreCountedAfterAuthentication(t *testing.T) {
	t.Parallel()
	n, upstream := nodetest.Start(t, `
routes: [{path: "/*", upstream: "${UPSTREAM}", auth_required: true, rate_limit: {key_by: user, rate: 2, per: hour, cost_from: "status:401,403"}}]
`)
	upstream.Handle(func(w http.ResponseWriter, _ *http.Request) { w.WriteHeader(http.StatusForbidden) })
	for token, status := range map[string]int{harness.Token(t, "ann"): 403, harness.Token(t, "bob"): 403, "wrong": 401} {
		for _, want := range []int{status, status, 429} {
			if got := n.Get("/", "Authorization", "Bearer "+token).Status; got != want {
				t.Errorf("got status %d, want %d", got, want)
			}
		}
	}
}
