package routing

import (
	"fmt"
	"net/http"
	"slices"
	"strings"
	"testing"

	"github.com/go-api-gateway-pro/gateway/tests/harness"
	"github.com/go-api-gateway-pro/gateway/tests/harness/nodetest"
	"github.com/go-api-gateway-pro/gateway/tests/harness/testutil"
)

// planted is part of every secret in this file, and of nothing else.
const planted = "PLANTED"

// A variant meets the limits of its base route, in the same buckets, wherever it is in the file.
func TestVariantSharesTheLimitsOfItsBase(t *testing.T) {
	t.Parallel()
	n, upstream := nodetest.Start(t, `
defaults: {upstream: "${UPSTREAM}", rate_limit: {rate: 4, per: day}}
routes:
  - {path: /login, headers: {X-Canary: always}}
  - {path: /login, rate_limit: {rate: 3, per: hour, cost_from: "status:401", block_s: 900}}
  - {path: /default}
  - {path: /default, headers: {X-Canary: always}, rate_limit: {rate: 2, per: hour}}
  - {path: /named, rate_limit: {name: shared, rate: 2, per: day}}
  - {path: /named, headers: {X-Canary: always}, rate_limit: {name: shared, rate: 2, per: day}}
`)
	upstream.Handle(func(w http.ResponseWriter, _ *http.Request) { w.WriteHeader(http.StatusUnauthorized) })
	expect := func(path, canaries string, want ...int) {
		t.Helper()
		var got []int
		for canary := range strings.FieldsSeq(canaries) {
			got = append(got, n.Get(path, "X-Canary", canary, "Authorization", nodetest.BasicAuth("ann", "wrong")).Status)
		}
		if !slices.Equal(got, want) {
			t.Errorf("%s with X-Canary %s: got %v, want %v", path, canaries, got, want)
		}
	}
	expect("/login", "always no always always no", 401, 401, 401, 429, 429)
	expect("/default", "always always always no no no", 401, 401, 429, 401, 401, 429)
	expect("/named", "always always no", 401, 401, 429)
}

func TestVariantMeetsTheRequestRulesOfItsBase(t *testing.T) {
	t.Parallel()
	n, _ := nodetest.Start(t, `
defaults: {upstream: "${UPSTREAM}", request_headers: {add: {X-Via: gateway}}}
routes:
  - {path: /a/:id, rewrite: "/v1/:id?tenant=acme&debug=", request_headers: {set: {X-Role: user}, remove: [Remote-User]}}
  - {path: /a/:id, headers: {X-Canary: plain}}
  - {path: /a/:id, headers: {X-Canary: own}, rewrite: "/v2?id=:id&tenant=acme", request_headers: {set: {X-Role: user, X-Beta: "1"}}}
`)
	for canary, want := range map[string]string{"plain": "/a/7?tenant=acme&q=1 ", "own": "/v2?tenant=acme&id=7&q=1 1"} {
		got := nodetest.Received(t, n.Get("/a/7?tenant=evil&debug=1&q=1", "X-Canary", canary, "X_Role", "admin", "Remote-User", "root"))
		h := http.Header(got.Headers)
		if got.URI+" "+h.Get("X-Beta") != want || fmt.Sprint(h["X-Role"], h["X_role"], h["Remote-User"], h["X-Via"]) != "[user] [] [] [gateway]" {
			t.Errorf("%s: the upstream received %s with %v", canary, got.URI, h)
		}
	}
}

func TestAccessRulesOfAVariantAddUp(t *testing.T) {
	t.Parallel()
	other := harness.StartUpstream(t)
	n, _ := nodetest.Start(t, `
routes:
  - {path: /a, upstream: "${UPSTREAM}", auth_required: true, require: {scope: read, claims: {team: red}}, deny: [203.0.113.1]}
  - {path: /a, upstream: "`+other.URL+`", query: {beta: "1"}, require: {scope: beta}, deny: [203.0.113.2]}
`, "trusted_proxies: [127.0.0.1]")
	for _, c := range []struct {
		scope, team, client string
		want                int
	}{
		{"read beta", "red", "3", 200},
		{"beta", "red", "3", 403},
		{"read", "red", "3", 403},
		{"read beta", "blue", "3", 403},
		{"read beta", "red", "1", 403},
		{"read beta", "red", "2", 403},
	} {
		token := nodetest.TokenWith(t, map[string]any{"scope": c.scope, "team": c.team})
		if got := n.Get("/a?beta=1", "Authorization", token, "X-Forwarded-For", "203.0.113."+c.client).Status; got != c.want {
			t.Errorf("%+v: got status %d", c, got)
		}
	}
}

