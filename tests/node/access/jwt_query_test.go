package access

import (
	"net/http"
	"strings"
	"testing"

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
}

func TestWhatUpstreamsGetOfAJWTInTheQuery(t *testing.T) {
	t.Parallel()
	token := harness.Token(t, "ann")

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
			name:       "all values on a route without authentication",
			forwardJWT: "false",
			target:     "/public?JWT=a%20b&a=1&jwt=c",
			accept:     "text/html",
			wantQuery:  "a=1&JWT=a%20b&jwt=c",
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
  - {path: /public, upstream: "${UPSTREAM}"}`)
			upstream.Handle(echoQuery)

			if got := node.Get(test.target, "Accept", test.accept).Body; got != test.wantQuery {
				t.Errorf("the upstream got %q, want %q", got, test.wantQuery)
			}
		})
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
  - {path: /away, redirect: {to: "https://other.example/b"}}
  - {path: /limited, respond: {}, rate_limit: {rate: 1, per: day, burst: 1, key_by: "query:jwt"}}`)

	valid := harness.Token(t, "ann")
	for _, token := range []string{valid, valid[:len(valid)/2], "not-a-jwt"} {
		for _, path := range []string{"/dead", "/service", "/away", "/limited", "/limited", "/unknown"} {
			resp := node.Get(path+"?jwt="+token+"&a=1", "Accept", "text/event-stream", "X-Request-Id", "last"+path)

			if location := resp.Header.Get("Location"); path == "/away" && location != "https://other.example/b?a=1" {
				t.Errorf("got a redirect to %q, want one without the token", location)
			}
		}

		nodetest.WaitForLog(t, node, "last/unknown")
		if text := node.Log.String() + node.AdminRequest("GET", "/refusals", "").Body; strings.Contains(text, token) {
			t.Errorf("the log or the refusals contain %q:\n%s", token, text)
		}
	}
}
