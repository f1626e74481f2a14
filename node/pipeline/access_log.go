package pipeline

import (
	"cmp"
	"errors"
	"math/rand/v2"
	"strings"
	"time"

	"github.com/rs/zerolog"

	"github.com/go-api-gateway-pro/gateway/auth"
	"github.com/go-api-gateway-pro/gateway/internal/setting"
	"github.com/go-api-gateway-pro/gateway/limiter"
	"github.com/go-api-gateway-pro/gateway/node/pipeline/limits"
	"github.com/go-api-gateway-pro/gateway/node/pipeline/refusal"
	"github.com/go-api-gateway-pro/gateway/node/problem"
	"github.com/go-api-gateway-pro/gateway/proxy"
	"github.com/go-api-gateway-pro/gateway/telemetry"
)

// errShutdown is logged for a request whose connection was closed because the node stopped.
var errShutdown = errors.New("response is incomplete: the node has stopped, see server.drain_timeout_ms")

// AccessLogFields returns the fields that a line of the access log can have, in their order. Tests compare them with
// real lines, with the reference of the log, and with the list of stable names.
func AccessLogFields() []string {
	return []string{
		"time", "level", "request_id", "trace_id", "method", "route", "path", "status", "duration_ms", "upstream",
		"tries", "limit", "limit_source", "client_ip", "user", "host", "user_agent", "bytes_in", "bytes_out",
		"upstream_ms", "queue_ms", "limit_ms", "auth_ms",

		"backoff_ms", "middleware_ms", "cache", "cache_ms", "plan", "limit_shadow", "costs", "costs_estimated",
		"limit_name", "limit_key", "no_retry", "error",
	}
}

// writeAccessLog writes one line, if the configuration asks for it. A new field must be added to [AccessLogFields].
func (req *request) writeAccessLog(status int, took time.Duration) {
	settings := &req.settings.Log
	isSkippedProbe := req.outcome.isProbe && settings.SkipProbes
	if !settings.LogsAccess(status, rand.Float64) || isSkippedProbe {
		return
	}

	decision := &req.limits.Decision
	limitName, limitKey := req.limits.RejectedBy()
	wasChecked := decision.Source != limiter.SourceNone
	limit := "allowed"
	if (wasChecked && !decision.Allowed) || limitName != "" {
		limit = "denied"
	}

	// Every line has these fields. Each call copies its value, so all durations can be formatted in the same buffer.
	bytesIn, bytesOut := req.bodySizes()
	var traceID [32]byte
	var clientIP, duration [64]byte
	line := req.pipeline.options.AccessLog.Line(req.start.Add(took)).
		Str("request_id", req.id).
		Bytes("trace_id", req.span.AppendTraceID(traceID[:0])).
		Str("method", req.Method).
		Str("route", req.label).
		Str("path", telemetry.Sanitize(req.Path)).
		Int("status", status).
		RawJSON("duration_ms", telemetry.AppendMillis(duration[:0], took)).
		Str("upstream", req.outcome.upstream.Upstream).
		Int("tries", req.outcome.upstream.Tries).
		Str("limit", limit).
		Str("limit_source", decision.Source.String()).
		Bytes("client_ip", req.Client.IP.AppendTo(clientIP[:0])).
		Str("user", auth.PrintableName(req.principal.User)).
		Str("host", telemetry.Sanitize(req.Host)).
		Bytes("user_agent", telemetry.Sanitize(req.http.Request.Header.UserAgent())).
		Int64("bytes_in", bytesIn).
		Int64("bytes_out", bytesOut).
		RawJSON("upstream_ms", telemetry.AppendMillis(duration[:0], req.outcome.upstream.Took)).
		RawJSON("queue_ms", telemetry.AppendMillis(duration[:0], req.outcome.waited+req.outcome.upstream.Waited)).
		RawJSON("limit_ms", telemetry.AppendMillis(duration[:0], decision.Took)).
		RawJSON("auth_ms", telemetry.AppendMillis(duration[:0], req.outcome.authTime))

	// These fields appear only where they apply.
	if req.outcome.upstream.Backoff > 0 {
		line = line.RawJSON("backoff_ms", telemetry.AppendMillis(duration[:0], req.outcome.upstream.Backoff))
	}
	if req.middleware != nil {
		line = line.RawJSON("middleware_ms", telemetry.AppendMillis(duration[:0], req.outcome.middlewareTime))
	}
	if req.outcome.cache != "" {
		line = line.Str("cache", string(req.outcome.cache)).
			RawJSON("cache_ms", telemetry.AppendMillis(duration[:0], req.outcome.cacheTime))
	}
	if plan := req.limits.Plan().Name; plan != "" {
		line = line.Str("plan", plan)
	}
	if ids := req.limits.ShadowRejectedBy(); len(ids) > 0 {
		line = line.Str("limit_shadow", strings.Join(ids, ", "))
	}
	if charges := req.limits.Charges(); len(charges) > 0 {
		line = addCosts(line, charges)
	}
	if limitName != "" {
		line = line.Str("limit_name", limitName).Str("limit_key", telemetry.Sanitize(limitKey))
	}
	if req.outcome.upstream.MissedRetry && req.body.WhyNotKept() != "" {
		line = line.Str("no_retry", req.body.WhyNotKept())
	}
	if err := req.loggedError(); err != nil {
		line = line.Str("error", telemetry.Sanitize(err.Error()))
	}

	line.Send()
}