func TestCookieOrBearerToken(t *testing.T) {
	t.Parallel()
	url := nodetest.StartAuthService(t, func(w http.ResponseWriter, r *http.Request) {
		if r.Header.Get("Cookie") != "session=ann" {
			w.WriteHeader(http.StatusUnauthorized)
		}
	})
	n, _ := nodetest.Start(t, `
defaults: {upstream: "${UPSTREAM}"}
routes:
  - {path: /a, forward_auth: {url: "`+url+`", timeout_ms: 60000}}
  - {path: /a, headers: {Authorization: "Bearer *"}, auth_required: true, forward_auth: off}
`)
	for _, c := range []struct {
		header, value string
		want          int
	}{{"Cookie", "session=ann", 200}, {"Cookie", "session=eve", 401}, {"Authorization", nodetest.TokenWith(t, nil), 200}, {"Authorization", "Bearer x.y.z", 401}} {
		if got := n.Get("/a", c.header, c.value).Status; got != c.want {
			t.Errorf("%+v: got status %d", c, got)
		}
	}
}

// A secret in a condition is the usual way to admit only a CDN.
func TestSecretsInConditionsStaySecret(t *testing.T) {
	t.Parallel()
	redis := harness.StartRedis(t)
	c := harness.Config{
		Redis: redis.Addr,
		Token: "a-token-for-the-admin-port",
		Routes: []string{
			`path: /a, respond: {status: 403}`,
			`path: /a, headers: {X-Origin-Verify: "${SECRET}"}, query: {key: "k-${SECRET}"}, respond: {body: "Hello ${SECRET}"},
		  response_headers: {set: {X-Seen: "${SECRET}"}}, rate_limit: {rate: 1, per: day}`,
			`path: /b, upstream: "http://127.0.0.1:1/${SECRET}", request_headers: {set: {A: "${OTHER}", B: "${UNSET:-` + planted + `-default}", C: ` + planted + `-literal}}`,
			`path: /c, respond: {}, rewrite: "${QUERY}", auth_required: true, require: {scope: "${SECRET} b"}`,
			`path: /c, upstream: "http://b", rewrite: "?beta=1", query: {beta: "1"}, require: {scope: c}`,
			`path: /c, upstream: "http://c", query: {beta: "2"}`,
		},
	}
	n := harness.Start(t, c.YAML(), "SECRET="+planted, "OTHER="+planted+"-other", "QUERY=?key="+planted)
	n.Token = c.Token
	testutil.Eventually(t, "the limit rejects a request, and is in Redis", func() bool {
		return n.Get("/a?key=k-"+planted, "X-Origin-Verify", planted).Status == 429 && len(redis.Client.Keys(t.Context(), "*ip/day*").Val()) > 0
	})
	shown := map[string]string{"Redis": fmt.Sprint(redis.Client.Keys(t.Context(), "*").Val()), "the log": n.Log.String()}
	for _, page := range []string{"/cluster", "/refusals", "/routes/1", "/routes/2", "/routes/3", "/routes/4", "/config", "/metrics"} {
		shown[page] = n.AdminRequest("GET", page, "").Body
	}
	for place, text := range shown {
		if at := strings.Index(strings.ToUpper(text), planted); at >= 0 {
			t.Errorf("%s shows a secret: %s", place, text[max(at-100, 0):at+len(planted)])
		}
	}
	for _, want := range []string{`"X-Origin-Verify": "${SECRET}"`, `"Hello ${SECRET}"`, `"A": "${OTHER}"`, `"B": "***"`, `"C": "***"`} {
		if !strings.Contains(shown["/config"], want) {
			t.Errorf("/config does not show %s", want)
		}
	}
}
