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

	// f replaces a text, and expects one warning that matches want, or none if want is empty.
	f := func(name, from, to, want string) {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			after := strings.Replace(before, from, to, 1)

			const otherLines = `(([-+~] |warning: may open|warning: needs a).*\n)*`
			if want != "" {
				want = "warning: affects customers: " + want + `.*\n`
			}
			output := "^" + otherLines + want + otherLines + `[1-9]\d* changes?\n$`
			expect(t, []string{"SECRET=hunter2"}, 0, output, "diff", writeConfig(t, before), writeConfig(t, after))
		})
	}

	f("number", "quota: 30", "quota: unlimited", "")
	f("new quota", "rps: 5", "quota: 5, per: day", "")
	f("new plan", "team: []", "team: []\n  gold: {quota: 99, per: day}", "")
	f("number for a plan", "per: month", "per: month, by_plan: {pro: 99}", "")
	f("path of a named quota", "/named", "/other", "")
	f("path of a named route", "/orders", "/other", "")
	f("name of a rate", "speed", "other", "")
	f("default time zone written out", "per: month", "per: month, time_zone: UTC", "")
	f("default prefix written out", "redis: {", "redis: {key_prefix: one, ", "")

	f("name of a plan", "pro:", "business:", "the plan pro is removed or renamed: .* default")
	f("name of a quota", "calls", "other", "the count of the quota calls ends: .* starts at 0")
	f("name of a global quota", "total", "other", "the count of the quota total ends")
	f("name from a variable", `name: "${SECRET}"`, "name: other", `the count of the quota \$\{SECRET\} ends`)
	f("period", "per: month", "per: day", "the count of the quota calls ends")
	f("path", "/unnamed", "/other", `the count of the quota in the old routes\[1\].rate_limit ends`)
	f("name of a route", "shop", "other", `the count of the quota in the old routes\[2\].rate_limit ends`)
	f("one of two plans", "quota: 20", "name: own, quota: 20", "plans.pro gets a count of its own, which starts at 0")
	f("plan gets buckets", "team: 60", "team: 60, pro: 70", "the quota .* counts the plan pro in other buckets")
	f("plan loses buckets", ", by_plan: {team: 60}", "", "the quota .* counts the plan team in other buckets")
	f("key_by", "key_by: user", `key_by: "claim:org"`, "the quota calls gets another key_by")
	f("time zone", "per: month", "per: month, time_zone: Asia/Tokyo", "the quota calls gets another time_zone")
	f("unit", "per: month", "per: month, cost_from: bytes", "the quota calls gets another cost_from")
	f("prefix", "label: one", "label: two", "redis.key_prefix .* all quotas start at 0")
	f("server", "redis:6379", "other:6379", "the address or database of Redis .* all quotas start at 0")
}
