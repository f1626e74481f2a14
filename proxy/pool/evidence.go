package pool

import (
	"net/netip"
	"sync"
	"time"

	"github.com/go-api-gateway-pro/gateway/proxy/breaker"
)

const (
	// successTTL is how long a success shows that a backend works. It must span the pauses between the requests of a
	// quiet service. It is also the time that it takes to notice a backend that accepts connections but serves nobody.
	successTTL = 5 * time.Second

	// failureTTL is how often the recorded failures expire, unless open_ms is longer. If clients with failing requests
	// take all probes after an outage, it is the longest time until the other clients get a trial.
	failureTTL = 10 * time.Second

	// maxFailedClients limits the clients whose failures are recorded. Once a backend has failed this many, it is
	// assumed to fail every client.
	maxFailedClients = 1024

	// maxTrials is how many trials can be in progress, and so how many requests a frozen backend can hold.
	maxTrials = 64

	// probeReservation is how long the next probe is reserved for a request that the backend has not failed.
	probeReservation = 10 * time.Second
)

// Request is what a backend needs to know about a request in order to admit it and to judge its result.
type Request struct {
	// Client is the client's address. It is invalid if the address is unknown.
	Client netip.Addr
	// Target is a hash of the method and the URL.
	Target uint64
	// IsUpload means that the body is still arriving, so the attempt can take any time.
	IsUpload bool
}

// repeats reports whether r is known to be the same request as other, from the same client.
func (r Request) repeats(other Request) bool {
	return r.Client.IsValid() && r == other
}

// evidence records whom a backend has served and whom it has failed.
//
// Almost every application has requests that it drops or answers with 502, and anybody can send them. So the rule is
// that a failure says nothing about other clients or other URLs:
//
//   - While the backend serves others, failures do not open its breaker. See addFailure.
//   - If it has served nobody else recently, they do open it. But a later request is only rejected once the backend
//     has failed that request too. See [Backend.AdmitTrial] and mustYieldProbe.
//
// The rule does not apply to failures that no request can provoke: connection errors, and failures that only one of
// several equal backends has (see [Ticket.IsOutlier]).
type evidence struct {
	openFor func() time.Duration // returns breaker.open_ms

	mu sync.Mutex

	lastServed    Request
	lastServedAt  time.Time
	otherServedAt time.Time // the latest success of a request other than lastServed

	// failures holds what has failed for each client since its last success. Clients with an unknown address share one
	// entry. All entries expire together, at failuresExpire.
	failures         map[netip.Addr]clientFailure
	failuresExpire   time.Time
	lastFailedClient netip.Addr

	// Until reservedUntil, a request that the backend has already failed cannot become the probe.
	reservedUntil time.Time
}

// clientFailure is what a backend has failed to serve to one client.
type clientFailure struct {
	target uint64 // see [Request.Target]
	// isGeneral means that a second URL has failed too, so the cause is more than one broken endpoint.
	isGeneral bool
}

func (e *evidence) addSuccess(r Request, now time.Time) {
	e.mu.Lock()
	defer e.mu.Unlock()

	if !r.repeats(e.lastServed) {
		e.otherServedAt = e.lastServedAt
	}
	e.lastServed = r
	e.lastServedAt = now

	delete(e.failures, r.Client)
	e.reservedUntil = time.Time{}
}

// addFailure records a failure that the client may have provoked, and returns how it counts for the breaker.
func (e *evidence) addFailure(r Request, now time.Time) breaker.Result {
	e.mu.Lock()
	defer e.mu.Unlock()

	if !e.hasFailedLocked(r, now) {
		_, hasOtherFailure := e.failures[r.Client]
		e.failures[r.Client] = clientFailure{target: r.Target, isGeneral: hasOtherFailure}
		e.reservedUntil = time.Time{}
	}

	// A client fails alone if it also had the previous failure, and the latest success was another client's.
	failsAlone := r.Client.IsValid() && r.Client == e.lastFailedClient && r.Client != e.lastServed.Client
	e.lastFailedClient = r.Client

	othersServedAt := e.lastServedAt
	if r.repeats(e.lastServed) {
		othersServedAt = e.otherServedAt
	}

	switch {
	case now.Sub(othersServedAt) >= successTTL:
		return breaker.Failure
	case failsAlone:
		return breaker.Neutral // one client's series of failures counts only once toward failure_ratio
	}
	return breaker.PartialFailure
}

// isServing reports whether the backend has recently served any request.
func (e *evidence) isServing(now time.Time) bool {
	e.mu.Lock()
	defer e.mu.Unlock()

	return now.Sub(e.lastServedAt) < successTTL
}

// hasFailed reports whether the backend has recently failed this request, its client in general, or everybody.
func (e *evidence) hasFailed(r Request, now time.Time) bool {
	e.mu.Lock()
	defer e.mu.Unlock()

	return e.hasFailedLocked(r, now)
}

func (e *evidence) hasFailedLocked(r Request, now time.Time) bool {
	if !now.Before(e.failuresExpire) {
		e.failures = map[netip.Addr]clientFailure{}
		e.failuresExpire = now.Add(max(failureTTL, e.openFor()))
	}

	failure, isKnown := e.failures[r.Client]
	if !isKnown {
		return len(e.failures) >= maxFailedClients
	}
	return failure.isGeneral || failure.target == r.Target
}

// addRejection records that the breaker has rejected a request. If the backend has not failed that request, the next
// probe is reserved for requests like it.
func (e *evidence) addRejection(r Request, now time.Time) {
	e.mu.Lock()
	defer e.mu.Unlock()

	if !e.hasFailedLocked(r, now) {
		e.reservedUntil = now.Add(probeReservation)
	}
}

// mustYieldProbe reports whether another request should be the next probe. Otherwise, a client with many failing
// requests would send all probes, and keep the other clients on the backup.
func (e *evidence) mustYieldProbe(r Request, now time.Time) bool {
	e.mu.Lock()
	defer e.mu.Unlock()

	return now.Before(e.reservedUntil) && e.hasFailedLocked(r, now)
}
