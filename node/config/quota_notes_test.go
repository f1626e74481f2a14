package config

import (
	"strings"
	"testing"

	"github.com/go-api-gateway-pro/gateway/node/config/file"
)

// A refunded request does not use up a quota, so only a rate keeps a flood of them away from Redis.
func TestQuotaWithoutRateGetsOneNote(t *testing.T) {
	t.Parallel()
	const noNote = ""

	tests := []struct{ name, text, want string }{
		{
			name: "a quota alone",
			text: routeWith(`auth_required: true, rate_limit: {key_by: user, quota: 100, per: day}`),
			want: "routes[0].rate_limit is a quota without a rate for some or all callers of routes[0]. Requests " +
				"that cannot be sent are refunded, so a flood of them can keep Redis busy. Beside it, add a limit " +
				"such as {key_by: user, rps: 10}. See docs/operate/redis.md#sizing.",
		},
		{
			name: "a global quota needs a rate by address",
			text: "global_rate_limit: {quota: 100, per: day}\n" + routeWith(`methods: [GET]`),
			want: "{key_by: ip, rps: 10}",
		},
		{
			name: "a rate on the route",
			text: routeWith(`rate_limit: [{quota: 100, per: day}, {rps: 10}]`),
			want: noNote,
		},
		{
			name: "a global rate",
			text: "global_rate_limit: {rps: 1000}\n" + routeWith(`rate_limit: {quota: 100, per: day}`),
			want: noNote,
		},
		{
			name: "a shadow quota calls Redis for each request",
			text: routeWith(`rate_limit: {quota: 100, per: day, shadow: true}`),
			want: "routes[0].rate_limit is a quota without a rate",
		},
		{
			name: "an unlimited quota calls Redis for each request",
			text: routeWith(`rate_limit: {quota: unlimited, per: day}`),
			want: "routes[0].rate_limit is a quota without a rate",
		},
		{
			name: "an unlimited quota with write-behind needs no rate",
			text: routeWith(`rate_limit: {quota: unlimited, per: day, strict: false}`),
			want: noNote,
		},
		{
			name: "a shadow rate does not count",
			text: routeWith(`rate_limit: [{quota: 100, per: day}, {rps: 10, shadow: true}]`),
			want: "routes[0].rate_limit[0] is a quota without a rate",
		},
		{
			name: "a limit for failed logins does not count",
			text: routeWith(`rate_limit: [{quota: 100, per: day}, {rate: 3, per: hour, cost_from: "status:401"}]`),
			want: "routes[0].rate_limit[0] is a quota without a rate",
		},
		{
			name: "a concurrency limit does not count",
			text: routeWith(`rate_limit: [{concurrency: 4}, {quota: 100, per: day}]`),
			want: "routes[0].rate_limit[1] is a quota without a rate",
		},
		{
			name: "a rate with cost_from does not count",
			text: routeWith(`rate_limit: [{quota: 100, per: day}, {rps: 1000, cost_from: bytes}]`),
			want: "routes[0].rate_limit[0] is a quota without a rate",
		},
		{
			name: "a rate in the plan of the quota",
			text: "plans: {default: [{quota: 100, per: day}, {rps: 10}], pro: []}\n" + routeWith(`auth_required: true`),
			want: noNote,
		},
		{
			name: "a rate in another plan does not count",
			text: "plans: {default: {quota: 100, per: day}, pro: {rps: 10}}\n" + routeWith(`auth_required: true`),
			want: "plans.default is a quota without a rate",
		},
		{
			name: "a quota of a plan needs a rate on each route that it applies to",
			text: `
plans: {default: {quota: 100, per: day}}
defaults: {upstream: "http://a", auth_required: true}
routes:
  - {path: /a, rate_limit: {rps: 10}}
  - {path: /b, plans: off}
  - {path: /c}`,
			want: "plans.default is a quota without a rate for some or all callers of routes[2]",
		},
		{
			name: "anonymous callers do not have the rate of a plan",
			text: "plans: {default: {rps: 10}}\n" +
				routeWith(`auth_optional: true, rate_limit: {quota: 100, per: day}`),
			want: "routes[0].rate_limit is a quota without a rate",
		},
		{
			name: "a plan is exempt from the rate",
			text: twoPlans + routeWith(`auth_required: true, rate_limit: [
  {key_by: user, quota: 100, per: day},
  {key_by: user, rps: 10, by_plan: {pro: unlimited}}]`),
			want: "routes[0].rate_limit[0] is a quota without a rate",
		},
		{
			name: "a plan is exempt from the rate and the quota",
			text: twoPlans + routeWith(`auth_required: true, rate_limit: [
  {key_by: user, quota: 100, per: day, by_plan: {pro: unlimited}},
  {key_by: user, rps: 10, by_plan: {pro: unlimited}}]`),
			want: noNote,
		},
		{
			name: "a variant has the rate of its base route",
			text: `
routes:
  - {path: /a, upstream: "http://a", rate_limit: {rps: 10}}
  - {path: /a, upstream: "http://b", headers: {X-Beta: "1"}, rate_limit: {quota: 100, per: day}}`,
			want: noNote,
		},
		{
			name: "an inherited quota is named where it is written",
			text: `
defaults: {upstream: "http://a", rate_limit: {quota: 100, per: day}}
routes: [{path: /a}, {path: /b}]`,
			want: "defaults.rate_limit is a quota without a rate",
		},
		{
			name: "several quotas share a note, and an inherited one counts once",
			text: `
defaults: {upstream: "http://a", rate_limit: {quota: 100, per: day}}
routes: [{path: /a}, {path: /b}, {path: /c, rate_limit: {quota: 5, per: day}}]`,
			want: "In all, 2 quotas lack a rate.",
		},
	}
	for _, test := range tests {
		t.Run(test.name, func(t *testing.T) {
			t.Parallel()
			cfg := mustParse(t, oneIssuer+test.text)

			switch got := cfg.Notes(); {
			case test.want == noNote && len(got) != 0:
				t.Errorf("%s\ngot the notes %q, want none", test.text, got)
			case test.want != noNote && (len(got) != 1 || !strings.Contains(got[0], test.want)):
				t.Errorf("%s\ngot the notes %q, want one with %q", test.text, got, test.want)
			}
		})
	}
}

// Readers copy the examples, so these must follow the advice of the note.
func TestEveryExampleHasRatesBesideItsQuotas(t *testing.T) {
	t.Parallel()
	for _, example := range findExamples(t) {
		if !strings.Contains(example.text, "quota:") {
			continue
		}

		cfg, err := ParseIncomplete(file.Contents{Text: []byte(example.text)}, env())
		if err != nil {
			t.Errorf("%s:\n%s\nis rejected: %v", example.path, example.text, err)
			continue
		}

		if notes := cfg.quotaNotes(); len(notes) > 0 {
			t.Errorf("%s:\n%s\ngot the notes %q, want none", example.path, example.text, notes)
		}
	}
}
