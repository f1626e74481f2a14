package limits

import (
	"bytes"
	"encoding/binary"
	"errors"
	"slices"
	"time"

	"github.com/valyala/fasthttp"

	"github.com/go-api-gateway-pro/gateway/auth"
	"github.com/go-api-gateway-pro/gateway/internal/header"
	"github.com/go-api-gateway-pro/gateway/limiter"
	"github.com/go-api-gateway-pro/gateway/limiter/lockout"
	"github.com/go-api-gateway-pro/gateway/node/problem"
)

// A limit with cost_from: "status:401,403" counts failed logins: requests whose credentials the gateway, a
// middleware or the upstream has rejected. Package lockout counts them. This file decides what a login is
// in HTTP, and how it has ended.

// login is a request as the limits for failed logins see it.
type login struct {
	lockout.Request

	awaitsChallenge bool // it has no credentials in a header, and is not a form
	attempts        []attempt
}

// attempt is a login under one limit.
type attempt struct {
	*lockout.Attempt

	limit    *Limit
	decision limiter.Decision
}

// readLogin finds out whether a request can have a password, in a header or in a form.
func readLogin(c *Caller, logins *lockout.Lockout) (l login) {
	h := c.Header
	keys := c.Values.APIKeys()
	inHeader := len(keys) > 0 || // a key in the query counts as one in a header
		slices.ContainsFunc(h.PeekAll(fasthttp.HeaderAuthorization), func(value []byte) bool { return len(value) > 0 })
	hasBody := h.ContentLength() > 0 || h.ContentLength() == -1 // chunked
	isForm := h.IsPost() || c.HasMethodOverride || (hasBody && (h.IsGet() || h.IsHead()))
	l.CanFail = inHeader || isForm || hasBody || (!h.IsGet() && !h.IsHead() && !h.IsOptions())
	l.awaitsChallenge = !inHeader && !isForm
	if !inHeader || isForm || hasBody {
		return l // no fingerprint, because a password in the body would ride on the credentials in the header
	}
	credentials := append(binary.AppendUvarint(make([]byte, 0, 512), uint64(len(keys))), keys...)
	for name, value := range header.Fields(h) {
		if header.IsCredential(name) { // all of them, for the same reason; also cookies
			credentials = append(binary.AppendUvarint(credentials, uint64(len(name))), name...)
			credentials = append(binary.AppendUvarint(credentials, uint64(len(value))), value...)
		}
	}
	l.Credentials = logins.Fingerprint(credentials)
	return l
}

// ReserveLogin rejects a caller who is locked out, before anybody checks the credentials. Otherwise, the caller could
// keep trying, and learn from the cookies of a login service that a password was right. Limits that need the user
// follow in [Reservations.Reserve].
func (r *Reservations) ReserveLogin() error {
	return r.beginAttempts(r.route.login)
}

// beginAttempts checks the limits for failed logins among these limits, unless the request has passed them before.
func (r *Reservations) beginAttempts(lists ...[]*Limit) error {
	if !r.route.countsFailures {
		return nil
	}
	for _, list := range lists {
		for _, l := range list {
			isBegun := slices.ContainsFunc(r.login.attempts, func(a attempt) bool { return a.limit.ID == l.ID })
			if l.failures == nil || isBegun || l.except.Contains(r.caller.IP) {
				continue
			}
			if err := r.beginAttempt(l); err != nil {
				return err
			}
		}
	}
	return nil
}

