package integration

import (
	"slices"
	"testing"

	"github.com/go-api-gateway-pro/gateway/tests/harness"
	"github.com/go-api-gateway-pro/gateway/tests/harness/nodetest"
)

// Whether the tests run in a container or not, a process has a memory budget, and its garbage collector knows it.
func TestEveryProcessHasAMemoryBudget(t *testing.T) {
	t.Parallel()
	tests := []struct {
		env         []string
		wantSources []any
	}{
		{env: nil, wantSources: []any{"cgroup", "machine"}},
		{env: []string{"GOMEMLIMIT=1GiB"}, wantSources: []any{"GOMEMLIMIT"}},
	}
	for _, test := range tests {
		node := harness.StartProcess(t, nodeConfig(noRedis, privateRoute).YAML(), test.env...)
		node.Token = adminToken

		_, budget := nodetest.ParseLogLine(t, nodetest.WaitForLog(t, node, "memory budget"))

		if source := budget["gomemlimit_source"]; !slices.Contains(test.wantSources, source) {
			t.Errorf("with %q: got the source %v, want one of %v", test.env, source, test.wantSources)
		}
		if got := node.Metrics().Sum("go_gc_gomemlimit_bytes"); got != budget["gomemlimit_bytes"] {
			t.Errorf("with %q: the runtime has the limit %v, but the budget is %v", test.env, got, budget)
		}
	}
}
