package telemetry

import (
	"net/http"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	"github.com/prometheus/client_golang/prometheus"

	"github.com/go-api-gateway-pro/gateway/internal/metric"
)

const routeLabel = "route"

// The values of the labels method and status. The last value in each list stands for all others.
//
//nolint:gochecknoglobals // constants
var (
	methods = [...]string{
		http.MethodGet, http.MethodHead, http.MethodPost, http.MethodPut, http.MethodPatch,
		http.MethodDelete, http.MethodConnect, http.MethodOptions, http.MethodTrace, "OTHER",
	}
	classes = [...]string{"1xx", "2xx", "3xx", "4xx", "5xx", "other"}
)

// Requests counts requests per route. It is safe for concurrent use.
//
//	http_requests_total{route,method,status}   status is a class such as "2xx"
//	http_request_duration_seconds{route}       histogram
//	http_requests_in_flight                    gauge
//	gateway_requests_given_up_total{route}     see [Route.CountGivenUp]
type Requests struct {
	total    *prometheus.CounterVec
	duration *prometheus.HistogramVec
	givenUp  *prometheus.CounterVec
	inFlight prometheus.Gauge
	longest  atomic.Int64 // the longest duration since the last [Requests.Sample], in nanoseconds

	mu     sync.Mutex // guards routes, and the fields of each [Route] that say so
	routes map[string]*Route
}

// Route holds the metrics of one route. Its series are created with the first request. It is safe
// for concurrent use.
type Route struct {
	requests *Requests
	label    string
	deleted  bool    // guarded by requests.mu
	sampled  reading // only for [Requests.Sample]

	series [len(methods)][len(classes)]atomic.Pointer[routeSeries]
	// limited counts the gateway's own responses with 429, which the series cannot tell from other 4xx.
	limited atomic.Uint64
	// rejected counts the upstream's responses with 4xx since the last sample.
	rejected atomic.Uint64

	givenUp      atomic.Uint64 // what [Route.CountGivenUp] has counted since the last sample
	lastToGiveUp string        // the caller of the last one; guarded by requests.mu
}

// routeSeries holds the metrics for a route's requests with one method and one status class.
type routeSeries struct {
	total    prometheus.Counter
	duration prometheus.Histogram // shared by all series of the route
}

// NewRequests registers the request metrics. It panics if they are already registered.
func NewRequests(reg prometheus.Registerer) *Requests {
	return &Requests{
		total: metric.CounterVec(reg, "http_requests_total",
			"Finished requests, by route template, method and status class.", routeLabel, "method", "status"),
		duration: metric.HistogramVec(reg, "http_request_duration_seconds",
			"Time from the start of the request to the end of the response, "+
				"or to the beginning of a stream, by route template.",
			durationBuckets[:], routeLabel),
		givenUp: metric.CounterVec(reg, "gateway_requests_given_up_total",
			"Requests whose client left after waiting 1.5 seconds or more for the response, by route template. "+
				"Several in a row from one caller count once.", routeLabel),
		inFlight: metric.Gauge(reg, "http_requests_in_flight", "Requests currently in progress."),
		routes:   map[string]*Route{},
	}
}

// durationBuckets are the upper bounds of the duration histogram, in seconds. Between 1 ms and 100 ms, each is at most
// 1.5 times the previous one, for accurate quantiles. They go up to ten minutes, because uploads and requests to
// language models can take minutes.
//
//nolint:gochecknoglobals // constant
var durationBuckets = [...]float64{
	.0005, .001, .0015, .002, .003, .004, .005, .0075, .01, .015, .02, .03, .04, .05, .075, .1, .25, .5, 1, 2.5, 5, 10,
	30, 60, 120, 300, 600,
}

// InFlight returns the gauge of active requests. The caller updates it.
func (r *Requests) InFlight() prometheus.Gauge { return r.inFlight }

// Route returns the metrics of a route. The label must be a route template and not a request path,
// because every label creates new series. Call it when the configuration is loaded, not per
// request.
func (r *Requests) Route(label string) *Route {
	r.mu.Lock()
	defer r.mu.Unlock()

	route, ok := r.routes[label]
	if !ok {
		route = &Route{requests: r, label: label}
		r.routes[label] = route
	}
	return route
}

