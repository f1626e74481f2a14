package accuracy

import (
	"fmt"
	"math"
	"net/http"
	"regexp"
	"strconv"
	"time"
)

// interval is the range that a metric must be in. It includes both ends.
type interval struct{ least, most float64 }

func within(least, most float64) interval { return interval{least, most} }
func exactly(value float64) interval      { return interval{value, value} }
func atLeast(least float64) interval      { return interval{least, math.Inf(1)} }
func atMost(most float64) interval        { return interval{math.Inf(-1), most} }

// unbounded is for a metric that the table only shows.
var unbounded = interval{math.Inf(-1), math.Inf(1)}

// contains is false for NaN.
func (i interval) contains(value float64) bool { return i.least <= value && value <= i.most }

// bound is a metric of a run and its allowed range.
type bound struct {
	metric string
	want   interval
	// measure returns the metric and how it is shown. NaN means that this run could not measure it.
	measure func(*run) (value float64, text string)
}

// limit returns the measured limit of a run.
func (r *run) limit() limit { return r.scenario.loads[0].limit }

// rate returns how many requests per second the limit allows.
func (r *run) rate() float64 { return float64(r.limit().rate) / float64(r.limit().tokens()) }

// allowed returns how many requests of one client n full buckets allow in a time.
func (r *run) allowed(n int, t time.Duration) float64 {
	return float64(n*r.limit().burst)/float64(r.limit().tokens()) + r.rate()*t.Seconds()
}

// sent returns when the requests of the first load were sent.
func (r *run) sent() []time.Duration {
	var times []time.Duration
	for _, result := range r.results[0] {
		times = append(times, result.Sent.Sub(r.start))
	}
	return times
}

// duration is the time from the first request to the last one that was sent or admitted. Buckets
// refill while a request waits on its way.
func (r *run) duration() time.Duration {
	sent := r.sent()
	last := sent[len(sent)-1]
	if n := len(r.admitted); n > 0 {
		last = max(last, r.admitted[n-1])
	}
	return last - sent[0]
}

// sum adds up a metric of all nodes between two moments.
func (r *run) sum(from, to, metric string, labels ...string) float64 {
	var sum float64
	for i, samples := range r.moments[to].nodes {
		sum += samples.Sum(metric, labels...) - r.moments[from].nodes[i].Sum(metric, labels...)
	}
	return sum
}

// admitted divides all admissions by what the limit allows: the burst, and the rate for the duration of the run.
func admitted(want interval) bound { return admittedWithBursts(1, want) }

// admittedWithBursts is like admitted, for a bucket that is full n times: at the start, and after each loss of its
// state.
func admittedWithBursts(n int, want interval) bound {
	name := "admitted / (B + R·T)"
	if n > 1 {
		name = fmt.Sprintf("admitted / (%d B + R·T)", n)
	}
	return bound{name, want, func(r *run) (float64, string) {
		clients := float64(max(1, r.scenario.loads[0].clients))
		return ratio(float64(len(r.admitted)) / clients / r.allowed(n, r.duration()))
	}}
}

// admittedBetween compares the admissions between two moments with the rate. The burst was used before.
func admittedBetween(from, to string, want interval) bound {
	return bound{fmt.Sprintf("admitted / (R·t), %s to %s", from, to), want, func(r *run) (float64, string) {
		first := r.moments[from].at
		last := r.moments[to].at
		return ratio(float64(len(between(r.admitted, first, last))) / r.allowed(0, last-first))
	}}
}

// admittedOfExact compares with what an exact bucket admits of the same requests. Where the burst is
// small, random gaps cost some admissions even there.
func admittedOfExact(want interval) bound {
	return bound{"admitted / exact bucket", want, func(r *run) (float64, string) {
		exact := exactAdmissions(r.sent(), r.limit())
		value, text := ratio(float64(len(r.admitted)) / float64(exact))
		return value, fmt.Sprintf("%s of %d", text, exact)
	}}
}

// anyWindow finds the window w with the most admissions beyond R·w, and divides that excess by the burst. The result is
// at most 1, and a quarter more around an outage. A request counts if it was sent and answered within the window, so
// that it was certainly admitted in it. Arrivals at the upstream would not do: those that the machine has delayed come
// together.
func anyWindow(want interval) bound {
	return bound{"max over w of (admitted − R·w) / B", want, func(r *run) (float64, string) {
		var requests []span
		for _, result := range r.results[0] {
			if sent := result.Sent.Sub(r.start); result.Status == http.StatusOK {
				requests = append(requests, span{sent, sent + result.Took})
			}
		}
		return ratio(excessOfSpans(requests, r.rate()) * float64(r.limit().tokens()) / float64(r.limit().burst))
	}}
}

// busiestClient compares the client with the most admissions with its own bucket.
func busiestClient(want interval) bound {
	return bound{"busiest client: admitted / (B + R·T)", want, func(r *run) (float64, string) {
		admissions := 0
		for _, times := range r.clients {
			admissions = max(admissions, len(times))
		}
		return ratio(float64(admissions) / math.Floor(r.allowed(1, r.duration())))
	}}
}

// scriptsPerSecond is the load on Redis once the burst is used up. The scenario needs the events of afterBurst.
func scriptsPerSecond(want interval) bound {
	return bound{"scripts/s in Redis after the burst", want, func(r *run) (float64, string) {
		from := r.moments[burstUsed]
		to := r.moments[end]
		return number(float64(to.scripts-from.scripts) / (to.at - from.at).Seconds())
	}}
}

