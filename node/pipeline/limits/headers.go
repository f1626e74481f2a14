package limits

import (
	"bytes"
	"cmp"
	"iter"
	"math"
	"slices"
	"strconv"
	"strings"
	"time"

	"github.com/valyala/fasthttp"

	"github.com/go-api-gateway-pro/gateway/limiter"
)

// maxAutomaticRetry is the longest Retry-After for which an SDK should wait instead of reporting the 429.
const maxAutomaticRetry = time.Minute

// The lists in RateLimit and RateLimit-Policy are built on the stack. Only longer ones than this allocate.
const (
	usualItems     = 8
	usualItemBytes = 64
)

// IsHeader reports whether name is one of the rate limit headers that [Reservations.SetHeaders] replaces. name must be
// normalized as fasthttp does it, such as X-Ratelimit-Limit.
func IsHeader(name []byte) bool {
	switch string(name) {
	case "Ratelimit", "Ratelimit-Policy", "X-Ratelimit-Limit", "X-Ratelimit-Remaining", "X-Ratelimit-Reset":
		return true
	case "Ratelimit-Partition": // the gateway sends none, but an upstream's refers to the policies that are replaced
		return true
	}
	return false
}

// HasHeaders reports whether SetHeaders tells the client about a bucket. Global limits are never exposed.
func (r *Reservations) HasHeaders() bool {
	d := &r.Decision
	return d.Source != limiter.SourceNone && d.Limit != nil && d.Limit.Scope != limiter.ScopeGlobal
}

// hasOnlyPermits reports whether the request is admitted, and only concurrency limits describe it. It requires
// [Reservations.HasHeaders].
func (r *Reservations) hasOnlyPermits() bool {
	return r.Decision.Allowed && r.Decision.Limit.Kind == limiter.Concurrency
}

// IsUpstreamTighter reports whether the upstream's response header describes a limit that matters more to the client
// than the gateway's: one that has fewer tokens left, or that has rejected the request. It compares tokens instead of
// fractions, because an upstream need not tell the size of its limit.
func (r *Reservations) IsUpstreamTighter(h *fasthttp.ResponseHeader) bool {
	if !r.HasHeaders() || !r.Decision.Allowed {
		return false
	}

	hasRejected := h.StatusCode() == fasthttp.StatusTooManyRequests
	isTighter := func(value []byte) bool {
		remaining, err := strconv.ParseFloat(string(value), 64)
		isCount := err == nil && remaining >= 0 // some servers send -1 for no limit
		return isCount && (hasRejected || r.hasOnlyPermits() || remaining < float64(r.Decision.Remaining))
	}

	for _, name := range []string{"X-Ratelimit-Remaining", "Ratelimit-Remaining"} {
		if slices.ContainsFunc(h.PeekAll(name), isTighter) {
			return true
		}
	}

	// RateLimit is a list such as "day";a=5;w=30. Drafts 8 to 11 have r instead of a, and in draft 7, it is limit=10,
	// remaining=5, reset=30.
	for _, line := range h.PeekAll("Ratelimit") {
		for param := range splitField(line) {
			name, value, _ := bytes.Cut(param, []byte("="))
			isRemaining := string(name) == "a" || string(name) == "r" || string(name) == "remaining"
			if isRemaining && isTighter(value) {
				return true
			}
		}
	}
	return false
}

// splitField yields the members and the parameters of a structured field (RFC 9651). It does not split a quoted string,
// so the name of a policy cannot pass for a parameter. Unlike a parser, it allocates nothing and tolerates mistakes.
func splitField(line []byte) iter.Seq[[]byte] {
	return func(yield func([]byte) bool) {
		start := 0
		isQuoted := false
		for i := 0; i < len(line); i++ {
			switch char := line[i]; {
			case char == '"':
				isQuoted = !isQuoted
			case isQuoted && char == '\\':
				i++ // the next character is escaped
			case isQuoted:
			case char == ',', char == ';', char == ' ', char == '\t':
				if !yield(line[start:i]) {
					return
				}
				start = i + 1
			}
		}
		yield(line[start:])
	}
}

