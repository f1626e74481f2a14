package overload

import (
	"math"
	"time"
)

// state is what the tuner has done to the limit for the current experiment. The values are bits, so that a rule can
// name several.
type state uint8

const (
	alarmed    state = 1 << iota // a gate has raised the alarm, and all gates keep their concurrency
	takingOver                   // a new coordinator has started, and the gates keep their limits
	probing                      // the first step down after the alarm
	lowering                     // a later step down
	raising                      // a step up
	resting                      // the limit is unchanged

	idle     state = 0 // there is no limit
	anyState       = ^idle
)

// facts is a bit set of findings about a finished experiment, which the rules match against. "Demand" is the number of
// running and waiting requests.
type facts uint16

const (
	onlyErrors      facts = 1 << iota // too few latency samples, so nearly all requests have failed
	mostlyLost                        // more than half of the requests were [Lost], and the upstream is slow
	partlyLost                        // more than a tenth were lost
	saturated                         // requests waited at the gates most of the time
	usualTraffic                      // the demand is just the usual traffic to a slower upstream
	modestDemand                      // in the previous experiment, the demand was at most twice the limit
	slow                              // the latency is well above the baseline
	verySlow                          // the latency is almost three times the baseline
	fast                              // the latency is below minLatency
	canLower                          // not fast, and a step down leaves each node at least one permit
	elastic                           // the latency has followed the limit, so requests wait inside the upstream
	inelastic                         // the latency has hardly followed the limit
	backToNormal                      // the latency is near the baseline, and the step down is not why
	restIsOver                        // the limit was kept long enough, or the latency has changed by half
	longUnsaturated                   // it has been a long time since an experiment was saturated

	always facts = 0
)

// action is what the tuner does next.
type action uint8

const (
	lift     action = iota // remove the limit
	rebase                 // remove the limit, and make the present latency the baseline
	cut                    // lower the limit to a quarter
	stepDown               // lower the limit by stepFactor
	leapDown               // lower the limit more, the further the latency is above the baseline
	stepUp                 // raise the limit by stepFactor
	stepBack               // step up, but not beyond the limit before the last step down
	adopt                  // keep the previous coordinator's limit, and treat the overload as confirmed
	rest                   // keep the limit for some experiments
	stay                   // keep the limit for one more experiment
)

// rule says what the tuner does after an experiment.
type rule struct {
	in   state // the rule applies in any of these states
	when facts // all of these facts must hold
	then action
}

// rules has all decisions of the tuner. The first rule that matches applies.
//
//nolint:gochecknoglobals // a constant table
var rules = []rule{
	{anyState, onlyErrors, lift}, // a failing upstream is left to the circuit breaker
	{anyState, mostlyLost | canLower, cut},

	// A new coordinator finds requests waiting. Even if the latency is normal, that may only be thanks to the limit, so
	// keep the limit. Lifting it would flood the upstream.
	{takingOver, saturated, adopt},

	{alarmed, slow | usualTraffic, rebase}, // a false alarm: the upstream is slower, but keeps up
	{alarmed | takingOver, slow | canLower | saturated, leapDown},
	{alarmed | takingOver, slow | canLower, stepDown},
	{alarmed | takingOver, slow | saturated, rest},
	{alarmed | takingOver, slow, rebase},
	{alarmed | takingOver, always, lift}, // a false alarm

	// Clients still time out after the first step down. The upstream may be busy with requests that were abandoned
	// before the alarm, which hides the effect of the step, so go lower. Do not rebase: with a baseline at which
	// clients time out, the latency could never double and raise an alarm again.
	{probing, slow | partlyLost | canLower, leapDown},
	// The step down has not lowered the latency. A short pause of the upstream looks like that too, so only lift the
	// limit if the demand is modest. Otherwise, one misleading experiment would let a flood in.
	{probing, slow | inelastic | modestDemand, rebase}, // the upstream is slower, but not because of the load
	{probing | lowering, backToNormal, stepBack},
	{probing | lowering, elastic | canLower, leapDown},
	{probing | lowering, fast, stepBack},
	{probing | lowering, elastic, rest},
	{probing | lowering, always, stepBack}, // the step has only left workers of the upstream unused

	{raising, elastic, rest}, // the step has only added queueing, so the upstream is at capacity
	{raising, saturated, stepUp},
	{raising, always, rebase}, // the upstream takes all requests without getting slower

	{resting, longUnsaturated, lift},
	{resting, restIsOver | saturated | canLower, stepDown},
	{resting, restIsOver | saturated | fast, stepUp},
	{resting, verySlow, stay}, // the limit cannot go lower, but is still too high
	{resting, restIsOver | saturated, stepUp},
	{resting, always, stay},
}

