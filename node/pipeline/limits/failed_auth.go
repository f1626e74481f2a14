package limits

import (
	"errors"
	"slices"
	"time"

	"github.com/valyala/fasthttp"

	"github.com/go-api-gateway-pro/gateway/auth"
	"github.com/go-api-gateway-pro/gateway/limiter"
	"github.com/go-api-gateway-pro/gateway/limiter/lockout"
	"github.com/go-api-gateway-pro/gateway/node/problem"
)

// Routes without a limit for failed logins have two built-in ones for each address. Above the first, wrong credentials
// get a 429 instead of a 401. Above the second, new credentials are not verified. Both protect the CPU time of a node
// rather than passwords, so each node counts for itself, and a flood costs no call to Redis.

const (
	// failedAuthID identifies the first limit on routes without a limit per IP address.
	failedAuthID = "failed_auth"
	// failedAuthRPS is its rate.
	failedAuthRPS = 20
	// floodRPS is the rate of the second limit, which counts the wrong credentials that the first one rejects.
	floodRPS = 100
	// attemptBytes is the size of credentials that counts as one attempt. Larger ones count as several, because
	// verifying takes up to 1 ms for this size, mostly for claims that are made to be slow.
	attemptBytes = 8 << 10
)

var (
	errFailedAuth = problem.RateLimited.Because("too many failed logins; a route without an ip limit allows %d per second per address", failedAuthRPS)
	errLockedOut  = problem.RateLimited.Because("the address has sent %d wrong credentials within 1s above the limit for failed logins", floodRPS)
)

func builtInLimit(rps int) *limiter.Limit {
	return &limiter.Limit{
		ID:       failedAuthID,
		Name:     limiter.ScopeIP,
		Scope:    limiter.ScopeIP,
		Rate:     rps,
		Capacity: rps,
		Period:   time.Second,
	}
}

// Verifier is the component that checks credentials. A lockout applies to one of them, so that failures at one
// middleware block nothing else.
type Verifier int

const (
	// Internal is the gateway's own verification of tokens, on all routes.
	Internal Verifier = iota
	// External is the middleware and the authorization service of the route.
	External
)

func (r *Reservations) floodBucket(v Verifier) lockout.Bucket {
	b := lockout.Bucket{Limit: r.enforcer.floodLimit, Key: r.ipKey()}
	if v == External {
		b.Key += " " + r.route.label
	}
	return b
}

// CheckLockout returns an error if the address has sent too many wrong credentials to a verifier. Only then does it
// call isKnown, which reports whether the credentials of the request have been accepted before; these pass.
func (r *Reservations) CheckLockout(v Verifier, isKnown func() bool) error {
	if r.caller.IsDryRun {
		return nil
	}
	d, isLockedOut := r.enforcer.floods.Peek(func() lockout.Bucket { return r.floodBucket(v) })
	if !isLockedOut || isKnown() {
		return nil
	}
	r.recordLockoutDecision(d)
	r.rejectAddress()
	return errLockedOut
}

// ChargeFailedAuth counts a request whose authentication has failed with a status of 401 or 403. cause is the error of
// package auth, or nil if a middleware or the authorization service has denied the request. It returns an error if the
// caller has failed too often.
//
// If limits of the route count this failure, only they are charged. Otherwise the built-in limits are, so that
// unauthenticated traffic cannot use up the limits of real users. Never both: the 429 of a built-in limit would not
// count as a failed login, while the right password would be accepted.
func (r *Reservations) ChargeFailedAuth(cause error, status int) error {
	if r.caller.IsDryRun {
		return nil
	}
	if indexOfLimit(r.list, r.route.failedAuth) >= 0 {
		return nil // ReserveByAddress has charged the address
	}
	isCounted := false
	for i, l := range r.route.All {
		if !slices.Contains(l.failures, status) || !r.mayHaveFailed(cause) || l.except.Contains(r.caller.IP) {
			continue
		}
		isCounted = isCounted || !l.Shadow
		if err := r.beginAttempts(r.route.All[i : i+1]); err != nil { // a limit that needs the user has not begun
			return err
		}
	}
	if isCounted {
		return nil
	}
	r.recordLockoutDecision(r.enforcer.failedAuth.Charge(lockout.Bucket{Limit: r.route.failedAuth, Key: r.ipKey()}, 1))
	if r.Decision.Allowed {
		return nil
	}

	h := r.caller.Header
	attempts := 1 + (len(h.Peek(fasthttp.HeaderAuthorization))+len(h.Peek(fasthttp.HeaderCookie)))/attemptBytes
	if cause == nil {
		r.enforcer.floods.Charge(r.floodBucket(External), attempts)
	} else if errors.Is(cause, auth.ErrInvalid) { // and not only a missing token or scope
		r.enforcer.floods.Charge(r.floodBucket(Internal), attempts)
	}
	r.rejectAddress()
	return r.route.errFailedAuth
}
