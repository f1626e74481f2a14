package access

import (
	"net/http"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/gofiber/fiber/v3"

	"github.com/go-api-gateway-pro/gateway/node/pipeline/middleware"
	"github.com/go-api-gateway-pro/gateway/tests/harness"
	"github.com/go-api-gateway-pro/gateway/tests/harness/nodetest"
	"github.com/go-api-gateway-pro/gateway/tests/harness/testutil"
)

// checkSession acts as a login service. The cookie "session" names the user, whose plan is pro; the session "old" is
// renewed. Others are redirected to a login page. X-Question describes the request that the service has received.
func checkSession(w http.ResponseWriter, r *http.Request) {
	question := []string{r.Method, r.URL.String()}
	for _, name := range []string{
		"X-Forwarded-Method", "X-Forwarded-Proto", "X-Forwarded-Host", "X-Forwarded-Uri", "X-Real-Ip",
	} {
		question = append(question, r.Header.Get(name))
	}
	w.Header().Set("X-Question", strings.Join(question, " "))

	cookie, err := r.Cookie("session")
	if err != nil {
		w.Header()["Set-Cookie"] = []string{"csrf=1; Path=/", "seen=2"}
		http.Redirect(w, r, "https://login.example/?rd=%2F", http.StatusFound)
		return
	}

	w.Header().Set("X-User", cookie.Value)
	w.Header().Set("X-Plan", "pro")
	if cookie.Value == "old" {
		w.Header()["Set-Cookie"] = []string{"session=renewed; Path=/", "refresh=2"}
	}
	w.WriteHeader(http.StatusAccepted)
}

// The service is checkSession. The gateway copies its upstream_headers to the request, and the upstream echoes them.
func TestForwardAuthFollowsTheLoginService(t *testing.T) {
	t.Parallel()
	node, _ := nodetest.Start(t, `
forward_auth:
  url: "`+nodetest.StartAuthService(t, checkSession)+`/check?a=b"
  timeout_ms: 60000
  upstream_headers: [X-User, X-Question, X-Missing]
  user_header: X-User
  claims: {plan: X-Plan}
plans:
  default: [{rps: 5}]
  pro: [{name: pro, rps: 50}]
routes:
  - {path: "/private/*", upstream: "${UPSTREAM}", rate_limit: {rps: 10, key_by: user}}
  - {path: "/open/*", upstream: "${UPSTREAM}", forward_auth: off}
`)

	t.Run("a visitor gets the redirect and the cookies of the service", func(t *testing.T) {
		resp := node.For(t).Get("/private/1?x=y", "Cookie", "other=1")

		resp.CheckStatus(t, "without a session", http.StatusFound)
		nodetest.CheckHeaders(t, "the response", resp.Header, map[string]string{
			"Location":   "https://login.example/?rd=%2F",
			"Set-Cookie": "csrf=1; Path=/|seen=2",
		})
	})

	t.Run("the service names the user and the plan", func(t *testing.T) {
		// The client forges a header that the service sets, one that it does not set, and a look-alike. X-Question is
		// the service's own method and URL, and then the client's method, scheme, host, URL and address.
		resp := node.For(t).Get("/private/1?x=y", "Cookie", "session=alice",
			"X-User", "mallory", "X-Missing", "mallory", "X_User", "mallory")

		nodetest.CheckHeaders(t, "the upstream", receivedHeaders(t, resp), map[string]string{
			"X-User":     "alice",
			"X-Missing":  "",
			"X_User":     "",
			"X-Question": "GET /check?a=b GET http " + node.Addr + " /private/1?x=y 127.0.0.1",
		})
		if got := resp.Header.Get("Ratelimit-Policy"); !strings.Contains(got, `"pro";q=50`) {
			t.Errorf("got the limits %q, want those of the plan pro", got)
		}
		if line := nodetest.WaitForLog(t, node, `"user":"alice"`); !strings.Contains(line, `"status":200`) {
			t.Errorf("the access log of alice has %s, want status 200", line)
		}
	})

	t.Run("a renewed session reaches the client", func(t *testing.T) {
		got := node.For(t).Get("/private/1", "Cookie", "session=old").Header["Set-Cookie"]

		if want := []string{"session=renewed; Path=/", "refresh=2"}; !slices.Equal(got, want) {
			t.Errorf("got the cookies %q, want %q", got, want)
		}
	})

	t.Run("a client cannot name the user on a route without forward_auth", func(t *testing.T) {
		resp := node.For(t).Get("/open/1", "X-User", "mallory")

		nodetest.CheckHeaders(t, "the upstream", receivedHeaders(t, resp), map[string]string{"X-User": ""})
	})
}

