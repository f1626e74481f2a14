package routing

import (
	"fmt"
	"net/http"
	"strings"
	"testing"

	"github.com/go-api-gateway-pro/gateway/tests/harness"
	"github.com/go-api-gateway-pro/gateway/tests/harness/nodetest"
	"github.com/go-api-gateway-pro/gateway/tests/harness/testutil"
)

// planted is part of every secret in this file, and of nothing else.
const planted = "PLANTED"

// A variant is a route with a condition on headers or the query. It meets the limits of its base route, in the same
// buckets, wherever it is in the file.
func TestVariantSharesTheLimitsOfItsBase(t *testing.T) {
	t.Parallel()
	node, upstream := nodetest.Start(t, `
defaults: {upstream: "${UPSTREAM}", rate_limit: {rate: 4, per: day}}
routes:
  - {path: /login, headers: {X-Canary: always}}
  - {path: /login, rate_limit: {rate: 3, per: hour, cost_from: "status:401", block_s: 900}}
  - {path: /default}
  - {path: /default, headers: {X-Canary: always}, rate_limit: {rate: 2, per: hour}}
  - {path: /named, rate_limit: {name: shared, rate: 2, per: day}}
  - {path: /named, headers: {X-Canary: always}, rate_limit: {name: shared, rate: 2, per: day}}
`)
	// The upstream rejects every password, so a 401 shows that the request has passed the limits.
	upstream.Handle(func(w http.ResponseWriter, _ *http.Request) { w.WriteHeader(http.StatusUnauthorized) })
	const variant, base = "always", "no" // values of X-Canary
	const admitted, limited = 401, 429
	f := func(path, canary string, want int) {
		t.Helper()
		resp := node.Get(path, "X-Canary", canary, "Authorization", nodetest.BasicAuth("ann", "wrong"))
		resp.CheckStatus(t, path+" with X-Canary: "+canary, want)
	}

	// Both routes together have three failed logins.
	f("/login", variant, admitted)
	f("/login", base, admitted)
	f("/login", variant, admitted)
	f("/login", variant, limited)
	f("/login", base, limited)

	// The variant's own limit admits two requests, which also count for the default limit of four.
	f("/default", variant, admitted)
	f("/default", variant, admitted)
	f("/default", variant, limited)
	f("/default", base, admitted)
	f("/default", base, admitted)
	f("/default", base, limited)

	// A limit that both routes name is charged once.
	f("/named", variant, admitted)
	f("/named", variant, admitted)
	f("/named", base, limited)
}

// A client must not escape the forced parameters and headers of a route by selecting one of its variants.
func TestVariantMeetsTheRequestRulesOfItsBase(t *testing.T) {
	t.Parallel()
	node, _ := nodetest.Start(t, `
defaults: {upstream: "${UPSTREAM}", request_headers: {add: {X-Via: gateway}}}
routes:
  - path: /a/:id
    rewrite: "/v1/:id?tenant=acme&debug="
    request_headers: {set: {X-Role: user}, remove: [Remote-User]}
  - path: /a/:id
    headers: {X-Canary: plain}
  - path: /a/:id
    headers: {X-Canary: own}
    rewrite: "/v2?id=:id&tenant=acme"
    request_headers: {set: {X-Role: user, X-Beta: "1"}}
`)
	f := func(canary, wantURI, wantBeta string) {
		t.Helper()
		resp := node.Get("/a/7?tenant=evil&debug=1&q=1", "X-Canary", canary, "X_Role", "admin", "Remote-User", "root")

		if got := nodetest.Received(t, resp).URI; got != wantURI {
			t.Errorf("%s: the upstream received %s, want %s", canary, got, wantURI)
		}
		checkReceived(t, resp, headerValues{
			"X-Beta":      wantBeta,
			"X-Role":      "user",
			"X_Role":      "",
			"Remote-User": "",
			"X-Via":       "gateway",
		})
	}

	f("plain", "/a/7?tenant=acme&q=1", "") // the base's path is not inherited
	f("own", "/v2?tenant=acme&id=7&q=1", "1")
}

// A request for a variant must meet its rules and those of the base route, even with another upstream.
func TestAccessRulesOfAVariantAddUp(t *testing.T) {
	t.Parallel()
	node, _ := nodetest.Start(t, `
routes:
  - path: /a
    upstream: "${UPSTREAM}"
    auth_required: true
    require: {scope: read, claims: {team: red}}
    deny: [203.0.113.1]
  - path: /a
    query: {beta: "1"}
    upstream: "`+harness.StartUpstream(t).URL+`"
    require: {scope: beta}
    deny: [203.0.113.2]
`, "trusted_proxies: [127.0.0.1]")

	tests := []struct {
		name                 string
		scope, team, address string
		want                 int
	}{
		{name: "all rules are met", scope: "read beta", team: "red", address: "203.0.113.3", want: 200},
		{name: "without the base's scope", scope: "beta", team: "red", address: "203.0.113.3", want: 403},
		{name: "without the variant's scope", scope: "read", team: "red", address: "203.0.113.3", want: 403},
		{name: "another team", scope: "read beta", team: "blue", address: "203.0.113.3", want: 403},
		{name: "denied by the base", scope: "read beta", team: "red", address: "203.0.113.1", want: 403},
		{name: "denied by the variant", scope: "read beta", team: "red", address: "203.0.113.2", want: 403},
	}
	for _, test := range tests {
		token := nodetest.TokenWith(t, map[string]any{"scope": test.scope, "team": test.team})
		resp := node.Get("/a?beta=1", "Authorization", token, "X-Forwarded-For", test.address)
		resp.CheckStatus(t, test.name, test.want)
	}
}

