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

// A route has two built-in limits for each address:
//
//  1. Above the failed_auth limit, wrong credentials get a 429 instead of a 401. A route's own limit for failed logins
//     replaces it.
//  2. The flood limit counts the wrong credentials that the first limit rejects, or that the route's own limit counts.
//     Above it, the address is locked out: new credentials are not even verified.
//
// Both protect the CPU time of a node rather than passwords. So each node counts for itself, and a flood costs no call
// to Redis.

const (
	// failedAuthID and failedAuthRPS are the ID and the rate per second of the first limit. If the route has a rate
	// limit per address, the first limit uses that ID and rate instead.
	failedAuthID  = "failed_auth"
	failedAuthRPS = 20

	// floodRPS is the rate per second of the flood limit.
	floodRPS = 100

	// attemptBytes is the size of credentials that counts as one attempt. Larger credentials count as several, because
	// they cost more CPU time: verifying this many bytes takes up to 1 ms, mostly if an attacker has crafted the claims
	// to be slow.
	attemptBytes = 8 << 10
)

var (
	errFailedAuth = problem.RateLimited.Because(
		"too many failed logins; a route without an ip limit allows %d per second per address", failedAuthRPS)
	errLockedOut = problem.RateLimited.Because(
		"the address has sent %d wrong credentials within 1s above the limit for failed logins", floodRPS)
)

// builtInLimit returns a limit per address whose rate per second and burst are both rps.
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

// Verifier is the component that checks credentials. A lockout applies to one verifier, so that failures at one
// middleware lock the address out of nothing else.
type Verifier int

const (
	// Internal is the gateway's own verification of tokens, on all routes.
	Internal Verifier = iota
	// External is the middleware and the authorization service of the route.
	External
)

// floodBucket returns the caller's bucket of the flood limit. For [External], there is one for each route.
func (r *Reservations) floodBucket(v Verifier) lockout.Bucket {
	b := lockout.Bucket{Limit: r.enforcer.floodLimit, Key: r.ipKey()}
	if v == External {
		b.Key += " " + r.route.label
	}
	return b
}

// CheckLockout returns an error if the address has sent too many wrong credentials to a verifier. Credentials that have
// been accepted before still pass. isKnown reports whether the request has such credentials, and is only called during
// a lockout.
func (r *Reservations) CheckLockout(v Verifier, isKnown func() bool) error {
	if r.caller.IsDryRun {
		return nil
	}

	decision, isLockedOut := r.enforcer.floods.Peek(func() lockout.Bucket { return r.floodBucket(v) })
	if !isLockedOut || isKnown() {
		return nil
	}

	r.recordLockoutDecision(decision)
	r.rejectAddress()
	return errLockedOut
}

// ChargeFailedAuth counts a request whose authentication has failed with a status of 401 or 403. cause is the error
// from package auth, or nil if a middleware or the authorization service has rejected the request. It returns an error
// if the caller has failed too often.
//
// If limits of the route count this failure, they are charged. Otherwise the failed_auth limit is, so that
// unauthenticated traffic cannot use up the limits of real users. It never charges both. The failed_auth limit would
// turn the 401 into a 429, which the route's limits do not count as a failed login. An attacker could then try
// passwords without a lockout, and would still recognize the right password by its success.
func (r *Reservations) ChargeFailedAuth(cause error, status int) error {
	if r.caller.IsDryRun {
		return nil
	}
	if indexOfLimit(r.list, r.route.failedAuth) >= 0 {
		return nil // ReserveByAddress has charged the address
	}

	// The route's limits for failed logins are charged in SettleLogin. That requires an attempt, and ReserveLogin has
	// begun none for the limits that need the user, so begin these now.
	isCounted := false
	for i, l := range r.route.All {
		if l.readsJSON {
			continue // the body has not been read, so no password in it has been tried
		}
		if !slices.Contains(l.failureStatuses, status) || !r.mayHaveFailed(cause) || r.caller.isExemptFrom(l) {
			continue
		}

		isCounted = isCounted || !l.Shadow
		if err := r.beginAttempts(r.route.All[i : i+1]); err != nil {
			return err
		}
	}
	if isCounted {
		r.chargeFlood(cause) // the client may choose the key of those limits, and so never reach them
		return nil
	}

	// Charge the first built-in limit.
	bucket := lockout.Bucket{Limit: r.route.failedAuth, Key: r.ipKey()}
	r.recordLockoutDecision(r.enforcer.failedAuth.Charge(bucket, 1))
	if r.Decision.Allowed {
		return nil
	}

	r.chargeFlood(cause)
	r.rejectAddress()
	return r.route.errFailedAuth
}

// chargeFlood charges the flood limit. A token that is merely missing, or that lacks a scope, does not count.
func (r *Reservations) chargeFlood(cause error) {
	h := r.caller.Header
	credentialBytes := len(h.Peek(fasthttp.HeaderAuthorization)) + len(h.Peek(fasthttp.HeaderCookie))
	attempts := 1 + credentialBytes/attemptBytes
	if cause == nil {
		r.enforcer.floods.Charge(r.floodBucket(External), attempts)
	} else if errors.Is(cause, auth.ErrInvalid) {
		r.enforcer.floods.Charge(r.floodBucket(Internal), attempts)
	}
}