// A limit forwards only the first value of its key. PHP, Rails and Django read the last one, so a client could be
// authorized for its own project, and get the data of another.
func TestAuthorizationSeesTheValuesThatAreForwarded(t *testing.T) {
	t.Parallel()

	// The service and the middleware each put the URL and the cookies that they saw into a request header.
	service := nodetest.StartAuthService(t, func(w http.ResponseWriter, r *http.Request) {
		w.Header().Set("X-Seen", r.Header.Get("X-Forwarded-Uri")+" "+r.Header.Get("Cookie"))
		w.Header().Set("X-User", "ann")
	})
	node := nodetest.StartWithMiddleware(t, `
plans: {default: {key_by: "cookie:team", rps: 100}}
defaults: {rate_limit: {key_by: "query:project", rps: 100}}
routes:
  - path: /service
    upstream: "${UPSTREAM}"
    forward_auth: {url: "`+service+`", timeout_ms: 60000, upstream_headers: X-Seen, user_header: X-User}
  - {path: /middleware, upstream: "${UPSTREAM}", middleware: see}
`, middleware.Handlers{"see": func(c fiber.Ctx) error {
		c.Request().Header.Set("X-Read", c.OriginalURL()+" "+c.Get("Cookie"))
		return c.Next()
	}})

	// The upstream responds with the header that echo names. The limits count by the parameter project and the cookie
	// team, so only the first value of each may be left.
	for _, url := range []string{"/service?echo=X-Seen", "/middleware?echo=X-Read"} {
		got := node.Get(url+"&project=other&project=own", "Cookie", "team=other; team=own").Body
		if want := url + "&project=other team=other"; got != want {
			t.Errorf("authorized %q, want %q", got, want)
		}
	}
}

// The service and the upstream learn from the gateway who the user is, and not from the client.
func TestForwardAuthReceivesVerifiedIdentity(t *testing.T) {
	t.Parallel()
	service := nodetest.StartAuthService(t, func(w http.ResponseWriter, r *http.Request) {
		users := slices.Concat(r.Header.Values("X-User-Id"), r.Header.Values("X_user_id"))
		w.Header().Set("X-Seen-By-Service", strings.Join(users, "|"))
	})
	node, _ := nodetest.Start(t, `
forward_auth:
  url: "`+service+`"
  timeout_ms: 60000
  ttl_s: 60
  request_headers: [X-User-ID, X_User_ID]
  upstream_headers: [X-Seen-By-Service]
  user_header: X-Login
  claims: {team: X-Team}
routes: [{path: "/private/*", upstream: "${UPSTREAM}", auth_optional: true}]
`)
	forged := []string{"X-User-ID", "root", "X_User_ID", "root", "X-Login", "root", "X-Team", "root"}

	f := func(name, wantUser string, credentials ...string) {
		t.Helper()
		resp := node.Get("/private/1", slices.Concat(forged, credentials)...)

		nodetest.CheckHeaders(t, name, receivedHeaders(t, resp), map[string]string{
			"X-Seen-By-Service": wantUser,
			"X-User-ID":         wantUser,
			"X-Login":           "", // the service sets neither, and the forged ones are removed
			"X-Team":            "",
		})
	}

	f("a user", "alice", "Authorization", "Bearer "+harness.Token(t, "alice"))
	f("a second user, while the first is cached", "bob", "Authorization", "Bearer "+harness.Token(t, "bob"))
	f("a visitor", "")
}

// The service judges the path that the upstream receives, and gets the cookies as the client has sent them.
func TestForwardAuthSeesWhatUpstreamSees(t *testing.T) {
	t.Parallel()
	// The service reports what it saw in two headers, which the gateway passes on to the upstream.
	service := nodetest.StartAuthService(t, func(w http.ResponseWriter, r *http.Request) {
		w.Header().Set("X-Path", r.Header.Get("X-Forwarded-Uri"))
		w.Header().Set("X-Cookie", r.Header.Get("Cookie"))
	})
	node, _ := nodetest.Start(t, `
forward_auth: {url: "`+service+`", timeout_ms: 60000, upstream_headers: [X-Path, X-Cookie], ttl_s: 60}
routes: [{path: "/private/*", upstream: "${UPSTREAM}"}]
`)
	const cookies = `session={"u":"alice"}; a="b"`

	for _, target := range []string{
		// All three are spellings of /private/admin?a=/b.
		"/private/%61dmin?a=/b",
		"/private/admin?a=/b#/x.css", // could pass for a public style sheet
		"http://x/private/admin?a=/b",
	} {
		resp := harness.RequestRaw(t, node.Addr, "GET "+target+" HTTP/1.1\r\nHost: x\r\nCookie: "+cookies+"\r\n\r\n")

		if resp.Status != 200 {
			t.Fatalf("%s: got status %d, want 200", target, resp.Status)
		}
		seen := receivedHeaders(t, resp)
		if got, want := seen.Get("X-Path"), "/private/admin?a=/b"; got != want {
			t.Errorf("%s: the service saw %s, want %s", target, got, want)
		}
		if got := seen.Get("X-Cookie"); got != cookies {
			t.Errorf("%s: the service saw the cookies %s, want %s", target, got, cookies)
		}
	}
}

