package access

import (
	"fmt"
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

// login answers like a login service: users have a cookie, others are sent to a page.
func login(w http.ResponseWriter, r *http.Request) {
	h := w.Header()
	h.Set("X-Question", strings.Join([]string{
		r.Method, r.URL.String(), r.Header.Get("X-Forwarded-Method"), r.Header.Get("X-Forwarded-Proto"), r.Header.Get("X-Forwarded-Host"),
		r.Header.Get("X-Forwarded-Uri"), r.Header.Get("X-Real-Ip"),
	}, " "))
	cookie, err := r.Cookie("session")
	if err != nil {
		h.Add("Set-Cookie", "csrf=1; Path=/")
		h.Add("Set-Cookie", "seen=2")
		http.Redirect(w, r, "https://login.example/?rd=%2F", http.StatusFound)
		return
	}
	h.Set("X-User", cookie.Value)
	h.Set("X-Plan", "pro")
	if cookie.Value == "old" {
		h["Set-Cookie"] = []string{"session=renewed; Path=/", "refresh=2"}
	}
	w.WriteHeader(http.StatusAccepted)
}

const forwardAuthRoutes = `
forward_auth: {url: "%s/check?a=b", timeout_ms: 60000, upstream_headers: [X-User, X-Question, X-Missing], user_header: X-User, claims: {plan: X-Plan}}
plans: {default: [{rps: 5}], pro: [{name: pro, rps: 50}]}
routes:
  - {path: "/private/*", upstream: "${UPSTREAM}", rate_limit: {rps: 10, key_by: user}}
  - {path: "/open/*", upstream: "${UPSTREAM}", forward_auth: off}
`

func TestForwardAuth(t *testing.T) {
	t.Parallel()
	n, _ := nodetest.Start(t, fmt.Sprintf(forwardAuthRoutes, nodetest.StartAuthService(t, login)))

	resp := n.Get("/private/1?x=y", "Cookie", "other=1")
	if resp.Status != http.StatusFound || resp.Header.Get("Location") != "https://login.example/?rd=%2F" || len(resp.Header["Set-Cookie"]) != 2 {
		t.Errorf("without a session: got %d %v, want the redirect of the service and its cookies", resp.Status, resp.Header)
	}

	resp = n.Get("/private/1?x=y", "Cookie", "session=alice", "X-User", "mallory", "X-Missing", "mallory", "X_User", "mallory")
	h := http.Header(nodetest.Received(t, resp).Headers)
	if h.Get("X-User") != "alice" || h.Get("X-Missing") != "" || h.Get("X_user") != "" {
		t.Errorf("the upstream received %v, want the user that the service has named", h)
	}
	if want := "GET /check?a=b GET http " + n.Addr + " /private/1?x=y 127.0.0.1"; h.Get("X-Question") != want {
		t.Errorf("the service received %q, want %q", h.Get("X-Question"), want)
	}
	if !strings.Contains(resp.Header.Get("Ratelimit-Policy"), `"pro";q=50`) {
		t.Errorf("got the limits %q, want those of the plan pro", resp.Header.Get("Ratelimit-Policy"))
	}
	if line := nodetest.WaitForLog(t, n, `"user":"alice"`); !strings.Contains(line, `"status":200`) {
		t.Errorf("the access log does not name the user: %s", line)
	}

	renewed := []string{"session=renewed; Path=/", "refresh=2"}
	if got := n.Get("/private/1", "Cookie", "session=old").Header["Set-Cookie"]; !slices.Equal(got, renewed) {
		t.Errorf("got the cookies %q, want %q", got, renewed)
	}

	h = nodetest.Received(t, n.Get("/open/1", "X-User", "mallory")).Headers
	if h.Get("X-User") != "" {
		t.Error("a client can set the header of the user on a route without forward_auth")
	}
}

// A limit forwards only the first value of its key. PHP, Rails and Django read the last one, so a client could be
// authorized for its own project, and get the data of another.
func TestAuthorizationSeesTheValuesThatAreForwarded(t *testing.T) {
	t.Parallel()
	service := nodetest.StartAuthService(t, func(w http.ResponseWriter, r *http.Request) {
		w.Header().Set("X-Seen", r.Header.Get("X-Forwarded-Uri")+" "+r.Header.Get("Cookie"))
		w.Header().Set("X-User", "ann")
	})
	n := nodetest.StartWithMiddleware(t, `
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
	for _, url := range []string{"/service?echo=X-Seen", "/middleware?echo=X-Read"} {
		got := n.Get(url+"&project=other&project=own", "Cookie", "team=other; team=own").Body
		if want := url + "&project=other team=other"; got != want {
			t.Errorf("authorized %q, want %q", got, want)
		}
	}
}

// The service and the upstream learn from the gateway who the user is, and not from the client.
func TestForwardAuthReceivesVerifiedIdentity(t *testing.T) {
	t.Parallel()
	url := nodetest.StartAuthService(t, func(w http.ResponseWriter, r *http.Request) {
		w.Header().Set("X-Seen", strings.Join(append(r.Header.Values("X-User-Id"), r.Header.Values("X_user_id")...), "|"))
	})
	n, _ := nodetest.Start(t, `
forward_auth: {url: "`+url+`", timeout_ms: 60000, request_headers: [X-User-ID, X_User_ID], upstream_headers: [X-Seen], user_header: X-Login, claims: {team: X-Team}, ttl_s: 60}
routes: [{path: "/private/*", upstream: "${UPSTREAM}", auth_optional: true}]
`)
	f := func(user string) {
		t.Helper()
		t.Run(testutil.CaseName(user), func(t *testing.T) {
			t.Helper()
			headers := []string{"X-User-ID", "root", "X_User_ID", "root", "X-Login", "root", "X-Team", "root"}
			if user != "" {
				headers = append(headers, "Authorization", "Bearer "+harness.Token(t, user))
			}
			h := http.Header(nodetest.Received(t, n.For(t).Get("/private/1", headers...)).Headers)
			if got := h.Get("X-Seen"); got != user {
				t.Errorf("%q: the service received the user %q", user, got)
			}
			if h.Get("X-User-Id") != user || h.Get("X-Login") != "" || h.Get("X-Team") != "" {
				t.Errorf("%q: the upstream received %v", user, h)
			}
		})
	}
	f("alice")
	f("bob") // the answer about alice is not used
	f("")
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
		"/private/%61dmin?a=/b",
		"/private/admin?a=/b#/x.css", // could pass for a public style sheet
		"http://x/private/admin?a=/b",
	} {
		resp := harness.RequestRaw(t, node.Addr, "GET "+target+" HTTP/1.1\r\nHost: x\r\nCookie: "+cookies+"\r\n\r\n")

		if resp.Status != 200 {
			t.Fatalf("%s: got status %d, want 200", target, resp.Status)
		}
		seen := http.Header(nodetest.Received(t, resp).Headers)
		if got, want := seen.Get("X-Path"), "/private/admin?a=/b"; got != want {
			t.Errorf("%s: the service saw %s, want %s", target, got, want)
		}
		if got := seen.Get("X-Cookie"); got != cookies {
			t.Errorf("%s: the service saw the cookies %s, want %s", target, got, cookies)
		}
	}
}

// Failed attempts are limited as for tokens. A client with a cached answer is not affected.
func TestForwardAuthLimitsFailedAttempts(t *testing.T) {
	t.Parallel()
	url := nodetest.StartAuthService(t, func(w http.ResponseWriter, r *http.Request) {
		if _, password, _ := r.BasicAuth(); password != "secret" {
			w.WriteHeader(http.StatusUnauthorized)
		}
	})
	n, _ := nodetest.Start(t, `
forward_auth: {url: "`+url+`", timeout_ms: 60000, ttl_s: 60}
routes: [{path: "/private/*", upstream: "${UPSTREAM}", rate_limit: {key_by: ip, rate: 10, per: day}}]
`)
	good := []string{"Authorization", "Basic YTpzZWNyZXQ="}
	if got := n.Get("/private/1", good...).Status; got != 200 {
		t.Fatalf("status %d, want 200", got)
	}
	statuses := map[int]int{}
	for range 20 {
		statuses[n.Get("/private/1", "Authorization", "Basic YTpi").Status]++
	}
	if statuses[401] == 0 || statuses[429] == 0 || statuses[401] > 10 {
		t.Errorf("20 attempts with a limit of 10: got %v", statuses)
	}
}

// Whatever the service does, it costs at most its timeout, and the request is denied.
func TestForwardAuthFailures(t *testing.T) {
	t.Parallel()
	f := func(name string, handler http.HandlerFunc) {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			url := nodetest.StartAuthService(t, handler)
			n, _ := nodetest.Start(t, `
forward_auth: {url: "`+url+`", timeout_ms: 500}
routes: [{path: "/private/*", upstream: "${UPSTREAM}"}]
`)
			n.Get("/private/1").CheckProblem(t, 503, "auth-unavailable")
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
	f("an internal error", func(w http.ResponseWriter, _ *http.Request) { w.WriteHeader(http.StatusInternalServerError) })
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
	n, _ := nodetest.Start(t, `
forward_auth: {url: "http://127.0.0.1:1"}
routes: [{path: "/private/*", upstream: "${UPSTREAM}"}]
`)
	n.Get("/private/1").CheckProblem(t, 503, "auth-unavailable")
}

// One request revalidates an expired answer. All others use the stale one.
func TestForwardAuthRevalidatesAnswerOnce(t *testing.T) {
	t.Parallel()
	const parallel = 1000
	var questions atomic.Int32
	done := make(chan struct{})
	url := nodetest.StartAuthService(t, func(w http.ResponseWriter, _ *http.Request) {
		if questions.Add(1) > 1 {
			select {
			case <-done: // all others have their response
			case <-t.Context().Done():
			}
		}
		w.WriteHeader(http.StatusNoContent)
	})
	at := testutil.NewRunningClock()
	n := harness.StartWithClock(t, harness.Config{
		Routes: []string{`path: "/private/*", respond: {status: 200}`},
		More:   `forward_auth: {url: "` + url + `", ttl_s: 60, timeout_ms: 60000}`,
	}.YAML(), at.Now)
	for range 3 {
		if got := n.Get("/private/1").Status; got != 200 || questions.Load() != 1 {
			t.Fatalf("status %d after %d questions, want 200 after 1", got, questions.Load())
		}
	}
	at.Advance(61 * time.Second)
	var running sync.WaitGroup
	var left atomic.Int32
	left.Store(parallel)
	for range parallel {
		running.Go(func() {
			if got := n.Get("/private/1").Status; got != 200 {
				t.Errorf("status %d, want 200", got)
			}
			if left.Add(-1) == 1 {
				close(done)
			}
		})
	}
	running.Wait()
	if got := questions.Load() - 1; got != 1 {
		t.Errorf("%d requests caused %d questions, want 1", parallel, got)
	}
}

// While the service is down, stale answers are used for stale_if_error_s.
func TestForwardAuthUsesStaleAnswers(t *testing.T) {
	t.Parallel()
	var isDown atomic.Bool
	url := nodetest.StartAuthService(t, func(w http.ResponseWriter, _ *http.Request) {
		if isDown.Load() {
			w.WriteHeader(http.StatusBadGateway)
		}
	})
	at := testutil.NewRunningClock()
	n := harness.StartWithClock(t, harness.Config{
		Routes: []string{`path: "/private/*", upstream: "` + harness.StartUpstream(t).URL + `"`},
		More:   `forward_auth: {url: "` + url + `", timeout_ms: 60000, ttl_s: 1, stale_if_error_s: 600}`,
	}.YAML(), at.Now)
	expect := func(after time.Duration, path string, want int) {
		t.Helper()
		at.Advance(after)
		if got := n.Get(path).Status; got != want {
			t.Errorf("%s after %s more: status %d, want %d", path, after, got, want)
		}
	}
	expect(0, "/private/1", 200)
	isDown.Store(true)
	expect(5*time.Minute, "/private/1", 200)
	expect(0, "/private/2", 503)
	expect(6*time.Minute, "/private/1", 503)
}

// Services such as Authelia have rules for each host, which they read from X-Forwarded-Host.
func TestForwardAuthDecidesOnTheHostOfTheRoute(t *testing.T) {
	t.Parallel()
	service := nodetest.StartAuthService(t, func(w http.ResponseWriter, r *http.Request) {
		if !strings.HasPrefix(r.Header.Get("X-Forwarded-Host"), "public.example") {
			w.WriteHeader(http.StatusForbidden)
		}
	})
	n, _ := nodetest.Start(t, `routes: [{path: "/*", upstream: "${UPSTREAM}", forward_auth: {url: "`+service+`", timeout_ms: 60000}}]`,
		"trusted_proxies: [127.0.0.1]")
	get := func(host, claimed string) harness.Response {
		return harness.RequestRaw(t, n.Addr, "GET / HTTP/1.1\r\nHost: "+host+"\r\nX-Forwarded-Host: "+claimed+"\r\n\r\n")
	}
	if got := get("admin.example", "public.example").Status; got != http.StatusForbidden {
		t.Errorf("admin.example has status %d, want 403", got)
	}
	for claimed, want := range map[string]string{"admin.example": "public.example", "public.example:8443": "public.example:8443"} {
		resp := get("public.example", claimed)
		if got := http.Header(nodetest.Received(t, resp).Headers).Get("X-Forwarded-Host"); got != want {
			t.Errorf("X-Forwarded-Host %s: the upstream received %q, want %q", claimed, got, want)
		}
	}
}
