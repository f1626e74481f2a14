package limiter

import (
	"context"
	"strconv"
	"strings"
	"unique"
)

// Unlimited is the [Terms.Quota] of a caller whose requests are only counted.
const Unlimited = -1

// Terms are the plan and the quota that a request was checked against. They can depend on its credentials, so Redis
// keeps the terms of each caller's last request beside the usage. The zero value means that they are unknown.
type Terms struct {
	Plan  string `json:",omitzero"` // see [Bucket.Plan]
	Quota int    // in tokens, or [Unlimited]
}

// lastRequest is the part of a quota's [bucket] that describes its last request on this node, admitted or not. It
// causes no call to Redis, but is sent with the next one.
type lastRequest struct {
	terms  Terms
	at     instant // 0 if the bucket was only looked up
	isSent bool
}

// termsArgs is the part of [scriptArgs] that reports a [lastRequest].
type termsArgs struct {
	Terms

	At unixMicros // when the request was checked; [Limiter.newCall] converts it from at
	at instant
}

// note records a request.
func (r *lastRequest) note(limit *Limit, plan string, now instant) {
	r.at = now
	r.isSent = false

	// Keep a copy, because a plan that a middleware has set can point into the request's buffer.
	if plan != r.terms.Plan {
		r.terms.Plan = unique.Make(plan).Value()
	}

	r.terms.Quota = limit.Capacity
	if limit.IsUnlimited {
		r.terms.Quota = Unlimited
	}
}

// startCall returns the script's arguments, or the zero value if there is nothing new to report.
func (r *lastRequest) startCall() termsArgs {
	if r.isSent {
		return termsArgs{}
	}

	r.isSent = true
	return termsArgs{Terms: r.terms, at: r.at}
}

// resend makes the next call report the request again, after a failed call or a data loss.
func (r *lastRequest) resend() { r.isSent = false }

// parseTerms reads "AT QUOTA PLAN", as store_terms in gcra.lua writes it. Any other value gives unknown terms.
func parseTerms(stored string) (Terms, unixMicros) {
	atText, rest, _ := strings.Cut(stored, " ")
	quotaText, plan, isComplete := strings.Cut(rest, " ")
	if !isComplete {
		return Terms{}, 0
	}

	at, atErr := strconv.ParseInt(atText, 10, 64)
	quota, quotaErr := strconv.Atoi(quotaText)
	if atErr != nil || quotaErr != nil {
		return Terms{}, 0
	}

	// A list has many callers but few plans, so share the names.
	return Terms{Plan: unique.Make(plan).Value(), Quota: quota}, unixMicros(at)
}

// LastTerms returns the terms of the last request for a quota's bucket in the current period, whichever node has
// checked it. It changes nothing. It returns [ErrUsageUnknown] if Redis is configured but does not reply.
func (l *Limiter) LastTerms(b Bucket) (Terms, error) {
	key := string(l.newQuery([]Bucket{b}, l.now()).key(0))
	own := l.store.lastRequest(key)

	if l.redis == nil {
		return own.terms, nil
	}
	if !l.health.IsAvailable() {
		return Terms{}, ErrUsageUnknown
	}

	ctx, cancel := context.WithTimeout(context.Background(), l.redis.SetupTimeout)
	defer cancel()

	// For a key that is missing or has another type, MGET returns nil where GET would fail.
	values, err := l.redis.MGet(ctx, key+termsSuffix).Result()
	if err != nil || len(values) != 1 {
		return Terms{}, ErrUsageUnknown
	}
	text, _ := values[0].(string)
	stored, storedAt := parseTerms(text)

	isUnsent := own.at != 0 && !own.isSent
	if isUnsent && l.redisTime(own.at) >= storedAt {
		return own.terms, nil
	}
	return stored, nil
}

// lastRequest returns the last request for the bucket with this key, or the zero value if the node knows none.
func (s *store) lastRequest(key string) lastRequest {
	s.mu.Lock()
	defer s.mu.Unlock()

	if b := s.buckets.Get([]byte(key)); b != nil {
		return b.lastRequest
	}
	return lastRequest{}
}
