package access

import (
	"net/http"
	"strings"
	"testing"

	"github.com/gofiber/fiber/v3"

	"github.com/go-api-gateway-pro/gateway/node/pipeline/middleware"
	"github.com/go-api-gateway-pro/gateway/tests/harness"
	"github.com/go-api-gateway-pro/gateway/tests/harness/nodetest"
)

// A link with a JWT would end up in the browser's history and in Referer.
func TestJWTInTheQueryOpensOnlyStreams(t *testing.T) {
	t.Parallel()
	node, upstream := nodetest.Start(t, `
jwt_query: access_token
api_keys: [{name: shop, hash: "`+nodetest.KeyHash("key-of-shop")+`"}]
routes: [{path: /a, upstream: "${UPSTREAM}", auth_required: true}]`)
	upstream.Handle(func(http.ResponseWriter, *http.Request) {})

	token := harness.Token(t, "ann")
	eventSource := []string{"Accept", "text/event-stream"}
	webSocket := []string{"Connection", "Upgrade", "Upgrade", "websocket"}

	tests := []struct {
		name    string
		method  string
		value   string
		headers []string

		wantStatus int
	}{
		{name: "an EventSource", method: "GET", value: token, headers: eventSource, wantStatus: 200},
		{name: "a WebSocket", method: "GET", value: token, headers: webSocket, wantStatus: 200},
		{name: "a link", method: "GET", value: token, headers: []string{"Accept", "text/html,*/*"}, wantStatus: 401},
		{name: "a POST, which can have headers", method: "POST", value: token, headers: eventSource, wantStatus: 401},
		{name: "a forged JWT", method: "GET", value: token + "x", headers: eventSource, wantStatus: 401},
		{name: "an API key", method: "GET", value: "key-of-shop", headers: eventSource, wantStatus: 401},
	}
	for _, test := range tests {
		resp := harness.Request(t, test.method, node.URL("/a?access_token="+test.value), "", test.headers...)

		resp.CheckStatus(t, test.name, test.wantStatus)
	}
	nodetest.WaitForLog(t, node, "jwt_query applies only to WebSockets and event streams")
}

func TestWhatUpstreamsGetOfAJWTInTheQuery(t *testing.T) {
	t.Parallel()
	token := harness.Token(t, "ann")
	service := nodetest.StartAuthService(t, func(http.ResponseWriter, *http.Request) {})

	tests := []struct {
		name       string
		forwardJWT string
		target     string
		accept     string

		wantQuery string
	}{
		{
			name:       "the verified JWT, and no other",
			forwardJWT: "true",
			target:     "/optional?jwt=" + token + "&a=1&jwt=forged&JWT=forged&b=2;jwt=forged",
			accept:     "text/event-stream",
			wantQuery:  "a=1&jwt=" + token,
		},
		{
			name:       "nothing without forward_jwt",
			forwardJWT: "false",
			target:     "/optional?jwt=" + token + "&a=1",
			accept:     "text/event-stream",
			wantQuery:  "a=1",
		},
		{
			name:       "nothing in a link, where it is not verified",
			forwardJWT: "true",
			target:     "/optional?jwt=" + token + "&a=1",
			accept:     "text/html",
			wantQuery:  "a=1",
		},
		{
			name:       "no other value on a route with authentication",
			forwardJWT: "true",
			target:     "/optional?jwt=forged&a=1",
			accept:     "text/event-stream",
			wantQuery:  "a=1",
		},
		{
			name:       "the JWT on a public route, but nothing that was hidden with it",
			forwardJWT: "false",
			target:     "/public?jwt=a.b.c&a=1&a=2;jwt",
			accept:     "text/html",
			wantQuery:  "a=1&jwt=a.b.c",
		},
		{
			name:       "the application's own values on a public route",
			forwardJWT: "false",
			target:     "/public?JWT=a%20b&a=1&jwt=c",
			accept:     "text/html",
			wantQuery:  "JWT=a%20b&a=1&jwt=c",
		},
		{
			name:       "nothing that the authorization service has not seen",
			forwardJWT: "true",
			target:     "/service?a=1&jwt=a.b.c;a=2",
			accept:     "text/event-stream",
			wantQuery:  "a=1",
		},
	}
	for _, test := range tests {
		t.Run(test.name, func(t *testing.T) {
			t.Parallel()
			node, upstream := nodetest.Start(t, `
jwt: {secret: `+harness.Secret+`}
jwt_query: jwt
forward_jwt: `+test.forwardJWT+`
routes:
  - {path: /optional, upstream: "${UPSTREAM}", auth_optional: true}
  - {path: /service, upstream: "${UPSTREAM}", forward_auth: {url: "`+service+`"}}
  - {path: /public, upstream: "${UPSTREAM}"}`)
			upstream.Handle(echoQuery)

			if got := node.Get(test.target, "Accept", test.accept).Body; got != test.wantQuery {
				t.Errorf("the upstream got %q, want %q", got, test.wantQuery)
			}
		})
	}
}