// A variant can replace forward_auth by JWTs, so that one path serves browsers and programs.
func TestCookieOrBearerToken(t *testing.T) {
	t.Parallel()
	url := nodetest.StartAuthService(t, func(w http.ResponseWriter, r *http.Request) {
		if r.Header.Get("Cookie") != "session=ann" {
			w.WriteHeader(http.StatusUnauthorized)
		}
	})
	node, _ := nodetest.Start(t, `
defaults: {upstream: "${UPSTREAM}"}
routes:
  - {path: /a, forward_auth: {url: "`+url+`", timeout_ms: 60000}}
  - {path: /a, headers: {Authorization: "Bearer *"}, auth_required: true, forward_auth: off}
`)

	node.Get("/a", "Cookie", "session=ann").CheckStatus(t, "a valid session", 200)
	node.Get("/a", "Cookie", "session=eve").CheckStatus(t, "an invalid session", 401)
	node.Get("/a", "Authorization", nodetest.TokenWith(t, nil)).CheckStatus(t, "a valid token", 200)
	node.Get("/a", "Authorization", "Bearer x.y.z").CheckStatus(t, "an invalid token", 401)
}

// A secret in a condition is the usual way to admit only a CDN. Wherever a route has a secret, it must appear neither
// in Redis, nor in the log, nor on the admin port. The two variants of /c inherit the secret query and scope of
// their base route.
func TestSecretsInConditionsStaySecret(t *testing.T) {
	t.Parallel()
	const adminToken = "a-token-for-the-admin-port"
	redis := harness.StartRedis(t)
	node := harness.Start(t, harness.Config{Redis: redis.Addr, Token: adminToken, Sections: `
routes:
  - {path: /a, respond: {status: 403}}
  - path: /a
    headers: {X-Origin-Verify: "${SECRET}"}
    query: {key: "k-${SECRET}"}
    respond: {body: "Hello ${SECRET}"}
    response_headers: {set: {X-Seen: "${SECRET}"}}
    rate_limit: {rate: 1, per: day}
  - path: /b
    upstream: "http://127.0.0.1:1/${SECRET}"
    request_headers: {set: {A: "${OTHER}", B: "${UNSET:-PLANTED-default}", C: PLANTED-literal}}
  - {path: /c, respond: {}, rewrite: "${QUERY}", auth_required: true, require: {scope: "${SECRET} b"}}
  - {path: /c, upstream: "http://b", rewrite: "?beta=1", query: {beta: "1"}, require: {scope: c}}
  - {path: /c, upstream: "http://c", query: {beta: "2"}}
`}.YAML(), "SECRET="+planted, "OTHER="+planted+"-other", "QUERY=?key="+planted)
	node.Token = adminToken

	// A rejection puts the variant into the log and the refusals, and its limit into Redis.
	testutil.Eventually(t, "the limit rejects a request, and is in Redis", func() bool {
		isRejected := node.Get("/a?key=k-"+planted, "X-Origin-Verify", planted).Status == 429
		return isRejected && len(redis.Client.Keys(t.Context(), "*ip/day*").Val()) > 0
	})

	shown := map[string]string{
		"Redis":   fmt.Sprint(redis.Client.Keys(t.Context(), "*").Val()),
		"the log": node.Log.String(),
	}
	// /routes/N describes the route with that index, counted from 0.
	for _, page := range []string{
		"/cluster", "/refusals", "/routes/1", "/routes/2", "/routes/3", "/routes/4", "/config", "/metrics",
	} {
		shown[page] = node.AdminRequest("GET", page, "").Body
	}
	for place, text := range shown {
		if at := strings.Index(strings.ToUpper(text), planted); at >= 0 {
			t.Errorf("%s shows a secret: %s", place, text[max(at-100, 0):at+len(planted)])
		}
	}

	// Instead, /config names the variable, or masks a value that is in the file.
	for _, want := range []string{
		`"X-Origin-Verify": "${SECRET}"`, `"Hello ${SECRET}"`, `"A": "${OTHER}"`, `"B": "***"`, `"C": "***"`,
	} {
		if !strings.Contains(shown["/config"], want) {
			t.Errorf("/config does not show %s", want)
		}
	}
}
