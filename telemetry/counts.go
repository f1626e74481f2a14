package telemetry

import (
	"maps"
	"math"
	"net/http"
	"slices"
	"time"

	"github.com/prometheus/client_golang/prometheus"
	dto "github.com/prometheus/client_model/go"

	"github.com/go-api-gateway-pro/gateway/internal/metric"
)

// Counts sums up the requests of a route in some period.
type Counts struct {
	Requests     uint64
	ClientErrors uint64 // responses with 4xx
	Limited      uint64 // the gateway's own responses with 429, which are among the ClientErrors
	Rejected     uint64 // the upstream's responses with 4xx, which are among the ClientErrors too
	GivenUp      uint64 // see [Route.CountGivenUp]
	Errors       uint64 // responses with 5xx
	Micros       uint64 // the total duration of the requests, in microseconds
}

// reading holds the values that a route's metrics had at the last [Requests.Sample], which subtracts them from the
// current values.
type reading struct {
	counts  Counts
	buckets [len(durationBuckets)]uint64 // the cumulative counts of the histogram
	total   uint64                       // all requests in the histogram, including those above the highest bucket
}

// Sample returns the counts of the requests since its last call, by route label, and the 99th percentile of their
// durations. Routes without new requests are left out. It derives the counts from the Prometheus metrics, so a
// request that is served needs no additional counters. Only one goroutine may call it.
func (r *Requests) Sample() (byRoute map[string]Counts, p99 time.Duration) {
	r.mu.Lock()
	routes := slices.Collect(maps.Values(r.routes))
	r.mu.Unlock()

	byRoute = map[string]Counts{}
	longest := r.longest.Swap(0)

	// The histogram of the new requests, for all routes together.
	var buckets [len(durationBuckets)]uint64
	var total uint64

	for _, route := range routes {
		last := &route.sampled
		current, duration := route.counts()
		if current.Requests == last.counts.Requests {
			continue // no new requests; skip the histogram, because reading it allocates
		}

		var snapshot dto.Metric
		_ = duration.Write(&snapshot) // fails only if a label is invalid
		histogram := snapshot.GetHistogram()
		current.Micros = uint64(math.Round(histogram.GetSampleSum() * 1e6))

		// The counters are not read at the same instant. A 429 that is not yet among the 4xx is left for a later
		// sample.
		clientErrors := current.ClientErrors - last.counts.ClientErrors
		current.Limited = min(route.limited.Load(), last.counts.Limited+clientErrors)

		byRoute[route.label] = Counts{
			Requests:     current.Requests - last.counts.Requests,
			ClientErrors: clientErrors,
			Limited:      current.Limited - last.counts.Limited,
			Rejected:     route.rejected.Swap(0),
			GivenUp:      route.givenUp.Swap(0),
			Errors:       current.Errors - last.counts.Errors,
			Micros:       current.Micros - last.counts.Micros,
		}
		last.counts = current

		for i := range buckets {
			count := histogram.GetBucket()[i].GetCumulativeCount()
			buckets[i] += count - last.buckets[i]
			last.buckets[i] = count
		}
		total += histogram.GetSampleCount() - last.total
		last.total = histogram.GetSampleCount()
	}

	// The histogram only knows the bucket. Without the cap, requests of 1.6 s would have a p99 of almost 2.5 s.
	seconds := quantile(0.99, buckets[:], total)
	longest = max(longest, r.longest.Load()) // a request may have ended while the histograms were read
	return byRoute, min(time.Duration(seconds*float64(time.Second)), time.Duration(longest))
}

// counts returns the route's totals since it was created, except for Limited and Micros. The caller takes Micros from
// the returned duration histogram. The histogram is nil before the first request.
func (route *Route) counts() (counts Counts, duration prometheus.Histogram) {
	for method := range route.series {
		for class := range route.series[method] {
			series := route.series[method][class].Load()
			if series == nil {
				continue
			}
			duration = series.duration // all series of a route share it

			n := metric.Value(series.total)
			counts.Requests += n
			switch class {
			case classIndex(http.StatusBadRequest):
				counts.ClientErrors += n
			case classIndex(http.StatusInternalServerError):
				counts.Errors += n
			}
		}
	}
	return counts, duration
}

// quantile returns the q-quantile in seconds, from the cumulative counts for durationBuckets. Like Prometheus's
// histogram_quantile, it interpolates linearly within a bucket, and returns the highest bound for a quantile above all
// buckets. Without requests, it returns 0.
func quantile(q float64, cumulative []uint64, total uint64) float64 {
	if total == 0 {
		return 0
	}

	rank := q * float64(total)
	lower := 0.0      // the lower bound of the bucket
	countBelow := 0.0 // the requests in all earlier buckets
	for i, upper := range durationBuckets {
		count := float64(cumulative[i])
		if count >= rank {
			return lower + (upper-lower)*(rank-countBelow)/(count-countBelow)
		}
		lower = upper
		countBelow = count
	}
	return lower
}
