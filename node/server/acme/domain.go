package acme

import (
	"cmp"
	"context"
	"crypto/tls"
	"sync/atomic"
	"time"
)

const (
	// checkInterval is how often a node compares a domain's certificate with the store.
	checkInterval = 10 * time.Second
	// firstCheckInterval replaces checkInterval while a first certificate is expected. With many domains, it grows by
	// checkSpacing for each.
	firstCheckInterval = time.Second
	checkSpacing       = 50 * time.Millisecond

	// recoveryPause is how long a node orders nothing after an outage of the store. The store may have come back empty,
	// and each node restores what it knows at its next check.
	recoveryPause = checkInterval + storeTimeout
	// recoveryPerDomain lengthens that pause, because only maxSyncs domains sync at once, and Redis can be far away.
	recoveryPerDomain = 150 * time.Millisecond
)

// domainState is what a node knows about a domain. Only the domain's goroutine changes it.
type domainState struct {
	name  string
	phase float64 // from 0 to 1: when in each interval the domain is checked, so that domains do not act in step

	certificate atomic.Pointer[certificate] // nil until there is one
	attempts    atomic.Pointer[attempts]    // never nil
	suggestion  atomic.Pointer[suggestion]  // never nil

	renewRequests chan renewRequest // from [Manager.Renew]

	diskFailure  lastFailure // of the last sync with the disk
	storeFailure lastFailure // of the store in the last check

	storeState storeState
	recovered  time.Time // when the last outage of the store has ended

	needsPlain       bool                        // Options.Plain has yet to be read
	plainCertificate atomic.Pointer[certificate] // found in Options.Plain, or nil
}

// storeState is what the checks of a domain have seen of the store.
type storeState int

const (
	storeNotReachedYet storeState = iota
	storeIsUp
	storeIsDown // after it was up
)

func newDomainState(name string, phase float64) *domainState {
	d := &domainState{name: name, phase: phase, renewRequests: make(chan renewRequest)}
	d.attempts.Store(&attempts{})
	d.suggestion.Store(&suggestion{})
	return d
}

// served returns the certificate that clients get, or nil if there is none.
func (d *domainState) served() *tls.Certificate {
	if c := d.servedWithRank(); c != nil {
		return c.Certificate
	}
	return nil
}

func (d *domainState) servedWithRank() *certificate {
	return cmp.Or(d.certificate.Load(), d.plainCertificate.Load())
}

// shouldOrder reports whether a certificate is due, and the pause after the last attempt is over.
func (d *domainState) shouldOrder() bool {
	return d.isDue(d.certificate.Load()) && d.attempts.Load().isPauseOver()
}

// keepCertificate keeps the certificate of one domain up to date, until ctx is canceled.
func (m *Manager) keepCertificate(ctx context.Context, d *domainState) {
	if d.served() == nil {
		m.options.Log.Warn().Str("domain", d.name).Msg("no certificate yet, clients receive an invalid one")
	}

	start := time.Now()
	for ctx.Err() == nil {
		err := m.check(ctx, d)
		if ctx.Err() == nil && d.storeFailure.set(err) {
			m.options.Log.Error().Err(err).Str("domain", d.name).Msg("certificate store failed, orders are suspended")
		}

		interval := m.checkInterval(d)
		offset := time.Duration(d.phase * float64(interval))
		sinceLastTick := (time.Since(start) + interval - offset) % interval

		select {
		case <-ctx.Done():
		case <-time.After(interval - sinceLastTick):
		case request := <-d.renewRequests:
			status, err := m.scheduleRenewal(request.ctx, d)
			request.result <- renewResult{status: status, err: err}
		}
	}
}

// checkInterval returns the time between two checks of a domain.
func (m *Manager) checkInterval(d *domainState) time.Duration {
	isPausedForHours := time.Until(d.attempts.Load().Next) > shortPause
	if d.certificate.Load() != nil || isPausedForHours {
		return checkInterval
	}

	spaced := time.Duration(len(m.allDomains())) * checkSpacing
	return min(max(firstCheckInterval, spaced), checkInterval)
}

// check syncs a domain with the store, and makes an attempt if one is due. It returns only errors of the store.
func (m *Manager) check(ctx context.Context, d *domainState) error {
	if err := m.syncs.acquire(ctx); err != nil {
		return err
	}
	err := m.syncWithStore(ctx, d)
	m.syncs.release()

	d.observeStore(err)
	if err != nil {
		return err
	}

	// Do not wait for a session, or this node would stop syncing, and miss the certificate that another one orders.
	if !m.caSessions.tryAcquire() {
		return nil
	}
	defer m.caSessions.release()

	m.refreshSuggestion(ctx, d)

	mayBeInterrupted := d.isDue(d.certificate.Load()) && d.attempts.Load().lacksResult()
	isRecovering := time.Since(d.recovered) < recoveryPause+time.Duration(len(m.allDomains()))*recoveryPerDomain
	if (d.shouldOrder() || mayBeInterrupted) && !isRecovering {
		return m.attemptWithLock(ctx, d)
	}
	return nil
}

// observeStore notices the end of an outage. A store that only starts after the node has had none.
func (d *domainState) observeStore(syncErr error) {
	if syncErr != nil {
		if d.storeState == storeIsUp {
			d.storeState = storeIsDown
		}
		return
	}

	if d.storeState == storeIsDown {
		d.recovered = time.Now()
	}
	d.storeState = storeIsUp
}
