package limits

import (
	"context"
	"errors"
	"slices"
	"strconv"
	"strings"
	"time"

	"github.com/valyala/fasthttp"

	"github.com/go-api-gateway-pro/gateway/auth"
	"github.com/go-api-gateway-pro/gateway/limiter"
)

// A limit with cost_from: "status:401,403" counts failed logins: requests whose credentials the gateway, a middleware or the
// upstream has rejected. Each request reserves a token until its status is known, so parallel attempts do not help.

// loginWait is how long a login waits for other logins of the same caller.
const loginWait = 10 * time.Second

// parallelLogins returns the limit for concurrent logins of one caller. Further logins wait, because their tokens are only
// missing until the first ones have succeeded. It is half the limit: failures may have used some tokens, and refunds
// may be on their way.
func (l *Limit) parallelLogins() *limiter.Limit {
	return &limiter.Limit{
		ID: "parallel:" + l.ID, Name: l.Name, Scope: l.Scope, Kind: limiter.Concurrency, Capacity: (l.Capacity + 1) / 2, Wait: loginWait,
		Shadow: l.Shadow, OnRedisDown: limiter.DownOpen, Failures: true,
	}
}

// ReserveLogin takes the tokens for a failed login before anybody checks the credentials. Otherwise, a client that is locked
// out could go on trying, and learn from the cookies of a login service that a password was right.
func (r *Reservations) ReserveLogin(ctx context.Context) error {
	if len(r.route.login) == 0 {
		return nil
	}
	var buckets []limiter.Bucket
	for _, l := range r.route.login {
		if l.except.Contain(r.caller.IP) {
			continue
		}
		bucket := r.bucket(l)
		if err := r.charge(ctx, []limiter.Bucket{{Limit: l.parallel, Key: bucket.Key}}); err != nil {
			return err
		}
		buckets = append(buckets, bucket)
	}
	return r.charge(ctx, buckets)
}

// SettleLogin settles the limits that count failed logins; status and err are as in [Result]. Call it as soon as the
// status is known, because the body can be a stream that never ends.
func (r *Reservations) SettleLogin(status int, err error) {
	for i := len(r.list) - 1; i >= 0; i-- { // backwards, so that a token is refunded before the next login gets the permit
		reservation := &r.list[i]
		limit := reservation.Limit
		if !limit.Failures || reservation.IsSettled() {
			continue
		}
		isListed := strings.Contains(limit.CostFrom, strconv.Itoa(status))
		switch {
		case limit.Kind == limiter.Concurrency:
			reservation.Commit()
		// A disconnect counts as a failure. Otherwise an attacker could infer it from the delay, and leave before being charged.
		case !r.isLoginAttempt(err) || !isListed && !errors.Is(err, context.Canceled):
			reservation.CommitCost(0, true)
		default:
			reservation.CommitCost(1, true)
			if isListed && limit.Block > 0 {
				r.enforcer.limiter.CountFailure(context.Background(), limiter.Bucket{Limit: limit, Key: reservation.Key})
			}
		}
	}
}

// isLoginAttempt reports whether a request that has ended with err may have had a wrong password or key. A request without
// credentials has not, nor one with an expired token, nor one whose user lacks a right.
func (r *Reservations) isLoginAttempt(err error) bool {
	if err == nil || errors.Is(err, ErrMiddleware) || errors.Is(err, context.Canceled) {
		return r.mayBeLogin
	}
	return errors.Is(err, auth.ErrInvalid) && !errors.Is(err, auth.ErrOutdated)
}

// mayBeLogin reports whether a request has credentials in a header, or can be a form with a password.
func mayBeLogin(c *Caller) bool {
	h := c.Header
	has := func(name string) bool { // the first of several can be empty
		return slices.ContainsFunc(h.PeekAll(name), func(value []byte) bool { return len(value) > 0 })
	}
	hasBody := h.ContentLength() > 0 || h.ContentLength() == -1 // chunked
	isForm := !h.IsGet() && !h.IsHead() && !h.IsOptions() || c.HasMethodOverride || hasBody
	return isForm || has(fasthttp.HeaderAuthorization) || has(auth.APIKeyHeader)
}

// ChargeFailedAuth counts a request whose authentication has failed with a status of 401 or 403. cause is the error of
// package auth, or nil if a middleware or the authorization service has denied the request. It returns an error if the
// caller has failed too often.
//
// If limits of the route count this failure, only they are charged. Otherwise the request is charged to a limit per
// address, so that unauthenticated traffic cannot use up the limits of real users. Never to both: the 429 of the
// limit per address would not count as a failed login, while the right password would be accepted.
func (r *Reservations) ChargeFailedAuth(ctx context.Context, cause error, status int) error {
	if slices.ContainsFunc(r.list, func(taken limiter.Reservation) bool { return taken.Limit == r.route.failedAuth }) {
		return nil // ReserveByAddress has charged the address
	}
	isCounted := false
	for _, l := range r.route.All {
		if !slices.Contains(l.failures, status) || !r.isLoginAttempt(cause) || l.except.Contain(r.caller.IP) {
			continue
		}
		isCounted = isCounted || !l.Shadow
		if l.parallel != nil {
			continue // ReserveLogin has taken the token
		}
		if err := r.charge(ctx, []limiter.Bucket{r.bucket(l)}); err != nil {
			return err
		}
	}
	if isCounted {
		return nil
	}

	err := r.chargeNow(ctx, []limiter.Bucket{{Limit: r.route.failedAuth, Key: r.ipKey(), Cost: 1, NoWait: true}})
	if err == nil {
		return nil
	}
	if cause == nil {
		r.countAttempt(External)
	} else if errors.Is(cause, auth.ErrInvalid) { // and not only a missing token or scope
		r.countAttempt(Internal)
	}
	r.rejectAddress()
	if r.Decision.Source == limiter.SourceClosed {
		return err
	}
	return r.route.errFailedAuth
}
