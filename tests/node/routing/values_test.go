package routing

import (
	"fmt"
	"net/http"
	"net/url"
	"strings"
	"testing"

	"github.com/go-api-gateway-pro/gateway/tests/harness"
	"github.com/go-api-gateway-pro/gateway/tests/harness/nodetest"
)

// annOfTeam returns an Authorization header with a token of ann that has the claim "team".
func annOfTeam(t *testing.T, team string) string {
	t.Helper()
	return nodetest.TokenWith(t, map[string]any{"team": team})
}

func TestValuesInRequestHeaders(t *testing.T) {
	t.Parallel()
	node, _ := nodetest.Start(t, `
routes:
  - path: "/*"
    upstream: "${UPSTREAM}"
    auth_optional: true
    request_headers:
      set:
        X-Url: "{scheme}://{host}{uri}"
        X-Who: "{user} of {claim:team}"
        X-Rest: "{ip} {header:X-In} {query:q} {cookie:c}"
        X-Copy: "{header:X-User-ID}"
        X-Json: '{"a": {"b": 1}}'
      add: {X-Role: "{claim:team}", Cookie: "team={header:X-In}"}`)

	// The placeholders are filled in. A client's value is neither expanded again, nor can it begin another header.
	// X-Copy sees the X-User-ID that the gateway has set from the token. X-Json has braces, but no placeholder.
	resp := node.Get("/a?q=x%0D%0AX-Evil:+1",
		"Authorization", annOfTeam(t, "blue"), "X-In", "{user}", "Cookie", "b=1; c=2")
	checkReceived(t, resp, headerValues{
		"X-Url":  node.URL("/a?q=x%0D%0AX-Evil:+1"),
		"X-Who":  "ann of blue",
		"X-Rest": "127.0.0.1 {user} x%0D%0AX-Evil: 1 2",
		"X-Evil": "",
		"X-Copy": "ann",
		"X-Json": `{"a": {"b": 1}}`,
		"X-Role": "blue",
	})

	// Without a user, the headers about the user are removed, so a visitor cannot supply them. Nor can it add a cookie.
	resp = node.Get("/a",
		"X-Who", "root", "X_Who", "root", "X-Role", "admin", "X_Role", "admin", "X-User-ID", "root", "X-In", "a;b=c")
	checkReceived(t, resp, headerValues{
		"X-Who":  "",
		"X_Who":  "",
		"X-Role": "",
		"X_Role": "",
		"X-Copy": "",
		"Cookie": "team=a%3Bb=c",
	})
}

// An environment variable, such as a password, may contain braces. They are text, and not a placeholder. $$ is an
// escaped $, so only the last {ip} in the body is filled in.
func TestVariablesAreNoRequestValues(t *testing.T) {
	t.Parallel()
	node := harness.Start(t, nodetest.ConfigFile(`
routes:
  - path: /a
    respond: {body: "${TEXT} $${ip} {ip}", headers: {X-A: "${TEXT}"}}
    response_headers: {set: {X-B: "${TEXT}"}}`), "TEXT=p{ip}{word}")

	resp := node.Get("/a")

	if want := "p{ip}{word} ${ip} 127.0.0.1"; resp.Body != want {
		t.Errorf("got the body %q, want %q", resp.Body, want)
	}
	nodetest.CheckHeaders(t, "the response", resp.Header, headerValues{"X-A": "p{ip}{word}", "X-B": "p{ip}{word}"})
}

// Values are escaped for the content type. A response with a value that is not in its URL must not be stored.
func TestValuesInResponses(t *testing.T) {
	t.Parallel()
	node, _ := nodetest.Start(t, `
routes:
  - {path: /text, respond: {body: "{query:q}"}}
  - {path: /json, respond: {body: '{"q": "{query:q}", "ip": {ip}}', headers: {content-type: application/json}}}
  - {path: /html, respond: {body: "<p>{query:q}"}, response_headers: {set: {Content-Type: text/html}}}`)
	f := func(path, wantBody string, wantHeaders headerValues) {
		t.Helper()
		resp := node.Get(path + "?q=" + url.QueryEscape(`<"`))

		if resp.Body != wantBody {
			t.Errorf("%s: got the body %s, want %s", path, resp.Body, wantBody)
		}
		nodetest.CheckHeaders(t, path, resp.Header, wantHeaders)
	}

	f("/text", `<"`, headerValues{"Content-Type": "text/plain; charset=utf-8", "Cache-Control": ""})
	f("/html", "<p>&lt;&#34;", headerValues{"Content-Type": "text/html", "Cache-Control": ""})
	// {ip} is outside a JSON string, so it gets quotes. It is not in the URL, hence no-store.
	f("/json", `{"q": "\u003c\"", "ip": "127.0.0.1"}`,
		headerValues{"Content-Type": "application/json", "Cache-Control": "no-store"})
}

