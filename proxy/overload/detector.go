package overload

import (
	"math"
	"time"
)

const (
	// minLatency is the latency in seconds below which an upstream does not count as overloaded, however fast it was.
	minLatency = 0.025

	shortWindow = 8   // samples in the means that must follow a change at once
	longWindow  = 200 // samples in the other means

	// A sudden flood raises the alarm before the latency has doubled, if far more requests are running than usual, and
	// the latency has begun to rise. Either sign alone is normal: a burst that the upstream can serve, or jitter.
	floodFactor  = 4   // times the usual number of running requests
	floodExcess  = 0.2 // the logarithm of a latency that is 22 % higher than usual
	floodSamples = 3   // responses since the last tick, so that one slow response is not enough

	// minRunning is the fewest running requests of a flood or a stall. Fewer occur by chance on a quiet upstream.
	minRunning = 8
	// stallFactor is how many times older than expected the running requests are when the upstream has stalled.
	stallFactor = 1.5
)

// average is the mean of the first samples, and then an exponentially weighted moving average.
type average struct{ n, mean float64 }

func (a *average) add(sample, window float64) {
	a.n = min(a.n+1, window)
	a.mean += (sample - a.mean) / a.n
}

// detector decides when a gate raises the alarm. It works with logarithms, so that only ratios matter, and splits the
// logarithm of each latency into the offset of its class and a level that all classes have in common. So a caller who
// begins to send slow requests raises no alarm, but a queue does, because it delays everybody.
type detector struct {
	classes    [256]average // the offset of each
	meanOffset average      // of all classes, weighted by their samples

	samples  float64
	level    average
	variance average // of the samples around the level
	latency  average // in seconds

	baseline  float64 // the usual level
	learnedAt time.Duration
	recent    average // excess since the last tick
	running   average // requests, at the ticks without a limit

	duration, durationSquared average // permit hold time, in seconds
	recentDuration            average // falls as soon as the queue inside the upstream is gone
}

// observe adds a time to the first byte, in seconds. It returns its excess: the logarithm of how many times slower the
// request was than is usual for its class.
func (d *detector) observe(class uint8, latency float64) (excess float64) {
	x := math.Log(latency + 0.001) // differences below a millisecond are noise
	d.samples++
	if d.level.n == 0 {
		d.level.mean = x
	}
	offset := &d.classes[class]
	x -= offset.mean - d.meanOffset.mean
	deviation := x - d.level.mean

	if offset.n < longWindow {
		offset.n++
		d.meanOffset.n++
	}
	// What all classes learn together cancels out in meanOffset, and so remains a change of the level.
	change := deviation / (offset.n + 1)
	offset.mean += change
	d.meanOffset.mean += change * offset.n / d.meanOffset.n

	d.variance.add(deviation*deviation, longWindow)
	d.level.add(x, shortWindow)
	d.latency.add(latency, shortWindow)
	if d.samples <= shortWindow {
		d.baseline = d.level.mean
	}
	d.recent.add(x-d.baseline, math.Inf(1))
	return x - d.baseline
}

func (d *detector) observeDuration(seconds float64) {
	d.duration.add(seconds, longWindow)
	d.recentDuration.add(seconds, 2*shortWindow)
	d.durationSquared.add(seconds*seconds, longWindow)
}

// spread returns the variance of the durations divided by their mean, in seconds.
func (d *detector) spread() float64 {
	return max(d.durationSquared.mean/max(d.duration.mean, 1e-9)-d.duration.mean, 0)
}

// noise returns how far the level strays by chance.
func (d *detector) noise() float64 { return math.Sqrt(d.variance.mean) / 2 }

// hasNormalResponses reports whether there were responses since the last tick, and their latency has not doubled.
func (d *detector) hasNormalResponses() bool { return d.recent.n > 0 && d.recent.mean < math.Ln2 }

// isAlarming reports whether the upstream may be overloaded. meanAge is the mean age of the running
// requests, in seconds.
func (d *detector) isAlarming(running int, meanAge float64) bool {
	hasDoubled := d.recent.n > 0 && d.latency.mean > minLatency && d.level.mean > d.baseline+math.Ln2+d.noise()

	// An upstream that shares its CPU between all requests finishes none of them, so there are no samples.
	isStalled := !d.hasNormalResponses() && d.duration.n >= shortWindow && meanAge > minLatency+stallFactor*(d.duration.mean+d.spread())

	// Responses show the queue as it was when they began. In a sudden flood, it is far longer by the time they double.
	isFlooded := float64(running) >= minRunning+floodFactor*d.running.mean && d.latency.mean > minLatency &&
		d.recent.n >= floodSamples && d.recent.mean > floodExcess+d.noise()

	return (hasDoubled && running > 1) || isFlooded || (isStalled && running >= minRunning)
}

// learn moves the baseline towards the recent samples. It is the mean of a minute, or of 100 samples if they take
// longer. It falls faster, and rises slower: otherwise it would follow the growing queue of a large upstream.
func (d *detector) learn(now time.Duration) {
	n := d.recent.n
	if n == 0 {
		return
	}
	weight := max(n/d.samples, min(n/100, (now-d.learnedAt).Minutes()))
	switch margin := 0.3 + d.noise(); {
	case d.level.mean > d.baseline+margin:
		weight = min(weight, TickInterval.Minutes())
	case d.level.mean < d.baseline-margin:
		weight = max(weight, n/100)
	}
	d.baseline += min(weight, 0.5) * d.recent.mean
	d.learnedAt = now
}

// rebase makes the present level the baseline.
func (d *detector) rebase() { d.baseline = max(d.baseline, d.level.mean) }

// assumeBaseline makes minLatency the baseline. If the upstream is always slower, the first experiment corrects that.
func (d *detector) assumeBaseline() { d.samples, d.baseline = shortWindow, math.Log(minLatency) }
