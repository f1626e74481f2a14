package explain_test

import (
	"slices"
	"strings"
	"testing"
)

const plansConfig = `jwt: {secret: "${JWT}"}
plans: {default: [{quota: 9, per: day}], pro: [], office: []}
plan_rules:
  - {plan: pro, claims: {groups: premium}}
  - {plan: office, addresses: 10.0.0.0/8}
defaults: {upstream: "http://a", auth_optional: true}
routes:
  - {path: /search, rate_limit: {key_by: user, rps: 1, by_plan: {pro: 20, office: unlimited}}}
  - {path: /billing, plans: off}`

func TestExplanationNamesThePlanAndItsLimits(t *testing.T) {
	t.Parallel()
	explainer := load(t, plansConfig)

	// In plansConfig, /search allows 1 request a second, 20 for pro, and any number for office; the default plan adds a
	// quota of 9. A rate below 20 a second is strict by default.
	expect(t, explainer, getWithClaims("/search", "sub=ann"), "plan      default (by default)\n",
		"1 requests per second for each user, burst 1, strict; counted as ann", "plans.default: 9 requests")
	expect(t, explainer, getWithClaims("/search", "sub=ann", "plan=pro"), "plan      pro (by claim)\n")
	expect(t, explainer, getWithClaims("/search", "sub=ann", "groups=premium"), "plan      pro (by plan_rules[0])\n",
		"20 requests per second for each user, burst 20, for the plan pro; counted as ann")

	inOffice := get("/search")
	inOffice.IP = "10.0.0.1"
	expect(t, explainer, inOffice, "plan      office (by plan_rules[1])\n",
		"rate_limit: unlimited for the plan office\n")

	if text := ask(t, explainer, get("/search")).Text(); strings.Contains(text, "\nplan ") {
		t.Errorf("an anonymous caller has a plan:\n%s", text)
	}
	if limits := ask(t, explainer, getWithClaims("/billing", "sub=ann")).Limits; len(limits) > 0 {
		t.Errorf("a route with plans: off has the limits %+v", limits)
	}
}

func TestExpectationCanNameAPlan(t *testing.T) {
	t.Parallel()
	// In plansConfig, the group premium has the plan pro, and 10.0.0.0/8 the plan office. Other users have the plan
	// default, and other anonymous callers none.
	const tests = `
- {request: GET /search, claims: {groups: premium}, plan: pro}
- {request: GET /search, plan: ""}
- {request: GET /search, claims: {groups: basic}, plan: pro}
- {request: GET /search, ip: 10.0.0.1, plan: ""}`

	outcomes, err := load(t, plansConfig).Test([]byte(tests), nil)
	if err != nil {
		t.Fatal(err)
	}

	var got []string
	for _, outcome := range outcomes {
		got = append(got, strings.Join(outcome.Failures, ""))
	}
	want := []string{"", "", "plan: got default, want pro", "plan: got office, want none"} // the first two pass
	if !slices.Equal(got, want) {
		t.Errorf("got the failures %q, want %q", got, want)
	}
}
