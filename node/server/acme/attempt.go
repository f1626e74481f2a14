package acme

import (
	"context"
	"crypto/tls"
	"errors"
	"sync"
	"time"
)

// orderTimeout bounds one attempt to get a certificate.
const orderTimeout = 5 * time.Minute

// errOvertaken ends an attempt because another node has taken over its domain. That happens if Redis loses the lock,
// or if this node freezes until the lock expires.
var errOvertaken = errors.New("another node has taken over the order")

// attemptWithLock makes one attempt to order a certificate, unless another node is making one. It returns only errors
// of the store. The result of the order is in the domain's attempts.
func (m *Manager) attemptWithLock(ctx context.Context, d *domainState) error {
	lock := m.store.newLock(d.name, orderLockTime)
	hasLock, err := lock.hold(ctx)
	if !hasLock {
		return err
	}

	ctx, cancel := context.WithCancelCause(ctx)
	defer cancel(nil)
	release := lock.keep(func() { cancel(errOvertaken) })
	defer release()

	// Another node may have made an attempt before this one had the lock.
	if err := m.syncWithStore(ctx, d); err != nil {
		return err
	}

	// A running attempt would have the lock. The version stays, so a result that arrives after all still wins.
	record := *d.attempts.Load()
	if record.lacksResult() && !record.isPauseOver() {
		record.Failure = interrupted
		d.attempts.Store(&record)
	}

	if !d.shouldOrder() {
		return nil
	}
	return m.attempt(ctx, d, lock)
}

// attempt orders a certificate, and records the result. The caller holds the domain's lock. It returns only errors of
// the store.
func (m *Manager) attempt(ctx context.Context, d *domainState, lock *lock) error {
	old := d.certificate.Load()
	record := *d.attempts.Load()
	continued := record.orderToContinue(old)
	request := &orderRequest{domain: d.name, replaces: old, pending: continued}

	// The attempt counts from the moment at which it costs something at the CA, so an earlier restart causes no pause.
	begin := sync.OnceFunc(func() { record = record.begun(old) })

	request.save = func(order pendingOrder) error {
		if err := m.confirmTurn(ctx, d, lock, old, record.Version); err != nil {
			return err
		}

		begin()
		record = record.withOrder(order)
		d.attempts.Store(new(record))
		return m.syncWithStore(ctx, d)
	}

	orderCtx, cancel := context.WithTimeout(ctx, orderTimeout)
	defer cancel()
	ordered, err := m.order(orderCtx, request)
	if errors.Is(err, errOvertaken) || (err != nil && ctx.Err() != nil) {
		return nil // another node goes on, or this one is stopping, or the domain was removed
	}

	minPause := retryAfter(err)
	if err == nil {
		m.options.Log.Info().Str("domain", d.name).Msg("certificate ordered")
		err = m.installOrdered(d, ordered)

		// After an error here, the next certificate would be no better, unless this one has waited for its download.
		if continued == nil || continued.URL != request.pending.URL {
			minPause = longPause
		}
		request.pending = nil
	}

	begin() // an earlier error needs a pause too, or the nodes would call a CA that is down every second
	if err == nil {
		record = record.succeeded(d.certificate.Load().lifetime())
	} else {
		record.Order = request.pending
		record = record.failed(describe(err), minPause, old)
		m.options.Log.Error().
			Str("error", record.Failure).
			Str("domain", d.name).
			Stringer("retry_in", record.Pause).
			Msg("cannot get a certificate")
	}
	d.attempts.Store(&record)
	return m.syncWithStore(context.WithoutCancel(ctx), d) // a node that is stopping must not lose the certificate
}

// confirmTurn returns errOvertaken unless this node still has the lock, and the store still has the certificate and the
// version of the attempts that the node knows. The lock alone is not enough: while this node was frozen, another one
// can have taken it, ordered, and released it.
func (m *Manager) confirmTurn(ctx context.Context, d *domainState, lock *lock, old *certificate, version uint) error {
	hasLock, err := lock.hold(ctx)
	if err != nil {
		return err
	}
	if err := m.syncWithStore(ctx, d); err != nil {
		return err
	}

	if !hasLock || d.certificate.Load() != old || d.attempts.Load().Version != version {
		return errOvertaken
	}
	return nil
}

// installOrdered serves a new certificate if it is usable. It returns an error if the domain still needs another one.
func (m *Manager) installOrdered(d *domainState, ordered *tls.Certificate) error {
	c := successor(d.certificate.Load(), ordered)
	if err := c.checkUsable(d.name); err != nil {
		return err
	}

	m.install(d, c)
	if time.Now().After(c.expiry()) {
		return errors.New("the new certificate has already expired; check the clock of the node")
	}
	return nil
}