// SetHeaders describes the limits of an admitted request, or the limit that has rejected it, in RateLimit and
// RateLimit-Policy (draft-ietf-httpapi-ratelimit-headers-12). The X-RateLimit-* headers have room for only one limit,
// so they describe the one that is nearest to empty. Clients read them as requests per time, so they describe a
// concurrency limit only if that has rejected the request. A rejected request also gets Retry-After, unless waiting
// cannot help. No header names a reset or a window for a lifetime quota.
//
// If isUpstreamTighter is true, the upstream's headers stay as they are. SetHeaders then adds only RateLimit and
// RateLimit-Policy, and only if the upstream has sent neither.
func (r *Reservations) SetHeaders(h *fasthttp.ResponseHeader, isUpstreamTighter bool) {
	d := &r.Decision
	if d.Source == limiter.SourceNone {
		return
	}

	if !d.Allowed {
		if d.RetryAfter < limiter.Never {
			setNumber(h, "Retry-After", ceilSeconds(d.RetryAfter))
		}

		// Tell SDKs not to retry. Anthropic's SDK sleeps for any Retry-After, so without this header, a call could hang
		// until the quota resets next month.
		allowsNothing := d.Limit != nil && d.Limit.Capacity == 0
		if d.RetryAfter > maxAutomaticRetry || allowsNothing {
			h.Set("X-Should-Retry", "false")
		}
	}
	if !r.HasHeaders() {
		return
	}
	if isUpstreamTighter && (len(h.Peek("Ratelimit")) > 0 || len(h.Peek("Ratelimit-Policy")) > 0) {
		return
	}

	// RateLimit-Policy and RateLimit are lists. Both get an item for each limit that has admitted the request.
	var itemBuffer [usualItems]headerItem
	items := itemBuffer[:0]
	if d.Allowed {
		items = r.appendAdmitting(items)
	}

	// If the lists are still empty, as they are after a rejection, they get one item for the limit in the decision.
	reset := resetSeconds(d.Limit, d.Remaining, d.ResetAfter, d.RetryAfter)
	if len(items) == 0 {
		window := reset
		if !d.Allowed {
			window = min(reset, ceilSeconds(d.RetryAfter)) // the draft wants no Retry-After before the window ends
		}
		items = append(items, headerItem{limit: d.Limit, remaining: d.Remaining, reset: reset, window: window})
	}

	var policyBuffer, stateBuffer [usualItems * usualItemBytes]byte
	policy := policyBuffer[:0]
	state := stateBuffer[:0]
	for _, item := range items {
		policy = appendPolicy(policy, item.limit)
		state = appendState(state, item)
	}

	h.SetCanonical([]byte("Ratelimit-Policy"), policy)
	h.SetCanonical([]byte("Ratelimit"), state)
	if isUpstreamTighter || r.hasOnlyPermits() {
		return
	}

	setNumber(h, "X-Ratelimit-Limit", int64(d.Limit.Capacity))
	setNumber(h, "X-Ratelimit-Remaining", int64(d.Remaining))
	if reset != noReset {
		setNumber(h, "X-Ratelimit-Reset", reset)
	}
}

// noReset is the result of [resetSeconds] for a bucket that is never refilled.
const noReset = 0

// headerItem is what RateLimit and RateLimit-Policy say about one limit.
type headerItem struct {
	limit     *limiter.Limit
	remaining int   // in tokens
	reset     int64 // see [resetSeconds]
	window    int64 // the seconds in which the client should use no more than the remaining tokens
}

// appendAdmitting appends an item for each limit that has admitted the request, in the order of their checks.
func (r *Reservations) appendAdmitting(items []headerItem) []headerItem {
	for i := range r.login.attempts {
		if login := &r.login.attempts[i].decision; login.Allowed {
			items = appendItem(items, login.Limit, login.Remaining, login.ResetAfter)
		}
	}

	for i := range r.list {
		// A limit has two reservations if the user's plan has added to its cost. The later one is up to date.
		taken := &r.list[i]
		if indexOfLimit(r.list[i+1:], taken.Limit) < 0 {
			items = appendItem(items, taken.Limit, taken.Remaining, taken.ResetAfter)
		}
	}

	for _, permit := range r.permits {
		items = appendItem(items, permit.Limit, permit.Remaining, 0)
	}
	return items
}

