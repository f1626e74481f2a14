package proxy

import (
	"slices"
	"time"

	"github.com/valyala/fasthttp"

	"github.com/go-api-gateway-pro/gateway/proxy/pool"
	"github.com/go-api-gateway-pro/gateway/proxy/transport"
)

// A backend is slow if it usually takes at least minSlowTime, and slowFactor times as long as most of the route's
// primary backends, and has done so for slowPatience. Until then, it keeps the requests that it needs to warm up.
//
// The status names a slow backend. With balance: p2c, it also gets only one request per slowProbeInterval, as long as
// the others can do without it. DESIGN.md has the reasons for these rules.
const (
	slowFactor        = 4
	minSlowTime       = 50 * time.Millisecond
	slowPatience      = 30 * time.Second
	slowProbeInterval = 10 * time.Second

	// minCompared is the number of backends from which the others can be a majority.
	minCompared = 3
	// strainTime is how long after a sign of overload a backend cannot take over the requests of a slow one.
	strainTime = 5 * time.Second
)

// isCompared reports whether the speed of c is measured.
func (f *forwardCall) isCompared(c *candidate) bool {
	return len(f.candidates.primaries) >= minCompared && !c.upstream.isBackup
}

// recordPick notes that c gets a request now. If it is slow, it gets its next one after slowProbeInterval.
func (f *forwardCall) recordPick(c *candidate) {
	if !f.isCompared(c) {
		return
	}

	now := f.now()
	c.speed.awaitedSince.CompareAndSwap(0, now.UnixNano())
	if c.speed.isSlow.Load() {
		c.speed.avoidedUntil.Store(now.Add(slowProbeInterval).UnixNano())
	}
}

// recordSpeed records the last attempt, which has either got a response or failed through the backend's fault.
//
// Only successes are timed, because a backend that refuses everything is the quickest of all. The duration of an upload
// depends on its client.
func (f *forwardCall) recordSpeed(c *candidate, took time.Duration) {
	if !f.isCompared(c) {
		return
	}

	now := f.now()
	status := f.last.Status
	isAnswered := f.last.Outcome == transport.Answered

	// Healthy applications respond with a 500 now and then, so only a series of them counts.
	isLone500 := status == fasthttp.StatusInternalServerError && c.streak.Load() == nil
	isServerError := status >= fasthttp.StatusInternalServerError && !isLone500
	if !isAnswered || isServerError || status == fasthttp.StatusTooManyRequests {
		c.speed.strainedAt.Store(now.UnixNano())
	}

	// The backend may be restarting. The new process must get its time to warm up.
	if f.last.Outcome == transport.DialFailed {
		c.speed.reset()
	}

	if isAnswered && status < fasthttp.StatusBadRequest && !f.isUpload {
		f.candidates.timeSuccess(c, took, now)
	}
}

// timeSuccess adds a duration to the speed of c, and decides again whether c is slow.
func (set *candidateSet) timeSuccess(c *candidate, took time.Duration, now time.Time) {
	own := c.speed.add(took, now)

	// The mean needs many samples to climb from 1 ms to minSlowTime, so a long response counts before it has.
	looksSlow := max(own.usual, took) >= minSlowTime && set.isSlowerThanMost(own.usual, now)
	isSignificant := looksSlow && most(set.primaries, func(other *candidate) bool {
		return time.Duration(other.speed.atMost.Load()) < own.atLeast && other.speed.isKnown(now)
	})
	c.speed.judge(looksSlow, isSignificant, now)

	// After a quick response, the next request may follow at once. So a backend that has recovered is soon back in use.
	if c.speed.isSlow.Load() && (took < minSlowTime || !set.isSlowerThanMost(took, now)) {
		c.speed.avoidedUntil.Store(0)
	}
}

// isSlowerThanMost reports whether a duration is slowFactor times the usual one of most primary backends, or more.
func (set *candidateSet) isSlowerThanMost(took time.Duration, now time.Time) bool {
	return most(set.primaries, func(other *candidate) bool { return other.speed.takesAtMost(took/slowFactor, now) })
}

// isTooSlow reports whether the request should go to another backend, because c is slow and its probe is not due.
func (f *forwardCall) isTooSlow(c *candidate) bool {
	if !c.speed.isSlow.Load() {
		return false
	}

	now := f.now()
	return now.UnixNano() < c.speed.avoidedUntil.Load() && f.canDoWithout(c, f.candidates, now)
}

// canDoWithout reports whether the balancer may take requests away from a slow backend. That ends as soon as the others
// slow down, fail or hang, because they then need its help.
//
// With weights, the others are the backends of the same upstream, so the split between upstreams stays as it is.
func (f *Forwarder) canDoWithout(slow *candidate, set *candidateSet, now time.Time) bool {
	if f.config.Balance != balanceP2C {
		return false
	}

	group := set.primaries
	if f.hasWeights {
		start, end := rangeOf(slow.upstream, group)
		group = group[start:end]
	}

	limit := time.Duration(slow.speed.usual.Load()) / slowFactor
	return most(group, func(other *candidate) bool {
		isAvailable := other.IsHealthy() && other.Breaker.AdmitsAll() && !other.Conns.IsFull()
		return isAvailable && other.speed.hasRoom(limit, now)
	})
}

// most reports whether more than half of the candidates meet a condition.
func most(candidates []*candidate, condition func(*candidate) bool) bool {
	count := 0
	for _, c := range candidates {
		if condition(c) {
			count++
		}
	}
	return 2*count > len(candidates)
}

// inheritSpeeds takes over the measurements of the route's forwarder from before a reload. f must not be in use yet.
func (f *Forwarder) inheritSpeeds(previous *Forwarder) {
	measured := previous.cachedCandidates.Load().primaries
	if len(measured) < minCompared {
		return
	}

	for _, c := range f.loadCandidates().primaries {
		if i := slices.IndexFunc(measured, func(old *candidate) bool { return old.Backend == c.Backend }); i >= 0 {
			c.speed = measured[i].speed
		}
	}
}

// addSlowBackends adds the route's slow backends to a map, by their names.
func (f *Forwarder) addSlowBackends(byName map[string]*pool.Slowness) {
	set := f.cachedCandidates.Load()
	if len(set.primaries) < minCompared {
		return
	}

	now := f.now()
	for _, c := range set.primaries {
		if !c.speed.isSlow.Load() || !c.speed.isKnown(now) {
			continue
		}

		byName[c.Name] = &pool.Slowness{
			MS:        milliseconds(c.speed.usual.Load()),
			OthersMS:  milliseconds(set.medianSpeedExcept(c, now)),
			IsAvoided: f.canDoWithout(c, set, now),
		}
	}
}

// medianSpeedExcept returns the median of the other primary backends' usual durations in nanoseconds, or 0 if none is
// known.
func (set *candidateSet) medianSpeedExcept(c *candidate, now time.Time) int64 {
	var durations []int64
	for _, other := range set.primaries {
		if other != c && other.speed.isKnown(now) {
			durations = append(durations, other.speed.usual.Load())
		}
	}
	if len(durations) == 0 {
		return 0
	}

	slices.Sort(durations)
	return durations[len(durations)/2]
}

func milliseconds(nanoseconds int64) float64 {
	return float64(time.Duration(nanoseconds).Round(time.Microsecond).Microseconds()) / 1000
}
