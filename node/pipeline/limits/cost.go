package limits

import (
	"bytes"
	"context"
	"errors"
	"math"
	"net/url"
	"slices"
	"strconv"
	"strings"

	"github.com/valyala/fasthttp"

	"github.com/go-api-gateway-pro/gateway/internal/meter"
	"github.com/go-api-gateway-pro/gateway/limiter"
	"github.com/go-api-gateway-pro/gateway/node/config"
)

const (
	// maxHeaderCost bounds the cost in a header, so that the conversion to int cannot overflow.
	maxHeaderCost = 1 << 40

	// bytesPerToken is the size of a language model's token, for estimates. It is the rule of thumb that OpenAI and
	// Google give for English text.
	bytesPerToken = 4

	// maxPromptCosts caps the estimated tokens of a prompt, as a multiple of the limit's configured cost. The estimate
	// is based on the request's size, so it would be far too high for images, which have many bytes and few tokens.
	maxPromptCosts = 100
)

// costMeter finds the real cost of a request in a header or in the body of its response.
type costMeter struct {
	from     string       // as in cost_from, such as "json:usage.total_tokens"
	json     *meter.Meter // is nil if the cost is in a header, or if the body is not JSON
	value    int          // in tokens
	known    bool         // the response has reported a cost, so value is valid
	isStream bool         // the body is server-sent events, NDJSON, a WebSocket or Bedrock's binary event stream
}

// HasCost reports whether a limit learns the cost of the request from the response.
func (r *Reservations) HasCost() bool {
	return slices.ContainsFunc(r.allowances, func(a Allowance) bool { return a.rule.CostFrom != "" })
}

// HasCostInBody reports whether a limit finds the cost in the body of the response. That body must be complete and
// uncompressed.
func (r *Reservations) HasCostInBody() bool {
	return slices.ContainsFunc(r.allowances, func(a Allowance) bool {
		return a.rule.CostFrom == config.LLMTokens || strings.HasPrefix(a.rule.CostFrom, "json:")
	})
}

// ReadCosts sets up a meter for each cost_from of the request's limits, and reads the costs from the response's headers
// and, unless it is a stream, from its body. It reports whether a meter reads the body. If so, and the body is a
// stream, pass its parts to [Reservations.MeterBody].
func (r *Reservations) ReadCosts(resp *fasthttp.Response) (isInBody bool) {
	for i := range r.list {
		// Limits with the same cost_from share a meter.
		c := costMeter{from: r.list[i].Limit.CostFrom}
		if c.from == "" || r.indexOfMeter(c.from) >= 0 {
			continue
		}

		source, name, _ := strings.Cut(c.from, ":")
		switch source {
		case "header":
			c.readHeader(resp, name)
		case config.LLMTokens:
			c.watchBody(resp, meter.LLMTokens)
		case "json":
			c.watchBody(resp, name)
		}

		isInBody = isInBody || c.json != nil
		r.costs = append(r.costs, c)
	}

	if isInBody && !resp.IsBodyStream() {
		r.MeterBody(resp.Body())
	}
	return isInBody
}

// indexOfMeter returns the index in r.costs of the meter for a value of cost_from, or -1.
func (r *Reservations) indexOfMeter(from string) int {
	return slices.IndexFunc(r.costs, func(c costMeter) bool { return c.from == from })
}

// readHeader takes the cost from a response header, and rounds it up.
func (c *costMeter) readHeader(resp *fasthttp.Response, name string) {
	n, err := strconv.ParseFloat(string(resp.Header.Peek(name)), 64)
	c.value = int(min(math.Ceil(n), maxHeaderCost))
	c.known = err == nil && n >= 0
}

// watchBody prepares to find the cost in the body, with an expression for [meter.New]. The body must be uncompressed
// JSON or server-sent events. Other content types are ignored, because a client or a model could have written text in
// them that looks like a cost.
func (c *costMeter) watchBody(resp *fasthttp.Response, expression string) {
	contentType := mediaType(resp)
	isEventStream := contentType == "text/event-stream"
	isJSON := strings.HasSuffix(contentType, "json")
	if (isEventStream || isJSON) && len(resp.Header.ContentEncoding()) == 0 {
		c.json = meter.New(expression, isEventStream)
	}

	isNDJSON := strings.HasSuffix(contentType, "ndjson")
	isWebSocket := resp.StatusCode() == fasthttp.StatusSwitchingProtocols
	isBedrockStream := contentType == "application/vnd.amazon.eventstream"
	c.isStream = isEventStream || isNDJSON || isWebSocket || isBedrockStream
}

// mediaType returns the Content-Type of a response in lower case, without parameters.
func mediaType(resp *fasthttp.Response) string {
	contentType, _, _ := bytes.Cut(resp.Header.ContentType(), []byte(";"))
	return strings.ToLower(string(bytes.TrimSpace(contentType)))
}

