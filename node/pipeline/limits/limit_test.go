package limits

import (
	"net/netip"
	"testing"

	"github.com/go-api-gateway-pro/gateway/auth/clientip"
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

// A Reservations serves one request after another, and must not count a client under the address of the last one, or
// under the IPv6 prefix from before a reload.
func TestEachRequestHasTheKeyOfItsOwnAddress(t *testing.T) {
	t.Parallel()
	routeWithPrefix := func(bits int) *Route {
		addresses, err := clientip.NewResolver(nil, bits)
		if err != nil {
			t.Fatal(err)
		}
		return &Route{common: &common{addresses: addresses}}
	}
	before := routeWithPrefix(64)
	after := routeWithPrefix(48)

	var r Reservations
	for _, request := range []struct {
		route         *Route
		address, want string
	}{
		{before, "203.0.113.1", "203.0.113.1"},
		{before, "203.0.113.2", "203.0.113.2"},
		{before, "2001:db8:1:2::3", "2001:db8:1:2::/64"},
		{after, "2001:db8:1:2::3", "2001:db8:1::/48"},
	} {
		r.Begin(nil, request.route, Caller{IP: netip.MustParseAddr(request.address)})
		if got := r.ipKey(); got != request.want {
			t.Errorf("%s: got the key %q, want %q", request.address, got, request.want)
		}
		r.Reset()
	}
}
