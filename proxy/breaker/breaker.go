package breaker

import (
	"sync/atomic"
	"time"
)

// Result is what the outcome of one request says about the backend.
type Result uint8

// The results of a request.
const (
	Neutral Result = iota // says nothing, for example because the client disconnected
	Success
	Failure
	PartialFailure // a failure of a backend that serves other requests; it only counts toward [Config.FailureRatio]
)

// Ticket identifies an admitted request. It is returned by [Breaker.Admit] and passed to
// [Breaker.Done].
type Ticket struct {
	epoch uint64 // the epoch in which the request started
	probe bool   // the request is the probe of a half-open breaker
	trial bool   // see [Breaker.AdmitTrial]
}

// IsTrial reports whether [Breaker.AdmitTrial] has let the request pass an open breaker.
func (t Ticket) IsTrial() bool { return t.trial }

// Breaker is the circuit breaker of one backend. While it is closed and nothing fails, requests
// only use atomic loads and take no lock.
type Breaker struct {
	group    *Group
	backend  *backendState
	upstream string
	notify   func(Change)
	settings atomic.Pointer[Config]

	// lockFreeUntil lets Admit decide without the lock. If it is 0, Admit admits every request.
	// Otherwise, it is a time: Admit rejects all requests before it, and takes the lock for later
	// ones. The time is in nanoseconds since Group.start, plus one so that it is never 0.
	lockFreeUntil atomic.Int64
	epochs        epochs
	observed      observations

	// Group.mu guards the fields below.
	state     State
	since     time.Time // last transition
	forced    *override // nil unless an override is in effect
	opening   opening
	probe     probeState
	sent      sentReport
	slowStart slowStart
}

// epochs keep the results of slow requests from undoing later transitions. A new epoch begins with
// each transition, probe and failure report from a peer. Each ticket carries the epoch in which its
// request started.
//
// For example, a request starts, other requests open the breaker, and then the first one succeeds.
// Its epoch is below minResult, so that success does not close the breaker.
type epochs struct {
	current    atomic.Uint64
	minResult  uint64 // older results are ignored
	minRefute  uint64 // older successes count, but cannot refute reports from peers
	minConfirm uint64 // older failures count, but cannot confirm a suspicion
}

// advance begins a new epoch. If ignoreOlder is set, results from earlier epochs no longer count at all.
func (e *epochs) advance(ignoreOlder bool) {
	e.minRefute = e.current.Add(1)
	if ignoreOlder {
		e.minResult = e.minRefute
	}
}

// Configure replaces the settings. They apply from the next result on, but a breaker that is switched
// off closes at once.
func (b *Breaker) Configure(c Config) {
	b.group.mu.Lock()
	defer b.group.mu.Unlock()

	b.settings.Store(&c)
	if !c.IsOff || b.forced != nil {
		return
	}

	now := b.group.options.Now()
	b.resetLocked()
	b.slowStart = slowStart{}
	if b.state != Closed {
		b.setStateLocked(Closed, CauseSwitchedOff, "", now)
	}
	b.publishLocked(reportNone, now)
	b.updateFastPathLocked(now)
}

// isManualLocked reports whether the breaker ignores results, health checks and the reports of peers.
func (b *Breaker) isManualLocked() bool {
	return b.forced != nil || b.settings.Load().IsOff
}

// OpenFor returns how long the breaker stays open before a probe is sent.
func (b *Breaker) OpenFor() time.Duration { return b.settings.Load().openFor() }

// AdmitsAll reports whether the breaker is closed and nothing fails. It takes no lock.
func (b *Breaker) AdmitsAll() bool { return b.lockFreeUntil.Load() == 0 }

// Admit reports whether a request may be sent. Every admitted request must be followed by Done with
// the same ticket. A probe without Done blocks further probes until the next one is due.
func (b *Breaker) Admit() (Ticket, bool) { return b.admit(false) }

// AdmitUpload is Admit for a request whose body is still arriving, which can take any time. If it
// becomes the probe, the next other request replaces it.
func (b *Breaker) AdmitUpload() (Ticket, bool) { return b.admit(true) }

// AdmitTrial admits a request that Admit has rejected, for a caller who doubts that the backend would fail it. If the
// breaker is open, the request is a trial: a success closes the breaker, and a failure changes nothing.
//
// It returns false if the operator has configured when the backend is cut off: by an override, a health check or a
// failure ratio.
func (b *Breaker) AdmitTrial() (Ticket, bool) {
	b.group.mu.Lock()
	defer b.group.mu.Unlock()

	if b.forced != nil || b.opening.byHealthCheck || b.settings.Load().FailureRatio > 0 {
		return Ticket{}, false
	}
	return Ticket{epoch: b.epochs.current.Load(), trial: b.state.isTripped()}, true
}

