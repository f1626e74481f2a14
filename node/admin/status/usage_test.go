package status

import (
	"encoding/json"
	"fmt"
	"slices"
	"testing"
	"time"

	"github.com/go-api-gateway-pro/gateway/proxy/breaker"
)

// While a collector is open, each member sends its status every second.
func TestUsageInLargeClusterIsSmallAndHasFailingAndSlowRoutes(t *testing.T) {
	t.Parallel()
	s := &sample{backends: map[string]routeUsage{}}
	for i := range 3000 {
		name := fmt.Sprintf("/a/rather/long/path/%d/*", i)
		s.routes = append(s.routes, routeUsage{label: name, requests: 9999, recent: Responses{49999, 999, 999, 999_999_999, 0, 0}})
		s.backends[name] = routeUsage{
			label:    backendPrefix + name,
			requests: 9999,
			recent:   Responses{49999, 0, 0, 999_999_999, 0, 0},
		}
	}
	slow := routeUsage{label: "slow", recent: Responses{1, 0, 0, 2_000_000, 0, 0}}
	s.routes, s.backends["slow"] = append(s.routes, routeUsage{label: "/quiet", recent: Responses{5, 5, 0, 0, 0, 0}}, slow), slow
	got := s.share(100)
	if text, err := json.Marshal(got); err != nil || len(text) > 2500 || got.Routes[0][0] != nameHash("/quiet") {
		t.Errorf("got %d bytes, want at most 2500 that begin with the failing route (%v): %s", len(text), err, text)
	}
	for _, list := range [][]sharedRoute{got.Routes, got.Backends} {
		if !slices.ContainsFunc(list, func(r sharedRoute) bool { return r[0] == nameHash("slow") }) {
			t.Errorf("the slowest one is missing in %v", list)
		}
	}
}

func TestTraffic(t *testing.T) {
	t.Parallel()
	var history traffic
	var second uint32
	advance := func(seconds int, each, wantRecent Responses) {
		t.Helper()
		for range seconds {
			second++
			history = history.next(second, each)
		}
		if got := history.recent(second); got != wantRecent {
			t.Errorf("second %d: got %v, want %v", second, got, wantRecent)
		}
	}
	advance(400, Responses{100, 0, 0, 0, 0, 0}, Responses{500, 0, 0, 0, 0, 0})
	advance(5, Responses{100, 0, 100, 0, 0, 0}, Responses{500, 0, 500, 0, 0, 0})
	chart := history.chart(second)
	if len(history) != 300 || chart[0] != (Responses{500, 0, 0, 0, 0, 0}) || chart[59] != (Responses{500, 0, 500, 0, 0, 0}) {
		t.Errorf("%d seconds are kept, and the chart is %v", len(history), chart)
	}
	advance(30, Responses{1, 1, 0, 0, 0, 0}, Responses{20, 20, 0, 0, 0, 0})
	advance(59, Responses{}, Responses{1, 1, 0, 0, 0, 0})
	advance(1, Responses{}, Responses{})
}

func TestUsageMeter(t *testing.T) {
	t.Parallel()
	m := &usageMeter{now: map[string]uint64{}}
	nextSecond := func() { m.before, m.now = m.now, map[string]uint64{} }
	expect := func(value, want uint64) {
		t.Helper()
		nextSecond()
		if got := m.delta("a", value); got != want {
			t.Errorf("%d since the last second, want %d", got, want)
		}
	}
	expect(5, 5)
	expect(5, 0)
	expect(9, 4)
	expect(2, 2) // restarted
	nextSecond()
	expect(7, 7) // was absent for a second
}

// Routes that this node does not know are ignored.
func TestUsageOfAllMembersIsAdded(t *testing.T) {
	t.Parallel()
	statuses := map[string]Status{
		"self": {Usage: usage{Routes: []sharedRoute{{nameHash("/a"), 1000, 1000, 1000}}}},
		"other": {Usage: usage{
			Routes: []sharedRoute{{nameHash("/a"), 7, 2, 4, 30, 0, 0, 50_000}, {nameHash("/removed"), 1, 1, 1}},
		}},
	}
	route := routeUsage{requests: 3, errors: 1, fromCache: 1, recent: Responses{10, 0, 0, 250_000, 0, 0}}
	route = newReports(statuses, "self").addTo(route, "/a")
	if route != (routeUsage{requests: 10, errors: 3, fromCache: 5, recent: Responses{40, 0, 0, 300_000, 0, 0}}) || route.load().MeanMS != 7.5 {
		t.Errorf("the route has %+v", route)
	}
}

func TestProbesDoNotShortenAnOutage(t *testing.T) {
	t.Parallel()
	var since map[string]time.Time
	for second, c := range []struct {
		state string
		want  int64 // 0: not open
	}{{"closed", 0}, {"open", 1}, {"half_open", 1}, {"open", 1}, {"closed", 0}, {"open", 5}} {
		since = openSince(since, []breaker.Status{{Backend: "a:80", State: c.state, Since: time.Unix(int64(second), 0)}})
		if got, isOpen := since["a:80"]; isOpen != (c.want > 0) || (isOpen && got.Unix() != c.want) {
			t.Errorf("second %d: got %v, want open since second %d", second, since, c.want)
		}
	}
}
