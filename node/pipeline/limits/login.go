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

// A limit with cost_from: "status:401,403" counts failed logins: requests whose credentials the gateway, a middleware
// or the upstream has rejected. Package lockout counts them. This file decides what a login is in HTTP, and whether it
// has failed.

// login is the state of a request for the limits that count failed logins.
type login struct {
	lockout.Request

	// awaitsChallenge means that the request has no credentials in a header, and is not a form. A 401 may then be only
	// a Basic or Digest challenge that asks for the password, which is not a failed login.
	awaitsChallenge bool

	attempts []attempt
}

// attempt is a login under one limit.
type attempt struct {
	*lockout.Attempt

	limit    *Limit
	decision limiter.Decision
}

// readLogin determines whether a request can contain credentials, in a header or in a form, and so can be a failed
// login. If the only credentials are in headers, it also computes their fingerprint, by which package lockout
// recognizes requests with the same credentials.
func readLogin(c *Caller, logins *lockout.Lockout) (l login) {
	const chunked = -1 // fasthttp's content length for a chunked body

	h := c.Header
	keys := c.Values.APIKeys() // a key in the query counts as one in a header
	isSet := func(value []byte) bool { return len(value) > 0 }
	inHeader := len(keys) > 0 || slices.ContainsFunc(h.PeekAll(fasthttp.HeaderAuthorization), isSet)

	hasBody := h.ContentLength() > 0 || h.ContentLength() == chunked
	isGetOrHead := h.IsGet() || h.IsHead()
	isForm := h.IsPost() || c.HasMethodOverride || (hasBody && isGetOrHead)
	isSafeMethod := isGetOrHead || h.IsOptions()

	l.CanFail = inHeader || isForm || hasBody || !isSafeMethod
	l.awaitsChallenge = !inHeader && !isForm

	// A request with a body gets no fingerprint, because the fingerprint covers only headers. Credentials that have
	// succeeded need no permit, so a client could otherwise send valid ones in a header, and try many passwords in the
	// body at once.
	if !inHeader || isForm || hasBody {
		return l
	}

	// The fingerprint covers all headers with credentials, including cookies, so that a client cannot keep one header
	// constant and try passwords in another.
	credentials := appendWithLength(make([]byte, 0, 512), keys)
	for name, value := range header.Fields(h) {
		if header.IsCredential(name) {
			credentials = appendWithLength(credentials, name)
			credentials = appendWithLength(credentials, value)
		}
	}
	l.Credentials = logins.Fingerprint(credentials)
	return l
}

// appendWithLength appends the length of part and then part, so that different lists of parts, such as "ab", "c" and
// "a", "bc", never have the same encoding.
func appendWithLength(to, part []byte) []byte {
	to = binary.AppendUvarint(to, uint64(len(part)))
	return append(to, part...)
}

// ReserveLogin rejects a caller who is locked out, before anybody checks the credentials. Otherwise, the caller could
// keep trying, and learn from the cookies of a login service that a password was right. Limits that need the user or
// the body are checked later, in [Reservations.Reserve].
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
			if !l.countsFailures() || isBegun || r.caller.isExemptFrom(l) {
				continue
			}
			if err := r.beginAttempt(l); err != nil {
				return err
			}
		}
	}
	return nil
}

// beginAttempt checks one limit for failed logins. If the caller has too many logins in progress, it first waits for
// some of them to finish.
func (r *Reservations) beginAttempt(l *Limit) error {
	e := r.enforcer
	r.removeRepeatedKeysOf(l)

	// Limits for failed logins have neither by_plan nor overrides, so nobody is exempt.
	allowance := r.allowance(l, r.plan)
	bucket := allowance.Bucket
	r.allowances = append(r.allowances, allowance)
	if bucket.IsZero {
		r.zeros = append(r.zeros, allowance)
		return r.enforceZeros()
	}
	if r.caller.IsDryRun {
		return nil
	}

	a, isQueued := e.logins.Begin(l.failureBucket(bucket), r.login.Request)
	r.login.attempts = append(r.login.attempts, attempt{Attempt: a, limit: l})

	if isQueued {
		err := r.caller.Queue.Wait(a)
		if errors.Is(err, limiter.ErrTooLong) {
			r.recordLockoutDecision(limiter.Decision{
				Limit:      bucket.Limit,
				Source:     limiter.SourceLocal,
				RetryAfter: time.Second,
			})
			r.rejection = rejection{name: l.Name, key: bucket.Key, keys: l.keys}
			return problem.ConcurrencyExceeded.Because("too many logins of the caller are in progress, because %w",
				l.describe())
		}
		if err != nil {
			return err
		}
	}

	start := e.now()
	decision := a.Check()
	decision.Took = e.now().Sub(start)
	r.traceCheck(&decision)

	r.login.attempts[len(r.login.attempts)-1].decision = decision
	r.recordLockoutDecision(decision)
	if l.Shadow && !decision.Allowed {
		r.noteShadowRejection(&allowance)
	}
	if !r.Decision.Allowed {
		return r.reject(&allowance)
	}
	return nil
}

// failureBucket converts a bucket of the limit to the type of package lockout.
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

	// Clients must not learn about shadow limits and global limits from the headers.
	if d.Limit.Shadow || (d.Allowed && d.Limit.Scope == limiter.ScopeGlobal) {
		d = limiter.Decision{Allowed: true, Source: d.Source, Took: d.Took}
	}

	d.Join(&r.Decision)
	r.Decision = d
}

// SettleLogin tells the limits for failed logins whether the login has failed. It reads only Status, Err, Header and
// IsAbandoned of the result. Call it as soon as the status is known, because the body can be an endless stream.
func (r *Reservations) SettleLogin(result Result) {
	for _, a := range r.login.attempts {
		switch {
		case result.IsAbandoned && r.login.CanFail:
			a.End(lockout.Abandoned)
		case result.Err != nil && !r.mayHaveFailed(result.Err):
			a.End(lockout.Refused)
		case !r.mayHaveFailed(result.Err):
			a.End(lockout.Unjudged)
		case r.login.awaitsChallenge && isChallenge(&result): // WebDAV clients wait for a challenge
			a.End(lockout.Unjudged)
		case slices.Contains(a.limit.failureStatuses, result.Status):
			a.End(lockout.Failed)
		case result.Err == nil && result.Status < fasthttp.StatusBadRequest:
			a.End(lockout.Succeeded)
		default:
			a.End(lockout.Unjudged)
		}
	}
}

// mayHaveFailed reports whether a request with the error err may have had a wrong password or key. That is not the case
// if it had no credentials or an expired token, or if its user lacks a permission.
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
