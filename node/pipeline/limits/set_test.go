package limits

import (
	"testing"

	"github.com/go-api-gateway-pro/gateway/node/config"
)

// A route without a per-IP limit has one for failed authentications.
func TestDefaultLimitOfFailedAuth(t *testing.T) {
	t.Parallel()
	limit := NewSet(&config.Config{}, nil).AddRoute(&config.Route{Path: []string{"/x"}}, "/x", "routes[0]", nil).failedAuth
	if limit.Scope != "ip" || limit.Rate != failedAuthRPS || limit.Capacity != failedAuthRPS || limit.Period.Seconds() != 1 {
		t.Errorf("the limit is %+v", limit)
	}
}
