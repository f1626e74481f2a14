package dashboard

import (
	"testing"
	"time"

	"github.com/go-api-gateway-pro/gateway/node/routes"
	"github.com/go-api-gateway-pro/gateway/proxy/breaker"
)

// A route with few requests causes one event in an outage, not one for each request.
func TestStaleResponsesAreOneOutage(t *testing.T) {
	t.Parallel()
	var o outages
	second := 0
	expect := func(after int, stale uint64, want bool) {
		t.Helper()
		second += after
		s := &sample{snapshot: &routes.Snapshot{Routes: []*routes.Route{{Label: "/x"}}}, routes: []routeUsage{{stale: stale}}}
		o = o.next(s, nil, time.Unix(int64(second), 0))
		if _, got := o.staleAt["/x"]; got != want {
			t.Errorf("second %d: the route needs stale responses: %t, want %t", second, got, want)
		}
	}
	expect(0, 0, false)
	expect(1, 3, true)
	expect(59, 0, true)
	expect(0, 1, true)
	expect(59, 0, true)
	expect(1, 0, false)
}

// Each probe changes the state of the breaker. The outage is timed from when it first opens.
func TestOutageLastsUntilTheBreakerIsClosed(t *testing.T) {
	t.Parallel()
	var o outages
	for second, state := range []string{"closed", "open", "half_open", "open", "closed"} {
		o = o.next(&sample{snapshot: &routes.Snapshot{}}, []breaker.Status{{Backend: "x:80", State: state}}, time.Unix(int64(second), 0))
		if open, isOpen := o.open["x:80"]; isOpen != (state != "closed") || isOpen && open.Since.Unix() != 1 {
			t.Errorf("second %d, %s: got %+v", second, state, open)
		}
	}
}
