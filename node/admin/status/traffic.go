package status

import "slices"

const (
	// chartSeconds is how long a node remembers the requests of a route, and of the cluster.
	chartSeconds = 300
	// chartStep is how many seconds each point of a chart covers.
	chartStep = 5

	// These constants define the "recent" requests by which a route is judged. They are the requests of the last 5
	// seconds. If there are fewer than 20, the period grows up to a minute. So a busy route is shown as failing or
	// recovered quickly, and a quiet route still has enough requests for a meaningful error rate.
	minRecentSeconds  = 5
	maxRecentSeconds  = 60
	minRecentRequests = 20

	// minGivenUpSeconds is how long clients must keep giving up. When a slow route gets a burst of requests, the
	// impatient clients end first, so for a while it looks as if nobody were served.
	minGivenUpSeconds = 30
	// minGivenUp is how many must do so within a minute, in the whole cluster.
	// On a quiet route, five in a row happen by chance.
	minGivenUp = 10
)

// Responses counts the requests of a route or a backend in some period.
type Responses struct {
	Requests     uint64 `json:"requests"`
	ClientErrors uint64 `json:"responses_4xx"`
	Errors       uint64 `json:"errors_5xx"`
	Micros       uint64 `json:"-"` // the sum of their durations
	GivenUp      uint64 `json:"-"` // see [telemetry.Counts]; for recent requests, the result of [traffic.givenUp]
	Rejected     uint64 `json:"-"` // see [telemetry.Counts]; only for single seconds
}

func (r *Responses) add(other Responses) {
	r.Requests += other.Requests
	r.ClientErrors += other.ClientErrors
	r.Errors += other.Errors
	r.Micros += other.Micros
	r.GivenUp += other.GivenUp
}

// meanMS returns the mean latency in milliseconds, or 0 if there were no requests. The page shows a mean rather than a
// percentile, because a mean needs no histogram: it is exact, and merging seconds or nodes only takes adding up sums.
func (r Responses) meanMS() float64 { return float64(r.Micros/max(r.Requests, 1)) / 1000 }

// traffic is the request history of a route or a backend on this node, newest last. It only has elements for the
// seconds that had requests. Elements are never modified, so successive samples can share them.
type traffic []busySecond

// busySecond is a compact form of the [Responses] in one second.
type busySecond struct {
	second       uint32 // the sequence number of the [sample] that counted these requests
	requests     uint32
	clientErrors uint32
	errors       uint32
	givenUp      uint32
	rejected     uint32
	micros       uint64
}

func (s busySecond) responses() Responses {
	return Responses{
		Requests:     uint64(s.requests),
		ClientErrors: uint64(s.clientErrors),
		Errors:       uint64(s.errors),
		Micros:       s.micros,
		GivenUp:      uint64(s.givenUp),
	}
}

// next returns the traffic with one more second added, and without the seconds that are too old for the chart.
func (t traffic) next(second uint32, r Responses) traffic {
	for len(t) > 0 && second-t[0].second >= chartSeconds {
		t = t[1:]
	}

	if r.Requests == 0 {
		return t
	}
	return append(t, busySecond{
		second:       second,
		requests:     uint32(r.Requests),
		clientErrors: uint32(r.ClientErrors),
		errors:       uint32(r.Errors),
		givenUp:      uint32(r.GivenUp),
		rejected:     uint32(r.Rejected),
		micros:       r.Micros,
	})
}

// recent adds up the recent requests as of the given second. See minRecentSeconds for the period that they cover.
func (t traffic) recent(second uint32) (sum Responses) {
	for _, s := range slices.Backward(t) {
		age := second - s.second
		hasEnough := age >= minRecentSeconds && sum.Requests >= minRecentRequests
		if hasEnough || age >= maxRecentSeconds {
			break
		}
		sum.add(s.responses())
	}
	sum.GivenUp = t.givenUp(second)
	return sum
}

// givenUp returns how many clients have given up waiting in the longest period, up to now and of at most a minute, in
// which nine have done so for each one that got an answer. It returns 0 unless they span minGivenUpSeconds.
func (t traffic) givenUp(second uint32) (count uint64) {
	var givenUp, answered uint64
	var latest uint32 // the last second in which a client gave up

	for _, s := range slices.Backward(t) {
		if second-s.second >= maxRecentSeconds {
			break
		}

		// The gateway's own refusals say nothing about the upstream, so they count for neither side.
		answered += uint64(s.requests - s.clientErrors - s.errors + s.rejected)
		if s.givenUp == 0 {
			continue
		}

		givenUp += uint64(s.givenUp)
		latest = max(latest, s.second)
		if latest-s.second >= minGivenUpSeconds && givenUp >= 9*answered {
			count = givenUp
		}
	}
	return count
}

// chart returns one point for every chartStep seconds up to the given second, newest last.
func (t traffic) chart(second uint32) []Responses {
	points := make([]Responses, chartPoints)
	for _, s := range t {
		stepsAgo := int(second-s.second) / chartStep
		points[len(points)-1-stepsAgo].add(s.responses())
	}
	return points
}
