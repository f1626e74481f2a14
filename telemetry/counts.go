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

// Counts are the requests of a route in some period.
type Counts struct {
	Requests     uint64
	ClientErrors uint64 // responses with 4xx
	Errors       uint64 // responses with 5xx
	Micros       uint64 // the sum of their durations
}

// reading is the state of the metrics of a route at the last [Requests.Sample].
type reading struct {
	counts  Counts
	buckets [len(durationBuckets)]uint64 // cumulative
	total   uint64                       // also has the requests above the highest bucket
}

// Sample returns the requests since its last call by the label of their route, and the 99th percentile of their
// durations. It reads the metrics, so that requests need no additional counters. Only one goroutine may call it.
func (r *Requests) Sample() (byRoute map[string]Counts, p99 time.Duration) {
	r.mu.Lock()
	routes := slices.Collect(maps.Values(r.routes))
	r.mu.Unlock()

	byRoute = map[string]Counts{}
	var buckets [len(durationBuckets)]uint64
	var total uint64
	for _, route := range routes {
		now, duration := route.counts()
		before := route.sampled.counts
		if now.Requests == before.Requests {
			continue // reading a histogram allocates, and most of thousands of routes are idle
		}
		var m dto.Metric
		_ = duration.Write(&m) // fails only if a label is invalid
		histogram := m.GetHistogram()
		now.Micros = uint64(math.Round(histogram.GetSampleSum() * 1e6))
		byRoute[route.label] = Counts{
			now.Requests - before.Requests, now.ClientErrors - before.ClientErrors, now.Errors - before.Errors,
			now.Micros - before.Micros,
		}
		for i := range buckets {
			count := histogram.GetBucket()[i].GetCumulativeCount()
			buckets[i] += count - route.sampled.buckets[i]
			route.sampled.buckets[i] = count
		}
		total += histogram.GetSampleCount() - route.sampled.total
		route.sampled.counts, route.sampled.total = now, histogram.GetSampleCount()
	}
	return byRoute, time.Duration(quantile(0.99, buckets[:], total) * float64(time.Second))
}

// counts returns all requests of the route so far, and its histogram, which is nil before the first request.
func (route *Route) counts() (c Counts, duration prometheus.Histogram) {
	for method := range route.series {
		for class := range route.series[method] {
			s := route.series[method][class].Load()
			if s == nil {
				continue
			}
			n := metric.Value(s.total)
			c.Requests = c.Requests + n
			duration = s.duration
			switch class {
			case classIndex(http.StatusBadRequest):
				c.ClientErrors += n
			case classIndex(http.StatusInternalServerError):
				c.Errors += n
			}
		}
	}
	return c, duration
}

// quantile returns seconds as histogram_quantile of Prometheus does: it interpolates linearly within a bucket, and
// returns the highest bound for a quantile above all buckets. Without requests, it returns 0.
func quantile(q float64, cumulative []uint64, total uint64) float64 {
	if total == 0 {
		return 0
	}
	rank := q * float64(total)
	lower := 0.0
	below := 0.0
	for i, upper := range durationBuckets {
		count := float64(cumulative[i])
		if count >= rank {
			return lower + (upper-lower)*(rank-below)/(count-below)
		}
		lower = upper
		below = count
	}
	return lower
}