// An upstream may rely on middleware to check tokens. Middleware does not see a JWT in the query, so the upstream must
// not get it either.
func TestJWTInTheQueryIsDroppedOnARouteWithOnlyMiddleware(t *testing.T) {
	t.Parallel()
	upstream := harness.StartUpstream(t)
	upstream.Handle(echoQuery)
	node := nodetest.StartWithMiddleware(t, `
jwt_query: jwt
routes:
  - {path: /middleware, upstream: "`+upstream.URL+`", middleware: [pass]}
  - {path: /public, upstream: "`+upstream.URL+`"}`,
		middleware.Handlers{"pass": func(c fiber.Ctx) error { return c.Next() }})

	for _, test := range []struct{ target, wantQuery string }{
		{"/middleware?a=1&jwt=a.b.c", "a=1"},
		{"/public?a=1&jwt=a.b.c", "a=1&jwt=a.b.c"},
	} {
		if got := node.Get(test.target, "Accept", "text/event-stream").Body; got != test.wantQuery {
			t.Errorf("%s: the upstream got %q, want %q", test.target, got, test.wantQuery)
		}
	}
}

// echoQuery is an upstream that responds with the query, and lets caches store that.
func echoQuery(w http.ResponseWriter, r *http.Request) {
	w.Header().Set("Cache-Control", "public, max-age=600")
	_, _ = w.Write([]byte(r.URL.RawQuery))
}

// The JWT is not in the cache key, so a stored response would show it to the next client.
func TestResponseToAJWTInTheQueryIsNotStored(t *testing.T) {
	t.Parallel()
	node, upstream := nodetest.Start(t, `
jwt_query: jwt
routes: [{path: /a, upstream: "${UPSTREAM}", cache: {}}]`)
	upstream.Handle(echoQuery)

	node.Get("/a?jwt=a.secret.token")

	if got := node.Get("/a").Body; got != "" {
		t.Errorf("the next client got %q, want the response to its own request", got)
	}
}

func TestJWTInTheQueryDoesNotLeak(t *testing.T) {
	t.Parallel()
	service := nodetest.StartAuthService(t, func(_ http.ResponseWriter, r *http.Request) {
		if uri := r.Header.Get("X-Forwarded-Uri"); uri != "/service?a=1" {
			t.Errorf("the authorization service got %q", uri)
		}
	})
	node, _ := nodetest.Start(t, `
jwt_query: jwt
routes:
  - {path: /dead, upstream: "http://127.0.0.1:1", auth_required: true}
  - {path: /service, upstream: "${UPSTREAM}", forward_auth: {url: "`+service+`"}}
  - {path: /limited, respond: {}, rate_limit: {rate: 1, per: day, burst: 1, key_by: "query:jwt"}}`)

	valid := harness.Token(t, "ann")
	for _, token := range []string{valid, valid[:len(valid)/2]} {
		get := func(path string) harness.Response {
			return node.Get(path+"?jwt="+token+"&a=1", "Accept", "text/event-stream")
		}
		get("/dead")
		get("/service")
		get("/limited").CheckStatus(t, "the first request with a token", http.StatusOK)
		last := get("/limited")
		last.CheckStatus(t, "the second request with a token", http.StatusTooManyRequests)

		nodetest.WaitForLog(t, node, last.Header.Get("X-Request-Id"))
		if text := node.Log.String() + node.AdminRequest("GET", "/refusals", "").Body; strings.Contains(text, token) {
			t.Errorf("the log or the refusals contain %q:\n%s", token, text)
		}
	}
}

