package limits

import (
	"cmp"
	"math"
	"strconv"
	"time"

	"github.com/valyala/fasthttp"

	"github.com/go-api-gateway-pro/gateway/limiter"
)

// maxAutomaticRetry is the longest Retry-After for which an SDK should wait instead of reporting the 429.
const maxAutomaticRetry = time.Minute

// IsHeader reports whether SetHeaders sets a header with this name, in fasthttp's spelling.
func IsHeader(name []byte) bool {
	switch string(name) {
	case "Ratelimit", "Ratelimit-Policy", "X-Ratelimit-Limit", "X-Ratelimit-Remaining", "X-Ratelimit-Reset":
		return true
	}
	return false
}

// HasHeaders reports whether the client learns about its bucket. The global limit is never exposed.
func (r *Reservations) HasHeaders() bool {
	d := &r.Decision
	return d.Source != limiter.SourceNone && d.Limit != nil && d.Limit.Scope != limiter.ScopeGlobal
}

// SetHeaders describes the limits of an admitted request, or the limit that has rejected it, in RateLimit and
// RateLimit-Policy (draft-ietf-httpapi-ratelimit-headers). X-RateLimit-* have room for one limit: the one that is
// nearest to empty.
func (r *Reservations) SetHeaders(h *fasthttp.ResponseHeader) {
	d := &r.Decision
	if d.Source == limiter.SourceNone {
		return
	}
	if !d.Allowed {
		setNumber(h, "Retry-After", ceilSeconds(d.RetryAfter))
		// Anthropic's SDK sleeps for any Retry-After, so a call would hang until the quota resets next month.
		if d.RetryAfter > maxAutomaticRetry {
			h.Set("X-Should-Retry", "false")
		}
	}
	if !r.HasHeaders() {
		return
	}
	reset := resetSeconds(d.Limit, d.Remaining, d.ResetAfter, d.RetryAfter)
	var policyBuffer, stateBuffer [128]byte
	policy := policyBuffer[:0]
	state := stateBuffer[:0]
	describe := func(l *limiter.Limit, remaining int, resetAfter time.Duration) {
		if l.Scope != limiter.ScopeGlobal && !l.Shadow {
			policy, state = appendPolicy(policy, l), appendState(state, l, remaining, resetSeconds(l, remaining, resetAfter, 0))
		}
	}
	if d.Allowed {
		for i := range r.login.attempts {
			if a := &r.login.attempts[i].decision; a.Allowed {
				describe(a.Limit, a.Remaining, a.ResetAfter)
			}
		}
		for i := range r.list {
			taken := &r.list[i]
			if indexOfLimit(r.list[i+1:], taken.Limit) < 0 { // a plan may have added to the cost since
				describe(taken.Limit, taken.Remaining, taken.ResetAfter)
			}
		}
		for _, permit := range r.permits {
			describe(permit.Limit, permit.Remaining, 0)
		}
	}
	if len(policy) == 0 {
		policy, state = appendPolicy(policy, d.Limit), appendState(state, d.Limit, d.Remaining, reset)
	}
	h.SetCanonical([]byte("Ratelimit-Policy"), policy)
	h.SetCanonical([]byte("Ratelimit"), state)
	setNumber(h, "X-Ratelimit-Limit", int64(d.Limit.Capacity))
	setNumber(h, "X-Ratelimit-Remaining", int64(d.Remaining))
	setNumber(h, "X-Ratelimit-Reset", reset)
}

// resetSeconds returns the time until the client gets more tokens, or all of them if some are left.
func resetSeconds(l *limiter.Limit, remaining int, untilFull, retryAfter time.Duration) int64 {
	if remaining == 0 && l.Kind == limiter.TokenBucket {
		return ceilSeconds(cmp.Or(max(retryAfter, 0), l.Period/time.Duration(l.Rate)))
	}
	return ceilSeconds(untilFull)
}

// appendPolicy appends an item such as "user";q=150;w=2. The window w is omitted if the limit has none of fixed length.
func appendPolicy(list []byte, l *limiter.Limit) []byte {
	list = appendParam(appendName(list, l), ";q=", int64(l.Capacity))
	switch {
	case l.Kind == limiter.TokenBucket:
		// The time in which an empty bucket is refilled. A time.Duration could overflow.
		return appendParam(list, ";w=", max(1, int64(math.Ceil(l.Period.Seconds()*float64(l.Capacity)/float64(l.Rate)))))
	case l.Kind == limiter.Quota && l.Window == limiter.Day:
		return appendParam(list, ";w=", 86_400)
	case l.Kind == limiter.Quota && l.Window == limiter.Week:
		return appendParam(list, ";w=", 7*86_400)
	}
	return list
}

// appendState appends an item such as "user";r=149;t=1.
func appendState(list []byte, l *limiter.Limit, remaining int, reset int64) []byte {
	return appendParam(appendParam(appendName(list, l), ";r=", int64(remaining)), ";t=", reset)
}

func appendName(list []byte, l *limiter.Limit) []byte {
	if len(list) > 0 {
		list = append(list, ", "...)
	}
	return append(append(append(list, '"'), l.Name...), '"')
}

func appendParam(b []byte, name string, value int64) []byte {
	return strconv.AppendInt(append(b, name...), value, 10)
}

func setNumber(h *fasthttp.ResponseHeader, name string, n int64) {
	var buffer [20]byte
	h.SetCanonical([]byte(name), strconv.AppendInt(buffer[:0], n, 10))
}

// ceilSeconds rounds up, to at least one second.
func ceilSeconds(d time.Duration) int64 {
	return max(1, int64((d+time.Second-1)/time.Second))
}
