package limits

import (
	"bytes"
	"context"
	"errors"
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
	from  string       // as in cost_from, such as "json:usage.total_tokens"
	json  *meter.Meter // nil: the cost is in a header, or the body is not JSON
	value int          // in tokens
	known bool
	read  int64 // bytes of the body, even after the client has left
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
			c.value, c.known = int(min(n, 1<<40)), err == nil && n >= 0
		case config.LLMTokens:
			name = meter.LLMTokens
			fallthrough
		case "json":
			if isJSON, isEventStream := jsonType(resp); isJSON {
				c.json, isInBody = meter.New(name, isEventStream), true
			}
		}
		r.costs = append(r.costs, c)
	}
	if isInBody && !resp.IsBodyStream() {
		r.MeterBody(resp.Body())
	}
	return isInBody
}

// jsonType reports whether a response can contain a cost. Other types could contain what a client or a
// model has written.
func jsonType(resp *fasthttp.Response) (isJSON, isEventStream bool) {
	contentType, _, _ := bytes.Cut(resp.Header.ContentType(), []byte(";"))
	switch t := strings.ToLower(string(bytes.TrimSpace(contentType))); {
	case len(resp.Header.ContentEncoding()) > 0:
		return false, false
	case t == "text/event-stream":
		return true, true
	default:
		return strings.HasSuffix(t, "json"), false // also application/problem+json and application/x-ndjson
	}
}

// MeterBody reads the next part of a streamed response body.
func (r *Reservations) MeterBody(part []byte) {
	for i := range r.costs {
		if c := &r.costs[i]; c.json != nil {
			_, _ = c.json.Write(part) // never fails
			c.read += int64(len(part))
		}
	}
}

// bytesPerToken is the rule of thumb that OpenAI and Google give for English text.
const bytesPerToken = 4

// realCost returns what a forwarded request has cost. It is unknown if the response should contain the
// cost, but does not.
func (r *Reservations) realCost(taken *limiter.Reservation, result *Result) (tokens int, known bool) {
	limit := taken.Limit
	switch limit.CostFrom {
	case "bytes":
		return int(result.BytesSent), true
	case "ms":
		return int(result.Took.Milliseconds()), true
	}
	var c costMeter
	if i := slices.IndexFunc(r.costs, func(c costMeter) bool { return c.from == limit.CostFrom }); i >= 0 {
		c = r.costs[i]
	}
	if c.json != nil {
		c.value, c.known = c.json.Value()
	}
	// Clients can ask for a response without usage, or leave before it. Some servers send zeros instead of none, and an
	// Anthropic stream that is cut short has reported only its input.
	hasGivenUp := errors.Is(result.Err, context.Canceled) || result.Err != nil && result.Status == fasthttp.StatusGatewayTimeout
	isServed := result.Status < fasthttp.StatusBadRequest || hasGivenUp
	if limit.CostFrom == config.LLMTokens && (c.value == 0 || result.IsCutShort) && isServed {
		size := result.RequestBytes + max(result.BytesSent, c.read)
		return max(c.value, int(size/bytesPerToken), taken.BaseCost), true
	}
	// Upstreams report no cost with an error. If the gateway or the client has given up, the cost is unknown.
	return c.value, c.known || result.Err == nil && result.Status >= fasthttp.StatusBadRequest
}
