package config

import (
	"slices"
	"testing"
)

// withLogin returns a file whose only route needs a token, and has this rate_limit.
func withLogin(rateLimit string) string {
	return "jwt: {secret: s}\n" + routeWith("auth_required: true, rate_limit: "+rateLimit)
}

func TestHistoryAndCreditsLoadTogether(t *testing.T) {
	t.Parallel()
	cfg := mustParse(t, `
jwt: {secret: s}
routes:
  - path: /chat
    upstream: "http://a"
    auth_required: true
    rate_limit:
      - {name: calls, key_by: "claim:org", quota: 100000, per: month, history_days: 400, split_by: "json:model"}
      - {name: credits, key_by: "claim:org", quota: 100, per: lifetime, number_from: "claim:credits"}
`)
	calls := &cfg.Routes[0].RateLimits[0]
	credits := &cfg.Routes[0].RateLimits[1]

	if days := calls.Limit("").HistoryDays; days != 400 || !calls.ReadsJSON() {
		t.Errorf("calls: got %d days and ReadsJSON %t, want 400 and true", days, calls.ReadsJSON())
	}
	if got, want := credits.String(), "100 requests in total for each claim:org"; got != want {
		t.Errorf("credits: got %q, want %q", got, want)
	}
}

func TestRulesOfHistory(t *testing.T) {
	t.Parallel()
	const (
		wantRange     = ".history_days: must be from 1 to 1100, got "
		wantQuota     = ".history_days: must only be used with quota, got 7; to count without a limit, write quota: unl"
		wantCustomers = ".key_by: must be user, claim:NAME or a list of these with history_days"
	)
	tests := []struct{ limit, want string }{
		{`{key_by: user, quota: 5, per: day, history_days: 1}`, valid},
		{`{key_by: user, quota: 5, per: week, history_days: 1100}`, valid},
		{`{key_by: user, quota: 5, per: lifetime, history_days: 7}`, valid},
		{`{key_by: user, quota: unlimited, per: month, history_days: 7}`, valid},
		{`{key_by: user, quota: 5, per: day, history_days: 1101}`, wantRange + "1101"},
		{`{key_by: user, quota: 5, per: day, history_days: -1}`, wantRange + "-1"},
		{`{key_by: user, quota: 5, per: day, history_days: 0}`, "for no history, leave the key out"},

		{`{key_by: user, rps: 5, history_days: 7}`, wantQuota},
		{`{key_by: user, concurrency: 5, history_days: 7}`, wantQuota},
		{`{key_by: ip, rps: 5, history_days: 7}`, wantQuota},

		{`{key_by: "claim:org", quota: 5, per: day, history_days: 7}`, valid},
		{`{key_by: ["claim:org", user], quota: 5, per: day, history_days: 7}`, valid},
		{`{quota: 5, per: day, history_days: 7}`, wantCustomers}, // the default is ip
		{`{key_by: global, quota: 5, per: day, history_days: 7}`, wantCustomers},
		{`{key_by: "header:X-Org", quota: 5, per: day, history_days: 7}`, wantCustomers},
		{`{key_by: [user, "json:model"], quota: 5, per: day, history_days: 7}`, wantCustomers},

		{`{key_by: user, quota: 5, per: day, split_by: user}`, `.split_by: needs history_days, got "user" without it`},
	}
	for _, test := range tests {
		t.Run(test.limit, func(t *testing.T) {
			t.Parallel()
			_, err := Parse([]byte(withLogin(test.limit)), env())
			checkOnlyError(t, test.limit, err, test.want)
		})
	}
}

func TestSplitByIsOneRequestValue(t *testing.T) {
	t.Parallel()
	tests := []struct{ splitBy, want string }{
		{`user`, valid},
		{`ip`, valid},
		{`"claim:team"`, valid},
		{`"header:X-Project"`, valid},
		{`"query:project"`, valid},
		{`"json:params.name"`, valid},
		{`model`, ".split_by: must be one of "},
		{`global`, ".split_by: must be one of "},
		{`"header:"`, ".split_by: must be one of "},
		{`"json:"`, ".split_by: must "},
		{`"json:a..b"`, ".split_by: must "},
		{`[user, ip]`, ".split_by: must "},
	}
	for _, test := range tests {
		t.Run(test.splitBy, func(t *testing.T) {
			t.Parallel()
			text := withLogin(`{key_by: user, quota: 5, per: day, history_days: 7, split_by: ` + test.splitBy + `}`)

			_, err := Parse([]byte(text), env())

			checkOnlyError(t, text, err, test.want)
		})
	}
}

