package routes

import (
	"errors"
	"slices"
	"strings"
	"testing"

	"github.com/valyala/fasthttp"
)

// A route that protects some methods of a path guards the others: they get a 405 instead of reaching the same upstream
// through a broader route with other rules. The notes about a configuration must say so exactly when that can happen.
func TestNoteAnnouncesGuardedMethods(t *testing.T) {
	t.Parallel()
	tests := []struct {
		name     string
		routes   string
		request  string
		wantNote string // empty if there must be no note, and no guard may refuse the request
	}{
		{
			name: "sign-up",
			routes: `
  - {path: /users, methods: [GET], auth_required: true}
  - {path: /*}`,
			request:  "POST /users",
			wantNote: "routes[0] guards /users, so methods such as POST get a 405",
		},
		{
			name: "another scope",
			routes: `
  - {path: /items/*, methods: [GET], auth_required: true, require: {scope: read}}
  - {path: /*, auth_required: true, require: {scope: write}}`,
			request:  "POST /items/1",
			wantNote: "/items/*",
		},
		{
			name: "below an open path", // /items does not match the request, so the note names /*
			routes: `
  - {path: /items/*, methods: [GET], auth_required: true, require: {scope: read}}
  - {path: /items, auth_required: false}
  - {path: /*}`,
			request:  "POST /items/1",
			wantNote: "routes[2]",
		},
		{
			name: "remaining methods",
			routes: `
  - {path: /users, methods: [GET], auth_required: true}
  - {path: /users, methods: [POST]}
  - {path: /*}`,
			request:  "PUT /users",
			wantNote: "such as PUT",
		},
		{
			name: "rare method",
			routes: `
  - {path: /users, methods: [GET], auth_required: true}
  - {path: /*, methods: [PROPFIND]}`,
			request:  "PROPFIND /users",
			wantNote: "such as PROPFIND",
		},
		{
			name: "fixed refusal", // a fixed error guards its path like an access rule
			routes: `
  - {path: [/a, /b], methods: [GET], respond: {status: 404}}
  - {path: /*}`,
			request:  "POST /a",
			wantNote: "/a",
		},
		{
			name: "other middleware settings", // the same middleware without the settings is another rule
			routes: `
  - {path: /a, methods: [GET], middleware: [key], middleware_settings: {key: {key: a}}}
  - {path: /*, middleware: [key]}`,
			request:  "POST /a",
			wantNote: "/a",
		},

		{
			name: "no broader route",
			routes: `
  - {path: /users, methods: [GET], auth_required: true}`,
			request: "POST /users",
		},
		{
			name: "equal rules",
			routes: `
  - {path: /users, methods: [GET], auth_required: true}
  - {path: /*, auth_required: true}`,
			request: "POST /users",
		},
		{
			name: "equal middleware settings",
			routes: `
  - {path: /a, methods: [GET], middleware: [key], middleware_settings: {key: {key: a}}}
  - {path: /*, middleware: [key], middleware_settings: {key: {key: a}}}`,
			request: "POST /a",
		},
		{
			name: "another upstream",
			routes: `
  - {path: /users, methods: [GET], auth_required: true}
  - {path: /*, upstream: "http://127.0.0.1:2"}`,
			request: "POST /users",
		},
		{
			name: "a route for the methods",
			routes: `
  - {path: /users, methods: [GET], auth_required: true}
  - {path: /users, methods: [POST, PUT, PATCH, DELETE]}
  - {path: /*}`,
			request: "POST /users",
		},
		{
			name: "a route for the method on all hosts", // it names POST and the same path, so it is meant for this
			routes: `
  - {path: /a, hosts: [shop.example], methods: [GET], auth_required: true}
  - {path: /a, methods: [POST]}`,
			request: "POST /a",
		},
		{
			name: "public reading", // a route without GET guards only the methods that it lists
			routes: `
  - {path: /a, methods: [POST], auth_required: true}
  - {path: /*}`,
			request: "PUT /a",
		},
	}
	for _, test := range tests {
		t.Run(test.name, func(t *testing.T) {
			cfg := parse(t, `
jwt: {secret: a-secret-of-32-bytes-or-even-more}
defaults: {upstream: "http://127.0.0.1:1"}
routes:`+test.routes)
			snapshot, err := newTestCompiler(t).Compile(cfg)
			if err != nil {
				t.Fatal(err)
			}
			wantGuarded := test.wantNote != ""

			method, path, _ := strings.Cut(test.request, " ")
			_, err = snapshot.Find(method, "shop.example", path, "", &fasthttp.RequestHeader{})
			if _, isGuarded := errors.AsType[*GuardedMethodError](err); isGuarded != wantGuarded {
				t.Errorf("%s: got the error %v, want one of a guard: %t", test.request, err, wantGuarded)
			}

			// Only the notes about guards mention a 405.
			notes := slices.DeleteFunc(cfg.Notes(), func(note string) bool { return !strings.Contains(note, "405") })
			if !wantGuarded && len(notes) > 0 {
				t.Errorf("got %q, want no note", notes)
			}
			if wantGuarded && (len(notes) != 1 || !strings.Contains(notes[0], test.wantNote)) {
				t.Errorf("got %q, want one note with %q", notes, test.wantNote)
			}
		})
	}
}

