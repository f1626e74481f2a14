package proxy

import (
	"slices"
	"strconv"
	"strings"
	"time"

	"github.com/valyala/fasthttp"

	"github.com/go-api-gateway-pro/gateway/internal/deadline"
	"github.com/go-api-gateway-pro/gateway/internal/header"
	"github.com/go-api-gateway-pro/gateway/internal/reqvalue"
	"github.com/go-api-gateway-pro/gateway/internal/secret"
	"github.com/go-api-gateway-pro/gateway/proxy/rewrite"
	"github.com/go-api-gateway-pro/gateway/proxy/transport"
)

const (
	// maxBackoff limits the wait between attempts.
	maxBackoff = 10 * time.Second
	// maxLimitedTime limits the Retry-After of an account limit, because many upstreams accept requests again earlier.
	maxLimitedTime = time.Minute
	// defaultLimitedTime is the Retry-After of a 429 that has none, as with Vertex AI.
	defaultLimitedTime = 3 * time.Second
)

// canResend reports whether a request can be sent again after a pooled connection broke. If the upstream may have
// received it and the route has no retries, only safe methods qualify (RFC 9110 section 9.2.1).
func (f *forwardCall) canResend() bool {
	h := &f.out.Header
	mayRepeat := f.retryable && (h.IsGet() || h.IsHead() || h.IsOptions() || f.config.Retry.Attempts > 0)
	return f.ctx.Err() == nil && (mayRepeat || (f.last.Outcome == transport.FailedBeforeWrite && !f.isUpload))
}

// canRetry reports whether an attempt is left and the request can safely be sent again.
func (f *forwardCall) canRetry(isUpload bool) bool {
	if f.result.Tries > f.config.Retry.Attempts || f.ctx.Err() != nil {
		return false
	}
	mayRepeat := !isUpload && slices.Contains(f.config.Retry.Methods, string(f.out.Header.Method()))
	switch f.last.Outcome {
	case transport.DialFailed, transport.NoFreeConn:
		return true
	case transport.FailedBeforeWrite:
		return !isUpload
	case transport.FailedBeforeResponse, transport.TimedOut:
		return mayRepeat
	case transport.Answered:
		return mayRepeat && slices.Contains(f.config.Retry.Statuses, f.last.Status)
	}
	return false
}

// waitForRetry returns false if the request must not be retried. Otherwise it waits for the backoff, or until the
// context ends. If no other backend is left, the backoff is at least the Retry-After of the response.
func (f *forwardCall) waitForRetry() bool {
	if !f.canRetry(f.isUpload) {
		f.result.MissedRetry = f.isUpload && f.canRetry(false)
		return false
	}
	limit := min(time.Duration(f.config.Retry.BackoffMS)*time.Millisecond<<(f.result.Tries-1), maxBackoff)
	wait := time.Duration(f.rand() * float64(limit))
	if f.last.Outcome == transport.Answered && !f.hasUntriedBackends() {
		wait = max(wait, retryAfter(&f.ex.Response.Header, f.now()))
	}
	if time.Until(f.deadline) <= wait {
		return false
	}
	if failed := f.current.upstream; !failed.Retries.TryWithdraw(f.now()) {
		// A backup needs no retry budget, because it adds no load to the failing upstream. Otherwise, most requests in
		// progress would be lost when an upstream dies.
		f.onlyBackups = slices.ContainsFunc(f.candidates.all, func(c *candidate) bool {
			return c.upstream.isBackup && !f.wasTried(c) && c.Breaker.AdmitsAll()
		})
		if !f.onlyBackups {
			failed.Metrics.BudgetExhausted.Inc()
			return false
		}
	}
	deadline.Sleep(f.ctx, wait)
	return true
}

// isLastRetry reports whether the next attempt is a retry, and no other can follow it.
func (f *forwardCall) isLastRetry() bool {
	return f.result.Tries > 0 && f.result.Tries == f.config.Retry.Attempts
}

func (f *forwardCall) wasTried(c *candidate) bool { return slices.Contains(f.tried[:], c.Backend) }

func (f *forwardCall) hasUntriedBackends() bool { return len(f.candidates.all) > f.result.Tries }

// tryDeadline returns the deadline of one attempt, and the time until then. Without retry.try_timeout_ms, an attempt
// gets half of the remaining time if another backend can be tried afterwards.
func (f *forwardCall) tryDeadline() (time.Time, time.Duration) {
	left := time.Until(f.deadline)
	share := left
	if limit := f.config.Retry.TryTimeoutMS; limit > 0 {
		share = min(left, time.Duration(limit)*time.Millisecond)
	} else if f.retryable && f.result.Tries <= f.config.Retry.Attempts && f.hasUntriedBackends() {
		share = left / 2
	}
	return f.deadline.Add(share - left), share
}

// retryAfter parses the Retry-After header. If it is missing or invalid, the result is 0, except for a 429.
func retryAfter(h *fasthttp.ResponseHeader, now time.Time) time.Duration {
	value := h.Peek("Retry-After")
	if seconds, err := strconv.ParseUint(string(value), 10, 31); err == nil {
		return time.Duration(seconds) * time.Second
	}
	if at, err := fasthttp.ParseHTTPDate(value); err == nil {
		return max(at.Sub(now), 0)
	}
	if h.StatusCode() == fasthttp.StatusTooManyRequests {
		return defaultLimitedTime
	}
	return 0
}

// recordAccountLimit evaluates a 429 for the account that all clients share.
func (f *forwardCall) recordAccountLimit(c *candidate) {
	now := f.now()
	if wait := min(retryAfter(&f.ex.Response.Header, now), maxLimitedTime); wait > 0 {
		c.upstream.AccountLimit.Add(f.ex.Client.LimitAddr, now.Add(wait), now)
	}
}

// setsCredential reports whether the route's rules, followed by the upstream's, set the same credential for all
// clients: Authorization, or an API key such as X-API-Key.
func setsCredential(route, upstream rewrite.Rules[secret.String]) bool {
	isFixed := func(name string, value secret.String) bool {
		name = string(header.AppendNormalized(nil, name))
		isCredential := name == "authorization" || strings.HasSuffix(name, "api-key")
		return isCredential && len(reqvalue.Compile(string(value), reqvalue.InURLPart).Names()) == 0
	}
	own := rewrite.Compile(upstream)
	for name, value := range route.Set {
		if isFixed(name, value) && !own.Replaces([]byte(name)) {
			return true
		}
	}
	for name, value := range upstream.Set {
		if isFixed(name, value) {
			return true
		}
	}
	return false
}