// The headers A and B change the upstream's request, so they are part of the cache key. C only changes the response.
func TestCacheKeepsValuesApart(t *testing.T) {
	t.Parallel()
	node, upstream := nodetest.Start(t, `
routes:
  - path: "/*"
    upstream: "${UPSTREAM}"
    cache: {}
    rewrite: "?b={header:B}"
    request_headers: {set: {X-A: "{header:A}"}}
    response_headers: {set: {X-C: "{header:C}"}}`)
	upstream.Handle(func(w http.ResponseWriter, r *http.Request) {
		w.Header().Set("Cache-Control", "public, max-age=600")
		fmt.Fprint(w, r.Header.Get("X-A"), ",", r.URL.Query().Get("b"))
	})

	steps := []struct {
		a, b, c string
		wantHit bool
	}{
		{a: "1", b: "2", c: "ann"},
		{a: "1", b: "2", c: "bob", wantHit: true},
		{a: "1", b: "2", wantHit: true},
		{a: "3", b: "2"},
		{a: "1", b: "3"},
		{a: "12"}, // the key must not run "1" and "2" together
		{},
	}
	for _, step := range steps {
		resp := node.Get("/page", "A", step.a, "B", step.b, "C", step.c)

		if want := step.a + "," + step.b; resp.Body != want {
			t.Errorf("%+v: got the body %q, want %q", step, resp.Body, want)
		}
		if got := resp.Header.Get("X-C"); got != step.c {
			t.Errorf("%+v: got X-C: %q", step, got)
		}
		if status := resp.Header.Get("Cache-Status"); strings.Contains(status, "hit") != step.wantHit {
			t.Errorf("%+v: got Cache-Status %s", step, status)
		}
	}
}

func TestLimitsByRequestValues(t *testing.T) {
	t.Parallel()
	node, _ := nodetest.Start(t, `
routes:
  - {path: /query, upstream: "${UPSTREAM}", rate_limit: {key_by: "query:t", rate: 1, per: day}}
  - {path: /cookie, upstream: "${UPSTREAM}", rate_limit: {key_by: "cookie:t", rate: 1, per: day}}
  - {path: /host, upstream: "${UPSTREAM}", rate_limit: {key_by: host, rate: 1, per: day}}`)

	// Of several values, the first is counted, and only that one is forwarded. This uses up the limits for "a".
	if got := nodetest.Received(t, node.Get("/query?t=a&x=1&t=b&T=c")).URI; got != "/query?x=1&t=a" {
		t.Errorf("the upstream got %s, want only the parameter that was counted", got)
	}
	checkReceived(t, node.Get("/cookie", "Cookie", "t=a; x=1; t=b"), headerValues{"Cookie": "t=a; x=1"})

	expect := func(want int, path, header string) {
		t.Helper()
		if got := harness.RequestRaw(t, node.Addr, "GET "+path+" HTTP/1.1\r\n"+header+"\r\n\r\n").Status; got != want {
			t.Errorf("%s with %q: got %d, want %d", path, header, got, want)
		}
	}

	// Another spelling of a value has the same bucket, and another value has its own.
	expect(429, "/query?%74=%61", "Host: a")
	expect(200, "/query?t=b", "Host: a")
	expect(429, "/cookie", "Host: a\r\nCookie: t=a")
	expect(200, "/cookie", "Host: a\r\nCookie: t=b")
	expect(200, "/host", "Host: a")
	expect(429, "/host", "Host: A.:81")
	expect(200, "/host", "Host: b")
}