// Passwords that the service rejects count against the route's limit, as invalid tokens do.
func TestForwardAuthLimitsFailedAttempts(t *testing.T) {
	t.Parallel()
	url := nodetest.StartAuthService(t, func(w http.ResponseWriter, r *http.Request) {
		if _, password, _ := r.BasicAuth(); password != "secret" {
			w.WriteHeader(http.StatusUnauthorized)
		}
	})
	node, _ := nodetest.Start(t, `
forward_auth: {url: "`+url+`", timeout_ms: 60000, ttl_s: 60}
routes: [{path: "/private/*", upstream: "${UPSTREAM}", rate_limit: {key_by: ip, rate: 10, per: day}}]
`)
	resp := node.Get("/private/1", "Authorization", nodetest.BasicAuth("a", "secret"))
	resp.CheckStatus(t, "the right password", 200)

	statuses := map[int]int{}
	for range 20 {
		statuses[node.Get("/private/1", "Authorization", nodetest.BasicAuth("a", "wrong")).Status]++
	}

	// 10 is the limit. The lower bound is slack: it only says that not all were refused.
	if statuses[401] == 0 || statuses[429] == 0 || statuses[401] > 10 {
		t.Errorf("20 attempts with a limit of 10: got the statuses %v, want 1 to 10 times 401, and then 429", statuses)
	}
}

// Whatever the service does wrong, the request is denied with a 503. If the service never finishes, timeout_ms ends the
// call.
func TestForwardAuthFailures(t *testing.T) {
	t.Parallel()
	f := func(name string, handler http.HandlerFunc) {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			url := nodetest.StartAuthService(t, handler)
			node, _ := nodetest.Start(t, `
forward_auth: {url: "`+url+`", timeout_ms: 500}
routes: [{path: "/private/*", upstream: "${UPSTREAM}"}]
`)

			node.Get("/private/1").CheckProblem(t, 503, "auth-unavailable")
		})
	}
	hijack := func(w http.ResponseWriter, text string) {
		conn, _, err := w.(http.Hijacker).Hijack()
		if err == nil {
			_, _ = conn.Write([]byte(text))
			_ = conn.Close()
		}
	}

	f("no answer", func(_ http.ResponseWriter, r *http.Request) { <-r.Context().Done() })
	f("a closed connection", func(w http.ResponseWriter, _ *http.Request) { hijack(w, "") })
	f("garbage", func(w http.ResponseWriter, _ *http.Request) { hijack(w, "\x00\x01garbage\r\n\r\n") })
	f("an internal error", respondWith(http.StatusInternalServerError))
	// The gateway reads at most 1 MiB of a rejection.
	f("a body of 100 MB", func(w http.ResponseWriter, _ *http.Request) {
		w.WriteHeader(http.StatusForbidden)
		part := make([]byte, 1<<20)
		for range 100 {
			if _, err := w.Write(part); err != nil {
				return
			}
		}
	})
	f("a slow body", func(w http.ResponseWriter, r *http.Request) {
		w.WriteHeader(http.StatusForbidden)
		for r.Context().Err() == nil {
			_, _ = w.Write([]byte("."))
			_ = http.NewResponseController(w).Flush()
			time.Sleep(10 * time.Millisecond)
		}
	})
}

func TestForwardAuthServiceIsDown(t *testing.T) {
	t.Parallel()
	node, _ := nodetest.Start(t, `
forward_auth: {url: "http://127.0.0.1:1"}
routes: [{path: "/private/*", upstream: "${UPSTREAM}"}]
`)

	node.Get("/private/1").CheckProblem(t, 503, "auth-unavailable")
}

