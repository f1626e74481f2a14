package status

import (
	"encoding/json"
	"fmt"
	"slices"
	"testing"
	"time"

	"github.com/go-api-gateway-pro/gateway/proxy/breaker"
	"github.com/go-api-gateway-pro/gateway/tests/harness/testutil"
)

// While a page is open, each member sends its status every second. So a status has room for only a few of 3000 busy
// routes and backends, and must not leave out the ones that matter.
func TestUsageInLargeClusterIsSmallAndHasFailingAndSlowRoutes(t *testing.T) {
	t.Parallel()
	busy := &sample{backends: map[string]routeUsage{}}
	for i := range 3000 {
		name := fmt.Sprintf("/a/rather/long/path/%d/*", i)
		busy.routes = append(busy.routes, routeUsage{
			label:    name,
			requests: 9999,
			recent:   Responses{Requests: 49999, ClientErrors: 999, Errors: 999, Micros: 999_999_999},
		})
		busy.backends[name] = routeUsage{
			label:    backendPrefix + name,
			requests: 9999,
			recent:   Responses{Requests: 49999, Micros: 999_999_999},
		}
	}

	// These have hardly any requests, but an operator must see them. 5 errors are the least for a route to count as
	// failing, and 2 s are a hundred times the mean of the others.
	failing := routeUsage{label: "/quiet", recent: Responses{Requests: 5, ClientErrors: 5}}
	slow := routeUsage{label: "slow", recent: Responses{Requests: 1, Micros: 2_000_000}}
	busy.routes = append(busy.routes, failing, slow)
	busy.backends["slow"] = slow

	// With 5 members, a status has up to 700 routes and 200 backends. With 100, it has a twentieth of that: 45 entries
	// of about 50 bytes. That makes 2250, and the rest of the 2500 is slack.
	const members = 100
	got := busy.share(members)

	if text := testutil.Must(json.Marshal(got)); len(text) > 2500 {
		t.Errorf("got %d bytes, want at most 2500: %s", len(text), text)
	}
	if got.Routes[0][sharedNameHash] != nameHash("/quiet") {
		t.Errorf("the routes begin with %v, want the failing one", got.Routes[0])
	}
	for _, list := range [][]sharedRoute{got.Routes, got.Backends} {
		if !slices.ContainsFunc(list, func(r sharedRoute) bool { return r[sharedNameHash] == nameHash("slow") }) {
			t.Errorf("the slowest one is missing in %v", list)
		}
	}
}

// The recent requests are those of the last 5 s. If there are fewer than 20, the period grows up to a minute.
func TestRecentRequestsOfARoute(t *testing.T) {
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
			t.Errorf("second %d: got %+v, want %+v", second, got, wantRecent)
		}
	}

	// A busy route is healthy for longer than the chart covers, and then fails for 5 s.
	healthy := Responses{Requests: 5 * 100}
	failing := Responses{Requests: 5 * 100, Errors: 5 * 100}
	advance(400, Responses{Requests: 100}, healthy)
	advance(5, Responses{Requests: 100, Errors: 100}, failing)

	if len(history) != 300 { // the five minutes of the chart
		t.Errorf("%d seconds are kept, want 300", len(history))
	}
	chart := history.chart(second) // 60 points of 5 s
	if chart[0] != healthy || chart[59] != failing {
		t.Errorf("the chart is %v, want it to begin with %v and end with %v", chart, healthy, failing)
	}

	// At one request a second, it takes 20 s to have enough.
	advance(30, Responses{Requests: 1, ClientErrors: 1}, Responses{Requests: 20, ClientErrors: 20})

	// The last request stays recent for a minute.
	advance(59, Responses{}, Responses{Requests: 1, ClientErrors: 1})
	advance(1, Responses{}, Responses{})
}

func TestUsageMeterTurnsCountersIntoRates(t *testing.T) {
	t.Parallel()
	meter := &usageMeter{now: map[string]uint64{}}
	nextSecond := func() {
		meter.before = meter.now
		meter.now = map[string]uint64{}
	}
	expectRate := func(counter, want uint64) {
		t.Helper()
		nextSecond()
		if got := meter.delta("a", counter); got != want {
			t.Errorf("the counter %d gives the rate %d, want %d", counter, got, want)
		}
	}

	// Each call is one second: the counter, and how much it has grown since the last.
	expectRate(5, 5)
	expectRate(5, 0)
	expectRate(9, 4)

	// A counter that has fallen, or was absent for a second, has started again at zero.
	expectRate(2, 2)
	nextSecond()
	expectRate(7, 7)
}

// A node adds the reports of the other members to its own counts. It ignores its own report, and unknown routes.
func TestUsageOfAllMembersIsAdded(t *testing.T) {
	t.Parallel()
	own := routeUsage{requests: 3, errors: 1, fromCache: 1, recent: Responses{Requests: 10, Micros: 250_000}}
	reported := sharedRoute{
		sharedNameHash:       nameHash("/a"),
		sharedRequests:       7,
		sharedErrors:         2,
		sharedFromCache:      4,
		sharedRecentRequests: 30,
		sharedRecentMicros:   50_000,
	}
	// The 1000s and the 1s are requests, errors and cache hits that must not appear in the sum.
	statuses := map[string]Status{
		"self":  {Usage: usage{Routes: []sharedRoute{{nameHash("/a"), 1000, 1000, 1000}}}},
		"other": {Usage: usage{Routes: []sharedRoute{reported, {nameHash("/removed"), 1, 1, 1}}}},
	}

	got := newReports(statuses, "self").addTo(own, "/a")

	// The sums of own and reported.
	want := routeUsage{requests: 10, errors: 3, fromCache: 5, recent: Responses{Requests: 40, Micros: 300_000}}
	if got != want {
		t.Errorf("got %+v, want %+v", got, want)
	}
	if mean := got.load().MeanMS; mean != 7.5 { // 300 ms for 40 requests
		t.Errorf("got a mean of %v ms, want 7.5", mean)
	}
}

// Each failed probe opens the breaker again. The page must still show when the outage began.
func TestProbesDoNotShortenAnOutage(t *testing.T) {
	t.Parallel()
	const notOpen = 0

	var since map[string]time.Time
	for second, step := range []struct {
		state     string
		wantSince int64 // a second
	}{
		0: {"closed", notOpen},
		1: {"open", 1},
		2: {"half_open", 1},
		3: {"open", 1},
		4: {"closed", notOpen},
		5: {"open", 5},
	} {
		status := breaker.Status{Backend: "a:80", State: step.state, Since: time.Unix(int64(second), 0)}
		since = openSince(since, []breaker.Status{status})

		got, isOpen := since["a:80"]
		if isOpen != (step.wantSince != notOpen) || (isOpen && got.Unix() != step.wantSince) {
			t.Errorf("second %d: got %v, want open since second %d", second, since, step.wantSince)
		}
	}
}