// MeterBody reads the next part of a streamed response body.
func (r *Reservations) MeterBody(part []byte) {
	for i := range r.costs {
		if c := &r.costs[i]; c.json != nil {
			_, _ = c.json.Write(part) // never fails
		}
	}
}

// Charge is what a request has cost under a limit with cost_from.
type Charge struct {
	Limit      string // see [Limit.Label]
	Tokens     int
	IsEstimate bool // the response has not reported the cost
}

// Charges returns what [Reservations.Settle] has charged to the limits with cost_from.
func (r *Reservations) Charges() []Charge { return r.charges }

// settleCost commits the reservation of a request with its real cost, and records the charge.
func (r *Reservations) settleCost(taken *limiter.Reservation, result *Result) {
	isEstimate := r.commitRealCost(taken, result)
	if isEstimate {
		r.enforcer.limiter.CountUnknownCost()
	}

	charge := Charge{Limit: r.allowanceOf(taken.Limit).rule.Label(), Tokens: taken.Cost(), IsEstimate: isEstimate}
	r.charges = append(r.charges, charge)
}

// commitRealCost charges what a served request has cost. If the response should report the cost but does not, the
// cost is unknown, see [limiter.Reservation.CommitCost]. For a language model, it is estimated instead. In both cases,
// isEstimate is true.
func (r *Reservations) commitRealCost(taken *limiter.Reservation, result *Result) (isEstimate bool) {
	// The gateway measures these two costs itself.
	from := taken.Limit.CostFrom
	switch from {
	case "bytes":
		taken.CommitCost(int(result.BytesSent), true)
		return false
	case "ms":
		taken.CommitCost(int(result.Took.Milliseconds()), true)
		return false
	}

	var c costMeter
	if i := r.indexOfMeter(from); i >= 0 {
		c = r.costs[i]
	}
	if c.json != nil {
		c.value, c.known = c.json.Value()
	}

	hasTimedOut := result.Err != nil && result.Status == fasthttp.StatusGatewayTimeout
	hasGivenUp := errors.Is(result.Err, context.Canceled) || hasTimedOut
	if from == config.LLMTokens && (result.Status < fasthttp.StatusBadRequest || hasGivenUp) {
		tokens, isEstimate := c.llmTokens(taken.BaseCost, result.RequestBytes, result.IsCutShort || hasGivenUp)
		taken.CommitCost(tokens, true)
		return isEstimate
	}

	// Upstreams report no cost with an error, so such a request is free. If the gateway or the client has given up, the
	// cost is unknown.
	isUpstreamError := result.Err == nil && result.Status >= fasthttp.StatusBadRequest
	isKnown := (c.known || isUpstreamError) && c.value >= 0
	taken.CommitCost(c.value, isKnown)
	return !isKnown
}

// isRetrieval reports whether a request only reads what a provider has stored, as GET /v1/responses/ID does. The usage
// in its response belongs to an earlier request.
//
// The method alone does not show that: a GET can carry a prompt in a body, a WebSocket or a query parameter.
func (r *Reservations) isRetrieval(result *Result) bool {
	isPlainGet := result.Method == fasthttp.MethodGet && !r.caller.HasMethodOverride
	if !isPlainGet || result.RequestBytes > 0 || result.Status == fasthttp.StatusSwitchingProtocols {
		return false
	}

	// Reading the result of a background job is charged. The request that starts the job can finish before its usage is
	// known, so the job would otherwise be free. Every read is charged, because no node knows whether the job has been
	// paid for already.
	for _, c := range r.costs {
		if c.from != config.LLMTokens || c.json == nil || !c.json.IsBackground() {
			continue
		}
		if tokens, _ := c.json.Value(); tokens > 0 || result.IsCutShort {
			return false
		}
	}

	// Any parameter other than these options could be a prompt.
	parameters, err := url.ParseQuery(strings.TrimPrefix(result.Query, "?"))
	options := []string{"api-version", "include", "include[]", "include_obfuscation", "starting_after", "stream"}
	for _, name := range options {
		parameters.Del(name)
	}
	return err == nil && len(parameters) == 0
}

// llmTokens returns the usage that a language model has reported, or an estimate. cost is the cost in the configuration.
//
// An estimate is needed because clients can ask for a stream without usage, or disconnect before it arrives. Some
// servers also send zeros instead of no usage.
func (c *costMeter) llmTokens(cost int, requestBytes int64, isCutShort bool) (tokens int, isEstimate bool) {
	var events int
	var hasError, hasContent bool
	if c.isStream && c.json != nil {
		events, hasError, hasContent = c.json.Events()
	}

	switch {
	case hasError && !hasContent:
		return 0, false
	case hasError || isCutShort || (c.isStream && c.value == 0):
		// A broken stream may have reported only its input. So estimate the prompt, and count a token for each event.
		prompt := min(int(requestBytes/bytesPerToken), maxPromptCosts*cost)
		return max(c.value, max(cost, prompt)+events), true
	case c.value == 0:
		return cost, true
	}
	return c.value, false
}
