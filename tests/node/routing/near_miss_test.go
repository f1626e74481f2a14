package routing

import (
	"fmt"
	"net/http"
	"strings"
	"testing"

	"github.com/go-api-gateway-pro/gateway/tests/harness"
	"github.com/go-api-gateway-pro/gateway/tests/harness/nodetest"
)

// A guard is a route that restricts access. A near miss is another spelling (400) or another method (405) that would
// reach the guarded resource through the open route /* to the same upstream. It is rejected, unless it has a route of
// its own.
func TestGuardCoversItsNearMisses(t *testing.T) {
	t.Parallel()
	type statuses map[string]int // by method and path
	f := func(name, routes string, want statuses) {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			node, _ := nodetest.Start(t, `defaults: {upstream: "${UPSTREAM}"}`+routes)

			for request, status := range want {
				method, path, _ := strings.Cut(request, " ")
				if got := harness.Request(t, method, node.URL(path), "").Status; got != status {
					t.Errorf("%s: got %d, want %d", request, got, status)
				}
			}
		})
	}

	// A pair is two routes that differ only in case or in a final slash. Each gets its own spelling, and that must
	// not open other routes. Another spelling must not avoid a rate limit either. cost_from makes a login lockout.
	f("unrelated pairs", `
routes:
  - {path: /*}
  - {path: [/admin/*, /export], auth_required: true}
  - {path: /login, methods: [POST], rate_limit: {key_by: ip, rate: 3, per: hour, cost_from: "status:401"}}
  - {path: /search, rate_limit: {rps: 9}}
  - {path: /faq}
  - {path: /FAQ, redirect: /faq}
  - {path: /blog/}
  - {path: /blog, redirect: /blog/}
`, statuses{
		"GET /ADMIN/x": 400,
		"GET /export/": 400,
		"POST /LOGIN":  400,
		"POST /login/": 400,
		"GET /Search":  400,
		"GET /faq":     200,
		"GET /FAQ":     308,
		"GET /blog/":   200,
		"GET /blog":    308,
	})

	f("a pair for another host", `
routes:
  - {path: /*}
  - {path: /admin/*, auth_required: true}
  - {path: /faq, hosts: [h]}
  - {path: /FAQ, hosts: [h], redirect: /faq}
`, statuses{"GET /ADMIN/x": 400, "GET /Faq": 200})

	// The pair shows that the upstream tells the cases apart, so /FAQ/new is not taken for /faq/new.
	f("a pair with routes below it", `
routes:
  - {path: /*}
  - {path: /faq/*}
  - {path: /faq/new}
  - {path: /FAQ/*, redirect: /faq/*}
`, statuses{"GET /FAQ/new": 308, "GET /faq/new": 200})

	// Both paths match /u/:id/. Without the slash, only the second has a guard.
	f("a pair with neighbors", `
routes:
  - {path: /*}
  - {path: "/u/:id"}
  - {path: "/u/:id/"}
  - {path: /u/me}
  - {path: /u/root, auth_required: true}
`, statuses{"GET /u/me/": 200, "GET /u/root/": 400})

	// Only the two exact spellings are served. Decoded twice, the last path leads to /AB/x.
	f("a pair with a guard", `
routes:
  - {path: /*}
  - {path: /ab/*}
  - {path: /AB/*, auth_required: true}
`, statuses{"GET /ab/x": 200, "GET /AB/x": 401, "GET /Ab/x": 400, "GET /ab/%252e%252e/AB/x": 400})

	// Some servers drop ";x", which leaves the guarded /a/.
	f("a redirect does not hide its guarded twin", `
routes:
  - {path: /*}
  - {path: /a, redirect: /a/}
  - {path: /a/, auth_required: true}
  - {path: /a/*}
`, statuses{"GET /a": 308, "GET /a/": 401, "GET /a/;x": 400, "GET /a/x": 200})

	// /login/ matches /login/*, but many servers read it as /login. That is refused if it avoids a rule.
	f("a slash", `
routes:
  - {path: /*}
  - {path: /login, rate_limit: {key_by: ip, rate: 3, per: hour, cost_from: "status:401"}}
  - {path: /export, respond: {status: 403}}
  - {path: /search, rate_limit: {rps: 9}}
  - {path: /open}
  - {path: [/login/*, /export/*, /search/*, /open/*]}
`, statuses{"POST /login/": 400, "GET /export/": 400, "GET /search/": 400, "GET /open/": 200, "GET /login/x": 200})

	f("a slash with equal limits", `
routes:
  - {path: /*}
  - {path: /a, rate_limit: {rps: 9}}
  - {path: /a/*, rate_limit: {rps: 9}}
`, statuses{"GET /a/": 200})

	// PHP and CGI run a script for any path after its name. The guard of /login.php covers only POST.
	f("what follows a file name", `
routes:
  - {path: /*}
  - {path: [/admin.php, /cgi/*.pl], auth_required: true}
  - {path: /hidden.php, respond: {status: 404}}
  - {path: /login.php, methods: [POST], rate_limit: {key_by: ip, rate: 3, per: hour, cost_from: "status:401"}}
  - {path: /admin.php/logo}
`, statuses{
		"GET /admin.php/y":    400,
		"GET /ADMIN.PHP/y/z":  400,
		"GET /admin.php%2Fy":  400,
		"GET /cgi/a.pl/y":     400,
		"GET /hidden.php/y":   400,
		"POST /login.php/y":   400,
		"GET /login.php/y":    200,
		"GET /admin.php/logo": 200,
	})

	// These are no scripts' names, even with a dot, so a longer path is another resource.
	f("what follows another name", `
routes:
  - {path: /*}
  - {path: [/admin, /v1.0, "/users/:name"], auth_required: true}
`, statuses{"GET /admin/y": 200, "GET /v1.0/y": 200, "GET /users/john.doe/avatar": 200})

	f("a route for what follows", `
routes:
  - {path: /*}
  - {path: /a.php, auth_required: true}
  - {path: /a.php/*}
`, statuses{"GET /a.php/y": 200})

	// Rails and Django REST framework serve /users for /users.json, and Rails does so for any suffix.
	f("a suffix", `
routes:
  - {path: /*}
  - {path: [/users/*, /export, /api/, /v1.0, /*-admin, "/orders/:id(digits)", "/:locale/staff"], auth_required: true}
`, statuses{
		"GET /users.json":          400,
		"POST /users.json":         400,
		"GET /users.css":           400,
		"GET /users.":              400,
		"GET /users.json/":         400,
		"GET /users%2Ejson":        400,
		"GET /users%252Ejson":      400,
		"GET /users.a%2Fb":         400,
		"GET /users.a.b":           400,
		"GET //USERS.json;a":       400,
		"GET /export.csv":          400,
		"GET /api/.json":           400,
		"GET /v1.0.json":           400,
		"GET /shop-admin.json":     400,
		"GET /orders/7.json":       400,
		"GET /en/staff.json":       400,
		"GET /;/staff.json":        400,
		"GET /;//staff":            400,
		"GET /;%2Fstaff":           400,
		"GET /a%5Cb%2Fstaff":       400,
		"GET /users/7.json":        401,
		"GET /users-guide.pdf":     200,
		"GET /users.example/about": 200,
		"GET /assets/users.js":     200,
		"GET /orders/new.json":     200,
	})

	// A route with only a rate is no guard. /f and /g guard only POST.
	f("a suffix for each kind of guard", `
routes:
  - {path: /*}
  - {path: /a, allow: [10.0.0.0/8]}
  - {path: /b, forward_auth: {url: "http://127.0.0.1:1"}}
  - {path: /c, respond: {status: 404}}
  - {path: /d, methods: [GET], auth_required: true}
  - {path: /e/*, auth_required: true}
  - {path: /e/root, auth_required: true, require: {scope: admin}}
  - {path: /f, methods: [POST], auth_required: true}
  - {path: /g, methods: [POST], rate_limit: {key_by: ip, rate: 3, per: hour, cost_from: "status:401"}}
  - {path: /rate, rate_limit: {rps: 9}}
  - {path: /quota, rate_limit: {quota: 9, per: day}}
`, statuses{
		"GET /a.json":      400,
		"GET /b.json":      400,
		"GET /c.json":      400,
		"GET /d.json":      400,
		"POST /d.json":     400,
		"GET /e/root.json": 400,
		"POST /f.json":     400,
		"GET /f.json":      200,
		"POST /g.json":     400,
		"GET /rate.json":   200,
		"GET /quota.json":  400,
	})

	f("a suffix that avoids the limits of plans", `
plans: {default: [{rps: 9}]}
routes:
  - {path: /*, auth_required: true, plans: off}
  - {path: /reports, auth_required: true}
`, statuses{"GET /reports.json": 400, "GET /other.json": 401})

	// A pattern must name the file. /*.json is not written for /a.json.
	f("a route for a suffix", `
routes:
  - {path: [/*, /app.js, /logo.*.svg, /*.json, /files/*.png], auth_required: false}
  - {path: /app.css, methods: [GET]}
  - {path: [/a/*, /app/*, /logo/*, /files/*], auth_required: true}
`, statuses{
		"GET /app.js":      200,
		"GET /app.css":     200,
		"GET /logo.1.svg":  200,
		"GET /files/a.png": 200,
		"POST /app.css":    400,
		"GET /app.html":    400,
		"GET /a.json":      400,
	})

	f("a limit for all suffixes beside a guard", `
routes:
  - {path: /*}
  - {path: [/reports/*, /reports.*], rate_limit: {rps: 9}}
  - {path: /reports, methods: [POST], auth_required: true}
`, statuses{"GET /reports.json": 200, "POST /reports.json": 400})

	// Django REST framework serves /users/ for /users.json. /acme/admin is public with and without a suffix.
	f("a suffix beside public routes", `
routes:
  - {path: [/*, /acme/*], auth_required: false}
  - {path: /users, redirect: /users/}
  - {path: [/users/*, "/:tenant/admin"], auth_required: true}
`, statuses{"GET /users.json": 400, "GET /acme/admin.json": 200, "GET /other/admin.json": 400})

	// A method passes only where a route names it for that path. HEAD counts as GET.
	f("other methods", `
routes:
  - {path: /*}
  - {path: [/admin/*, /a.php], methods: [GET, POST], auth_required: true}
  - {path: /admin/*, methods: [PUT]}
  - {path: /admin/hook, methods: [PATCH]}
  - {path: /admin/logo, methods: [GET], auth_required: false}
`, statuses{
		"PATCH /admin/x":     405,
		"OPTIONS /admin/x":   405,
		"FOO /admin":         405,
		"FOO /ADMIN/x":       405,
		"FOO //admin/x":      405,
		"FOO /a.php":         405,
		"FOO /a.php/y":       400,
		"DELETE /admin/logo": 405,
		"HEAD /admin/x":      401,
		"PUT /admin/x":       200,
		"PATCH /admin/hook":  200,
		"GET /admin/logo":    200,
		"PATCH /other":       200,
	})

	// A refusal and a lockout are guards. A plain rate limit is none.
	f("other methods of a refusal, a lockout and a rate limit", `
routes:
  - {path: /*}
  - {path: /a, methods: [GET], respond: {status: 404}}
  - {path: /b, methods: [GET], rate_limit: {key_by: ip, rate: 3, per: hour, cost_from: "status:401"}}
  - {path: /c, methods: [GET], rate_limit: {rps: 9}}
`, statuses{"POST /a": 405, "POST /b": 405, "POST /c": 200})

	// The test asks for the host 127.0.0.1. Only /hook has a route that names POST.
	f("other methods of a guard with hosts", `
routes:
  - {path: /*}
  - {path: /*, hosts: [127.0.0.1], methods: [GET], auth_required: true}
  - {path: /hook, methods: [POST]}
`, statuses{"POST /a": 405, "POST /hook": 200})

	// The setting allows other spellings, but no other methods.
	f("other methods with allow_ambiguous_path", `
routes:
  - {path: /*}
  - {path: /a/admin, methods: [GET], auth_required: true}
  - {path: /a/*, allow_ambiguous_path: true}
`, statuses{"POST /a/admin": 405, "GET /a/ADMIN": 200})

	// A route without GET guards only its own methods. POST /b/items falls through to a stricter route.
	f("public GET, protected POST", `
routes:
  - {path: /*}
  - {path: /a/*, methods: [POST], auth_required: true}
  - {path: /b/items, methods: [GET], auth_optional: true}
  - {path: /b/*, auth_required: true}
`, statuses{"GET /a/x": 200, "POST /a/x": 401, "GET /b/items": 200, "POST /b/items": 401})

	// Here and in the next case, /a/* has all rules of its guard, so it gets the POST and asks for a token.
	// /b/* lacks the scope of its guard.
	f("a broader route with more or fewer rules", `
routes:
  - {path: /*}
  - {path: /a/x, methods: [GET], auth_required: true, require: off}
  - {path: /a/*, auth_required: true, require: {scope: s}}
  - {path: /b/x, methods: [GET], auth_required: true, require: {scope: s}}
  - {path: /b/*, auth_required: true}
`, statuses{"POST /a/x": 401, "POST /b/x": 405})

	f("a broader route with more or other scopes", `
routes:
  - {path: /*}
  - {path: [/a/x, /b/x], methods: [GET], auth_required: true, require: {scope: admin}}
  - {path: /a/*, auth_required: true, require: {scope: admin write}}
  - {path: /b/*, auth_required: true, require: {scope: user}}
`, statuses{"POST /a/x": 401, "POST /b/x": 405})

	// /* leads to another upstream than the guard, so it cannot reach the guarded resource.
	f("another upstream", `
routes:
  - {path: /*}
  - {path: /a.php, methods: [GET], auth_required: true, upstream: "http://127.0.0.1:1"}
`, statuses{"POST /a.php": 200, "GET /a.php/y": 200, "GET /a.php.json": 200})
}