func (r *Reservations) beginAttempt(l *Limit) error {
	e := r.enforcer
	bucket := r.bucket(l)
	if r.caller.IsDryRun {
		r.pretend(bucket)
		return nil
	}
	a, isQueued := e.logins.Begin(l.failureBucket(bucket), r.login.Request)
	r.login.attempts = append(r.login.attempts, attempt{Attempt: a, limit: l})
	if isQueued {
		if err := r.caller.Queue.Wait(a); errors.Is(err, limiter.ErrTooLong) {
			r.recordLockoutDecision(limiter.Decision{Limit: bucket.Limit, Source: limiter.SourceLocal, RetryAfter: time.Second})
			r.rejection = rejection{name: l.Name, key: bucket.Key, keys: l.keys}
			return problem.ConcurrencyExceeded.Because("too many logins of the caller are in progress, because %w", l.describe())
		} else if err != nil {
			return err
		}
	}
	start := e.now()
	d := a.Check()
	d.Took = e.now().Sub(start)
	r.traceCheck(&d)
	r.login.attempts[len(r.login.attempts)-1].decision = d
	r.recordLockoutDecision(d)
	if !r.Decision.Allowed {
		return r.reject(bucket)
	}
	return nil
}

// failureBucket returns a bucket of the limit as package lockout needs it.
func (l *Limit) failureBucket(b limiter.Bucket) lockout.Bucket {
	return lockout.Bucket{
		Limit:      b.Limit,
		Key:        b.Key,
		Block:      time.Duration(l.Config.BlockS) * time.Second,
		Configured: &l.Limit,
	}
}

// recordLockoutDecision counts a decision of package lockout in the metrics, and merges it into r.Decision. A shadow
// limit leaves the request allowed.
func (r *Reservations) recordLockoutDecision(d limiter.Decision) {
	r.enforcer.limiter.Count(d.Limit, d.Allowed, d.Source)
	switch {
	case d.Limit.Shadow && !d.Allowed:
		d = limiter.Decision{Allowed: true, Shadow: d.Limit, Source: d.Source, Took: d.Took}
	case d.Allowed && (d.Limit.Shadow || d.Limit.Scope == limiter.ScopeGlobal): // clients must not learn about these
		d = limiter.Decision{Allowed: true, Source: d.Source, Took: d.Took}
	}
	d.Join(&r.Decision)
	r.Decision = d
}

// SettleLogin ends the attempts of the request; only Status, Err, Header and IsAbandoned of the result are read. Call
// it as soon as the status is known, because the body can be a stream that never ends.
func (r *Reservations) SettleLogin(result Result) {
	for _, a := range r.login.attempts {
		switch {
		case result.IsAbandoned && r.login.CanFail:
			a.End(lockout.Abandoned)
		case !r.mayHaveFailed(result.Err):
			a.End(lockout.Unjudged)
		case r.login.awaitsChallenge && isChallenge(&result): // WebDAV clients send their password only afterwards
			a.End(lockout.Unjudged)
		case slices.Contains(a.limit.failures, result.Status):
			a.End(lockout.Failed)
		case result.Err == nil && result.Status < fasthttp.StatusBadRequest:
			a.End(lockout.Succeeded)
		default:
			a.End(lockout.Unjudged)
		}
	}
}

// mayHaveFailed reports whether a request that has ended with err may have had a wrong password or key. A request
// without credentials has not, nor one with an expired token, nor one whose user lacks a permission.
func (r *Reservations) mayHaveFailed(err error) bool {
	if err == nil || errors.Is(err, ErrMiddleware) {
		return r.login.CanFail
	}
	return errors.Is(err, auth.ErrInvalid) && !errors.Is(err, auth.ErrOutdated)
}

// isChallenge reports whether a response asks for a password in the Authorization header (RFC 9110, section 11.6.1).
func isChallenge(result *Result) bool {
	if result.Status != fasthttp.StatusUnauthorized {
		return false
	}
	for _, line := range result.Header.PeekAll(fasthttp.HeaderWWWAuthenticate) {
		for challenge := range bytes.SplitSeq(line, []byte(",")) {
			scheme, _, _ := bytes.Cut(bytes.TrimSpace(challenge), []byte(" "))
			if bytes.EqualFold(scheme, []byte("Basic")) || bytes.EqualFold(scheme, []byte("Digest")) {
				return true
			}
		}
	}
	return false
}
