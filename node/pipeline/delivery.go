package pipeline

import (
	"errors"
	"time"

	"github.com/valyala/fasthttp"

	"github.com/go-api-gateway-pro/gateway/internal/check"
	"github.com/go-api-gateway-pro/gateway/node/pipeline/response"
	"github.com/go-api-gateway-pro/gateway/node/problem"
	"github.com/go-api-gateway-pro/gateway/proxy"
)

// This file finds out what the client has got, for the metrics, the log and the trace. The limits do not use it: they
// charge for the upstream's work, which a client must not be able to avoid by disconnecting.

const (
	// minCheckedTime is how long a request must have taken for its connection to be checked, which costs a system call.
	minCheckedTime = 250 * time.Millisecond
	// minPatience is how long a client must have waited to count as having given up. One that leaves within a second
	// has changed its mind, as a search field does with each key. The rest is the time that it takes to notice that.
	minPatience = 1500 * time.Millisecond
)

// checkClientIsWaiting notes whether the client has disconnected since the last periodic check, which can be seconds
// ago. It must be called before the response is sent, because a client may disconnect as soon as it has that.
func (req *request) checkClientIsWaiting() {
	took := req.pipeline.options.Now().Sub(req.start)
	req.outcome.hasClientLeft = took >= minCheckedTime && req.conn.HasDisconnected()
}

// failure returns why the client has not received the upstream's response, or nil if it has. Besides the errors and
// refusals that the response itself reports, that is a response which came too late, or which the upstream or an
// operator has cut off.
func (req *request) failure() error {
	if err := req.response.Failure(); err != nil {
		return err
	}
	if err := req.caller.WhyEnded(); err != nil {
		return err
	}

	status := req.response.Status()
	switch {
	case status >= fasthttp.StatusInternalServerError:
		return nil // its status says enough
	case req.outcome.hasClientLeft:
		return problem.ClientClosedRequest.Because("the response with status %d came after the client had left", status)
	case req.isCutOff():
		return req.exchange.BodyErr
	}
	return nil
}

// problemOfFailure returns the problem for the [request.failure], or nil if there is none.
func (req *request) problemOfFailure() *problem.Problem {
	if p := req.response.Problem(); p != nil && !req.response.IsRejectedByService() {
		return p // the failure is the error in the response, which need not be searched again
	}
	if err := req.failure(); err != nil {
		return response.ProblemOf(err)
	}
	return nil
}

// isCutOff reports whether the upstream has broken off a body that should have had an end.
func (req *request) isCutOff() bool {
	if !errors.Is(req.exchange.BodyErr, proxy.ErrUpstreamIncomplete) {
		return false
	}

	// Each stream breaks off at some point, such as the upstream's next restart, or the deadline of a gRPC client. And
	// a client that is still sending can make the upstream break off, which would let a stranger cause 502s.
	isStream := req.response.IsEventStream() || req.grpc != "" || req.body.IsUnread()
	return !isStream
}

// statusForClient returns the status of the response, or 499 if that came too late, or 502 if it was cut off, or
// 401 or 403 if its caller was shut out.
func (req *request) statusForClient() int {
	if err := req.failure(); err != nil && req.response.Failure() == nil {
		return response.ProblemOf(err).Status
	}
	return req.response.Status()
}

// errorCode returns the code of the [request.failure], such as "rate-limited", or "" if there is none.
func (req *request) errorCode() string {
	if req.response.IsRejectedByService() {
		return "denied"
	}
	if p := req.problemOfFailure(); p != nil {
		return p.Code
	}
	return ""
}

// hasGivenUp reports whether the client has left because the response took too long. status is the result of
// [request.statusForClient], and inBody is the part of took in which the gateway has waited for the request body. On a
// route without a timeout, such as one for long polls, clients are expected to leave.
func (req *request) hasGivenUp(status int, took, inBody time.Duration) bool {
	if status != problem.ClientClosedRequest.Status || req.route == nil {
		return false
	}

	// A client causes its own wait if it exceeds a limit that has a queue, or if it uploads slowly.
	waited := took - req.outcome.waited - inBody
	hasTimeout := req.route.Config.TimeoutMS != check.Unlimited("timeout_ms")

	return waited >= minPatience && hasTimeout
}

func isClientError(status int) bool {
	return status >= fasthttp.StatusBadRequest && status < fasthttp.StatusInternalServerError
}