// appendItem appends the item for a limit, unless clients must not see that limit. The draft forbids two items whose
// names differ only in case, so of such limits, it keeps the one with fewer tokens left.
func appendItem(items []headerItem, l *limiter.Limit, remaining int, untilFull time.Duration) []headerItem {
	if l.Scope == limiter.ScopeGlobal || !l.IsEnforced() {
		return items
	}

	reset := resetSeconds(l, remaining, untilFull, 0)
	item := headerItem{limit: l, remaining: remaining, reset: reset, window: reset}

	i := slices.IndexFunc(items, func(other headerItem) bool { return strings.EqualFold(other.limit.Name, l.Name) })
	if i < 0 {
		return append(items, item)
	}
	if remaining < items[i].remaining {
		items[i] = item
	}
	return items
}

// resetSeconds returns the time until a bucket is full again. For an empty token bucket, it returns the time until the
// client gets more tokens instead. For a lifetime quota, it returns [noReset], also if an outage or an override ends.
func resetSeconds(l *limiter.Limit, remaining int, untilFull, retryAfter time.Duration) int64 {
	if l.Window == limiter.Lifetime {
		return noReset
	}
	if remaining == 0 && l.Kind == limiter.TokenBucket && l.Rate > 0 {
		perToken := l.Period / time.Duration(l.Rate)
		return ceilSeconds(cmp.Or(max(retryAfter, 0), perToken))
	}
	return ceilSeconds(untilFull)
}

// appendPolicy appends an item such as "user";q=150;w=2. The unit qu is omitted for requests, which are the default,
// and for costs such as milliseconds, for which the draft has no unit.
func appendPolicy(list []byte, l *limiter.Limit) []byte {
	list = appendName(list, l)
	list = appendParam(list, ";q=", int64(l.Capacity))
	list = appendPolicyWindow(list, l)

	switch {
	case l.Kind == limiter.Concurrency:
		return append(list, `;qu="concurrent-requests"`...)
	case l.CostFrom == "bytes":
		return append(list, `;qu="content-bytes"`...)
	}
	return list
}

// appendPolicyWindow appends the parameter w of a policy, unless the limit has no window of fixed length.
func appendPolicyWindow(list []byte, l *limiter.Limit) []byte {
	const secondsPerDay = 86_400

	switch {
	case l.Kind == limiter.TokenBucket && l.Rate == 0:
		return appendParam(list, ";w=", ceilSeconds(l.Period))
	case l.Kind == limiter.TokenBucket:
		// The window is the time in which an empty bucket is refilled. A time.Duration could overflow.
		refill := l.Period.Seconds() * float64(l.Capacity) / float64(l.Rate)
		return appendParam(list, ";w=", max(1, int64(math.Ceil(refill))))
	case l.Kind == limiter.Quota && l.Window == limiter.Day:
		return appendParam(list, ";w=", secondsPerDay)
	case l.Kind == limiter.Quota && l.Window == limiter.Week:
		return appendParam(list, ";w=", 7*secondsPerDay)
	}
	return list
}

// appendState appends an item such as "user";r=149;t=1;a=149;w=1. Draft 12 has renamed r and t to a and w. Clients
// ignore parameters that they do not know, so both pairs serve the clients of drafts 8 to 12. A bucket that is
// never refilled has neither t nor w.
func appendState(list []byte, item headerItem) []byte {
	list = appendName(list, item.limit)
	list = appendParam(list, ";r=", int64(item.remaining))
	if item.reset == noReset {
		return appendParam(list, ";a=", int64(item.remaining))
	}

	list = appendParam(list, ";t=", item.reset)
	list = appendParam(list, ";a=", int64(item.remaining))
	return appendParam(list, ";w=", item.window)
}

// appendName begins the next item of a list with the quoted name of a limit.
func appendName(list []byte, l *limiter.Limit) []byte {
	if len(list) > 0 {
		list = append(list, ", "...)
	}

	list = append(list, '"')
	list = append(list, l.Name...)
	return append(list, '"')
}

func appendParam(b []byte, name string, value int64) []byte {
	return strconv.AppendInt(append(b, name...), value, 10)
}

// setNumber sets a header to a number. name must already be normalized as fasthttp does it.
func setNumber(h *fasthttp.ResponseHeader, name string, n int64) {
	var buffer [20]byte
	h.SetCanonical([]byte(name), strconv.AppendInt(buffer[:0], n, 10))
}

// ceilSeconds rounds up to whole seconds, and to at least one.
func ceilSeconds(d time.Duration) int64 {
	return max(1, int64((d+time.Second-1)/time.Second))
}