// Counts that never expire would fill Redis if clients could invent their keys.
func TestLifetimeNeedsKeysThatClientsCannotInvent(t *testing.T) {
	t.Parallel()
	const refused = ".key_by: must be user, claim:NAME, a list of these, or global with per: lifetime"
	tests := []struct{ keyBy, want string }{
		{`user`, valid},
		{`"claim:org"`, valid},
		{`["claim:org", user]`, valid},
		{`global`, valid},
		{`ip`, refused},
		{`"header:X-Org"`, refused},
		{`"json:org"`, refused},
		{`[user, ip]`, refused},
	}
	for _, test := range tests {
		t.Run(test.keyBy, func(t *testing.T) {
			t.Parallel()
			text := withLogin(`{quota: 5, per: lifetime, key_by: ` + test.keyBy + `}`)

			_, err := Parse([]byte(text), env())

			checkOnlyError(t, text, err, test.want)
		})
	}
}

func TestSplitByAJSONFieldHasTheRulesOfOtherJSONFields(t *testing.T) {
	t.Parallel()
	const limit = `{key_by: user, quota: 5, per: day, history_days: 7, split_by: "json:model"}`
	tests := []struct{ name, text, want string }{
		{
			name: "in a plan",
			text: "plans: {default: " + limit + "}\n" + routeWith("auth_required: true"),
			want: "plans.default.split_by: must only use JSON fields in the rate_limit of a route",
		},
		{
			name: "with a streamed body",
			text: routeWith("auth_required: true, stream_requests: true, rate_limit: " + limit),
			want: "routes[0].stream_requests: must be false on a route that uses JSON fields",
		},
		{
			name: "without a login",
			text: routeWith("auth_optional: true, rate_limit: " + limit),
			want: "routes[0].max_body_bytes: must be written on a route without a login",
		},
	}
	for _, test := range tests {
		t.Run(test.name, func(t *testing.T) {
			t.Parallel()
			_, err := Parse([]byte("jwt: {secret: s}\n"+test.text), env())
			checkOnlyError(t, test.text, err, test.want)
		})
	}
}

func TestHistoryOfLimitsWithOneName(t *testing.T) {
	t.Parallel()
	const calls = `name: calls, key_by: user, quota: 50, per: day`
	tests := []struct{ name, routes, want string }{
		{
			name: "routes can differ in split_by",
			routes: `
  - {path: /a, rate_limit: {` + calls + `, history_days: 7, split_by: "json:model"}}
  - {path: /b, rate_limit: {` + calls + `, history_days: 7, split_by: "header:X-Project"}}
  - {path: /c, rate_limit: {` + calls + `, history_days: 7}}`,
			want: valid,
		},
		{
			name: "routes cannot differ in history_days",
			routes: `
  - {path: /a, rate_limit: {` + calls + `, history_days: 7}}
  - {path: /b, rate_limit: {` + calls + `}}`,
			want: "routes[1].rate_limit.name: must not be shared with a limit that has different settings",
		},
		{
			name: "a price list can repeat its split_by",
			routes: `
  - path: /a
    rate_limit:
      - {` + calls + `, history_days: 7, split_by: "json:model"}
      - {` + calls + `, history_days: 7, split_by: "json:model", cost: 5, if_json: {model: large}}`,
			want: valid,
		},
		{
			name: "a price list cannot have two",
			routes: `
  - path: /a
    rate_limit:
      - {` + calls + `, history_days: 7, split_by: "json:model"}
      - {` + calls + `, history_days: 7, cost: 5, if_json: {model: large}}`,
			want: `routes[0].rate_limit[1].split_by: must be "json:model" as in `,
		},
	}
	for _, test := range tests {
		t.Run(test.name, func(t *testing.T) {
			t.Parallel()
			const head = "jwt: {secret: s}\ndefaults: {upstream: \"http://a\", auth_required: true}\nroutes:"

			_, err := Parse([]byte(head+test.routes), env())

			checkOnlyError(t, test.routes, err, test.want)
		})
	}
}

// A request keeps only the claims that LimitClaims names.
func TestClaimInSplitByIsKept(t *testing.T) {
	t.Parallel()
	cfg := mustParse(t, withLogin(`{key_by: "claim:org", quota: 5, per: day, history_days: 7, split_by: "claim:team"}`))

	if got := cfg.LimitClaims(); !slices.Contains(got, "org") || !slices.Contains(got, "team") {
		t.Errorf("got the claims %q, want org and team among them", got)
	}
}
