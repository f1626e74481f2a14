package config

import (
	"reflect"
	"strings"
	"testing"

	"github.com/go-api-gateway-pro/gateway/internal/jsonfield"
)

const jsonTestJWT = "jwt: {secret: a-secret-of-more-than-thirty-two-bytes}\n"

func TestJSONKeysOfARoute(t *testing.T) {
	t.Parallel()
	tests := []struct{ name, keys, wantErr string }{
		{"a key", `rate_limit: {key_by: [user, "json:params.name"], rps: 1}`, valid},
		{"no path", `rate_limit: {key_by: "json:", rps: 1}`, "key_by: must be the path of a JSON field"},
		{"an array", `rate_limit: {key_by: "json:messages[0].role", rps: 1}`, "that is in no array"},
		{"a path in a condition", `require: {json: {$.model: a}}`, "must be the path of a JSON field"},
		{"no field", `rate_limit: {rps: 1, if_json: {}}`, "if_json: must name a field"},
		{"no values", `rate_limit: {rps: 1, if_json: {model: []}}`, "if_json.model: must have one or more values"},
		{"a blank value", `require: {json: {model: [a, " "]}}`, "require.json.model: must have one or more values"},
		{"an empty variable", `require: {json: {model: "${EMPTY}*"}}`, "require.json.model"},
		{"numbers and booleans", `require: {json: {n: [1, 2], stream: false}}`, valid},
		{"a boolean of Python", `require: {json: {stream: False}}`, "must have true and false in lower case"},
		{"a field that may be missing", `require: {json: {model: [a, ""]}}`, valid},
		{"the prefix of key_by", `require: {json: {"json:model": a}}`, "must be a path without the prefix"},
		{"two spellings", `require: {json: {user_id: a, userId: b}}`, "must spell a JSON field in one way"},
		{"a value and an object", `require: {json: {a: x, a.b: y}}`, "both as a value and as an object"},
		{"streamed requests", `require: {json: {a: x}}, stream_requests: true`, "stream_requests: must be false"},
		{"hash_by", `balance: hash, hash_by: "json:model"`, "hash_by: must be one of"},
		{
			"too many fields",
			`require: {json: {a: x, b: x, c: x, d: x, e: x, f: x, g: x, h: x, i: x, j: x, k: x, l: x, m: x, n: x, ` +
				`o: x, p: x}}, rate_limit: {key_by: "json:q", rps: 1}`,
			"at most 16 different JSON fields, got 17",
		},
		{
			"a lockout beside forward_auth",
			`forward_auth: {url: "http://b"}, rate_limit: {key_by: "json:email", rps: 1, cost_from: "status:401"}`,
			"could check a password before the body is read",
		},
		{"limits that differ by a condition", `rate_limit: [{rps: 9}, {rps: 1, if_json: {model: a}}]`, valid},
		{
			"quotas that differ by a condition",
			`rate_limit: [{quota: 9, per: day}, {quota: 1, per: day, if_json: {model: a}}]`,
			"rate_limit[1].name: must tell this limit apart",
		},
		{
			"one name for different numbers",
			`rate_limit: [{name: c, rps: 9}, {name: c, rps: 2, if_json: {model: a}}]`,
			"must not be shared with a limit that has different settings",
		},
		{
			"a price list",
			`rate_limit: [&c {name: c, rps: 9}, {<<: *c, cost: 2, if_json: {m: "a*"}}, ` +
				`{<<: *c, cost: 3, if_json: {m: ab}}, {<<: *c, cost: 2, if_json: {m: b}}]`,
			valid,
		},
		{
			"a discount, which would never count",
			`rate_limit: [&c {name: c, rps: 9, cost: 5}, {<<: *c, cost: 1, if_json: {model: a}}]`,
			"rate_limit[1].cost: must be higher than the 5 of rate_limit[0]",
		},
		{
			"a later price that hides an earlier one",
			`rate_limit: [{name: c, rps: 9, if_json: {model: a}}, {name: c, rps: 9, cost: 2}]`,
			"rate_limit[1].cost: must be lower than the 1 of rate_limit[0]",
		},
		{"a name twice", `rate_limit: [{name: c, rps: 9}, {name: c, rps: 9, cost: 2}]`, "its per or name must"},
	}
	for _, test := range tests {
		t.Run(test.name, func(t *testing.T) {
			text := jsonTestJWT + routeWith("auth_required: true, "+test.keys)

			_, err := Parse([]byte(text), env("EMPTY", ""))

			checkOnlyError(t, text, err, test.wantErr)
		})
	}
}

