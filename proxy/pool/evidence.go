package pool

import (
	"net/netip"
	"sync"
	"time"

	"github.com/go-api-gateway-pro/gateway/proxy/breaker"
)

const (
	// successTTL is how long after a successful request a backend is assumed to work, so that failures of other
	// requests do not open its breaker. It must be longer than the pauses between the requests of a service with little
	// traffic. But it also delays opening the breaker of a backend that accepts connections and fails every request.
	successTTL = 5 * time.Second

	// failureTTL is the interval at which evidence.failures is cleared, unless breaker.open_ms is longer. A request
	// that has failed gets no trial until then. So after an outage, this is the longest that such a request is rejected
	// if other clients keep the breaker open with failing probes.
	failureTTL = 10 * time.Second

	// maxFailedClients limits the clients whose failures are recorded. Once a backend has failed this many, it is
	// assumed to fail every client.
	maxFailedClients = 1024

	// maxTrials limits the concurrent requests that bypass an open breaker, see [Backend.AdmitTrial]. It bounds how
	// many requests can hang on a backend that has stopped responding.
	maxTrials = 64

	// probeReservation is how long an open breaker's next probe is reserved for requests that have not failed at the
	// backend, after the breaker has rejected such a request. See mustYieldProbe.
	probeReservation = 10 * time.Second
)

// Request is what a backend needs to know about a request in order to admit it and to judge its result.
type Request struct {
	// Client is the client's address. It is invalid if the address is unknown.
	Client netip.Addr
	// Target is a hash of the method and the URL.
	Target uint64
	// IsUpload means that the body is still arriving from the client, so the attempt can take arbitrarily long.
	IsUpload bool
}

// repeats reports whether r and other have the same method, URL and client. It returns false if the client is unknown.
func (r Request) repeats(other Request) bool {
	return r.Client.IsValid() && r == other
}

// evidence records which requests a backend has recently served and which it has failed. It keeps one client's bad
// requests from opening the circuit breaker for everybody.
//
// Almost every application has requests that it drops or answers with 502, and anybody can send them. So a failure is
// not taken as proof that the backend would fail other clients or other URLs:
//
//   - While the backend serves other requests, failures do not open its breaker. See addFailure.
//   - If it has served no other request recently, failures do open the breaker. But a later request may still pass
//     the open breaker, until that request has failed too. See [Backend.AdmitTrial] and mustYieldProbe.
//
// These exceptions do not apply to failures that no request can provoke: failures to connect, and failures that only
// one of several equal backends has (see [Ticket.IsOutlier]).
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

// addSuccess records that the backend has served a request. It clears the failures of that request's client.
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

// addFailure records a failure that the client may have provoked, and returns how it counts for the breaker. It is a
// full Failure only if the backend has served no other request within successTTL. Otherwise, it counts at most toward
// failure_ratio.
func (e *evidence) addFailure(r Request, now time.Time) breaker.Result {
	e.mu.Lock()
	defer e.mu.Unlock()

	if !e.hasFailedLocked(r, now) {
		_, hasOtherFailure := e.failures[r.Client]
		e.failures[r.Client] = clientFailure{target: r.Target, isGeneral: hasOtherFailure}
		e.reservedUntil = time.Time{}
	}

	// The failure is probably specific to this client if the previous failure was also its own, while the latest
	// success was another client's.
	failsAlone := r.Client.IsValid() && r.Client == e.lastFailedClient && r.Client != e.lastServed.Client
	e.lastFailedClient = r.Client

	// Find the latest success of a different request. An earlier success of this same request does not excuse it.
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

// hasFailed reports whether the backend is expected to fail r, judging by its recent failures. That is the case if it
// has failed r's client for the same URL or for two different URLs. For a client without failures, it is the case if
// maxFailedClients other clients have failed.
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

// addRejection records that the breaker has rejected a request. If that request has not failed at this backend, it has
// a better chance as a probe than the ones that have. So those are barred from probing for probeReservation, see
// mustYieldProbe.
func (e *evidence) addRejection(r Request, now time.Time) {
	e.mu.Lock()
	defer e.mu.Unlock()

	if !e.hasFailedLocked(r, now) {
		e.reservedUntil = now.Add(probeReservation)
	}
}

// mustYieldProbe reports whether r must not become the probe of the open breaker, because r has already failed and a
// request without failures was recently rejected. Without this rule, a client with many failing requests would send all
// probes. The breaker would never close, and the other clients would stay on the backup.
func (e *evidence) mustYieldProbe(r Request, now time.Time) bool {
	e.mu.Lock()
	defer e.mu.Unlock()

	return now.Before(e.reservedUntil) && e.hasFailedLocked(r, now)
}
