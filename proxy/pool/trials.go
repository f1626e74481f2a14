package pool

import "time"

const (
	// maxTrials limits the trials in progress, and so the requests that can hang on a backend whose breaker is open.
	maxTrials = 64

	// While crowdSize clients have recently failed, a node starts only one trial per trialInterval.
	crowdSize     = 8
	trialInterval = time.Second

	// unconfirmedSilence replaces successTTL as the time before trials are paced, unless the breaker is open on all
	// nodes. A node sees only its share of the users, so on a quiet service it can go without a success for successTTL
	// while its peers still have them.
	unconfirmedSilence = 3 * successTTL
)

// AdmitTrial lets a request bypass the circuit breaker. It is the last resort if no backend has admitted the request.
// If ok is true, the caller must pass the ticket to [Backend.Done].
//
// A few clients' bad requests can open the breaker of an idle backend that would serve everybody else. So a request
// that is not expected to fail is admitted as a trial, and its success closes the breaker.
func (b *Backend) AdmitTrial(r Request) (t Ticket, ok bool) {
	now := b.now()
	if !b.IsUp() || b.evidence.wouldFail(r, now) {
		return Ticket{}, false
	}

	t = Ticket{request: r}
	t.breaker, ok = b.Breaker.AdmitTrial()
	if !ok {
		return Ticket{}, false
	}

	// If the breaker is not open, it has rejected the request because of slow start. After a failure to connect, the
	// backend has probably restarted and needs the slow start, so keep rejecting. Otherwise bad requests may have
	// caused the failures, and the backend can take the full load.
	if !t.breaker.IsTrial() {
		last := b.lastFailure.Load()
		hasRestarted := last != nil && last.isDial
		return t, !hasRestarted
	}

	// Check the client's share first, or a client that has used it up could waste each paced trial.
	if err := b.trials.Acquire(r.Client, 1); err != nil {
		return Ticket{}, false
	}
	if b.failsEverybody(now) && !b.claimPacedTrial(now) {
		b.trials.Release(r.Client, 1)
		return Ticket{}, false
	}
	return t, true
}

// failsEverybody reports whether the backend has failed a crowd and serves nobody. Trials must then be paced: if each
// of thousands of users got one, the backend would have no relief.
//
// A crowd of strangers on an idle backend looks the same, so its next user has to compete with them for a trial.
func (b *Backend) failsEverybody(now time.Time) bool {
	if !b.evidence.hasFailedCrowd(now) {
		return false
	}

	if b.Breaker.IsOpenOnAllNodes() {
		return b.evidence.silence(now) >= successTTL
	}
	return b.evidence.silence(now) >= unconfirmedSilence
}

// claimPacedTrial returns true at most once per trialInterval.
func (b *Backend) claimPacedTrial(now time.Time) bool {
	last := b.lastPacedTrial.Load()
	if last != nil && now.Sub(*last) < trialInterval {
		return false
	}
	return b.lastPacedTrial.CompareAndSwap(last, &now)
}
