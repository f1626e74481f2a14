package routing

import (
	"fmt"
	"net/http"
	"net/url"
	"slices"
	"strings"
	"testing"

	"github.com/go-api-gateway-pro/gateway/tests/harness"
	"github.com/go-api-gateway-pro/gateway/tests/harness/nodetest"
	"github.com/go-api-gateway-pro/gateway/tests/harness/testutil"
)

func bearerWith(t *testing.T, user, team string) string {
	t.Helper()
	return "Bearer " + harness.SignToken(t, "HS256", harness.Secret, map[string]any{
		"sub":  user,
		"team": team,
		"iss":  "api-gateway",
		"exp":  4_000_000_000,
	})
}

func TestValuesInRequestHeaders(t *testing.T) {
	t.Parallel()
	n, _ := nodetest.Start(t, `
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
	check := func(got http.Header, want map[string]string) {
		t.Helper()
		for name, value := range want {
			if all := strings.Join(got.Values(name), "|"); all != value {
				t.Errorf("%s: got %q, want %q", name, all, value)
			}
		}
	}
	got := nodetest.Received(t, n.Get("/a?q=x%0D%0AX-Evil:+1", "Authorization", bearerWith(t, "ann", "blue"), "X-In", "{user}", "Cookie", "b=1; c=2"))
	check(got.Headers, map[string]string{
		"X-Url":  n.URL("/a?q=x%0D%0AX-Evil:+1"),
		"X-Who":  "ann of blue",
		"X-Rest": "127.0.0.1 {user} x%0D%0AX-Evil: 1 2",
		"X-Evil": "",
		"X-Copy": "ann",
		"X-Json": `{"a": {"b": 1}}`,
		"X-Role": "blue",
	})
	got = nodetest.Received(t, n.Get("/a", "X-Who", "root", "X_Who", "root", "X-Role", "admin", "X_Role", "admin", "X-User-ID", "root", "X-In", "a;b=c"))
	check(got.Headers, map[string]string{
		"X-Who":  "",
		"X_Who":  "",
		"X-Role": "",
		"X_Role": "",
		"X-Copy": "",
		"Cookie": "team=a%3Bb=c",
	})
}

func TestVariablesAreNoRequestValues(t *testing.T) {
	t.Parallel()
	n := harness.Start(t, nodetest.ConfigFile(`
routes:
  - path: /a
    respond: {body: "${TEXT} $${ip} {ip}", headers: {X-A: "${TEXT}"}}
    response_headers: {set: {X-B: "${TEXT}"}}`), "TEXT=p{ip}{word}")
	got := n.Get("/a")
	if got.Body != "p{ip}{word} ${ip} 127.0.0.1" || got.Header.Get("X-A") != "p{ip}{word}" || got.Header.Get("X-B") != "p{ip}{word}" {
		t.Errorf("got %q and %v", got.Body, got.Header)
	}
}

func TestValuesInResponses(t *testing.T) {
	t.Parallel()
	n, _ := nodetest.Start(t, `
routes:
  - {path: /text, respond: {body: "{query:q}"}}
  - {path: /json, respond: {body: '{"q": "{query:q}", "ip": {ip}}', headers: {content-type: application/json}}}
  - {path: /html, respond: {body: "<p>{query:q}"}, response_headers: {set: {Content-Type: text/html}}}`)
	f := func(path, body, contentType, cacheControl string) {
		t.Helper()
		t.Run(testutil.CaseName(path), func(t *testing.T) {
			t.Helper()
			got := n.For(t).Get(path + "?q=" + url.QueryEscape(`<"`))
			if got.Body != body || got.Header.Get("Content-Type") != contentType || got.Header.Get("Cache-Control") != cacheControl {
				t.Errorf("%s: got %s with %v", path, got.Body, got.Header)
			}
		})
	}
	f("/text", `<"`, "text/plain; charset=utf-8", "")
	f("/json", `{"q": "\u003c\"", "ip": "127.0.0.1"}`, "application/json", "no-store")
	f("/html", "<p>&lt;&#34;", "text/html", "")
}

