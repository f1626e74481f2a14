package limits

import (
	"fmt"
	"slices"
	"strings"
	"time"

	"github.com/go-api-gateway-pro/gateway/internal/secret"
	"github.com/go-api-gateway-pro/gateway/limiter"
	"github.com/go-api-gateway-pro/gateway/node/problem"
)

// rejection is the bucket that has rejected a request. The zero value means that none has.
type rejection struct {
	id   string // the ID of the limit, for [Set.LookUp]
	name string // the name of the limit, as in the RateLimit-Policy header
	key  string // the key of the bucket, which can contain secrets
	keys []key  // the elements of key_by, one for each comma-separated part of key

	reason string // see [Reservations.RejectionInWords]
}

// reject records for the access log which bucket has rejected the request, and returns the error for the client.
func (r *Reservations) reject(a *Allowance) error {
	l := a.entry
	b := a.Bucket
	r.rejection = rejection{id: b.Limit.ID, name: b.Limit.Name, key: b.Key, keys: l.keys, reason: l.reason()}

	// The caller gets a higher number when the override ends, so that is when to try again.
	if a.isLowered {
		untilEnd := r.untilOverrideEnds(a)
		r.Decision.RetryAfter = min(r.Decision.RetryAfter, untilEnd)
		r.Decision.ResetAfter = min(r.Decision.ResetAfter, untilEnd)
	}

	if r.Decision.Unconfirmed || r.Decision.Source == limiter.SourceClosed {
		r.rejection.reason = "limit cannot be checked without Redis"
	}

	err := r.explainRejection(a)
	if r.Decision.RetryAfter >= limiter.Never {
		return creditError{err}
	}
	return err
}

// untilOverrideEnds returns how long the override of an allowance still lasts, or [limiter.Never] if it has no end.
func (r *Reservations) untilOverrideEnds(a *Allowance) time.Duration {
	if a.Number.Until.IsZero() {
		return limiter.Never
	}
	return min(a.Number.Until.Sub(r.enforcer.now()), limiter.Never)
}

// creditError is a rejection that no waiting ends. The client gets [problem.CreditUsedUp], and the log the cause.
type creditError struct{ cause error }

func (e creditError) Error() string { return e.cause.Error() }

func (e creditError) Unwrap() []error { return []error{problem.CreditUsedUp, e.cause} }

// explainRejection returns the problem for the decision, with the setting or the number that has caused it.
func (r *Reservations) explainRejection(a *Allowance) error {
	l := a.entry
	b := a.Bucket

	visible := l.problem()
	if r.Decision.Unconfirmed {
		visible = problem.QuotaUnavailable
	}

	switch {
	case r.Decision.Source == limiter.SourceClosed && l.OnRedisDown == limiter.DownClosed:
		return visible.Because("Redis is unavailable, and %s is closed", l.setting+".on_redis_down")
	case r.Decision.Unconfirmed:
		return visible.Because("Redis is unavailable, and the caller has used what this node may admit without it; %w",
			l.describe())
	case a.Number.Source == FromOverride:
		return fmt.Errorf("%w: the caller's override is %s", l.errExceeded, a.Override)
	case a.Number.Source == FromClaim && b.IsZero:
		return fmt.Errorf("%w: the claim of the caller is below 1, or no number", l.errExceeded)
	case a.Number.Source == FromClaim:
		return fmt.Errorf("%w: the claim of the caller is %d", l.errExceeded, b.Claimed)
	case b.IsZero:
		return fmt.Errorf("%w: by_plan is 0 for the plan %s", a.rule.errExceeded, l.plan)
	}
	return l.errExceeded
}

// reason says in a few words why the limit rejects a request.
func (l *Limit) reason() string {
	switch {
	case l.countsFailures():
		return "too many failed logins"
	case l.Kind == limiter.Concurrency:
		return "too many requests in progress"
	case l.Kind == limiter.TokenBucket:
		return "rate limit exceeded"
	case l.Window == limiter.Day:
		return "daily quota used up"
	case l.Window == limiter.Week:
		return "weekly quota used up"
	case l.Window == limiter.Lifetime:
		return "credit used up"
	}
	return "monthly quota used up"
}

// rejectAddress notes for the access log that the address of the client has too many failed authentications.
func (r *Reservations) rejectAddress() {
	r.rejection = rejection{name: r.Decision.Limit.Name, key: r.ipKey(), reason: "too many failed logins"}
	if r.Decision.Limit.ID == failedAuthID {
		r.rejection.name = failedAuthID
	}
}

// RejectedByID returns the ID of the configured limit that has rejected the request, or "".
func (r *Reservations) RejectedByID() string { return r.rejection.id }

// RejectionInWords returns why a limit has rejected the request, such as "monthly quota used up". If the limit is by a
// claim, such as an organization, customer is the value of that claim. Both are empty if they do not apply.
func (r *Reservations) RejectionInWords() (customer, reason string) {
	isByClaim := len(r.rejection.keys) == 1 && r.rejection.keys[0].scope == limiter.ScopeClaim
	if isByClaim && r.rejection.key != r.ipKey() { // the address replaces a missing claim
		customer = r.rejection.key
	}
	return customer, r.rejection.reason
}

// RejectedBy returns the name of the limit that has rejected the request and the key of the bucket, or two
// empty strings. The key is safe to log; see [Reservations.maskKey].
func (r *Reservations) RejectedBy() (name, bucketKey string) {
	return r.rejection.name, r.maskKey(r.rejection.key, r.rejection.keys)
}

// maskKey replaces the header values in the key of one of the request's buckets by fingerprints, because they can be
// API keys, cookies or passwords. keys are the elements of the limit's key_by.
func (r *Reservations) maskKey(bucketKey string, keys []key) string {
	if !slices.ContainsFunc(keys, func(k key) bool { return k.scope == limiter.ScopeHeader }) {
		return bucketKey
	}

	parts := strings.SplitN(bucketKey, ",", len(keys))
	address := r.ipKey()
	for i, part := range parts {
		if keys[i].scope == limiter.ScopeHeader && part != address { // the address replaces a missing header
			parts[i] = secret.Fingerprint(r.enforcer.seed, part)
		}
	}
	return strings.Join(parts, ",")
}
