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
	// maxLimitedTime caps how long a 429 keeps requests away from an account. Many upstreams accept requests again
	// sooner than their Retry-After says.
	maxLimitedTime = time.Minute
	// defaultLimitedTime stands in for the Retry-After header of a 429 that has none, as with Vertex AI.
	defaultLimitedTime = 3 * time.Second
)

// canResend reports whether a request can be sent again after a pooled connection broke. If the upstream may have
// received it and the route has no retries, only safe methods qualify (RFC 9110 section 9.2.1).
func (f *forwardCall) canResend() bool {
	if f.ctx.Err() != nil {
		return false
	}
	if f.last.Outcome == transport.FailedBeforeWrite && !f.isUpload {
		return true
	}

	h := &f.out.Header
	isSafeMethod := h.IsGet() || h.IsHead() || h.IsOptions()
	return f.retryable && (isSafeMethod || f.config.Retry.Attempts > 0)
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

// waitForRetry decides whether to retry the request. If so, it sleeps for the backoff, or until the context is done,
// and returns true.
func (f *forwardCall) waitForRetry() bool {
	if !f.canRetry(f.isUpload) {
		// Tell the caller if a buffered body would have allowed a retry.
		f.result.MissedRetry = f.isUpload && f.canRetry(false)
		return false
	}

	// The backoff is exponential with full jitter. If no other backend is left, it is at least the response's
	// Retry-After.
	firstBackoff := time.Duration(f.config.Retry.BackoffMS) * time.Millisecond
	limit := min(firstBackoff<<(f.result.Tries-1), maxBackoff)
	wait := time.Duration(f.rand() * float64(limit))
	if f.last.Outcome == transport.Answered && !f.hasUntriedBackends() {
		wait = max(wait, retryAfter(&f.ex.Response.Header, f.now()))
	}
	if time.Until(f.deadline) <= wait {
		return false
	}

	failed := f.current.upstream
	isWithinBudget := failed.Retries.TryWithdraw(f.now())
	if !isWithinBudget {
		// A retry at a backup needs no budget, because it adds no load to the failing upstream. Without this exception,
		// most requests in progress would be lost when an upstream dies.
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
	mayRetryElsewhere := f.retryable && f.result.Tries <= f.config.Retry.Attempts && f.hasUntriedBackends()

	share := left
	if limitMS := f.config.Retry.TryTimeoutMS; limitMS > 0 {
		share = min(left, time.Duration(limitMS)*time.Millisecond)
	} else if mayRetryElsewhere {
		share = left / 2
	}

	return f.deadline.Add(share - left), share
}

// retryAfter returns the delay in the Retry-After header. If the header is missing or invalid, it returns
// defaultLimitedTime for a 429, and 0 for other responses.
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

// recordAccountLimit records a 429 from an upstream at which all clients share one account.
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

	upstreamRules := rewrite.Compile(upstream)
	for name, value := range route.Set {
		if isFixed(name, value) && !upstreamRules.Replaces([]byte(name)) {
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
