package routes

import (
	"errors"
	"slices"
	"strings"
	"testing"

	"github.com/valyala/fasthttp"
)

func TestNoteAnnouncesGuardedMethods(t *testing.T) {
	t.Parallel()

	// wantNote is empty if the request is not refused by a guard.
	f := func(name, routes, request, wantNote string) {
		t.Run(name, func(t *testing.T) {
			cfg := parse(t, `
jwt: {secret: a-secret-of-32-bytes-or-even-more}
defaults: {upstream: "http://127.0.0.1:1"}
routes: [`+routes+"]")
			snapshot, err := newTestCompiler(t).Compile(cfg)
			if err != nil {
				t.Fatal(err)
			}

			method, path, _ := strings.Cut(request, " ")
			_, err = snapshot.Find(method, "shop.example", path, "", &fasthttp.RequestHeader{})
			if _, isRefused := errors.AsType[*GuardedMethodError](err); isRefused != (wantNote != "") {
				t.Errorf("%s: got the error %v", request, err)
			}

			notes := slices.DeleteFunc(cfg.Notes(), func(note string) bool { return !strings.Contains(note, "405") })
			if wantNote == "" && len(notes) > 0 {
				t.Errorf("got %q, want no note", notes)
			}
			if wantNote != "" && (len(notes) != 1 || !strings.Contains(notes[0], wantNote)) {
				t.Errorf("got %q, want one note with %q", notes, wantNote)
			}
		})
	}
	const (
		users   = "{path: /users, methods: [GET], auth_required: true}, "
		items   = "{path: /items/*, methods: [GET], auth_required: true, require: {scope: read}}, "
		withKey = "{path: /a, methods: [GET], middleware: [key], middleware_settings: {key: {key: a}}}, "
	)

	f("sign-up", users+"{path: /*}", "POST /users", "routes[0] guards /users, so methods such as POST get a 405")
	f("another scope", items+"{path: /*, auth_required: true, require: {scope: write}}", "POST /items/1", "/items/*")
	f("below an open path", items+"{path: /items}, {path: /*}", "POST /items/1", "routes[2]")
	f("remaining methods", users+"{path: /users, methods: [POST]}, {path: /*}", "PUT /users", "such as PUT")
	f("rare method", users+"{path: /*, methods: [PROPFIND]}", "PROPFIND /users", "such as PROPFIND")
	f("fixed refusal", "{path: [/a, /b], methods: [GET], respond: {status: 404}}, {path: /*}", "POST /a", "/a")
	f("other middleware settings", withKey+"{path: /*, middleware: [key]}", "POST /a", "/a")

	f("no broader route", users, "POST /users", "")
	f("equal rules", users+"{path: /*, auth_required: true}", "POST /users", "")
	f("equal middleware settings",
		withKey+"{path: /*, middleware: [key], middleware_settings: {key: {key: a}}}", "POST /a", "")
	f("another upstream", users+`{path: /*, upstream: "http://127.0.0.1:2"}`, "POST /users", "")
	f("a route for the methods",
		users+"{path: /users, methods: [POST, PUT, PATCH, DELETE]}, {path: /*}", "POST /users", "")
	f("a route for the method on all hosts",
		"{path: /a, hosts: [shop.example], methods: [GET], auth_required: true}, {path: /a, methods: [POST]}",
		"POST /a", "")
	f("public reading", "{path: /a, methods: [POST], auth_required: true}, {path: /*}", "PUT /a", "")
}
