package limits

import (
	"testing"

	"github.com/go-api-gateway-pro/gateway/node/config"
)

// The state file bounds the buckets of each such customer, who could otherwise fill the disk.
func TestCustomerIsKnownIfItCanInventBuckets(t *testing.T) {
	for _, test := range []struct {
		keyBy     config.KeyBy
		key, want string
	}{
		{config.KeyBy{"user", "header:X-Project"}, "ann,shop", "ann"},
		{config.KeyBy{"ip", "claim:org", "user"}, "192.0.2.1,acme,ann", "acme,ann"},
		{config.KeyBy{"claim:org", "user"}, "acme,ann", ""},
		{config.KeyBy{"user"}, "ann,bob", ""},
		{config.KeyBy{"header:X-Project"}, "shop", ""},
	} {
		limit := newLimit("q", "rate_limit", &config.RateLimit{KeyBy: test.keyBy, Quota: 5, Per: "day"}, nil)

		if got := limit.CustomerOf(test.key); got != test.want {
			t.Errorf("key_by %v, key %q: got the customer %q, want %q", test.keyBy, test.key, got, test.want)
		}
	}
}