// Many upstreams serve /reports for /reports.json, so the broader route would serve it without the quota.
func TestQuotaGuardsTheSpellingsOfItsPaths(t *testing.T) {
	t.Parallel()
	const unnamed = `rate_limit: {quota: 5, per: day}`
	const named = `rate_limit: {name: calls, quota: 5, per: day}`
	const costly = `rate_limit: {name: calls, quota: 5, per: day, cost: 2}`
	tests := []struct {
		name        string
		sections    string
		defaults    string
		metered     string // keys of the narrow route
		broad       string // keys of /*
		wantRefused bool
	}{
		{name: "a quota", metered: unnamed, wantRefused: true},
		{name: "a quota that only bills", metered: `rate_limit: {quota: unlimited, per: day}`, wantRefused: true},
		{name: "a count for each route", defaults: unnamed, wantRefused: true},
		{name: "off on the broad route", defaults: named, broad: `rate_limit: off`, wantRefused: true},
		{name: "a lower cost", metered: costly, broad: named, wantRefused: true},
		{
			name:        "beside a global quota",
			sections:    `global_rate_limit: {quota: 99, per: day}`,
			metered:     named,
			wantRefused: true,
		},

		{name: "a shared count", defaults: named},
		{name: "a higher cost", metered: named, broad: costly},
		{name: "only a global quota", sections: `global_rate_limit: {quota: 99, per: day}`},
		{name: "a shadow quota", metered: `rate_limit: {quota: 5, per: day, shadow: true}`},
		{name: "a rate", metered: `rate_limit: {rps: 5}`},
		{name: "another upstream", metered: named, broad: `upstream: "http://127.0.0.1:2"`},
	}
	for _, test := range tests {
		t.Run(test.name, func(t *testing.T) {
			snapshot, err := newTestCompiler(t).Compile(parse(t, test.sections+`
defaults: {upstream: "http://127.0.0.1:1", `+test.defaults+`}
routes:
  - {path: [/reports/*, /report.php, "/items/:id(digits)"], methods: [GET], `+test.metered+`}
  - {path: /*, `+test.broad+`}`))
			if err != nil {
				t.Fatal(err)
			}
			expect := func(method, path string, wantRefused bool) {
				t.Helper()
				_, err := snapshot.Find(method, "shop.example", path, "", &fasthttp.RequestHeader{})
				if (err != nil) != wantRefused {
					t.Errorf("%s %s: got the error %v, want one: %t", method, path, err, wantRefused)
				}
			}

			for _, path := range []string{"/reports.json", "/REPORTS.csv.gz", "/report.php/x", "/items/1.json"} {
				expect("GET", path, test.wantRefused)
			}
			if test.wantRefused {
				for _, path := range []string{"/REPORTS/1", "/reports;v=1/1", "//reports", "/reports.json;v=1"} {
					expect("GET", path, true)
				}
			}

			expect("GET", "/reports/1.json", false)
			expect("GET", "/reportsx.json", false)
			expect("POST", "/reports/1", false)
		})
	}
}

func TestTrailingSlashGivesNoSecondQuota(t *testing.T) {
	t.Parallel()
	for name, wantRefused := range map[string]bool{``: true, `name: calls`: false} {
		snapshot, err := newTestCompiler(t).Compile(parse(t, `
defaults: {upstream: "http://127.0.0.1:1", rate_limit: {quota: 5, per: day, `+name+`}}
routes: [{path: /reports}, {path: /reports/*}]`))
		if err != nil {
			t.Fatal(err)
		}

		_, err = snapshot.Find("GET", "shop.example", "/reports/", "", &fasthttp.RequestHeader{})
		if (err != nil) != wantRefused {
			t.Errorf("with %q: got the error %v, want one: %t", name, err, wantRefused)
		}
	}
}