// Whether the gateway or the upstream redirects, the JWT stays at the host that the client has sent it to.
func TestRedirectKeepsAJWTInTheQueryOnlyForTheSameHost(t *testing.T) {
	t.Parallel()
	node, upstream := nodetest.Start(t, `
jwt_query: jwt
routes:
  - {path: /away, redirect: {to: "https://other.example/b"}}
  - {path: /app, upstream: "${UPSTREAM}", auth_required: true}`)
	upstream.Handle(func(w http.ResponseWriter, r *http.Request) {
		w.Header().Set("Location", r.Header.Get("X-To")+r.URL.RawQuery)
		w.WriteHeader(http.StatusFound)
	})
	token := harness.Token(t, "ann")

	for _, test := range []struct{ path, to, want string }{
		{"/away", "", "https://other.example/b"},
		{"/app", "https://other.example/login?next=/app?", "https://other.example/login"},
		{"/app", "//other.example/?", "//other.example/"},
		{"/app", `/\other.example/?`, `/\other.example/`},
		{"/app", "https://other.example/login#", "https://other.example/login"},
		{"/app", "https://other.example/login/", ""},
		{"/app", "?page=2&", "?page=2&jwt=" + token},
		{"/app", "/b?", "/b?jwt=" + token},
		{"/app", node.URL("/b?"), node.URL("/b?jwt=" + token)},
	} {
		resp := node.Get(test.path+"?jwt="+token, "Accept", "text/event-stream", "X-To", test.to)

		if got := resp.Header.Get("Location"); got != test.want {
			t.Errorf("%s to %q: got a redirect to %q, want %q", test.path, test.to, got, test.want)
		}
	}
}

// Any text with a dot may be a JWT. If it were cut out of a Location, a link could lead a redirect to any host.
func TestJWTInTheQueryCannotEditARedirect(t *testing.T) {
	t.Parallel()
	node, _ := nodetest.Start(t, `
jwt_query: jwt
routes: [{path: /away, redirect: {to: "https://app.example.com/"}}]`)

	for _, text := range []string{"app.exam", "."} {
		got := node.Get("/away?jwt=" + text + "&file=a.txt").Header.Get("Location")

		if want := "https://app.example.com/?file=a.txt"; got != want {
			t.Errorf("with %q: got a redirect to %q, want %q", text, got, want)
		}
	}
}

// The JWT is taken out together with what a semicolon joins to it. A limit must count by the value that is left.
func TestJWTInTheQueryHidesNothingFromALimit(t *testing.T) {
	t.Parallel()
	node, _ := nodetest.Start(t, `
jwt_query: jwt
api_key_auth: {query: key}
routes: [{path: /a, upstream: "${UPSTREAM}", rate_limit: {rate: 1, per: day, burst: 1, key_by: "query:key"}}]`)

	node.Get("/a?key=1").CheckStatus(t, "the first request", http.StatusOK)
	node.Get("/a?key=2;jwt=a.b&key=1").CheckStatus(t, "the second request", http.StatusTooManyRequests)
}

// A value without a dot is no JWT, and is removed only after authentication. A limit must count by what is left then.
func TestUnverifiedValueInTheQueryHidesNothingFromALimit(t *testing.T) {
	t.Parallel()
	node, _ := nodetest.Start(t, `
jwt_query: jwt
api_key_auth: {query: key}
routes:
  - path: /a
    upstream: "${UPSTREAM}"
    auth_required: true
    rate_limit: {rate: 1, per: day, burst: 1, key_by: "query:key"}`)
	asAnn := []string{"Authorization", "Bearer " + harness.Token(t, "ann")}

	node.Get("/a?key=1", asAnn...).CheckStatus(t, "the first request", http.StatusOK)
	node.Get("/a?key=2;jwt=x&key=1", asAnn...).CheckStatus(t, "the second request", http.StatusTooManyRequests)
}
