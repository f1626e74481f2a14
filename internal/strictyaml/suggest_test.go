package strictyaml

import (
	"strings"
	"testing"

	"github.com/go-api-gateway-pro/gateway/tests/harness/testutil"
)

// A key is suggested if at most a third of the typed letters (or one) differ from it, or if only a suffix such as _ms
// is missing.
func TestMistypedKeyGetsTheNearestSuggestion(t *testing.T) {
	t.Parallel()
	longKey := strings.Repeat("a", maxSuggestLength)
	keys := []string{
		"auth_optional", "auth_required", "burst", "rps", "rate_limit", "rate_limits", "timeout_ms", "path", longKey,
	}
	f := func(typed, want string) {
		t.Helper()
		t.Run(testutil.CaseName(typed), func(t *testing.T) {
			t.Helper()
			if got := suggest(typed, keys); got != want {
				t.Errorf("%q: got %q, want %q", typed, got, want)
			}
		})
	}

	f("brust", "burst")          // swapped
	f("burts", "burst")          // swapped at the end
	f("rp", "rps")               // left out
	f("rpss", "rps")             // doubled
	f("rate_limt", "rate_limit") // the nearer of two
	f("ratelimits", "rate_limits")
	f("timeout", "timeout_ms")                  // without its unit
	f("auth", "auth_optional or auth_required") // equally near

	// Nothing is near enough.
	f("colour", "")
	f("x", "")
	f("", "")

	// Both differ from longKey in one letter, but the second is too long to be compared.
	f("b"+longKey[1:], longKey)
	f("b"+longKey, "")
}