// decide returns the action of the first rule that matches.
func decide(s state, f facts) action {
	for _, r := range rules {
		if r.in&s != 0 && f.has(r.when) {
			return r.then
		}
	}
	return lift
}

// has reports whether f includes all of the given facts.
func (f facts) has(all facts) bool { return f&all == all }

// These are the thresholds of the facts. An excess is the logarithm of a ratio of latencies, see [detector].
const (
	minSamples = 4 // with fewer, an experiment has onlyErrors

	normalExcess   = 0.3 // 1.35 times the baseline
	verySlowExcess = 1   // 2.7 times the baseline
	extremeExcess  = 1.2 // 3.3 times the baseline
	changedExcess  = 0.4 // 1.5 times the latency of the previous experiment, or the inverse

	// An elasticity of 0 means that the latency does not depend on the limit, and 1 that it changes in proportion.
	inelasticBelow        = 0.25
	weakElasticity        = 0.5
	strongElasticity      = 0.8
	implausibleElasticity = 1.5 // the latency has changed by more than the limit can explain

	// longUnsaturated holds once no experiment has been saturated for unsaturatedTime plus unsaturatedLatencies times
	// the latency.
	unsaturatedTime      = 10 * time.Second
	unsaturatedLatencies = 10
)

// facts evaluates the experiment that has just finished. The result selects a rule, see [decide].
func (t *tuner) facts(now time.Duration) facts {
	current := &t.current
	previous := &t.previous
	if current.Samples < minSamples {
		return onlyErrors
	}

	var found facts
	addIf := func(fact facts, holds bool) {
		if holds {
			found |= fact
		}
	}

	// How high is the latency? excess is the logarithm of its ratio to the baseline: 0 is normal, 0.7 is twice as slow.
	latency := current.meanLatency()
	excess := current.meanExcess()
	addIf(fast, latency <= minLatency)
	addIf(slow, excess >= slowExcess)
	addIf(verySlow, excess > verySlowExcess)

	// Have requests timed out, or their clients given up?
	addIf(mostlyLost, current.Lost > current.Samples/2 && excess >= slowExcess)
	addIf(partlyLost, current.Lost > current.Samples/10)

	// How does the demand compare with the limit?
	longTime := unsaturatedTime + unsaturatedLatencies*seconds(latency)
	addIf(saturated, current.isSaturated())
	addIf(longUnsaturated, !current.isSaturated() && now-t.saturatedAt > longTime)
	addIf(usualTraffic, current.isUsualTraffic)
	addIf(modestDemand, !previous.isFlooded)

	// Has the latency followed the limit? After a step down, a yes leads to another step down, which costs throughput
	// if it is wrong. So that takes strong evidence, unless the latency is extreme. After a step up, weak evidence
	// is enough.
	elasticity := current.elasticity(previous)
	minElasticity := strongElasticity
	if t.state == raising || excess > extremeExcess {
		minElasticity = weakElasticity
	}
	hasLimitChanged := t.state&(probing|lowering|raising) != 0
	addIf(elastic, hasLimitChanged && elasticity >= minElasticity)
	addIf(inelastic, elasticity < inelasticBelow)

	// Has the overload passed by itself? A normal latency is not due to the limit if it has fallen by more than the
	// step can explain, or if the previous limit held no requests back.
	hasOtherCause := elasticity > implausibleElasticity || !previous.isSaturated()
	addIf(backToNormal, hasOtherCause && excess < normalExcess)

	// Is it possible, and is it time, to try another limit?
	leavesEachNodeAPermit := current.concurrency()*stepFactor >= float64(len(t.members))
	hasLatencyChanged := math.Abs(excess-previous.meanExcess()) >= changedExcess
	addIf(canLower, latency > minLatency && leavesEachNodeAPermit)
	addIf(restIsOver, t.rest.left <= 1 || hasLatencyChanged)

	return found
}
