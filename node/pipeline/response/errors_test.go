package response

import (
	"testing"

	"github.com/go-api-gateway-pro/gateway/node/problem"
	"github.com/go-api-gateway-pro/gateway/proxy"
)

// The code no-upstream would send the operator to a service that is healthy.
func TestNodeThatCannotConnectInTimeIsOverloaded(t *testing.T) {
	if got := ProblemOf(proxy.ErrOverloaded); got != problem.Overloaded {
		t.Errorf("got %q, want %q", got.Code, problem.Overloaded.Code)
	}
}
