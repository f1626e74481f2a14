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

// costMeter finds the real cost of a request in a header or in the body of its response.
type costMeter struct {
	from     string       // as in cost_from, such as "json:usage.total_tokens"
	json     *meter.Meter // nil: the cost is in a header, or the body is not JSON
	value    int          // in tokens
	known    bool
	isStream bool // of events: server-sent events, NDJSON, a WebSocket or Bedrock's binary format
}

// HasCost reports whether a limit learns the cost of the request from the response.
func (r *Reservations) HasCost() bool {
	return slices.ContainsFunc(r.list, func(taken limiter.Reservation) bool { return taken.Limit.CostFrom != "" })
}

// HasCostInBody reports whether a limit finds the cost in the body of the response. That body must be complete and
// uncompressed.
func (r *Reservations) HasCostInBody() bool {
	return slices.ContainsFunc(r.list, func(taken limiter.Reservation) bool {
		return taken.Limit.CostFrom == config.LLMTokens || strings.HasPrefix(taken.Limit.CostFrom, "json:")
	})
}

// ReadCosts reads the costs in the headers and in a complete body. If the body is a stream, pass its parts to
// [Reservations.MeterBody]. It reports whether a cost can be in the body.
func (r *Reservations) ReadCosts(resp *fasthttp.Response) (isInBody bool) {
	for i := range r.list {
		c := costMeter{from: r.list[i].Limit.CostFrom}
		if c.from == "" || slices.ContainsFunc(r.costs, func(other costMeter) bool { return other.from == c.from }) {
			continue
		}
		switch source, name, _ := strings.Cut(c.from, ":"); source {
		case "header":
			n, err := strconv.ParseFloat(string(resp.Header.Peek(name)), 64)
			c.value = int(min(math.Ceil(n), 1<<40))
			c.known = err == nil && n >= 0
		case config.LLMTokens:
			name = meter.LLMTokens
			fallthrough
		case "json":
			// Other types could contain what a client or a model has written.
			t := mediaType(resp)
			isEventStream := t == "text/event-stream"
			isJSON := strings.HasSuffix(t, "json")
			if (isEventStream || isJSON) && len(resp.Header.ContentEncoding()) == 0 {
				c.json = meter.New(name, isEventStream)
				isInBody = true
			}
			isWebSocket := resp.StatusCode() == fasthttp.StatusSwitchingProtocols
			isBedrockStream := t == "application/vnd.amazon.eventstream"
			c.isStream = isEventStream || strings.HasSuffix(t, "ndjson") || isWebSocket || isBedrockStream
		}
		r.costs = append(r.costs, c)
	}
	if isInBody && !resp.IsBodyStream() {
		r.MeterBody(resp.Body())
	}
	return isInBody
}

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

const (
	bytesPerToken = 4 // the rule of thumb that OpenAI and Google give for English text
	// maxPromptCosts bounds the estimate of a prompt, as a multiple of cost. Images have many bytes and few tokens.
	maxPromptCosts = 100
)

// commitRealCost charges what a forwarded request has cost. It is unknown if the response should contain the cost, but
// does not.
func (r *Reservations) commitRealCost(taken *limiter.Reservation, result *Result) {
	limit := taken.Limit
	switch limit.CostFrom {
	case "bytes":
		taken.CommitCost(int(result.BytesSent), true)
		return
	case "ms":
		taken.CommitCost(int(result.Took.Milliseconds()), true)
		return
	}

	var c costMeter
	if i := slices.IndexFunc(r.costs, func(c costMeter) bool { return c.from == limit.CostFrom }); i >= 0 {
		c = r.costs[i]
	}
	if c.json != nil {
		c.value, c.known = c.json.Value()
	}

	hasGivenUp := errors.Is(result.Err, context.Canceled) || (result.Err != nil && result.Status == fasthttp.StatusGatewayTimeout)
	if limit.CostFrom == config.LLMTokens && (result.Status < fasthttp.StatusBadRequest || hasGivenUp) {
		tokens, isEstimate := c.llmTokens(taken.BaseCost, result.RequestBytes, result.IsCutShort || hasGivenUp)
		if isEstimate {
			taken.CommitEstimate(tokens)
		} else {
			taken.CommitCost(tokens, true)
		}
		return
	}

	// Upstreams report no cost with an error. If the gateway or the client has given up, the cost is unknown.
	isUpstreamError := result.Err == nil && result.Status >= fasthttp.StatusBadRequest
	taken.CommitCost(c.value, c.known || isUpstreamError)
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

	// The request that starts a background job can end before its usage is known, so reading the result pays for it.
	// Otherwise, any client could get its tokens for free. No node knows whether a job was paid for already.
	for _, c := range r.costs {
		if c.from != config.LLMTokens || c.json == nil || !c.json.IsBackground() {
			continue
		}
		if tokens, _ := c.json.Value(); tokens > 0 || result.IsCutShort {
			return false
		}
	}

	parameters, err := url.ParseQuery(strings.TrimPrefix(result.Query, "?"))
	options := []string{"api-version", "include", "include[]", "include_obfuscation", "starting_after", "stream"}
	for _, name := range options {
		parameters.Del(name)
	}
	return err == nil && len(parameters) == 0
}

// llmTokens returns the usage that a language model has reported, or an estimate: clients can ask for a stream without
// usage, or leave before it. Some servers send zeros instead of no usage.
func (c *costMeter) llmTokens(cost int, requestBytes int64, isCutShort bool) (tokens int, isEstimate bool) {
	events := 0
	hasError := false
	hasContent := false
	if c.isStream && c.json != nil {
		events, hasError, hasContent = c.json.Events()
	}
	switch {
	case hasError && !hasContent:
		return 0, false
	case hasError || isCutShort || (c.isStream && c.value == 0): // a broken stream may have reported only its input
		prompt := min(int(requestBytes/bytesPerToken), maxPromptCosts*cost)
		return max(c.value, max(cost, prompt)+events), true
	case c.value == 0:
		return cost, true
	}
	return c.value, false
}