func TestGroupsOfUpstreams(t *testing.T) {
	t.Parallel()
	tests := []struct{ name, upstreams, wantErr string }{
		{"the rest comes first", `{url: "http://a"}, {url: "http://b", if_json: {model: b}}`, valid},
		{"one host in two groups", `{url: "http://a/x"}, {url: "http://a/y", if_json: {model: b}}`, valid},
		{
			"one host twice in a group",
			`{url: "http://a", if_json: {m: [x, y]}}, {url: "http://b"}, {url: "http://a", if_json: {m: [y, x]}}`,
			"upstreams[2].url: must differ from upstreams[0]",
		},
		{
			"a backup without the condition",
			`{url: "http://a", if_json: {model: a}}, {url: "http://b", backup: true}`,
			"upstreams[1].backup: must be false",
		},
		{
			"a group without weight",
			`{url: "http://a"}, {url: "http://b", weight: 0, if_json: {model: b}}`,
			"no backup where model is b, got only 0",
		},
		{
			"a group that is never reached",
			`{url: "http://a", if_json: {model: "a*"}}, {url: "http://b", if_json: {model: AB}}`,
			"upstreams[1].if_json: must match a body that upstreams[0] does not",
		},
	}
	for _, test := range tests {
		t.Run(test.name, func(t *testing.T) {
			text := `routes: [{path: /a, upstreams: [` + test.upstreams + `]}]`

			_, err := Parse([]byte(text), env())

			checkOnlyError(t, text, err, test.wantErr)
		})
	}
}

func TestJSONKeysInAFile(t *testing.T) {
	t.Parallel()
	tests := []struct{ name, text, wantErr string }{
		{
			"a global limit",
			`global_rate_limit: {rps: 1, if_json: {model: a}}`,
			"global_rate_limit.if_json: must only use JSON fields in the rate_limit of a route",
		},
		{
			"a limit of a plan",
			`plans: {default: {rps: 1, key_by: "json:model"}}`,
			"plans.default.key_by: must only use JSON fields in the rate_limit of a route",
		},
		{
			"a public route with the default size",
			routeWith(`rate_limit: {key_by: "json:email", rps: 1}`),
			"routes[0].max_body_bytes: must be written",
		},
		{"a size of its own", routeWith(`max_body_bytes: 8192, rate_limit: {key_by: "json:a", rps: 1}`), valid},
		{
			"a large size from the defaults",
			"defaults: {max_body_bytes: 65537}\n" + routeWith(`rate_limit: {key_by: "json:email", rps: 1}`),
			"max_body_bytes: must be written",
		},
		{"require.json needs no login", routeWith(`require: {json: {model: a}}`), valid},
		{"a scope beside it does", routeWith(`require: {scope: s, json: {model: a}}`), "require: needs auth_required"},
		{
			name: "a narrower route drops require.json",
			text: `
routes:
  - {path: "/v1/*", upstream: "http://a", require: {json: {model: a}}}
  - {path: "/v1/files", upstream: "http://a"}`,
			wantErr: "require: off",
		},
		{
			name: "a narrower route switches it off",
			text: `
routes:
  - {path: "/v1/*", upstream: "http://a", require: {json: {model: a}}}
  - {path: "/v1/files", upstream: "http://a", require: off}`,
		},
		{
			name: "a scope says nothing about require.json",
			text: `
defaults: {upstream: "http://a", auth_required: true}
routes:
  - {path: "/v1/*", require: {scope: s, json: {model: a}}}
  - {path: "/v1/files", require: {scope: s}}`,
			wantErr: "require: {json: {}, the other keys",
		},
		{
			name: "a narrower route keeps only the scope",
			text: `
defaults: {upstream: "http://a", auth_required: true}
routes:
  - {path: "/v1/*", require: {scope: s, json: {model: a}}}
  - {path: "/v1/files", require: {scope: s, json: {}}}`,
		},
		{
			name: "require.json says nothing about a scope",
			text: `
defaults: {upstream: "http://a", auth_required: true}
routes:
  - {path: "/v1/*", require: {scope: s}}
  - {path: "/v1/chat", require: {json: {model: a}}}`,
			wantErr: `require: {scope: "", json: as it is}`,
		},
		{
			name: "a narrower route keeps only require.json",
			text: `
defaults: {upstream: "http://a", auth_required: true}
routes:
  - {path: "/v1/*", require: {scope: s}}
  - {path: "/v1/chat", require: {scope: "", json: {model: a}}}`,
		},
		{
			name: "a variant changes the values",
			text: `
routes:
  - {path: /a, upstream: "http://a", require: {json: {model: a}}}
  - {path: /a, upstream: "http://b", headers: {X-Beta: "*"}, require: {json: {model: b}}}`,
			wantErr: "routes[1].require: must not switch off or change",
		},
		{
			name: "only a variant has require.json",
			text: `
routes:
  - {path: /a, upstream: "http://a"}
  - {path: /a, upstream: "http://a", headers: {X-Beta: "*"}, require: {json: {model: b}}}`,
			wantErr: "routes[1].require.json: must not be stricter",
		},
		{
			name: "a conditional limit does not limit anonymous callers",
			text: `
plans: {default: {rps: 1}}
routes:
  - {path: /a, upstream: "http://a", auth_optional: true, max_body_bytes: 99, rate_limit: {rps: 1, if_json: {a: b}}}`,
			wantErr: "must limit anonymous callers",
		},
	}
	for _, test := range tests {
		t.Run(test.name, func(t *testing.T) {
			_, err := Parse([]byte(jsonTestJWT+test.text), env())

			checkOnlyError(t, test.text, err, test.wantErr)
		})
	}
}

