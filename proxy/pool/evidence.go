package pool

import (
	"net/netip"
	"sync"
	"time"
)

const (
	// successTTL is how long a success shows that a backend works. It must span the pauses between the requests of a
	// quiet service. It is also the time that it takes to notice a backend that accepts connections but serves nobody.
	successTTL = 5 * time.Second

	// failedClientsTTL is how often the set of failed clients is cleared, unless open_ms is longer. maxFailedClients is
	// its capacity. Together they bound the trials that a dead backend receives.
	failedClientsTTL = 30 * time.Second
	maxFailedClients = 1024

	// probeReservation is how long the next probe is reserved for a client that the backend has not failed.
	probeReservation = 10 * time.Second
)

// Request is what a backend needs to know about a request in order to admit it and to judge its result.
type Request struct {
	// Client is the address of the client. It is invalid if that is unknown.
	Client netip.Addr
	// Target is a hash of the method and the URL.
	Target uint64
	// IsUpload means that the body is still arriving, so the attempt can take any time.
	IsUpload bool
}

// repeats reports whether the same client is known to ask for the same thing again.
func (r Request) repeats(other Request) bool {
	return r.Client.IsValid() && r == other
}

// evidence records whom a backend has served and whom it has failed.
//
// Almost every application has requests that it drops or answers with 502, and anybody can send them. So the rule is
// that a failure says nothing about other clients:
//
//   - While the backend serves others, failures do not open its breaker. See servesOthers.
//   - If nobody else was there, they do open it. But a client that comes later is only turned away once the backend
//     has failed that client too. See [Backend.AdmitTrial] and mustYieldProbe.
//
// The rule does not apply to failures that no request can provoke: connection errors, and failures that only one of
// several equal backends has (see [Ticket.IsOutlier]).
type evidence struct {
	openFor func() time.Duration // returns breaker.open_ms

	mu sync.Mutex

	lastServed    Request
	lastServedAt  time.Time
	otherServedAt time.Time // the latest success of a request other than lastServed

	failedClients map[netip.Addr]bool // all unknown clients share the invalid address
	clearedAt     time.Time           // when failedClients was last cleared
	reservedUntil time.Time           // until then, failed clients send no probes
}

func (e *evidence) addSuccess(r Request, now time.Time) {
	e.mu.Lock()
	defer e.mu.Unlock()

	if !r.repeats(e.lastServed) {
		e.otherServedAt = e.lastServedAt
	}
	e.lastServed = r
	e.lastServedAt = now
	e.reservedUntil = time.Time{}
}

// servesOthers reports whether the backend has recently served another client or another URL.
func (e *evidence) servesOthers(r Request, now time.Time) bool {
	e.mu.Lock()
	defer e.mu.Unlock()

	servedAt := e.lastServedAt
	if r.repeats(e.lastServed) {
		servedAt = e.otherServedAt
	}
	return now.Sub(servedAt) < successTTL
}

// addFailedClient reports whether it has added the client. It does not if the client is known, or if the set is full.
func (e *evidence) addFailedClient(client netip.Addr, now time.Time) bool {
	e.mu.Lock()
	defer e.mu.Unlock()

	if e.hasFailedLocked(client, now) {
		return false
	}
	e.failedClients[client] = true
	e.reservedUntil = time.Time{}
	return true
}

func (e *evidence) removeFailedClient(client netip.Addr) {
	e.mu.Lock()
	defer e.mu.Unlock()

	delete(e.failedClients, client)
}

// hasFailed reports whether the backend has recently failed this client, or so many that they stand for everybody.
func (e *evidence) hasFailed(client netip.Addr, now time.Time) bool {
	e.mu.Lock()
	defer e.mu.Unlock()

	return e.hasFailedLocked(client, now)
}

func (e *evidence) hasFailedLocked(client netip.Addr, now time.Time) bool {
	if now.Sub(e.clearedAt) >= max(failedClientsTTL, e.openFor()) {
		e.failedClients = map[netip.Addr]bool{}
		e.clearedAt = now
	}
	return e.failedClients[client] || len(e.failedClients) >= maxFailedClients
}

// addRejection records that the breaker has rejected a client.
func (e *evidence) addRejection(client netip.Addr, now time.Time) {
	e.mu.Lock()
	defer e.mu.Unlock()

	if !e.hasFailedLocked(client, now) {
		e.reservedUntil = now.Add(probeReservation)
	}
}

// mustYieldProbe reports whether another client should send the next probe. Otherwise, a client with many failing
// requests would send all probes, and keep the other clients on the backup.
func (e *evidence) mustYieldProbe(client netip.Addr, now time.Time) bool {
	e.mu.Lock()
	defer e.mu.Unlock()

	return now.Before(e.reservedUntil) && e.hasFailedLocked(client, now)
}