// Retain deletes the metrics of all routes except the given ones, and returns the labels of the
// deleted ones. Running requests of deleted routes are not counted. If a route is added again, it
// starts at zero.
func (r *Requests) Retain(labels map[string]bool) (deleted []string) {
	r.mu.Lock()
	defer r.mu.Unlock()

	for label, route := range r.routes {
		if labels[label] {
			continue
		}

		route.deleted = true
		delete(r.routes, label)
		deleted = append(deleted, label)

		r.total.DeletePartialMatch(prometheus.Labels{routeLabel: label})
		r.duration.DeletePartialMatch(prometheus.Labels{routeLabel: label})
		r.givenUp.DeleteLabelValues(label)
	}
	return deleted
}

// Observe counts a finished request. If traceID is not empty, it is attached to the duration as an
// exemplar. Without it, Observe does not allocate after the first request.
func (route *Route) Observe(method string, status int, d time.Duration, traceID string) {
	methodID := methodIndex(method)
	classID := classIndex(status)

	series := route.series[methodID][classID].Load()
	if series == nil {
		series = route.createSeries(methodID, classID)
	}
	if series == nil {
		return // the route was deleted
	}

	route.requests.noteDuration(d)
	if traceID == "" {
		series.duration.Observe(d.Seconds())
	} else {
		// Every histogram takes exemplars.
		observer := series.duration.(prometheus.ExemplarObserver)
		observer.ObserveWithExemplar(d.Seconds(), prometheus.Labels{"trace_id": traceID})
	}

	// Increment the counter after observing the duration. [Requests.Sample] reads the histogram only when a counter has
	// changed, so in the other order, it could miss this duration until the route's next request.
	series.total.Inc()
}

// CountLimited notes that the gateway itself has rejected a request with 429. Call it after [Route.Observe].
func (route *Route) CountLimited() { route.limited.Add(1) }

// CountRejectedByUpstream notes that a client has received a 4xx from the upstream. Call it before [Route.Observe].
func (route *Route) CountRejectedByUpstream() { route.rejected.Add(1) }

// CountGivenUp notes that a client has given up waiting for the upstream. caller is its user or its address. Several
// times in a row count once, so that one stranger cannot make a route look broken. Call it before [Route.Observe].
func (route *Route) CountGivenUp(caller string) {
	route.requests.mu.Lock()
	defer route.requests.mu.Unlock()

	if route.deleted || caller == route.lastToGiveUp {
		return
	}

	route.lastToGiveUp = strings.Clone(caller) // it may point into a request buffer
	route.givenUp.Add(1)
	route.requests.givenUp.WithLabelValues(route.label).Inc()
}

// noteDuration raises r.longest to d.
func (r *Requests) noteDuration(d time.Duration) {
	for {
		longest := r.longest.Load()
		if int64(d) <= longest || r.longest.CompareAndSwap(longest, int64(d)) {
			return
		}
	}
}

// createSeries creates the series for a method and a status class, given by their indexes. It returns
// nil if the route was deleted, because the series would otherwise never be removed.
func (route *Route) createSeries(method, class int) *routeSeries {
	route.requests.mu.Lock()
	defer route.requests.mu.Unlock()

	if route.deleted {
		return nil
	}

	// Start the errors at 0. Otherwise, a query for the error rate would be empty until the first error, and rate()
	// would miss that error.
	route.requests.total.WithLabelValues(route.label, methods[method], "5xx")
	route.requests.givenUp.WithLabelValues(route.label)

	// A vector of histograms has only histograms.
	series := &routeSeries{
		total:    route.requests.total.WithLabelValues(route.label, methods[method], classes[class]),
		duration: route.requests.duration.WithLabelValues(route.label).(prometheus.Histogram),
	}
	route.series[method][class].Store(series)
	return series
}

// methodIndex returns the index of a method in methods. All unknown methods share one index, or clients
// could create any number of series.
func methodIndex(method string) int {
	if i := slices.Index(methods[:], method); i >= 0 {
		return i
	}
	return len(methods) - 1
}

// classIndex returns the index of a status's class in classes.
func classIndex(status int) int {
	if status < 100 || status > 599 {
		return len(classes) - 1
	}
	return status/100 - 1
}
