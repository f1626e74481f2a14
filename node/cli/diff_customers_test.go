package cli_test

import (
	"strings"
	"testing"
)

func TestDiffSaysWhatAffectsCustomers(t *testing.T) {
	t.Parallel()
	const before = `
jwt: {secret: s}
redis: {addrs: ["redis:6379"]}
cluster: {label: one}
global_rate_limit: {name: total, quota: 900, per: week}
plans:
  default: {quota: 10, per: day}
  pro: {quota: 20, per: day}
  team: []
defaults: {upstream: "http://app", auth_required: true}
routes:
  - {path: /named, rate_limit: {name: calls, key_by: user, quota: 30, per: month}}
  - {path: "/unnamed/${SECRET}", rate_limit: {quota: 40, per: day}}
  - {path: /orders, name: shop, rate_limit: {quota: 50, per: day, by_plan: {team: 60}}}
  - {path: /secret, rate_limit: {name: "${SECRET}", quota: 70, per: day}}
  - {path: /rate, rate_limit: {name: speed, rps: 5}}
`

	// Each case replaces the first "from" in the file by "to". want matches the only warning about customers.
	tests := []struct{ name, from, to, want string }{
		// These changes keep every count and every plan. redis.key_prefix defaults to cluster.label.
		{name: "number", from: "quota: 30", to: "quota: unlimited"},
		{name: "new quota", from: "rps: 5", to: "quota: 5, per: day"},
		{name: "new plan", from: "team: []", to: "team: []\n  gold: {quota: 99, per: day}"},
		{name: "number for a plan", from: "per: month", to: "per: month, by_plan: {pro: 99}"},
		{name: "path of a named quota", from: "/named", to: "/other"},
		{name: "path of a named route", from: "/orders", to: "/other"},
		{name: "path of an unnamed route", from: "/unnamed", to: "/other"},
		{name: "name of a route", from: "shop", to: "other"},
		{name: "name of a rate", from: "speed", to: "other"},
		{name: "default time zone written out", from: "per: month", to: "per: month, time_zone: UTC"},
		{name: "default prefix written out", from: "redis: {", to: "redis: {key_prefix: one, "},

		{name: "name of a plan", from: "pro:", to: "business:", want: "the plan pro is removed or renamed: .* default"},
		{name: "name of a quota", from: "calls", to: "other", want: "the quota calls gets another name: .* overrides"},
		{
			name: "name from a variable",
			from: `name: "${SECRET}"`,
			to:   "name: other",
			want: `the quota \$\{SECRET\} gets another name`,
		},
		{name: "period", from: "per: month", to: "per: day", want: "the count of the quota calls ends: .* starts at 0"},
		{
			name: "period of a quota without a name",
			from: "quota: 40, per: day",
			to:   "quota: 40, per: week",
			want: `the count of the quota in the old routes\[1\].rate_limit ends`,
		},
		{
			name: "two routes that could keep one count",
			from: `{path: "/unnamed/${SECRET}", rate_limit: {quota: 40, per: day}}`,
			to: "{path: /x/hunter2, rate_limit: {quota: 40, per: day}}\n" +
				"  - {path: /y/hunter2, rate_limit: {quota: 40, per: day}}",
			want: `a node refuses the new file: routes\[2\].rate_limit.* and routes\[1\].rate_limit could both`,
		},
		{
			name: "one of two plans", // without names, the quotas of default and pro share a count
			from: "quota: 20",
			to:   "name: own, quota: 20",
			want: "plans.pro gets a count of its own, which starts at 0",
		},
		{
			name: "plan gets buckets", // in a quota by address, each plan in by_plan has buckets of its own
			from: "team: 60",
			to:   "team: 60, pro: 70",
			want: "the quota .* counts the plan pro in other buckets",
		},
		{
			name: "plan loses buckets",
			from: ", by_plan: {team: 60}",
			to:   "",
			want: "the quota .* counts the plan team in other buckets",
		},
		{name: "key_by", from: "key_by: user", to: `key_by: "claim:org"`, want: "the quota calls gets another key_by"},
		{
			name: "time zone",
			from: "per: month",
			to:   "per: month, time_zone: Asia/Tokyo",
			want: "the quota calls gets another time_zone",
		},
		{
			name: "unit",
			from: "per: month",
			to:   "per: month, cost_from: bytes",
			want: "the quota calls gets another cost_from",
		},
		{name: "prefix", from: "label: one", to: "label: two", want: "redis.key_prefix .* all quotas start at 0"},
		{
			name: "server",
			from: "redis:6379",
			to:   "other:6379",
			want: "the address or database of Redis .* all quotas start at 0",
		},
	}
	for _, test := range tests {
		t.Run(test.name, func(t *testing.T) {
			t.Parallel()
			after := strings.Replace(before, test.from, test.to, 1)

			// Besides the warning, the output has only changed keys, other warnings, and the number of changes.
			const otherLines = `(([-+~] |warning: may open|warning: needs a).*\n)*`
			warning := ""
			if test.want != "" {
				warning = "warning: affects customers: " + test.want + `.*\n`
			}
			pattern := "^" + otherLines + warning + otherLines + `[1-9]\d* changes?\n$`

			expectOutputWithEnv(t, []string{"SECRET=hunter2"}, exitOK, pattern,
				"diff", writeConfig(t, before), writeConfig(t, after))
		})
	}
}
