package overload

import (
	"math"
	"time"
)

// minDeadline is the shortest timeout for one phase of an experiment. Slow requests add to it, see advance.
const minDeadline = 10 * time.Second

// experiment measures the latency at one concurrency limit. The requests that it measures are its [Cohort].
type experiment struct {
	Cohort // summed over the cluster

	phase phase
	since time.Duration // when the phase began

	// These describe the latest tick.
	isUsualTraffic bool // the demand is just the usual traffic to a slower upstream; see [Report.Explained]
	isFlooded      bool // the demand was more than twice the limit

	// These are sums over the ticks of the collecting phase.
	ticks          float64
	running        float64 // the running requests of each tick
	saturatedTicks float64 // the ticks in which requests waited
}

// phase is how far an experiment has come. It normally goes through the first four in order.
type phase uint8

const (
	settling   phase = iota // after the limit was lowered, waiting for the surplus requests to finish
	collecting              // requests that start belong to the cohort
	awaiting                // all requests of the cohort have started, but too few have finished
	finished                // the experiment has a result
	abandoned               // given up, because there is hardly any traffic
	overdue                 // given up, because a phase has timed out
)

// advance records one tick, and moves the experiment to its next phase if the current one is complete. sum is the
// combined report of the whole cluster, and size is how many requests the cohort needs.
func (x *experiment) advance(now time.Duration, sum Report, size float64) {
	const (
		floodedDemand   = 2    // times the limit
		settledRunning  = 1.15 // times the limit
		saturatedDemand = 1.1  // times the running requests
		maxCohort       = 8    // times size
		finishedShare   = 0.9  // of the cohort
	)

	limit := float64(sum.Limit)
	x.Cohort = sum.Cohort
	x.isUsualTraffic = int(sum.Demand) <= withHeadroom(int(sum.Explained))
	x.isFlooded = sum.Demand > floodedDemand*limit

	elapsed := now - x.since
	hasReports := elapsed > TickInterval*3/2 // the gates have got the order for this phase, and answered it
	longRequest := sum.Duration + sum.Spread // in seconds

	next := x.phase
	switch x.phase {
	case settling:
		hasSettled := sum.Running <= settledRunning*limit+1
		hasWaitedEnough := elapsed > time.Second+4*seconds(longRequest)
		if hasReports && (hasSettled || hasWaitedEnough) {
			next = collecting
		}

	case collecting:
		x.ticks++
		x.running += sum.Running
		if sum.Demand > saturatedDemand*sum.Running {
			x.saturatedTicks++
		}

		// If durations vary, long requests take a while to pile up in the upstream. Collect for at least that long, or
		// the cohort would measure the upstream before the load has its full effect.
		isLongEnough := hasReports && elapsed >= seconds(sum.Spread)
		isComplete := (x.Started >= size && isLongEnough) || x.Started >= maxCohort*size
		lacksTraffic := sum.Demand < limit/4 && elapsed > 5*time.Second+seconds(sum.Duration)
		if isComplete {
			next = awaiting
		} else if lacksTraffic {
			next = abandoned
		}

	case awaiting:
		if x.Ended >= finishedShare*x.Started {
			next = finished
		}

	// Nothing follows these phases.
	case finished, abandoned, overdue:
	}

	// Each phase has a timeout, or long polls that never finish could keep the experiment, and so its limit, in place
	// forever. The timeout allows for four long requests in a row, plus twice the time that the cohort needs at this
	// limit.
	rounds := 4 + 2*size/max(limit, 1)
	if next == x.phase && elapsed > minDeadline+seconds(rounds*longRequest) {
		next = overdue
	}

	if next != x.phase {
		x.phase = next
		x.since = now
	}
}

// concurrency returns the mean number of running requests while the cohort was collected.
func (x *experiment) concurrency() float64 { return x.running / x.ticks }

// isSaturated reports whether requests had to wait most of the time while the cohort was collected.
func (x *experiment) isSaturated() bool { return x.saturatedTicks > x.ticks/2 }

// nextSize returns how many requests the cohort of the next experiment needs, so that its mean latency has a standard
// error of 8 %. The more the latency has varied in this experiment, the more are needed.
func (x *experiment) nextSize() float64 {
	const (
		least         = 16
		most          = 200
		standardError = 0.08
	)

	if x.Samples == 0 {
		return least
	}
	return min(max(x.variance()/(standardError*standardError), least), most)
}

// elasticity returns how strongly the latency has followed the concurrency since an earlier experiment. It is 0 if the
// latency has not changed, and 1 if it has changed in proportion. If the concurrency has hardly changed, it is 0 too.
func (x *experiment) elasticity(before *experiment) float64 {
	const minChange = 0.15 // the logarithm of a ratio of 1.16

	if before.running == 0 || x.running == 0 {
		return 0
	}

	change := math.Log(x.concurrency() / before.concurrency())
	if math.Abs(change) <= minChange {
		return 0
	}
	return (x.meanExcess() - before.meanExcess()) / change
}
