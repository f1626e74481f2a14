package pipeline

import (
	"errors"
	"time"

	"github.com/valyala/fasthttp"

	"github.com/go-api-gateway-pro/gateway/internal/check"
	"github.com/go-api-gateway-pro/gateway/node/problem"
	"github.com/go-api-gateway-pro/gateway/proxy"
)

// This file finds out what the client has got, for the metrics, the log and the trace. The limits do not use it: they
// charge for the upstream's work, which a client must not be able to avoid by disconnecting.

const (
	// minCheckedTime is how long a request must have taken for its connection to be checked, which costs a system call.
	minCheckedTime = 250 * time.Millisecond
	// minPatience is how long a client must have waited to count as having given up. One that leaves earlier has changed
	// its mind, as a search field does with each key. That takes less than a second, but is noticed up to 500 ms later.
	minPatience = 1500 * time.Millisecond
)

// checkClientIsWaiting notes whether the client has disconnected since the last periodic check, which can be seconds
// ago. It must be called before the response is sent, because a client may disconnect as soon as it has that.
func (req *request) checkClientIsWaiting() {
	took := req.pipeline.options.Now().Sub(req.start)
	req.outcome.hasClientLeft = took >= minCheckedTime && req.conn.HasDisconnected()
}

// statusForClient returns the status of the response, unless that is a success which the client has not received. Then
// it returns 499 if the response came too late, and 502 if the upstream has cut it off.
func (req *request) statusForClient() int {
	status := req.response.status()

	// An event stream has no end, so each one breaks off at some point, such as the upstream's next restart.
	isCutOff := errors.Is(req.exchange.BodyErr, proxy.ErrUpstreamIncomplete) && !req.response.isEventStream()

	switch {
	case status >= fasthttp.StatusBadRequest:
		return status
	case req.outcome.hasClientLeft:
		return problem.ClientClosedRequest.Status
	case isCutOff:
		return problem.UpstreamFailed.Status
	}
	return status
}

// hasGivenUp reports whether the client has left because the upstream took too long. status is the result of
// [request.statusForClient]. On a route without a timeout, such as one for long polls, clients are expected to leave.
func (req *request) hasGivenUp(status int) bool {
	if status != problem.ClientClosedRequest.Status || req.route == nil {
		return false
	}

	upstream := &req.outcome.upstream
	waited := upstream.Waited + upstream.Took + upstream.Backoff + req.outcome.cacheTime
	hasTimeout := req.route.Config.TimeoutMS != check.Unlimited("timeout_ms")

	return waited >= minPatience && hasTimeout
}
