package overload

import (
	"math"
	"time"
)

// state is what the tuner has done to the limit of the present experiment. The values are bits, so that a rule can
// name several.
type state uint8

const (
	alarmed    state = 1 << iota // a gate has raised the alarm, and all keep their concurrency
	takingOver                   // the gates keep the limit of an earlier coordinator
	probing                      // the first step down after the alarm
	lowering
	raising
	resting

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
	verySlow                     // it is almost three times the baseline
	fast                         // it is below minLatency
	canLower                     // the upstream is not fast, and each node can keep one permit
	elastic                      // the latency has followed the limit, so requests wait inside the upstream
	inelastic                    // it has not moved with the limit at all
	drained                      // it is at the baseline, and not because of the limit
	restIsOver                   // the rest has lasted long enough, or the latency has changed by half
	calm                         // no request has waited for a long time

	always facts = 0
)

// action is what the tuner does next.
type action uint8

const (
	lift     action = iota // no limit
	rebase                 // no limit, and the present latency is the baseline
	cut                    // to a quarter
	stepDown               // by stepFactor
	leapDown               // by more, the further the latency is above the baseline
	stepUp                 // by stepFactor
	stepBack               // up, but not beyond the limit before the last step down
	adopt                  // keep the limit of the earlier coordinator, and trust its proof
	rest                   // keep the limit for some experiments
	stay                   // keep it for one more
)

type rule struct {
	in   state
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

func decide(s state, f facts) action {
	for _, r := range rules {
		if r.in&s != 0 && f.has(r.when) {
			return r.then
		}
	}
	return lift
}

func (f facts) has(all facts) bool { return f&all == all }

// facts describes the experiment that has just finished.
func (t *tuner) facts(now time.Duration) facts {
	x := &t.current
	if x.Samples < 4 {
		return onlyErrors
	}
	e := x.elasticity(&t.previous)
	excess := x.meanExcess()
	latency := x.meanLatency()

	// A step down needs stronger evidence, because a wrong one costs throughput.
	elasticFrom := 0.8
	if t.state == raising || excess > 1.2 {
		elasticFrom = 0.5
	}
	isStep := t.state&(probing|lowering|raising) != 0

	var f facts
	for fact, holds := range map[facts]bool{
		mostlyLost: x.Lost > x.Samples/2 && excess >= slowExcess,
		partlyLost: x.Lost > x.Samples/10,
		saturated:  x.isSaturated(),
		slow:       excess >= slowExcess,
		explained:  x.isExplained,
		noFlood:    !t.previous.isFlooded,
		verySlow:   excess > 1,
		fast:       latency <= minLatency,
		canLower:   latency > minLatency && x.concurrency()*stepFactor >= float64(len(t.members)),
		elastic:    isStep && e >= elasticFrom,
		inelastic:  e < 0.25,
		drained:    (e > 1.5 || !t.previous.isSaturated()) && excess < 0.3,
		restIsOver: t.rest.left <= 1 || math.Abs(excess-t.previous.meanExcess()) >= 0.4,
		calm:       !x.isSaturated() && now-t.saturatedAt > 10*time.Second+10*seconds(latency),
	} {
		if holds {
			f |= fact
		}
	}
	return f
}
