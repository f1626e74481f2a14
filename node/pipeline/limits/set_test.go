package limits

import (
	"testing"

	"github.com/go-api-gateway-pro/gateway/node/config"
)

// A route without a per-IP limit has one for failed authentications.
func TestDefaultLimitOfFailedAuth(t *testing.T) {
	t.Parallel()
	set := NewSet(&config.Config{}, nil, nil)
	limit := set.AddRoute(&config.Route{Path: []string{"/x"}}, "/x", "routes[0]", nil).failedAuth

	hasDefaultRate := limit.Rate == failedAuthRPS && limit.Capacity == failedAuthRPS && limit.Period.Seconds() == 1
	if limit.Scope != "ip" || !hasDefaultRate {
		t.Errorf("the limit is %+v", limit)
	}
}
