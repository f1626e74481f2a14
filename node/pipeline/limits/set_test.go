package limits

import (
	"testing"
	"time"

	"github.com/go-api-gateway-pro/gateway/node/config"
)

// Otherwise, wrong credentials could use up the CPU. The built-in limit allows failedAuthRPS (20) a second per address.
func TestRouteWithoutLimitsStillLimitsFailedAuthentications(t *testing.T) {
	t.Parallel()
	set := NewSet(&config.Config{}, nil, nil)

	limit := set.AddRoute(&config.Route{Path: []string{"/x"}}, "/x", "routes[0]", nil).failedAuth

	if limit.Scope != "ip" {
		t.Errorf("the limit is keyed by %q, want ip", limit.Scope)
	}
	if limit.Rate != failedAuthRPS || limit.Capacity != failedAuthRPS || limit.Period != time.Second {
		t.Errorf("the limit is %+v, want a rate and a burst of %d per second", limit, failedAuthRPS)
	}
}
