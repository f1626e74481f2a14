package breaker

import (
	"sync/atomic"
	"time"
)

// Result is what the outcome of one request says about the backend.
type Result uint8

// The results of a request.
const (
	Neutral Result = iota // nothing, for example because the client disconnected
	Success
	Failure
	PartialFailure // a failure of a backend that serves other requests; it only counts toward [Config.FailureRatio]
)

// Ticket identifies an admitted request. It is returned by [Breaker.Admit] and passed to
// [Breaker.Done].
type Ticket struct {
	epoch uint64
	probe bool
	trial bool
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

	// lockFreeUntil lets Admit decide without the lock. At 0 it admits every request. Otherwise it
	// rejects all requests until this time, which is in nanoseconds since Group.start plus one.
	// Later requests need the lock.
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

// epochs keep the results of slow requests from undoing later transitions. Each ticket carries the
// epoch in which its request started.
type epochs struct {
	current    atomic.Uint64
	minResult  uint64 // older results are ignored
	minRefute  uint64 // older successes count, but cannot refute reports from peers
	minConfirm uint64 // older failures count, but cannot confirm a suspicion
}

func (e *epochs) advance(ignoreOlder bool) {
	e.minRefute = e.current.Add(1)
	if ignoreOlder {
		e.minResult = e.minRefute
	}
}

// Configure replaces the settings. They apply from the next result on, but a breaker that is switched off closes at once.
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
// It returns false if the operator decides when the backend is cut off: by an override, a health check or a ratio.
func (b *Breaker) AdmitTrial() (Ticket, bool) {
	b.group.mu.Lock()
	defer b.group.mu.Unlock()

	if b.forced != nil || b.opening.byHealthCheck || b.settings.Load().FailureRatio > 0 {
		return Ticket{}, false
	}
	return Ticket{epoch: b.epochs.current.Load(), trial: b.state >= HalfOpen}, true
}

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
		if b.lockFreeUntil.Load() == 0 {
			return
		}
	}
	if r == Neutral && !t.probe {
		return
	}
	if r != Success && t.trial {
		return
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

// SetHealthy records the state found by active health checks, after their own thresholds. An
// unhealthy backend opens the breaker, and this is reported to peers. A healthy one closes it again
// if a health check had opened it.
func (b *Breaker) SetHealthy(healthy bool) {
	g := b.group
	g.mu.Lock()
	defer g.mu.Unlock()
	if b.isReleased() || b.isManualLocked() {
		return
	}
	now := g.options.Now()
	switch {
	case !healthy && b.state < HalfOpen:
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

func (b *Breaker) updateFastPathLocked(now time.Time) {
	at := now
	switch {
	case b.forced != nil && b.forced.Mode == ForceOpen:
		at = b.forced.Expires
	case b.isManualLocked() || b.canSkipLockLocked(now):
		b.lockFreeUntil.Store(0)
		return
	case b.state == Open:
		at = b.ownProbeTimeLocked(now)
	case b.state == HalfOpen && b.probe.running && !b.probe.isUpload:
		at = b.probe.deadline
	}
	b.lockFreeUntil.Store(max(int64(at.Sub(b.group.start)), 0) + 1)
}

// canSkipLockLocked reports whether another success would change nothing.
func (b *Breaker) canSkipLockLocked(now time.Time) bool {
	return b.state == Closed && b.observed.failures == 0 && b.slowStart.over(now) && !b.backend.hasUnrefutedReports()
}
