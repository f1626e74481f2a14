package pipeline

import (
	"context"
	"errors"
	"slices"
	"time"

	"github.com/valyala/fasthttp"

	"github.com/go-api-gateway-pro/gateway/auth"
	"github.com/go-api-gateway-pro/gateway/limiter"
)

// A limit with cost_from: "status:401,403" counts requests whose credentials the gateway, a middleware or the upstream has rejected. Each request reserves a
// token until its status is known, so parallel guesses do not help.

// needsUser reports whether the limit can only find its bucket after the authentication.
func (l *Limit) needsUser() bool {
	return l.number >= 0 || slices.ContainsFunc(l.keys, func(key limitKey) bool { return key.scope == limiter.ScopeUser || key.scope == limiter.ScopeClaim })
}

// guessWait is how long a login waits for others of the same caller.
const guessWait = 10 * time.Second

// parallelGuesses returns the limit for logins of one caller at the same time. Others wait, because their tokens are only missing until the
// first ones have succeeded. It is half the limit: some tokens may have been used by failures, and some may be on their way back.
func (l *Limit) parallelGuesses() *limiter.Limit {
	return &limiter.Limit{
		ID: "parallel:" + l.ID, Name: l.Name, Scope: l.Scope, Kind: limiter.Concurrency, Capacity: (l.Capacity + 1) / 2, Wait: guessWait,
		Shadow: l.Shadow, OnRedisDown: limiter.DownOpen, Failures: true,
	}
}

// reserveGuess takes the tokens before anybody checks the credentials. Otherwise, a blocked client could go on guessing, and learn from the
// cookies of a login service that it was right.
func (req *request) reserveGuess() error {
	if len(req.route.limitsOfGuesses) == 0 {
		return nil
	}
	var buckets []limiter.Bucket
	for _, l := range req.route.limitsOfGuesses {
		if l.except.Contain(req.Client.IP) {
			continue
		}
		bucket := l.bucket(req)
		if err := req.charge([]limiter.Bucket{{Limit: l.parallel, Key: bucket.Key}}); err != nil {
			return err
		}
		buckets = append(buckets, bucket)
	}
	return req.charge(buckets)
}

// wasGuess reports whether a request that was rejected with this error may have had a wrong password or key. Requests without credentials
// have not, nor those with a token that was valid before, or whose user lacks a right.
func (req *request) wasGuess(err error) bool {
	if _, isOfMiddleware := errors.AsType[*middlewareError](err); err != nil && !isOfMiddleware && !errors.Is(err, context.Canceled) {
		return errors.Is(err, auth.ErrInvalid) && !errors.Is(err, auth.ErrOutdated)
	}
	return req.sent.mayBeLogin
}

// mayBeLogin reports whether the request has credentials in a header, or can be a form with a password.
func (req *request) mayBeLogin() bool {
	h := &req.ctx.Request.Header
	has := func(name string) bool { // the first of several can be empty
		return slices.ContainsFunc(h.PeekAll(name), func(value []byte) bool { return len(value) > 0 })
	}
	isForm := !h.IsGet() && !h.IsHead() && !h.IsOptions() || req.MethodOverride != "" || bodySize(&req.ctx.Request) != 0
	return isForm || has(fasthttp.HeaderAuthorization) || has(auth.APIKeyHeader)
}

// chargeGuess charges a request that is rejected with this error and status before its other limits are checked. It returns an error if
// the caller has made too many guesses. isCounted is false if no limit counts this one.
func (req *request) chargeGuess(cause error, status int) (isCounted bool, err error) {
	if !req.wasGuess(cause) {
		return false, nil
	}
	for _, l := range req.route.Limits {
		if !slices.Contains(l.failures, status) || l.except.Contain(req.Client.IP) {
			continue
		}
		isCounted = isCounted || !l.Shadow
		if slices.Contains(req.route.limitsOfGuesses, l) {
			continue // it has its token
		}
		if err := req.charge([]limiter.Bucket{l.bucket(req)}); err != nil {
			return true, err
		}
	}
	return isCounted, nil
}
