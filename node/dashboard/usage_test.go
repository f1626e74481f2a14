package dashboard

import (
	"encoding/json"
	"fmt"
	"math"
	"strings"
	"testing"
	"time"

	"github.com/go-api-gateway-pro/gateway/limiter"
	"github.com/go-api-gateway-pro/gateway/node/limits"
	"github.com/go-api-gateway-pro/gateway/node/routes"
)

// While somebody looks, each member sends its status every second. That of the busiest node fits into a packet.
func TestStatusIsSmall(t *testing.T) {
	t.Parallel()
	const maxBytes = 680 // [cluster.Peer] sends at most 700 in a packet, with the key
	s := &sample{snapshot: &routes.Snapshot{Limits: &limits.Set{}}, decisions: map[string]uint64{}}
	for i := range 200 {
		name := fmt.Sprintf("/a/rather/long/path/%d/*", i)
		s.snapshot.Routes = append(s.snapshot.Routes, &routes.Route{Label: name})
		s.snapshot.Limits.All = append(s.snapshot.Limits.All, &limits.Limit{Limit: limiter.Limit{ID: name}})
		s.routes = append(s.routes, routeUsage{requests: 9999, errors: 999, fromCache: 9999})
		s.limits = append(s.limits, limitUsage{used: 1, denied: 9999})
	}
	for _, source := range []limiter.Source{limiter.SourceRedis, limiter.SourceLease, limiter.SourceDeny, limiter.SourceLocal} {
		s.decisions[source.String()] = 99999
	}
	text, err := json.Marshal(message{From: "gateway-" + strings.Repeat("f", 16), Status: &Status{
		Figures: Figures{
			UptimeS: new(int64(99_999_999)), HealthScore: new(7), RPS: new(uint64(99999)), P99MS: new(99999.999),
			Errors: new(uint64(9999)), RateLimited: new(uint64(99999)),
		},
		Config: ConfigStatus{Version: new(9999), LoadedAt: new(time.Unix(1_800_000_000, 123456789).UTC())},
		Usage:  s.busiest(),
	}})
	if err != nil || len(text) > maxBytes {
		t.Errorf("a status has %d bytes, want at most %d (%v): %s", len(text), maxBytes, err, text)
	}
	t.Logf("the largest status has %d bytes", len(text))
}

func TestUsageMeter(t *testing.T) {
	t.Parallel()
	m := &usageMeter{now: map[string]uint64{}}
	nextSecond := func() { m.before, m.now = m.now, map[string]uint64{} }
	f := func(value, want uint64) {
		t.Helper()
		nextSecond()
		if got := m.delta("a", value); got != want {
			t.Errorf("%d since the last second, want %d", got, want)
		}
	}
	f(5, 5)
	f(5, 0)
	f(9, 4)
	f(2, 2) // restarted
	nextSecond()
	f(7, 7) // was absent for a second
}

// Routes and limits that this node does not know are ignored.
func TestUsageOfAllMembersIsAdded(t *testing.T) {
	t.Parallel()
	statuses := map[string]Status{
		"self": {Usage: usage{Routes: []sharedRoute{{nameHash("/a"), 1000, 1000, 1000}}}},
		"other": {Usage: usage{
			Routes: []sharedRoute{{nameHash("/a"), 7, 2, 4}, {nameHash("/removed"), 1, 1, 1}},
			Limits: []sharedLimit{{nameHash("/a|ip"), 900, 5, 2}, {math.MaxUint64, 1, 1}},
		}},
		"third": {Usage: usage{Limits: []sharedLimit{{nameHash("/a|ip"), 2500, 1, 1}}}},
	}
	route := routeUsage{requests: 3, errors: 1, fromCache: 1}
	route.add(statuses, "self", "/a")
	if route != (routeUsage{requests: 10, errors: 3, fromCache: 5}) {
		t.Errorf("the route has %+v", route)
	}
	limit := limitUsage{used: 0.5, denied: 4, waiting: 1}
	limit.add(statuses, "self", "/a|ip")
	if limit != (limitUsage{1, 10, 4}) {
		t.Errorf("the limit has %+v", limit)
	}
}
