package acme

import (
	"context"
	"errors"
	"time"
)

// renewTimeout is how long [Manager.Renew] waits for the domain's goroutine and its lock.
const renewTimeout = 10 * time.Second

// [Manager.Renew] returns one of these errors, or an error from the store.
var (
	ErrUnknownDomain = errors.New("the domain is not in server.tls.acme.domains")
	ErrBusy          = errors.New("an order may be in progress; check gateway certificates list in a minute")
)

// renewRequest asks a domain's goroutine to call [Manager.scheduleRenewal].
type renewRequest struct {
	ctx    context.Context
	result chan<- renewResult // has room for the result
}

// Renew makes the cluster order a certificate with a new key now, whatever the schedule says. It returns once that is
// stored, with the status from before the order. The order has succeeded when [Status.Serial] changes.
//
// It does not join a running order, because that order's key may be as exposed as the one that is to be replaced.
func (m *Manager) Renew(ctx context.Context, domain string) (Status, error) {
	m.mu.RLock()
	d := m.byName[domain]
	m.mu.RUnlock()
	if d == nil {
		return Status{}, ErrUnknownDomain
	}

	ctx, cancel := context.WithTimeout(ctx, renewTimeout)
	defer cancel()

	result := make(chan renewResult, 1)
	select {
	case d.renewRequests <- renewRequest{ctx: ctx, result: result}:
		r := <-result
		return r.status, r.err
	case <-ctx.Done():
		if failure := d.storeFailure.text(); failure != "" { // the goroutine waits for a store that hangs
			return Status{}, errors.New(failure)
		}
		return Status{}, ErrBusy
	}
}

// renewResult is the result of [Manager.Renew].
type renewResult struct {
	status Status
	err    error
}

// scheduleRenewal stores that the domain's certificate is due, and ends the pause after failed attempts.
func (m *Manager) scheduleRenewal(ctx context.Context, d *domainState) (Status, error) {
	lock := m.store.newLock(d.name, orderLockTime)
	if err := lock.wait(ctx); errors.Is(err, errLocked) {
		return Status{}, ErrBusy
	} else if err != nil {
		return Status{}, err
	}
	defer lock.release()

	ctx = context.WithoutCancel(ctx) // the time may be up by now, and each call has its own timeout
	if err := m.syncWithStore(ctx, d); err != nil {
		return Status{}, err
	}
	d.attempts.Store(new(d.attempts.Load().restarted(d.certificate.Load())))
	m.authority.Load().forgetRegistration()

	err := m.syncWithStore(ctx, d)
	d.storeFailure.set(err)
	return m.status(d), err
}
