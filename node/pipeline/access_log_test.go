package pipeline

import (
	"testing"
	"time"

	"github.com/go-api-gateway-pro/gateway/tests/harness/testutil"
)

func TestMillisecondsHaveUpToThreeDecimals(t *testing.T) {
	t.Parallel()
	f := func(d time.Duration, want string) {
		t.Helper()
		t.Run(testutil.CaseName(d), func(t *testing.T) {
			t.Helper()
			if got := string(appendMillis(nil, d)); got != want {
				t.Errorf("%v: got %s, want %s", d, got, want)
			}
		})
	}

	f(0, "0")
	f(999*time.Nanosecond, "0")
	f(time.Microsecond, "0.001")
	f(1_234_567*time.Nanosecond, "1.234")
	f(100*time.Millisecond, "100")
	f(100*time.Microsecond, "0.1")
	f(time.Hour+10*time.Microsecond, "3600000.01")
}
