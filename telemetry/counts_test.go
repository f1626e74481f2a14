package telemetry

import (
	"maps"
	"strconv"
	"testing"
	"time"

	"github.com/prometheus/client_golang/prometheus"
)

func TestSampleCountsRequestsSinceTheLastOne(t *testing.T) {
	t.Parallel()
	r := NewRequests(prometheus.NewRegistry())
	route := r.Route("/a")
	expect := func(want map[string]Counts) {
		t.Helper()
		if got, _ := r.Sample(); !maps.Equal(got, want) {
			t.Errorf("got %v, want %v", got, want)
		}
	}
	expect(nil)

	route.Observe("GET", 200, time.Millisecond, "")
	route.Observe("POST", 503, time.Millisecond, "")
	route.Observe("POST", 429, time.Millisecond, "")
	route.CountLimited()
	route.Observe("BREW", 599, time.Millisecond, "")
	expect(map[string]Counts{"/a": {Requests: 4, ClientErrors: 1, Limited: 1, Errors: 2, Micros: 4000}})
	expect(nil)
	route.Observe("POST", 429, time.Millisecond, "")
	route.CountLimited()
	route.Observe("POST", 429, time.Millisecond, "") // from the upstream
	expect(map[string]Counts{"/a": {Requests: 2, ClientErrors: 2, Limited: 1, Micros: 2000}})

	r.Retain(nil)
	r.Route("/a").Observe("GET", 200, time.Millisecond, "") // a route that is added again starts at zero
	expect(map[string]Counts{"/a": {Requests: 1, Micros: 1000}})
}

// The expected values are the results of histogram_quantile, unless no request took as long.
func TestSampleInterpolatesP99(t *testing.T) {
	t.Parallel()
	r := NewRequests(prometheus.NewRegistry())
	observe := func(label string, requests int, d time.Duration) {
		for range requests {
			r.Route(label).Observe("GET", 200, d, "")
		}
	}
	expect := func(want time.Duration) {
		t.Helper()
		if _, got := r.Sample(); got.Round(time.Microsecond) != want {
			t.Errorf("got p99 %s, want %s", got, want)
		}
	}
	expect(0)

	// The 99th request is the first of two between 250 and 500 ms. Rounding up to a power of two would give 524 ms.
	observe("/fast", 98, time.Millisecond)
	observe("/slow", 1, 289*time.Millisecond)
	observe("/slow", 1, 400*time.Millisecond)
	expect(375 * time.Millisecond)

	observe("/slow", 100, 20*time.Millisecond) // the earlier requests no longer count
	expect(19950 * time.Microsecond)
	observe("/fast", 1, 500*time.Microsecond)
	expect(495 * time.Microsecond)
	observe("/slow", 100, 1600*time.Millisecond) // its bucket ends at 2.5 s
	expect(1600 * time.Millisecond)
	observe("/slow", 1, time.Hour)
	expect(10 * time.Minute)
	expect(0)
}

// This test is not parallel, because it counts allocations.
func TestSampleDoesNotReadHistogramsOfIdleRoutes(t *testing.T) {
	const routes = 2000
	r := NewRequests(prometheus.NewRegistry())
	for i := range routes {
		r.Route(strconv.Itoa(i)).Observe("GET", 200, time.Millisecond, "")
	}
	r.Sample()
	if got := testing.AllocsPerRun(1, func() { r.Sample() }) / routes; got >= float64(len(durationBuckets)) {
		t.Errorf("got %.1f allocations for each route, want fewer than a histogram has buckets", got)
	}
}

func TestOneCallerGivesUpOnlyOnceInARow(t *testing.T) {
	t.Parallel()
	requests := NewRequests(prometheus.NewRegistry())
	route := requests.Route("/a")
	for _, caller := range []string{"eve", "eve", "eve", "ann", "eve"} {
		route.CountGivenUp(caller)
		route.Observe("GET", 499, time.Second, "")
	}

	if byRoute, _ := requests.Sample(); byRoute["/a"].GivenUp != 3 {
		t.Errorf("got %+v, want 3 that have given up", byRoute["/a"])
	}
}
