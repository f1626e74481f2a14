package cli_test

import (
	"encoding/json"
	"reflect"
	"slices"
	"strings"
	"testing"

	"github.com/go-api-gateway-pro/gateway/node/admin/status"
)

// chatRoute has a price list and two groups of upstreams, on whose ports nothing listens.
const chatRoute = `routes:
  - path: /chat
    max_body_bytes: 8192
    require: {json: {model: [small, "large-*"]}}
    upstreams:
      - {url: "http://127.0.0.1:1"}
      - {url: "http://127.0.0.1:2", if_json: {model: "large-*"}}
      - {url: "http://127.0.0.1:1", if_json: {model: "large-*"}, backup: true}
    rate_limit:
      - {name: credits, rps: 60}
      - {name: credits, rps: 60, cost: 5, if_json: {model: "large-*"}}
`

func TestRouteTakesABody(t *testing.T) {
	t.Parallel()
	admin := startOperatorWithoutRedis(t, chatRoute)
	const large = `{"model": "large-2"}`
	const toLarge = `^result +forwarded to http://127.0.0.1:2/chat\n`

	// PowerShell saves UTF-16 with a byte order mark.
	inUTF16 := writeConfig(t, "\xff\xfe"+strings.Join(strings.Split(large, ""), "\x00")+"\x00")

	for _, source := range []string{"--config=" + writeConfig(t, chatRoute), "--admin=" + admin.Admin} {
		route := func(wantCode int, pattern string, flags ...string) {
			t.Helper()
			args := append([]string{"route", source, "POST", "/chat"}, flags...)
			expectOutputWithEnv(t, admin.env(), wantCode, pattern, args...)
		}

		route(exitOK, toLarge, "-d", large)
		route(exitOK, toLarge, "--body", large)
		route(exitOK, toLarge, "--data", "@"+inUTF16)
		route(exitOK, `"json_fields": \{\s+"model": "large-2"`, "-d", large, "--json")
		route(exitOK, `refused with 415`, "-d", large, "-H", "Content-Type: text/plain")
		route(exitOK, `(?s)refused with 413.*max_body_bytes is 8192`, "-d", large+strings.Repeat(" ", 8192))
		route(exitFailure, `cannot read the body: open missing.json`, "-d", "@missing.json")
	}
}

func TestRouteRefusesBodiesThatTheAdminAPICannotCarry(t *testing.T) {
	t.Parallel()
	admin := startOperatorWithoutRedis(t, chatRoute)
	route := "route POST /chat --admin " + admin.Admin + " -d "

	admin.run(route+"\xff", exitUsage, `must be UTF-8`)
	admin.run(route+strings.Repeat("x", 32768), exitUsage, `at most 32768 bytes`)
}

func TestLimitsListShowsAPriceList(t *testing.T) {
	t.Parallel()
	admin := startOperatorWithoutRedis(t, chatRoute)

	admin.succeeds("limits list", `\ncredits .* burst 60\ncredits .* if model is large-\*, burst 60; cost 5\n$`)
	admin.succeeds("limits list --json", `"if_json": "model is large-\*",\s+"cost": 5`)
}

func TestClusterViewHasAllGroupsOfARoute(t *testing.T) {
	t.Parallel()
	admin := startOperatorWithoutRedis(t, chatRoute)

	var view status.View
	err := json.Unmarshal([]byte(admin.succeeds("get /cluster", anyOutput)), &view)
	if err != nil || len(view.Routes) != 1 {
		t.Fatalf("got the routes %+v and the error %v, want one route", view.Routes, err)
	}

	route := view.Routes[0]
	want := []status.UpstreamGroup{
		{IfJSON: "model is large-*", Upstreams: []string{"127.0.0.1:2"}, Backups: []string{"127.0.0.1:1"}},
		{Upstreams: []string{"127.0.0.1:1"}},
	}
	if !reflect.DeepEqual(route.Groups, want) {
		t.Errorf("got the groups %+v, want %+v", route.Groups, want)
	}
	if !slices.Equal(route.Upstreams, []string{"127.0.0.1:2", "127.0.0.1:1"}) || len(route.Backups) > 0 {
		t.Errorf("got the upstreams %q and the backups %q, want each upstream once", route.Upstreams, route.Backups)
	}
	if route.Auth != "none" || !slices.Equal(route.Access, []string{"require.json"}) {
		t.Errorf("got auth %q and access %q, want none and require.json", route.Auth, route.Access)
	}
}

func TestDiffWarnsOfJSONConditionsThatOpenAccess(t *testing.T) {
	t.Parallel()
	tests := []struct{ name, before, after string }{
		{
			name:   "a limit gets a condition",
			before: `rate_limit: {rps: 1}`,
			after:  `rate_limit: {rps: 1, if_json: {model: a}}`,
		},
		{
			name:   "the condition of a limit changes",
			before: `rate_limit: {rps: 1, if_json: {model: a}}`,
			after:  `rate_limit: {rps: 1, if_json: {model: b}}`,
		},
		{
			name:   "the condition of a limit loses a value",
			before: `rate_limit: {rps: 1, if_json: {model: [a, b]}}`,
			after:  `rate_limit: {rps: 1, if_json: {model: a}}`,
		},
		{
			name:   "the condition of a limit gets another field",
			before: `rate_limit: {rps: 1, if_json: {model: a}}`,
			after:  `rate_limit: {rps: 1, if_json: {model: a, stream: false}}`,
		},
		{
			name:   "require.json is lost",
			before: `require: {json: {model: a}}`,
			after:  `methods: [GET, POST]`,
		},
		{
			name:   "require.json gets another value",
			before: `require: {json: {model: a}}`,
			after:  `require: {json: {model: [a, b]}}`,
		},
		{
			name:   "require.json loses a field",
			before: `require: {json: {model: a, stream: false}}`,
			after:  `require: {json: {model: a}}`,
		},
	}
	for _, test := range tests {
		t.Run(test.name, func(t *testing.T) {
			t.Parallel()
			const route = "routes:\n  - path: /a\n    respond: {}\n    max_body_bytes: 99\n    "
			before := writeConfig(t, route+test.before)
			after := writeConfig(t, route+test.after)

			expectOutput(t, exitOK, `warning: may open access: .*(if_json|require\.json)`, "diff", before, after)
		})
	}
}
