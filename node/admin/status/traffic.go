package status

import "slices"

const (
	// chartSeconds is how long a node remembers the requests of a route.
	chartSeconds = 300
	// chartStep is how many seconds are one point of a chart.
	chartStep = 5

	// The recent requests of a route cover the last 5 seconds. If these are fewer than 20, the period grows up to a
	// minute. So a busy route fails and recovers quickly, and a quiet one is judged too.
	minRecentSeconds  = 5
	maxRecentSeconds  = 60
	minRecentRequests = 20
)

// Responses counts the requests of a route or a backend in some period.
type Responses struct {
	Requests     uint64 `json:"requests"`
	ClientErrors uint64 `json:"responses_4xx"`
	Errors       uint64 `json:"errors_5xx"`
	Micros       uint64 `json:"-"` // the sum of their durations
}

func (r *Responses) add(other Responses) {
	r.Requests += other.Requests
	r.ClientErrors += other.ClientErrors
	r.Errors += other.Errors
	r.Micros += other.Micros
}

// meanMS returns the mean latency, or 0 without requests. Unlike a percentile, it is exact however wide the buckets of
// the histogram are, and one number is enough to merge it over seconds and nodes.
func (r Responses) meanMS() float64 { return float64(r.Micros/max(r.Requests, 1)) / 1000 }

// traffic has the seconds in which a route or a backend had requests on this node, newest last. Its elements never change.
type traffic []busySecond

type busySecond struct {
	second, requests, clientErrors, errors uint32 // second counts the samples of the node
	micros                                 uint64
}

func (s busySecond) responses() Responses {
	return Responses{uint64(s.requests), uint64(s.clientErrors), uint64(s.errors), s.micros}
}

// next returns the traffic after one more second.
func (t traffic) next(second uint32, r Responses) traffic {
	for len(t) > 0 && second-t[0].second >= chartSeconds {
		t = t[1:]
	}
	if r.Requests == 0 {
		return t
	}
	return append(t, busySecond{second, uint32(r.Requests), uint32(r.ClientErrors), uint32(r.Errors), r.Micros})
}

func (t traffic) recent(second uint32) (sum Responses) {
	for _, s := range slices.Backward(t) {
		age := second - s.second
		if age >= maxRecentSeconds || (age >= minRecentSeconds && sum.Requests >= minRecentRequests) {
			break
		}
		sum.add(s.responses())
	}
	return sum
}

// chart returns one point for each step, newest last.
func (t traffic) chart(second uint32) []Responses {
	points := make([]Responses, chartSeconds/chartStep)
	for _, s := range t {
		points[len(points)-1-int(second-s.second)/chartStep].add(s.responses())
	}
	return points
}
