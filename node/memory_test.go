package node_test

import (
	"errors"
	"math"
	"testing"

	"github.com/go-api-gateway-pro/gateway/tests/testutil"
)

func TestLogMemoryLimit(t *testing.T) {
	t.Parallel()
	f := func(route string, limit int64, wantWarning bool) {
		t.Helper()
		t.Run(testutil.CaseName(route, limit), func(t *testing.T) {
			t.Helper()
			n, _ := start(t, `routes: [{path: "/a", upstream: "${UPSTREAM}"`+route+`}]`)
			n.Gateway.LogMemoryLimit(limit, nil)
			n.Gateway.LogMemoryLimit(math.MaxInt64, errors.New("no cgroup file")) // the last line
			waitForLog(t, n, `"level":"warn"`, "no cgroup file")
			waitForLog(t, n, "memory limit in use", `"gomemlimit_bytes"`)
			if got := n.Log.Line("memory limit is too low"); (got != "") != wantWarning {
				t.Errorf("%d bytes%s: got the warning %q, want one: %t", limit, route, got, wantWarning)
			}
		})
	}
	const needed = (256*3/2 + 60) << 20
	f(", cache: {}", needed-1, true)
	f(", cache: {}", needed, false)
	f("", needed-1, false)
}