// Older libraries split a query at semicolons too. A client must not get a new bucket for the same value that way.
func TestUpstreamReadsTheParameterThatALimitCounts(t *testing.T) {
	t.Parallel()
	node, _ := nodetest.Start(t, `
api_key_auth: {query: key}
routes:
  - {path: /one, upstream: "${UPSTREAM}", rate_limit: {key_by: "query:t", rate: 1, per: day}}
  - path: /two
    upstream: "${UPSTREAM}"
    rate_limit: [{key_by: "query:t", rate: 100, per: day}, {key_by: "query:key", rate: 1, per: day}]`)

	// The limit counts the whole text, so the upstream must read it as one value. All else stays, for signed URLs.
	for target, want := range map[string]string{
		"/one?t=a;x=1&z=1":         "/one?t=a%3Bx=1&z=1",
		"/one?t=a%3Bb%20c&z=1;y=2": "/one?t=a%3Bb%20c&z=1;y=2",
	} {
		if got := nodetest.Received(t, node.Get(target)).URI; got != want {
			t.Errorf("for %s, the upstream got %s, want %s", target, got, want)
		}
	}

	// The first limit removes "key=2;t=b" as a second value of t. The second limit must count the key that is left.
	node.Get("/two?t=a&key=1").CheckStatus(t, "the first request", 200)
	node.Get("/two?key=2;t=b&t=a&key=1").CheckStatus(t, "the second request", 429)
}

// A key selects the same upstream, whether it comes from the query or from a claim.
func TestHashByRequestValues(t *testing.T) {
	t.Parallel()
	node := harness.Start(t, nodetest.ConfigFile(`
routes:
  - {path: /query, upstreams: [{url: "${A}"}, {url: "${B}"}], balance: hash, hash_by: "query:room"}
  - {path: /claim, upstreams: [{url: "${A}"}, {url: "${B}"}], balance: hash, hash_by: "claim:team", auth_required: true}
`), "A="+harness.StartUpstream(t).URL, "B="+harness.StartUpstream(t).URL)

	used := map[string]bool{}
	for i := range 40 { // enough keys for both upstreams to get some
		key := fmt.Sprint("key", i)
		byQuery := nodetest.Received(t, node.Get("/query?room="+key)).Host
		byClaim := nodetest.Received(t, node.Get("/claim", "Authorization", annOfTeam(t, key))).Host
		if byQuery != byClaim {
			t.Errorf("%s went to %s and to %s", key, byQuery, byClaim)
		}
		used[byQuery] = true
	}

	if len(used) != 2 {
		t.Errorf("only %v got requests, want both upstreams", used)
	}
}

// A client chooses its path and its query, and often a claim too, such as its name.
func TestClientsCannotInjectHeaders(t *testing.T) {
	t.Parallel()
	node, _ := nodetest.Start(t, `
defaults: {auth_required: true, response_headers: {set: {X-Query: "{query:q}", X-Team: "{claim:team}"}}}
routes:
  - path: "/forward/*"
    upstream: "${UPSTREAM}"
    request_headers: {set: {X-Query: "{query:q}", X-Team: "{claim:team}"}}
  - {path: "/rewrite/:id", upstream: "${UPSTREAM}", rewrite: "/:id?q={query:q}"}
  - {path: "/redirect/*", redirect: {to: "/new/*?q={query:q}"}}`)

	for _, lineBreak := range []string{"\r\n", "\n", "\r"} {
		attack := "a" + lineBreak + "X-Evil:1"
		token := annOfTeam(t, attack)

		for path, wantStatus := range map[string]int{"/forward/": 200, "/rewrite/": 200, "/redirect/": 308} {
			target := path + url.PathEscape(attack) + "?q=" + url.QueryEscape(attack)
			request := "GET " + target + " HTTP/1.1\r\nHost: a\r\nAuthorization: " + token + "\r\n\r\n"

			got := harness.RequestRaw(t, node.Addr, request)

			// X-Query shows that the value was really used.
			if got.Status != wantStatus || got.Header.Get("X-Query") == "" || got.Header.Get("X-Evil") != "" {
				t.Fatalf("%s: the client received status %d and %v", target, got.Status, got.Header)
			}

			if got.Status == 200 && nodetest.Received(t, got).Headers["X-Evil"] != nil {
				t.Errorf("%s: the upstream received the injected header", target)
			}
		}
	}
}
