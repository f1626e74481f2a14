package config

import (
	"fmt"
	"strings"
	"testing"
)

func TestSharedNameAllowsOnlyCostAndExceptToDiffer(t *testing.T) {
	t.Parallel()
	f := func(common, extra string, wantValid bool) {
		t.Helper()
		text := fmt.Sprintf(`jwt: {secret: a-secret-of-more-than-thirty-two-bytes}
defaults: {upstream: "http://a", auth_required: true}
routes:
  - {path: /a, rate_limit: {name: q, %s}}
  - {path: /b, rate_limit: {name: q, %[1]s, %s}}`, common, extra)

		_, err := Parse([]byte(text), env())
		isRefused := err != nil && strings.Contains(err.Error(), "only cost and except may differ")
		if (err == nil) != wantValid || isRefused == wantValid {
			t.Errorf("%s: got the error %v", extra, err)
		}
	}
	f("rps: 10", "cost: 5, except: [10.0.0.0/8]", true)
	f("rps: 10", "number_from: 'claim:n'", false)
	f("rps: 10, cost_from: 'status:401'", "block_s: 60", false)
}