// scriptsPerRequest divides the scripts that Redis has run by the requests that were sent.
func scriptsPerRequest(want interval) bound {
	return bound{"scripts per request", want, func(r *run) (float64, string) {
		return ratio(float64(r.moments[end].scripts-r.moments[begin].scripts) / float64(len(r.results[0])))
	}}
}

// serverErrors allows no 5xx response in any load.
func serverErrors() bound {
	return bound{"5xx", exactly(0), func(r *run) (float64, string) {
		n := 0
		for _, results := range r.results {
			for _, result := range results {
				if result.Status >= 500 {
					n++
				}
			}
		}
		return number(float64(n))
	}}
}

// slowChecks is the ratio of limit checks that take longer than the Redis timeout and 2 ms for the
// scheduler. Twice the ratio of timers that are as late does not count: a check passes the scheduler
// twice. A busy machine gets no such allowance, which would hide too much.
func slowChecks(from, to string) bound {
	name := fmt.Sprintf("checks over %s, %s to %s, %%", redisTimeout+schedulerDelay, from, to)
	return bound{name, atMost(.1), func(r *run) (float64, string) {
		const metric = "gateway_limiter_check_duration_seconds"
		checks := r.sum(from, to, metric+"_count")
		late := 100 * (1 - r.sum(from, to, metric+"_bucket", `le="0.052"`)/checks)
		timers := 100 * r.lateTimers
		text := fmt.Sprintf("%.3f of %.0f (timers: %.3f)", late, checks, timers)
		if r.lateTimers > maxLateTimers {
			return late, text
		}
		return late - 2*timers, text
	}}
}

// excessWhenDown is the second around the loss of Redis with the most admissions beyond the rate,
// compared with what the limit allows until every node has noticed the loss.
func excessWhenDown(want interval) bound {
	return bound{"1 s excess when Redis fails / (B + R·t_detect)", want, func(r *run) (float64, string) {
		down := r.moments[redisDown].at
		detected := r.moments[limitsLocally].at
		excess := excessOfSecond(between(r.admitted, down-second, down+3*second), r.rate())
		value, text := ratio(excess / r.allowed(1, detected-down))
		return value, fmt.Sprintf("%s (%.0f, t_detect %s)", text, excess, (detected - down).Round(time.Millisecond))
	}}
}

// excessWhenUp is the second around the return of Redis with the most admissions beyond the rate. It
// is invalid unless every node has returned to Redis.
func excessWhenUp(want interval) bound {
	return bound{"1 s excess when Redis returns / B", want, func(r *run) (float64, string) {
		const metric, toRedis = "gateway_limiter_mode_switches_total", `to="redis"`
		up := r.moments[redisUp]
		last := r.moments[end]
		for i := range last.nodes {
			if last.nodes[i].Sum(metric, toRedis) <= up.nodes[i].Sum(metric, toRedis) {
				return math.NaN(), "not every node returned to Redis"
			}
		}
		excess := excessOfSecond(between(r.admitted, up.at-second, last.at), r.rate())
		value, text := ratio(excess / float64(r.limit().burst))
		return value, fmt.Sprintf("%s (%.0f)", text, excess)
	}}
}

// failedCalls verifies that the Redis fault took effect.
func failedCalls() bound {
	return bound{"Redis calls late or broken (the fault took effect)", within(.02, 1), func(r *run) (float64, string) {
		const metric = "gateway_limiter_redis_calls_total"
		failed := r.sum(faultBegins, end, metric, `outcome="timeout"`) +
			r.sum(faultBegins, end, metric, `outcome="error"`)
		return ratio(failed / max(1, failed+r.sum(faultBegins, end, metric, `outcome="ok"`)))
	}}
}

// evictedKeys verifies that Redis evicted keys.
func evictedKeys() bound {
	return bound{"keys evicted (the fault took effect)", atLeast(1), func(r *run) (float64, string) {
		match := regexp.MustCompile(`evicted_keys:(\d+)`).FindStringSubmatch(r.cluster.Redis.Info("stats"))
		n, _ := strconv.Atoi(match[1]) // digits
		return number(float64(n))
	}}
}

// switchesToLocal shows how often a node gave up on Redis.
func switchesToLocal() bound {
	return bound{"switches to local limits", unbounded, func(r *run) (float64, string) {
		return number(r.sum(begin, end, "gateway_limiter_mode_switches_total", `to="local"`))
	}}
}

// slowestResponse shows the highest latency of the first load.
func slowestResponse() bound {
	return bound{"slowest response", unbounded, func(r *run) (float64, string) {
		return 0, r.results[0].Slowest().Took.Round(time.Millisecond).String()
	}}
}

func ratio(v float64) (value float64, text string)  { return v, fmt.Sprintf("%.4f", v) }
func number(v float64) (value float64, text string) { return v, fmt.Sprintf("%.0f", v) }

// problem returns why a run is invalid, or "" if it is valid.
func (r *run) problem() string {
	late := 0
	lost := 0
	for _, result := range r.results[0] {
		if result.Late > maxLate {
			late++
		}
		if result.Status == 0 || (result.Status/100 != 2 && result.Status < 500 && result.Status != 429) {
			lost++
		}
	}
	switch sent := len(r.results[0]); {
	case late*50 > sent:
		return fmt.Sprintf("%d of %d requests were sent late", late, sent)
	case lost*100 > sent:
		return fmt.Sprintf("%d of %d requests have no valid response", lost, sent)
	default:
		return ""
	}
}

const maxLate = 200 * time.Millisecond // of a request; at most one in fifty may be later
