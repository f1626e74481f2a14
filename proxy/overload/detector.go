package overload

import (
	"math"
	"time"
)

const (
	// minLatency is the latency in seconds below which an upstream does not count as overloaded, however fast it was.
	minLatency = 0.025

	// latencyNoise is added to each latency, in seconds, because differences below a millisecond are noise.
	latencyNoise = 0.001

	shortWindow = 8   // averaging window, in samples, for means that must react quickly
	longWindow  = 200 // averaging window, in samples, for long-term means

	// These thresholds detect a sudden flood before the latency has doubled: far more requests are running than usual,
	// and the latency has begun to rise. Both signs are needed, because the first alone can be a burst that the
	// upstream can serve, and the second alone can be jitter.
	floodFactor  = 4   // times the usual number of running requests
	floodExcess  = 0.2 // the logarithm of a latency that is 22 % higher than usual
	floodSamples = 3   // responses since the last tick, so that one slow response is not enough

	// minRunning is how many requests must be running before the detector reports a flood or a stall. With fewer, a
	// lightly used upstream shows the same signs by chance.
	minRunning = 8

	// stallFactor detects a stall: the mean age of the running requests exceeds the expected duration by this factor.
	stallFactor = 1.5
)

// average is the plain mean of the first samples. Once there are as many as its window, it becomes an exponentially
// weighted moving average.
type average struct {
	n    float64 // the number of samples, up to the window
	mean float64
}

func (a *average) add(sample, window float64) {
	a.n = min(a.n+1, window)
	a.mean += (sample - a.mean) / a.n
}

// detector watches the latency of an upstream, and decides when a gate suspects an overload ("raises the alarm").
//
// It works with the logarithms of latencies, so that only ratios matter. It splits each logarithm into two parts: the
// offset of the request's class (see [Request.Class]), and a level that all classes have in common. A caller who begins
// to send slow requests changes the offset of one class, which raises no alarm. A queue delays everybody, so it raises
// the level.
//
// The baseline is the usual level, and the excess of a request is how far it lies above the baseline. For example, an
// excess of ln 2 means that the request took twice as long as is usual for its class.
type detector struct {
	classes    [256]average // how much slower each class is than the others, as a logarithm
	meanOffset average      // the mean of the class offsets, weighted by their samples

	samples float64 // how many latencies it has observed
	// level is the recent log(latency), with the class offsets removed.
	level    average
	variance average // of the samples around the level
	latency  average // in seconds

	// baseline is the usual value of level.
	baseline  float64
	learnedAt time.Duration // when learn last moved the baseline
	recent    average       // the excess of the samples since the last tick
	running   average       // the number of running requests, at the ticks without a limit

	// These are averages of how long a request holds its permit, in seconds.
	duration        average
	durationSquared average
	recentDuration  average // has a short window, so it falls as soon as the queue inside the upstream is gone
}

// observe adds the latency of a request: the time to its first byte, in seconds. It returns the excess, which is the
// logarithm of how many times slower the request was than is usual for its class.
func (d *detector) observe(class uint8, latency float64) (excess float64) {
	sample := math.Log(latency + latencyNoise)
	d.samples++
	if d.level.n == 0 {
		d.level.mean = sample
	}

	// Subtract the offset of the class, so that samples of cheap and expensive classes are comparable.
	offset := &d.classes[class]
	sample -= offset.mean - d.meanOffset.mean
	deviation := sample - d.level.mean

	// Learn the offset of the class: move it towards the sample. meanOffset is the weighted mean of all offsets, so it
	// moves by this class's share of the change. If every class gets slower, all offsets and meanOffset rise equally.
	// The subtraction above then cancels out, and the slowdown shows in the level, as it should.
	if offset.n < longWindow {
		offset.n++
		d.meanOffset.n++
	}
	change := deviation / (offset.n + 1)
	offset.mean += change
	d.meanOffset.mean += change * offset.n / d.meanOffset.n

	d.variance.add(deviation*deviation, longWindow)
	d.level.add(sample, shortWindow)
	d.latency.add(latency, shortWindow)
	if d.samples <= shortWindow { // the first samples set the baseline
		d.baseline = d.level.mean
	}

	excess = sample - d.baseline
	d.recent.add(excess, math.Inf(1))
	return excess
}

