package telemetry

import (
	"net/http"

	"github.com/go-api-gateway-pro/gateway/internal/metric"
)

// Counts returns the number of requests of the route and how many of them had a 4xx and a 5xx status. It
// reads the metrics, so that requests need no additional counters.
func (route *Route) Counts() (requests, clientErrors, failed uint64) {
	for method := range route.series {
		for class := range route.series[method] {
			s := route.series[method][class].Load()
			if s == nil {
				continue
			}
			n := metric.Value(s.total)
			requests += n
			switch class {
			case classIndex(http.StatusBadRequest):
				clientErrors += n
			case classIndex(http.StatusInternalServerError):
				failed += n
			}
		}
	}
	return requests, clientErrors, failed
}