// addCosts adds the tokens that were charged to each limit with cost_from, and whether any of them is an estimate.
func addCosts(line *zerolog.Event, charges []limits.Charge) *zerolog.Event {
	costs := zerolog.Dict()
	isEstimate := false
	for _, charge := range charges {
		costs = costs.Int(charge.Limit, charge.Tokens)
		isEstimate = isEstimate || charge.IsEstimate
	}

	return line.Dict("costs", costs).Bool("costs_estimated", isEstimate)
}

// recordRefusal passes a rejected request to the refusal log, which keeps a sample of them for GET /refusals. It does
// so even if log.access is off.
func (req *request) recordRefusal(status int, took time.Duration) {
	err := req.failure()
	if err == nil || status == problem.ClientClosedRequest.Status {
		return
	}

	p := req.problemOfFailure()
	kind := refusal.Kind{Route: req.label, Code: req.errorCode()}

	describe := func() refusal.Refusal {
		routeKey := ""
		if req.route != nil {
			routeKey = req.route.Key
		}
		user := auth.PrintableName(req.principal.User)
		culprit := culpritOf(err)
		_, limitKey := req.limits.RejectedBy()
		customer, reason := req.limits.RejectionInWords()
		if req.response.IsRejectedByService() {
			reason = "denied by the authorization service"
		}

		return refusal.Refusal{
			Status:   status,
			Caller:   cmp.Or(customer, user, req.Client.IP.String()),
			Reason:   cmp.Or(reason, p.Phrase()),
			Cause:    err.Error(),
			Culprit:  culprit.Upstream,
			Share:    culprit.Kind,
			Limit:    req.limits.RejectedByID(),
			LimitKey: limitKey,
			Setting:  setting.Of(err, p.Setting, routeKey),
			ID:       req.id,
			Method:   req.Method,
			Host:     req.Host,
			Path:     req.Path,
			ClientIP: req.Client.IP.String(),
			User:     user,
			Plan:     req.limits.Plan().Name,
		}
	}
	req.pipeline.Refusals.Add(req.start.Add(took), kind, describe)
}

// loggedError returns why the request has failed or its response is incomplete, or nil.
func (req *request) loggedError() error {
	// Check for a shutdown first, because the errors below would report it as a client disconnect. A WebSocket is an
	// exception: a shutdown always closes it without waiting, so that is no error.
	if req.conn.IsClosedByShutdown() && req.exchange.Tunnel == nil {
		return errShutdown
	}

	err := cmp.Or(req.failure(), req.exchange.BodyErr)
	if err == nil && req.conn.IsResponseIncomplete(req.response.Header()) {
		return proxy.ErrIncomplete
	}
	return err
}

// bodySizes returns how many body bytes were received from the client and sent to it.
func (req *request) bodySizes() (in, out int64) {
	if tunnel := req.exchange.Tunnel; tunnel != nil {
		return tunnel.BytesTransferred()
	}

	in = req.body.BytesReceived()
	out = req.exchange.BytesSent
	if out == 0 {
		out = int64(req.response.BufferedSize())
	}
	return in, out
}