// A script beside a protected prefix of the same name is refused too, and its developer must find out why.
func TestRefusedSuffixSaysWhatToDo(t *testing.T) {
	t.Parallel()
	node, _ := nodetest.Start(t, `routes:
  - {path: /*, upstream: "${UPSTREAM}"}
  - {path: /app/*, upstream: "${UPSTREAM}", auth_required: true}`)
	const advice = "without its suffix, the path matches routes[1].path, which is protected; " +
		"if it is another resource, write a route for this path"

	resp := node.Get("/app.js")
	resp.CheckProblem(t, 400, "ambiguous-path")
	if !strings.Contains(resp.Body, "needs a route of its own") {
		t.Errorf("got the body %s, want one that asks for a route", resp.Body)
	}
	nodetest.WaitForLog(t, node, advice)

	output := harness.Run(t, []string{"UPSTREAM=http://app"}, "route", "--config", node.File, "GET", "/app.js")
	if !strings.Contains(output.Stdout, advice) {
		t.Errorf("gateway route prints %+v, want %q", output, advice)
	}
}

// Anybody can send the headers of a preflight, and PHP runs a script whatever the method is.
func TestPreflightForAGuardedPathRevealsOnlyCORS(t *testing.T) {
	t.Parallel()
	node, upstream := nodetest.Start(t, `
api_key_auth: {query: key}
routes:
  - {path: /*, upstream: "${UPSTREAM}", request_headers: {set: {X-Key: "{query:key}"}}}
  - {path: /admin/*, upstream: "${UPSTREAM}", methods: [GET, PUT], auth_required: true}
  - {path: /office/*, upstream: "${UPSTREAM}", methods: [GET, PUT], allow: [10.0.0.0/8]}
  - {path: /hidden/*, methods: [GET, PUT], respond: {status: 404}}
  - {path: /own/*, upstream: "${UPSTREAM}", methods: [GET, PUT], auth_required: true, cors: {allow_origins: ["*"]}}`)
	upstream.Handle(func(w http.ResponseWriter, r *http.Request) {
		if r.URL.RawQuery != "" || strings.Contains(fmt.Sprint(r.Header), "password") || r.Header.Get("Origin") == "" {
			t.Errorf("the upstream got %s with %v", r.URL, r.Header)
		}
		w.Header().Set("Access-Control-Allow-Origin", "https://app.example")
		w.Header().Set("Set-Cookie", "session=secret")
		_, _ = w.Write([]byte(strings.Repeat("secret", 100_000)))
	})
	preflight := func(method, path, body string) harness.Response {
		return harness.Request(t, "OPTIONS", node.URL(path), body,
			"Origin", "https://app.example", "Access-Control-Request-Method", method,
			"Authorization", "Basic password", "Cookie", "a=password", "X-Code", "password")
	}

	// The open route forwards the preflight without its query and credentials, and returns only the CORS headers.
	got := preflight("PUT", "/admin/x?delete=1&key=password", "")
	if got.Status != 200 || got.Header.Get("Access-Control-Allow-Origin") != "https://app.example" {
		t.Errorf("got %d and %v, want the CORS headers of the upstream", got.Status, got.Header)
	}
	if got.Body != "" || got.Header.Get("Set-Cookie") != "" {
		t.Errorf("got %d bytes and %v, want no content", len(got.Body), got.Header)
	}

	// A browser's preflight has no body, so this is an ordinary OPTIONS, which the guard does not allow.
	got = preflight("PUT", "/admin/x", "delete=1")
	if got.Status != 405 || got.Header.Get("Allow") != "GET, PUT" {
		t.Errorf("with a body: got %d and %v, want a 405", got.Status, got.Header)
	}

	// These ask for an unknown method, another spelling, or a route that the client could never use.
	for _, request := range []string{"FOO /admin/x", "FOO /own/x", "PUT /ADMIN/x", "PUT /office/x", "PUT /hidden/x"} {
		method, path, _ := strings.Cut(request, " ")
		if got := preflight(method, path, "").Status; got != 405 {
			t.Errorf("for %s: got %d, want 405", request, got)
		}
	}

	// A guard with a cors section needs no upstream: the gateway responds itself.
	if got := preflight("PUT", "/own/x", "").Status; got != 204 {
		t.Errorf("with a cors section: got %d, want 204", got)
	}
}
