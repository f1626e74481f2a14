package balancer

import (
	"slices"
	"time"

	"github.com/valyala/fasthttp"

	"github.com/go-api-gateway-pro/gateway/proxy/breaker"
	"github.com/go-api-gateway-pro/gateway/proxy/pool"
	"github.com/go-api-gateway-pro/gateway/proxy/transport"
)

// verdict is what the result of an attempt says about its backend, from best to worst.
type verdict uint8

const (
	succeeded   verdict = iota // 2xx
	redirected                 // 101 or 3xx
	clientError                // 4xx
	appError                   // 500, with which healthy applications respond now and then
	fault                      // another 5xx, or no response
)

func verdictOf(result *transport.Result) verdict {
	switch status := result.Status; {
	case result.Outcome != transport.Answered || status > fasthttp.StatusInternalServerError:
		return fault
	case status == fasthttp.StatusInternalServerError:
		return appError
	case status >= fasthttp.StatusBadRequest:
		return clientError
	case status/100 != 2:
		return redirected
	}
	return succeeded
}

// Done reports the result of the attempt that Pick has begun. took is the duration of that attempt, and elapsed is the
// duration of the whole request so far.
func (r *Request) Done(result *transport.Result, took, elapsed time.Duration) {
	backend := r.current
	v := verdictOf(result)

	// Tell the circuit breaker.
	var failure pool.FailureContext
	if v >= appError {
		failure = r.describeFailure(backend)
	}
	counted := backend.Done(r.ticket, result, elapsed, failure)

	// The rest helps to choose a backend. Skip it if there is no other one, or if the attempt says nothing about this
	// one.
	hasFailed := counted == breaker.Failure || counted == breaker.PartialFailure
	isInconclusive := !hasFailed && result.Outcome != transport.Answered
	if len(r.set.all) == 1 || isInconclusive {
		return
	}

	if r.set.isCompared(backend) {
		now := r.Balancer.options.Now()
		backend.record.addTrouble(v, now)
		r.recordLatency(v, result, took, now)
	}

	backend.record.hasSucceeded.Store(v <= redirected)

	// Do not extend the streak after a failure that counts fully for the breaker. The breaker needs several failures in
	// a row to open and to tell the other nodes, and it would not see them if requests stayed away.
	if counted != breaker.Failure {
		backend.record.addToStreak(v, r.Balancer.options.Now)
	}
}

// describeFailure returns what a backend's circuit breaker needs to know from the route to judge a failure.
func (r *Request) describeFailure(backend *Backend) pool.FailureContext {
	// Do not count a failed retry against a backup. The request has already failed elsewhere, so it may be one that
	// fails everywhere. A backup often has no successful requests to show that it works, so such failures would open
	// its breaker, and it would be unavailable when other clients need it.
	isRetryAtBackup := r.tries > 1 && backend.upstream.IsBackup

	return pool.FailureContext{
		IsExcused: isRetryAtBackup || r.IgnoresFailures,
		IsOutlier: r.isOutlier(backend),
		HasBackup: r.hasUsableBackup(backend),
	}
}

// isOutlier reports whether a backend is an outlier: the others get the same kind of requests, and have recently served
// theirs without a failure. It is then to blame for its failures, because a client that provokes failures would cause
// them on the others too.
//
// The comparison needs evenly spread requests, so the result is false with hashing, with weights, and for a backup.
// Other backends that are down or are backups are left out.
func (r *Request) isOutlier(backend *Backend) bool {
	if options := &r.Balancer.options; options.Policy == Hash || options.HasWeights || backend.upstream.IsBackup {
		return false
	}

	hasOthers := false
	for _, other := range r.set.all {
		if other == backend || other.upstream.IsBackup || !other.IsUp() {
			continue
		}
		if !other.ServesAll() {
			return false
		}
		hasOthers = true
	}
	return hasOthers
}

// hasUsableBackup reports whether a backup could take over from a backend. If all backups are down, cutting the backend
// off would only lose the requests that it still serves.
func (r *Request) hasUsableBackup(backend *Backend) bool {
	isUsableBackup := func(other *Backend) bool {
		return other.upstream.IsBackup && other.IsHealthy() && !other.Breaker.IsOpen()
	}
	return !backend.upstream.IsBackup && slices.ContainsFunc(r.set.all, isUsableBackup)
}
