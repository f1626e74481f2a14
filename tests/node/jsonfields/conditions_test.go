package jsonfields

import (
	"testing"

	"github.com/go-api-gateway-pro/gateway/tests/harness/nodetest"
)

func TestLimitAppliesOnlyIfTheBodyMeetsItsCondition(t *testing.T) {
	t.Parallel()
	tests := []struct {
		name      string
		condition string
		body      string

		wantLimited bool
	}{
		{name: "the value", condition: `{model: large}`, body: `{"model": "large"}`, wantLimited: true},
		{name: "another value", condition: `{model: large}`, body: `{"model": "larger"}`},
		{name: "another spelling", condition: `{model: Large}`, body: `{"model": " LÁRGE"}`, wantLimited: true},
		{name: "one of a list", condition: `{model: [a, b]}`, body: `{"model": "b"}`, wantLimited: true},
		{name: "wildcards", condition: `{model: "*-4*-pro"}`, body: `{"model": "gpt-4o-pro"}`, wantLimited: true},
		{name: "wildcards that miss", condition: `{model: "*-4*-pro"}`, body: `{"model": "gpt-4o"}`},
		{name: "a missing field", condition: `{model: "*"}`, body: `{}`},
		{name: "no body", condition: `{model: "*"}`},
		{name: "both paths", condition: `{a: x, b.c: y}`, body: `{"a": "x", "b": {"c": "y"}}`, wantLimited: true},
		{name: "one of two paths", condition: `{a: x, b.c: y}`, body: `{"a": "x", "b": {"c": "z"}}`},
		{name: "an integer", condition: `{n: 4}`, body: `{"n": 4}`, wantLimited: true},
		{name: "true", condition: `{stream: true}`, body: `{"stream": true}`, wantLimited: true},
		{name: "false", condition: `{stream: true}`, body: `{"stream": false}`},
	}
	for _, test := range tests {
		t.Run(test.name, func(t *testing.T) {
			t.Parallel()
			node, _ := nodetest.Start(t, `
routes:
  - path: /a
    upstream: "${UPSTREAM}"
    max_body_bytes: 8192
    rate_limit: {key_by: ip, rate: 1, per: day, if_json: `+test.condition+`}
`)

			post(t, node, "/a", test.body).CheckStatus(t, "the first request", 200)
			second := post(t, node, "/a", test.body)

			if isLimited := second.Status == 429; isLimited != test.wantLimited {
				t.Errorf("%s: the second request got %d, want limited: %t", test.body, second.Status, test.wantLimited)
			}
		})
	}
}

func TestPriceListChargesTheHighestCostOnce(t *testing.T) {
	t.Parallel()
	tests := []struct {
		limit string
		key   string
	}{
		{limit: "key_by: user, quota: 100, per: month", key: "ann"},
		{limit: "key_by: ip, quota: 100, per: month", key: "127.0.0.1"},
		{limit: "key_by: global, quota: 100, per: month"},
		{limit: "key_by: user, rate: 100, per: day", key: "ann"},
		{limit: "key_by: ip, rate: 100, per: day", key: "127.0.0.1"},
		{limit: "key_by: global, rate: 100, per: day"},
	}
	for _, test := range tests {
		t.Run(test.limit, func(t *testing.T) {
			t.Parallel()
			node, _ := nodetest.Start(t, `
x-credits: &credits {name: credits, `+test.limit+`}
routes:
  - path: /rpc
    upstream: "${UPSTREAM}"
    auth_required: true
    rate_limit:
      - {<<: *credits, cost: 75, if_json: {method: debug_trace}}
      - {<<: *credits, cost: 2}
      - {<<: *credits, cost: 10, if_json: {method: [getLogs, "debug_*"]}}
`)
			ann := as(t, "ann")

			post(t, node, "/rpc", `{"method": "ping"}`, ann...).CheckStatus(t, "the base price", 200)
			expectUsed(t, node, "credits", test.key, 2)

			post(t, node, "/rpc", `{"method": "getLogs"}`, ann...).CheckStatus(t, "one condition", 200)
			expectUsed(t, node, "credits", test.key, 2+10)

			post(t, node, "/rpc", `{"method": "debug_trace"}`, ann...).CheckStatus(t, "both conditions", 200)
			expectUsed(t, node, "credits", test.key, 2+10+75)

			// After a call that is too expensive, cheaper ones still pass.
			post(t, node, "/rpc", `{"method": "debug_trace"}`, ann...).CheckStatus(t, "75 of the last 13", 429)
			expectUsed(t, node, "credits", test.key, 2+10+75)
			post(t, node, "/rpc", `{"method": "getLogs"}`, ann...).CheckStatus(t, "10 of the rest", 200)
		})
	}
}

func TestUnnamedLimitsWithDifferentConditionsHaveTheirOwnBuckets(t *testing.T) {
	t.Parallel()
	for _, key := range []string{"user", "ip", "global"} {
		t.Run(key, func(t *testing.T) {
			t.Parallel()
			node, _ := nodetest.Start(t, `
x-large: &large {key_by: `+key+`, rate: 1, per: day, if_json: {model: large}}
x-medium: &medium {key_by: `+key+`, rate: 2, per: day, if_json: {model: medium}}
defaults: {upstream: "${UPSTREAM}", auth_required: true}
routes:
  - {path: /a, rate_limit: [*large, *medium, {key_by: `+key+`, rate: 4, per: day}]}
  - {path: /b, rate_limit: [*large, *medium, {key_by: `+key+`, rate: 100, per: day}]}
`)

			expectSteps(t, node, "/a", []step{
				{`{"model": "large"}`, 200},
				{`{"model": "medium"}`, 200},
				{`{"model": "medium"}`, 200},
				{`{"model": "small"}`, 200},
				{`{"model": "small"}`, 429}, // the fifth for the limit without a condition
			}, as(t, "ann")...)

			expectSteps(t, node, "/b", []step{
				{`{"model": "large"}`, 200},
				{`{"model": "large"}`, 429},
				{`{"model": "medium"}`, 200},
				{`{"model": "medium"}`, 200},
				{`{"model": "medium"}`, 429},
				{`{"model": "small"}`, 200},
			}, as(t, "ann")...)
		})
	}
}

func TestConditionalLimitKeepsItsExceptList(t *testing.T) {
	t.Parallel()
	node, _ := nodetest.Start(t, `
routes:
  - path: /a
    upstream: "${UPSTREAM}"
    max_body_bytes: 8192
    rate_limit: {key_by: ip, rate: 1, per: day, if_json: {model: large}, except: [10.0.0.1]}
`, behindProxy)
	const large = `{"model": "large"}`

	expectSteps(t, node, "/a", []step{{large, 200}, {large, 200}}, from("10.0.0.1")...)
	expectSteps(t, node, "/a", []step{{large, 200}, {large, 429}}, from("10.0.0.2")...)
}