// observeDuration adds the time for which a request has held its permit.
func (d *detector) observeDuration(seconds float64) {
	d.duration.add(seconds, longWindow)
	d.recentDuration.add(seconds, 2*shortWindow)
	d.durationSquared.add(seconds*seconds, longWindow)
}

// spread returns the variance of the request durations divided by their mean, in seconds. The mean plus the spread
// estimates how long the long requests take.
func (d *detector) spread() float64 {
	return max(d.durationSquared.mean/max(d.duration.mean, minDivisor)-d.duration.mean, 0)
}

// noise estimates the random fluctuation of the level. Thresholds add it as a margin, so that jitter raises no alarm.
func (d *detector) noise() float64 { return math.Sqrt(d.variance.mean) / 2 }

// hasNormalResponses reports whether there were responses since the last tick, and their latency has not doubled.
func (d *detector) hasNormalResponses() bool { return d.recent.n > 0 && d.recent.mean < math.Ln2 }

// isAlarming reports whether the upstream may be overloaded. meanAge is the mean age of the running requests, in
// seconds.
func (d *detector) isAlarming(running int, meanAge float64) bool {
	isSlowEnough := d.latency.mean > minLatency

	// The usual sign is that the latency has doubled.
	hasDoubled := d.recent.n > 0 && isSlowEnough && d.level.mean > d.baseline+math.Ln2+d.noise()

	// An overloaded upstream that shares its CPU between all requests may finish none of them, so there are no latency
	// samples. Detect such a stall from the age of the running requests instead.
	stalledAge := minLatency + stallFactor*(d.duration.mean+d.spread())
	isStalled := !d.hasNormalResponses() && d.duration.n >= shortWindow && meanAge > stalledAge

	// The latency lags behind: a response shows the upstream's queue as it was when the request started. In a sudden
	// flood, the queue is far longer by the time the latency has doubled, so also watch the number of running requests.
	isCrowded := float64(running) >= minRunning+floodFactor*d.running.mean
	isRising := d.recent.n >= floodSamples && d.recent.mean > floodExcess+d.noise()
	isFlooded := isCrowded && isSlowEnough && isRising

	return (hasDoubled && running > 1) || isFlooded || (isStalled && running >= minRunning)
}

// learn moves the baseline towards the samples since the last tick.
//
// The baseline is a moving average over a minute, or over 100 samples if they take longer. While the level is far below
// the baseline, the baseline falls faster. While the level is far above, the baseline rises more slowly. Otherwise it
// would keep pace with the slowly growing queue of a large upstream, and there would be no alarm.
func (d *detector) learn(now time.Duration) {
	const (
		windowSamples = 100
		farFromUsual  = 0.3 // the logarithm of a ratio of 1.35
		maxWeight     = 0.5
	)

	n := d.recent.n
	if n == 0 {
		return
	}

	// The weight is the fraction of the averaging window that the new samples fill. Until a whole window has passed,
	// n/d.samples is larger, which gives the plain mean of all samples so far.
	shareOfSamples := n / windowSamples
	shareOfMinute := (now - d.learnedAt).Minutes()
	weight := max(n/d.samples, min(shareOfSamples, shareOfMinute))

	margin := farFromUsual + d.noise()
	switch {
	case d.level.mean > d.baseline+margin:
		weight = min(weight, TickInterval.Minutes())
	case d.level.mean < d.baseline-margin:
		weight = max(weight, shareOfSamples)
	}

	d.baseline += min(weight, maxWeight) * d.recent.mean
	d.learnedAt = now
}

// rebase accepts the current latency as normal, by raising the baseline to the current level. It never lowers it.
func (d *detector) rebase() { d.baseline = max(d.baseline, d.level.mean) }

// assumeBaseline sets the baseline to minLatency, for an upstream that has collapsed before it gave any sample. If its
// normal latency is higher, the first experiment corrects the baseline.
func (d *detector) assumeBaseline() {
	d.samples = shortWindow // so that the first samples do not replace the baseline
	d.baseline = math.Log(minLatency)
}