// admit implements Admit and AdmitUpload. It only takes the lock if lockFreeUntil does not decide.
func (b *Breaker) admit(upload bool) (Ticket, bool) {
	t := Ticket{epoch: b.epochs.current.Load()}
	until := b.lockFreeUntil.Load()
	if until == 0 {
		return t, true
	}

	now := b.group.options.Now()
	if int64(now.Sub(b.group.start))+1 < until {
		return Ticket{}, false
	}

	b.group.mu.Lock()
	defer b.group.mu.Unlock()
	return b.admitLocked(upload, now)
}

func (b *Breaker) admitLocked(upload bool, now time.Time) (Ticket, bool) {
	b.applyOverrideLocked(now) // an override may have expired

	switch {
	case b.forced != nil:
		return Ticket{epoch: b.epochs.current.Load()}, b.forced.Mode == ForceClosed
	case b.state == Open:
		if now.Before(b.ownProbeTimeLocked(now)) {
			b.updateFastPathLocked(now)
			return Ticket{}, false
		}
		b.startProbeLocked(upload, now)
	case b.state == HalfOpen:
		// The running probe can be replaced after its deadline, or if it is an upload and this request is not.
		if b.probe.running && now.Before(b.probe.deadline) && (upload || !b.probe.isUpload) {
			return Ticket{}, false
		}
		b.startProbeLocked(upload, now)
	case !b.slowStart.admit(now):
		return Ticket{}, false
	default:
		b.updateFastPathLocked(now) // slow start may be over
	}
	return Ticket{epoch: b.epochs.current.Load(), probe: b.state == HalfOpen}, true
}

// Done records the result of an admitted request.
func (b *Breaker) Done(t Ticket, r Result) {
	if r == Success {
		if c := b.settings.Load(); c.FailureRatio > 0 {
			b.observed.window.add(b.group.options.Now().Sub(b.group.start), c.windowLength(), false)
		}
		if !b.observed.sawSuccess.Load() {
			b.observed.sawSuccess.Store(true)
		}

		// This is the fast path: a success changes nothing while nothing fails.
		if b.lockFreeUntil.Load() == 0 {
			return
		}
	}

	if r == Neutral && !t.probe {
		return
	}
	if r != Success && t.trial {
		return // a failed trial changes nothing
	}

	b.group.mu.Lock()
	defer b.group.mu.Unlock()

	now := b.group.options.Now()
	if b.isReleased() || b.isManualLocked() || t.epoch < b.epochs.minResult {
		return
	}

	switch {
	case b.state == HalfOpen, t.trial:
		b.finishProbeLocked(r, now)
	case r == Success:
		b.onSuccessLocked(t, now)
	case r == Failure:
		b.onFailureLocked(t, now)
	case r == PartialFailure:
		b.onPartialFailureLocked(now)
	}
	b.updateFastPathLocked(now)
}

// SetHealthy records the state that active health checks have found, after applying their own
// thresholds. An unhealthy backend opens the breaker, which is reported to peers. A healthy one closes
// the breaker again if a health check had opened it.
func (b *Breaker) SetHealthy(healthy bool) {
	g := b.group
	g.mu.Lock()
	defer g.mu.Unlock()

	if b.isReleased() || b.isManualLocked() {
		return
	}

	now := g.options.Now()
	switch {
	case !healthy && !b.state.isTripped():
		b.openLocked(CauseHealth, "", now)
		b.opening.byHealthCheck = true
	case !healthy && b.state == Open && !b.opening.locally:
		b.opening.locally = true
		b.opening.byHealthCheck = true
	case healthy && b.state == Open && b.opening.byHealthCheck:
		b.closeLocked(CauseHealth, "", now)
		b.publishLocked(reportSuccess, now)
	}
	b.updateFastPathLocked(now)
}

// updateFastPathLocked recomputes lockFreeUntil. It must be called after every change that affects
// which requests are admitted.
func (b *Breaker) updateFastPathLocked(now time.Time) {
	rejectUntil := now
	switch {
	case b.forced != nil && b.forced.Mode == ForceOpen:
		rejectUntil = b.forced.Expires
	case b.isManualLocked() || b.canSkipLockLocked(now):
		b.lockFreeUntil.Store(0)
		return
	case b.state == Open:
		rejectUntil = b.ownProbeTimeLocked(now)
	case b.state == HalfOpen && b.probe.running && !b.probe.isUpload:
		rejectUntil = b.probe.deadline
	}

	b.lockFreeUntil.Store(max(int64(rejectUntil.Sub(b.group.start)), 0) + 1)
}

// canSkipLockLocked reports whether another success would change nothing.
func (b *Breaker) canSkipLockLocked(now time.Time) bool {
	return b.state == Closed && b.observed.failures == 0 && b.slowStart.over(now) && !b.backend.hasUnrefutedReports()
}
