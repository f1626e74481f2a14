package config

import (
	"strings"
	"testing"

	"github.com/go-api-gateway-pro/gateway/limiter"
)

func TestNumberClaimIsRoundedDownToANumberFromZero(t *testing.T) {
	t.Parallel()
	huge := strings.Repeat("9", 400)
	for text, want := range map[string]int{
		"20": 20, "+20": 20, " 20\t": 20, "20.9": 20, "2e1": 20, "020": 20,
		"0": 0, "-0": 0, "0.0": 0, "0.4": 0, "0 ": 0, "-3": 0, "1e-999": 0, "-1e999": 0, "-" + huge: 0,
		"1e999": limiter.MaxQuota, huge: limiter.MaxQuota,
	} {
		if got, isNumber := ParseNumberClaim(text); got != want || !isNumber {
			t.Errorf("%q: got %d and %t, want the number %d", text, got, isNumber, want)
		}
	}

	for _, text := range []string{" ", "-", "many", "true", "NaN", "Inf", "0x10", "1_000", "1,000", "50k", "1.2.3"} {
		if got, isNumber := ParseNumberClaim(text); got != 0 || isNumber {
			t.Errorf("%q: got %d and %t, want 0 and no number", text, got, isNumber)
		}
	}
}

func TestAPIKeyWhoseNumberIsMalformedIsAWarning(t *testing.T) {
	t.Parallel()
	const routes = `
defaults: {upstream: "http://a"}
routes: [{path: /a, auth_required: true, rate_limit: {key_by: user, rps: 5, number_from: "claim:n"}}]`

	expectWarning(t, routes+apiKeys(`claims: {n: 50k}`), "a limit admits no request of the API key shop: claims.n")
	expectWarning(t, routes+apiKeys(`claims: {n: 0}`), noWarning)
}

// A 0 keeps a whole plan out, so it must not result from a value that is missing.
func TestZeroInByPlanMustBeWrittenOut(t *testing.T) {
	t.Parallel()
	f := func(number, want string) {
		t.Helper()
		route := `{path: /a, auth_required: true, rate_limit: {key_by: user, rps: 5, by_plan: {free: ` + number + `}}}`
		expectMistake(t, fileWithRoutes(``, route)+"\nplans: {default: [], free: []}", want)
	}

	f(`0`, valid)
	f(`"${UNSET:-}"`, "by_plan.free: must be")
	f(`""`, "by_plan.free: must be")
	f(`null`, "by_plan.free: ")
	f(``, "by_plan.free: ")
}
