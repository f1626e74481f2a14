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
	takingOver                   // the gates keep the limit of an earlier coordinator
	probing                      // the first step down after the alarm
	lowering                     // a later step down
	raising                      // a step up
	resting                      // the limit is unchanged

	idle     state = 0 // there is no limit
	anyState       = ^idle
)

// facts are the results of an experiment, as a set.
type facts uint16

const (
	onlyErrors facts = 1 << iota // there are hardly any samples
	mostlyLost                   // more than half of the requests were lost, and the upstream is slow
	partlyLost                   // more than a tenth were lost
	saturated                    // requests waited at the gates most of the time
	explained                    // the usual traffic accounts for the demand, at the latency of the early requests
	noFlood                      // the limit before this one had room for at least half of the demand
	slow                         // the latency is well above the baseline
	verySlow                     // the latency is almost three times the baseline
	fast                         // the latency is below minLatency
	canLower                     // the upstream is not fast, and each node can keep one permit
	elastic                      // the latency has followed the limit, so requests wait inside the upstream
	inelastic                    // the latency has not moved with the limit at all
	drained                      // the latency is at the baseline, and not because of the limit
	restIsOver                   // the rest has lasted long enough, or the latency has changed by half
	calm                         // it is long since requests last had to wait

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
	adopt                  // keep the limit of the earlier coordinator, and trust its proof
	rest                   // keep the limit for some experiments
	stay                   // keep the limit for one more experiment
)

// rule says what the tuner does after an experiment.
type rule struct {
	in   state // one of them must be the current state
	when facts // all of them must hold
	then action
}

// rules has all decisions of the tuner. The first rule that matches applies.
//
//nolint:gochecknoglobals // a constant table
var rules = []rule{
	{anyState, onlyErrors, lift}, // that is a case for the circuit breaker
	{anyState, mostlyLost | canLower, cut},

	// A normal latency proves nothing here: it comes from the limit, and lifting that would flood the upstream.
	{takingOver, saturated, adopt},

	{alarmed, slow | explained, rebase}, // a false alarm: the upstream is slower, but keeps up
	{alarmed | takingOver, slow | canLower | saturated, leapDown},
	{alarmed | takingOver, slow | canLower, stepDown},
	{alarmed | takingOver, slow | saturated, rest},
	{alarmed | takingOver, slow, rebase},
	{alarmed | takingOver, always, lift}, // a false alarm

	// The upstream may still work on requests that were abandoned before the alarm, which hides the effect of the step.
	// A latency at which clients give up must not become the baseline: there would never be an alarm again.
	{probing, slow | partlyLost | canLower, leapDown},
	// A short pause of the upstream hides the effect too, so one step is not enough to let a flood in.
	{probing, slow | inelastic | noFlood, rebase}, // the upstream is slower, but not because of the load
	{probing | lowering, drained, stepBack},
	{probing | lowering, elastic | canLower, leapDown},
	{probing | lowering, fast, stepBack},
	{probing | lowering, elastic, rest},
	{probing | lowering, always, stepBack}, // the last step has only made workers idle

	{raising, elastic, rest}, // the last step has only made a queue, so all workers are busy
	{raising, saturated, stepUp},
	{raising, always, rebase}, // the upstream takes all requests without getting slower

	{resting, calm, lift},
	{resting, restIsOver | saturated | canLower, stepDown},
	{resting, restIsOver | saturated | fast, stepUp},
	{resting, verySlow, stay}, // even one request from each node is too much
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

	drainedExcess  = 0.3 // 1.35 times the baseline
	verySlowExcess = 1   // 2.7 times the baseline
	extremeExcess  = 1.2 // 3.3 times the baseline
	changedExcess  = 0.4 // 1.5 times the latency of the previous experiment, or the inverse

	inelasticBelow   = 0.25
	weakElasticity   = 0.5
	strongElasticity = 0.8
	drainElasticity  = 1.5 // the latency has changed by more than the limit can explain

	// The upstream is calm if no experiment was saturated for calmTime plus calmLatencies times the latency.
	calmTime      = 10 * time.Second
	calmLatencies = 10
)

// facts describes the experiment that has just finished.
func (t *tuner) facts(now time.Duration) facts {
	current := &t.current
	previous := &t.previous
	if current.Samples < minSamples {
		return onlyErrors
	}

	elasticity := current.elasticity(previous)
	excess := current.meanExcess()
	latency := current.meanLatency()

	// A step down needs stronger evidence, because a wrong one costs throughput.
	elasticFrom := strongElasticity
	if t.state == raising || excess > extremeExcess {
		elasticFrom = weakElasticity
	}
	isStep := t.state&(probing|lowering|raising) != 0

	var f facts
	for fact, holds := range map[facts]bool{
		mostlyLost: current.Lost > current.Samples/2 && excess >= slowExcess,
		partlyLost: current.Lost > current.Samples/10,
		saturated:  current.isSaturated(),
		slow:       excess >= slowExcess,
		explained:  current.isExplained,
		noFlood:    !previous.isFlooded,
		verySlow:   excess > verySlowExcess,
		fast:       latency <= minLatency,
		canLower:   latency > minLatency && current.concurrency()*stepFactor >= float64(len(t.members)),
		elastic:    isStep && elasticity >= elasticFrom,
		inelastic:  elasticity < inelasticBelow,
		drained:    (elasticity > drainElasticity || !previous.isSaturated()) && excess < drainedExcess,
		restIsOver: t.rest.left <= 1 || math.Abs(excess-previous.meanExcess()) >= changedExcess,
		calm:       !current.isSaturated() && now-t.saturatedAt > calmTime+calmLatencies*seconds(latency),
	} {
		if holds {
			f |= fact
		}
	}
	return f
}