// One request revalidates an expired answer. All others use the stale one, and do not wait.
//
// It is not parallel. Its requests come from one address, so each would wait at the turnstile for all goroutines of
// the other tests.
func TestForwardAuthRevalidatesAnswerOnce(t *testing.T) {
	const clients = 1000 // arbitrary
	var calls atomic.Int32
	othersAreServed := make(chan struct{})
	service := nodetest.StartAuthService(t, func(w http.ResponseWriter, _ *http.Request) {
		if isRevalidation := calls.Add(1) > 1; isRevalidation {
			select {
			case <-othersAreServed:
			case <-t.Context().Done():
			}
		}
		w.WriteHeader(http.StatusNoContent)
	})
	clock := testutil.NewRunningClock()
	node := harness.StartWithClock(t, harness.Config{Sections: `
forward_auth: {url: "` + service + `", ttl_s: 60, timeout_ms: 60000}
routes: [{path: "/private/*", respond: {status: 200}}]
`}.YAML(), clock.Now)

	for range 3 { // the first fetches the answer, and the others use it
		node.Get("/private/1").CheckStatus(t, "with a fresh answer", 200)
		if got := calls.Load(); got != 1 {
			t.Fatalf("the service got %d calls while the answer is fresh, want 1", got)
		}
	}

	// The answer expires. The service holds the revalidation until all clients but one have their response.
	clock.Advance(61 * time.Second)
	var requests sync.WaitGroup
	var served atomic.Int32
	for range clients {
		requests.Go(func() {
			node.Get("/private/1").CheckStatus(t, "with an expired answer", 200)
			if served.Add(1) == clients-1 {
				close(othersAreServed)
			}
		})
	}
	requests.Wait()

	if revalidations := calls.Load() - 1; revalidations != 1 {
		t.Errorf("%d requests caused %d revalidations, want 1", clients, revalidations)
	}
}

// While the service is down, stale answers are used for stale_if_error_s.
func TestForwardAuthUsesStaleAnswers(t *testing.T) {
	t.Parallel()
	var isDown atomic.Bool
	service := nodetest.StartAuthService(t, func(w http.ResponseWriter, _ *http.Request) {
		if isDown.Load() {
			w.WriteHeader(http.StatusBadGateway)
		}
	})
	clock := testutil.NewRunningClock()
	node := harness.StartWithClock(t, harness.Config{Upstream: harness.StartUpstream(t).URL, Sections: `
forward_auth: {url: "` + service + `", timeout_ms: 60000, ttl_s: 1, stale_if_error_s: 600}
routes: [{path: "/private/*", upstream: "${UPSTREAM}"}]
`}.YAML(), clock.Now)
	node.Get("/private/1").CheckStatus(t, "while the service is up", 200)

	isDown.Store(true)
	clock.Advance(5 * time.Minute)
	node.Get("/private/1").CheckStatus(t, "an answer of 5 minutes ago", 200)
	node.Get("/private/2").CheckStatus(t, "a path without an answer", 503)

	clock.Advance(6 * time.Minute) // now past ttl_s and the 10 minutes of stale_if_error_s
	node.Get("/private/1").CheckStatus(t, "an answer of 11 minutes ago", 503)
}

// Services such as Authelia have rules for each host, which they read from X-Forwarded-Host. So this header must name
// the host that has selected the route, even if a trusted proxy passes on another.
func TestForwardAuthDecidesOnTheHostOfTheRoute(t *testing.T) {
	t.Parallel()
	service := nodetest.StartAuthService(t, func(w http.ResponseWriter, r *http.Request) {
		if !strings.HasPrefix(r.Header.Get("X-Forwarded-Host"), "public.example") {
			w.WriteHeader(http.StatusForbidden)
		}
	})
	node, _ := nodetest.Start(t, `
routes:
  - path: "/*"
    upstream: "${UPSTREAM}"
    forward_auth: {url: "`+service+`", timeout_ms: 60000}
`, "trusted_proxies: [127.0.0.1]")
	get := func(headerLines string) harness.Response {
		return harness.RequestRaw(t, node.Addr, "GET / HTTP/1.1\r\n"+headerLines+"\r\n\r\n")
	}

	resp := get("Host: admin.example\r\nX-Forwarded-Host: public.example")
	resp.CheckStatus(t, "the admin host in disguise", http.StatusForbidden)

	// The upstream gets the host that the service has allowed.
	resp = get("Host: public.example\r\nX-Forwarded-Host: admin.example")
	nodetest.CheckHeaders(t, "another host", receivedHeaders(t, resp), map[string]string{
		"X-Forwarded-Host": "public.example",
	})

	// For the same host, the proxy's value stays, with its port.
	resp = get("Host: public.example\r\nX-Forwarded-Host: public.example:8443")
	nodetest.CheckHeaders(t, "a port", receivedHeaders(t, resp), map[string]string{
		"X-Forwarded-Host": "public.example:8443",
	})
}