func TestCacheKeepsValuesApart(t *testing.T) {
	t.Parallel()
	n, upstream := nodetest.Start(t, `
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
	expect := func(a, b, c string, wantsHit bool) {
		t.Helper()
		got := n.Get("/page", "A", a, "B", b, "C", c)
		if got.Body != a+","+b || got.Header.Get("X-C") != c || strings.Contains(got.Header.Get("Cache-Status"), "hit") != wantsHit {
			t.Errorf("%q, %q, %q: got %q with %v", a, b, c, got.Body, got.Header)
		}
	}
	expect("1", "2", "ann", false)
	expect("1", "2", "bob", true)
	expect("1", "2", "", true)
	expect("3", "2", "", false)
	expect("1", "3", "", false)
	expect("12", "", "", false)
	expect("", "", "", false)
}

func TestLimitsByRequestValues(t *testing.T) {
	t.Parallel()
	n, _ := nodetest.Start(t, `
routes:
  - {path: /query, upstream: "${UPSTREAM}", rate_limit: {key_by: "query:t", rate: 1, per: day}}
  - {path: /cookie, upstream: "${UPSTREAM}", rate_limit: {key_by: "cookie:t", rate: 1, per: day}}
  - {path: /host, upstream: "${UPSTREAM}", rate_limit: {key_by: host, rate: 1, per: day}}`)
	if got := nodetest.Received(t, n.Get("/query?t=a&x=1&t=b&T=c")).URI; got != "/query?x=1&t=a" {
		t.Errorf("the upstream got %s, want only the parameter that was counted", got)
	}
	if got := nodetest.Received(t, n.Get("/cookie", "Cookie", "t=a; x=1; t=b")).Headers["Cookie"]; !slices.Equal(got, []string{"t=a; x=1"}) {
		t.Errorf("the upstream got %q, want only the cookie that was counted", got)
	}
	expect := func(want int, path, header string) {
		t.Helper()
		if got := harness.RequestRaw(t, n.Addr, "GET "+path+" HTTP/1.1\r\n"+header+"\r\n\r\n").Status; got != want {
			t.Errorf("%s with %q: got %d, want %d", path, header, got, want)
		}
	}
	expect(429, "/query?%74=%61", "Host: a")
	expect(200, "/query?t=b", "Host: a")
	expect(429, "/cookie", "Host: a\r\nCookie: t=a")
	expect(200, "/cookie", "Host: a\r\nCookie: t=b")
	expect(200, "/host", "Host: a")
	expect(429, "/host", "Host: A.:81")
	expect(200, "/host", "Host: b")
}

func TestHashByRequestValues(t *testing.T) {
	t.Parallel()
	upstreams := fmt.Sprintf("upstreams: [{url: %q}, {url: %q}]", harness.StartUpstream(t).URL, harness.StartUpstream(t).URL)
	n, _ := nodetest.Start(t, `
routes:
  - {path: /query, balance: hash, hash_by: "query:room", `+upstreams+`}
  - {path: /claim, balance: hash, hash_by: "claim:team", auth_required: true, `+upstreams+`}`)
	used := map[string]bool{}
	for i := range 40 {
		key := fmt.Sprint("key", i)
		host := nodetest.Received(t, n.Get("/query?room="+key)).Host
		if other := nodetest.Received(t, n.Get("/claim", "Authorization", bearerWith(t, "ann", key))).Host; other != host {
			t.Errorf("%s went to %s and to %s", key, host, other)
		}
		used[host] = true
	}
	if len(used) != 2 {
		t.Errorf("only %v got requests", used)
	}
}

// A client chooses its path and its query, and often a claim too, such as its name.
func TestClientsCannotInjectHeaders(t *testing.T) {
	t.Parallel()
	n, _ := nodetest.Start(t, `
defaults: {auth_required: true, response_headers: {set: {X-Query: "{query:q}", X-Team: "{claim:team}"}}}
routes:
  - path: "/forward/*"
    upstream: "${UPSTREAM}"
    request_headers: {set: {X-Query: "{query:q}", X-Team: "{claim:team}"}}
  - {path: "/rewrite/:id", upstream: "${UPSTREAM}", rewrite: "/:id?q={query:q}"}
  - {path: "/redirect/*", redirect: {to: "/new/*?q={query:q}"}}`)

	for _, lineBreak := range []string{"\r\n", "\n", "\r"} {
		attack := "a" + lineBreak + "X-Evil:1"
		token := bearerWith(t, "ann", attack)

		for path, wantStatus := range map[string]int{"/forward/": 200, "/rewrite/": 200, "/redirect/": 308} {
			target := path + url.PathEscape(attack) + "?q=" + url.QueryEscape(attack)
			got := harness.RequestRaw(t, n.Addr, "GET "+target+" HTTP/1.1\r\nHost: a\r\nAuthorization: "+token+"\r\n\r\n")
			if got.Status != wantStatus || got.Header.Get("X-Query") == "" || got.Header.Get("X-Evil") != "" {
				t.Fatalf("%s: the client received status %d and %v", target, got.Status, got.Header)
			}

			if got.Status == 200 && nodetest.Received(t, got).Headers["X-Evil"] != nil {
				t.Errorf("%s: the upstream received the injected header", target)
			}
		}
	}
}
