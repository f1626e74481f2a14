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
	requests := NewRequests(prometheus.NewRegistry())
	route := requests.Route("/a")
	expectSample := func(want map[string]Counts) {
		t.Helper()
		if got, _ := requests.Sample(); !maps.Equal(got, want) {
			t.Errorf("got %v, want %v", got, want)
		}
	}
	expectSample(nil) // a route without requests is left out

	// Each request takes 1000 µs. The 429 is the gateway's own, and 503 and 599 are errors.
	route.Observe("GET", 200, time.Millisecond, "")
	route.Observe("POST", 503, time.Millisecond, "")
	route.Observe("POST", 429, time.Millisecond, "")
	route.CountLimited()
	route.Observe("BREW", 599, time.Millisecond, "")
	expectSample(map[string]Counts{"/a": {Requests: 4, ClientErrors: 1, Limited: 1, Errors: 2, Micros: 4000}})
	expectSample(nil) // nothing is counted twice

	// Of two more 429s, only the gateway's own counts as limited.
	route.Observe("POST", 429, time.Millisecond, "")
	route.CountLimited()
	route.Observe("POST", 429, time.Millisecond, "") // from the upstream
	expectSample(map[string]Counts{"/a": {Requests: 2, ClientErrors: 2, Limited: 1, Micros: 2000}})

	// A route that is removed and added again starts at zero.
	requests.Retain(nil) // keeps no route
	requests.Route("/a").Observe("GET", 200, time.Millisecond, "")
	expectSample(map[string]Counts{"/a": {Requests: 1, Micros: 1000}})
}

// The 99th percentile is interpolated within its bucket, as histogram_quantile does, but is never above the slowest
// request. Each sample covers only the requests since the previous one.
func TestSampleInterpolatesP99(t *testing.T) {
	t.Parallel()
	metrics := NewRequests(prometheus.NewRegistry())
	observe := func(label string, requests int, d time.Duration) {
		for range requests {
			metrics.Route(label).Observe("GET", 200, d, "")
		}
	}
	expectP99 := func(want time.Duration) {
		t.Helper()
		if _, got := metrics.Sample(); got.Round(time.Microsecond) != want {
			t.Errorf("got p99 %s, want %s", got, want)
		}
	}
	expectP99(0)

	// The 99th request is the first of two in the bucket from 250 to 500 ms, so the result is the middle of that.
	observe("/fast", 98, time.Millisecond)
	observe("/slow", 1, 289*time.Millisecond)
	observe("/slow", 1, 400*time.Millisecond)
	expectP99(375 * time.Millisecond)

	// 99 % of the way through the bucket from 15 to 20 ms.
	observe("/slow", 100, 20*time.Millisecond)
	expectP99(19950 * time.Microsecond)

	// 99 % of the first bucket, which ends at 500 µs.
	observe("/fast", 1, 500*time.Microsecond)
	expectP99(495 * time.Microsecond)

	// The bucket from 1 to 2.5 s would give 2.485 s, but no request took as long.
	observe("/slow", 100, 1600*time.Millisecond)
	expectP99(1600 * time.Millisecond)

	// The last bucket ends at 10 minutes, and a slower request is reported as that.
	observe("/slow", 1, time.Hour)
	expectP99(10 * time.Minute)

	expectP99(0) // no request since the last sample
}

// This test is not parallel, because it counts allocations.
func TestSampleDoesNotReadHistogramsOfIdleRoutes(t *testing.T) {
	const routes = 2000 // so many that the fixed cost of a sample does not matter
	requests := NewRequests(prometheus.NewRegistry())
	for i := range routes {
		requests.Route(strconv.Itoa(i)).Observe("GET", 200, time.Millisecond, "")
	}
	requests.Sample() // from now on, all routes are idle

	// Reading a histogram would allocate for each of its buckets.
	got := testing.AllocsPerRun(1, func() { requests.Sample() }) / routes
	if got >= float64(len(durationBuckets)) {
		t.Errorf("got %.1f allocations for each route, want fewer than a histogram has buckets", got)
	}
}

// Otherwise one stranger who cancels many requests could make a route look broken.
func TestOneCallerGivesUpOnlyOnceInARow(t *testing.T) {
	t.Parallel()
	requests := NewRequests(prometheus.NewRegistry())
	route := requests.Route("/a")

	for _, caller := range []string{"eve", "eve", "eve", "ann", "eve"} {
		route.CountGivenUp(caller)
		route.Observe("GET", 499, time.Second, "") // Sample leaves out a route without requests
	}

	if byRoute, _ := requests.Sample(); byRoute["/a"].GivenUp != 3 { // eve, ann, and eve again
		t.Errorf("got %+v, want 3 that have given up", byRoute["/a"])
	}
}