func TestRoutesInheritRequiredJSON(t *testing.T) {
	t.Parallel()
	cfg := mustParse(t, jsonTestJWT+`
defaults: {upstream: "http://a", auth_required: true, require: {scope: s, json: {model: a}}}
routes:
  - {path: /plain}
  - {path: /public, auth_required: false}
  - {path: /more, require: {json: {tier: b}}}
  - {path: /more, headers: {X-Beta: "*"}}
  - {path: /none, require: off}`)

	model := jsonfield.Condition{"model": {"a"}}
	both := jsonfield.Condition{"model": {"a"}, "tier": {"b"}}
	want := []*Require{
		{Scope: "s", JSON: model},
		{JSON: model},
		{Scope: "s", JSON: both},
		{Scope: "s", JSON: both},
		nil,
	}
	for i, route := range cfg.Routes {
		if !reflect.DeepEqual(route.Require, want[i]) {
			t.Errorf("routes[%d] requires %+v, want %+v", i, route.Require, want[i])
		}
	}
}

func TestWarningsAboutJSONLimits(t *testing.T) {
	t.Parallel()
	const (
		byModel  = `{key_by: [user, "json:model"], rps: 1}`
		invented = "a client can invent any number of values"
		parallel = "parallel requests can spend many times this limit"
	)

	tests := []struct{ name, keys, want string }{
		{"only a JSON key", `rate_limit: ` + byModel, invented},
		{"a limit by user beside it", `rate_limit: [` + byModel + `, {key_by: user, rps: 9}]`, noWarning},
		{"a conditional one", `rate_limit: [` + byModel + `, {key_by: user, rps: 9, if_json: {a: b}}]`, invented},
		{"a closed list of values", `require: {json: {model: [a, b]}}, rate_limit: ` + byModel, noWarning},
		{"a wildcard", `require: {json: {model: [a, "b*"]}}, rate_limit: ` + byModel, invented},
		{
			"a misspelled value",
			`require: {json: {model: [a, "b*"]}}, rate_limit: {rps: 1, if_json: {model: [A, bb, "c*", d]}}`,
			"rate_limit.if_json: no request gets here in which model is d",
		},
		{
			"a conditional concurrency limit",
			`rate_limit: [{rps: 9, cost_from: bytes}, {concurrency: 4, if_json: {a: b}}]`,
			parallel,
		},
	}
	for _, test := range tests {
		t.Run(test.name, func(t *testing.T) {
			cfg := mustParse(t, jsonTestJWT+routeWith("auth_required: true, "+test.keys))

			got := strings.Join(cfg.Warnings(), "\n")
			if !strings.Contains(got, test.want) || (test.want == noWarning && got != "") {
				t.Errorf("%s\ngot the warnings %q, want %q", test.keys, got, test.want)
			}
		})
	}
}

// If a secret were split, each of its parts would pass.
func TestVariableListsValuesUnlessTheFieldIsSecret(t *testing.T) {
	t.Parallel()
	cfg := mustParse(t, routeWith(`require: {json: {model: "${LIST}", auth.token: "${LIST}"}}`), "LIST", "a,b")

	want := jsonfield.Condition{"model": {"a", "b"}, "auth.token": {"a,b"}}
	if got := cfg.Routes[0].Require.JSON; !reflect.DeepEqual(got, want) {
		t.Errorf("got %#v, want %#v", got, want)
	}
}

func TestDiffOfJSONKeys(t *testing.T) {
	t.Parallel()
	const (
		onlyA   = `upstreams: [{url: "http://a", if_json: {model: a}}]`
		anyBody = `upstream: "http://a"`
	)

	tests := []struct{ name, before, after, want string }{
		{"an upstream takes the rest", onlyA, anyBody, "no longer refuses bodies that meet no if_json"},
		{"an upstream gets a condition", anyBody, onlyA, ""},
		{"fewer values", anyBody + `, require: {json: {m: [a, b]}}`, anyBody + `, require: {json: {m: b}}`, ""},
	}
	for _, test := range tests {
		t.Run(test.name, func(t *testing.T) {
			before := mustParse(t, `routes: [{path: /a, `+test.before+`}]`)
			after := mustParse(t, `routes: [{path: /a, `+test.after+`}]`)

			got := strings.Join(before.Diff(after).OpensAccess, "\n")
			if !strings.Contains(got, test.want) || (test.want == "" && got != "") {
				t.Errorf("got the warnings %q, want %q", got, test.want)
			}
		})
	}
}
