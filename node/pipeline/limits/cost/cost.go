// Package cost works out what a request has really cost, for the limits with cost_from. The cost is the size or the
// duration of the response, a number in one of its headers or in its JSON body, or the tokens of a language model.
//
// A client must not be able to make a request cheaper, for example by disconnecting before the cost is reported. So a
// missing cost is unknown instead of 0, and the tokens of a language model are then estimated.
//
// Most of its tests are in tests/node/limits and tests/node/virtual.
package cost

import (
	"bytes"
	"context"
	"errors"
	"math"
	"slices"
	"strconv"
	"strings"
	"time"

	"github.com/valyala/fasthttp"

	"github.com/go-api-gateway-pro/gateway/internal/meter"
	"github.com/go-api-gateway-pro/gateway/node/config"
)

// maxHeaderCost bounds the cost in a header, so that the conversion to int cannot overflow.
const maxHeaderCost = 1 << 40

// IsInBody reports whether a value of cost_from finds the cost in the body of the response. That body must be complete
// and uncompressed.
func IsInBody(from string) bool { return config.IsLLMCost(from) || strings.HasPrefix(from, "json:") }

// Meters read the costs in one response. Limits with the same cost_from share a meter, and so do all that count
// the tokens of a language model. The zero value has none.
type Meters []costMeter

// costMeter finds the real cost of a request in a header or in the body of its response.
type costMeter struct {
	from     string       // as in cost_from, such as "json:usage.total_tokens"
	json     *meter.Meter // is nil if the cost is in a header, or if the body is not JSON
	value    int          // in tokens
	known    bool         // the response has reported a cost, so value is valid
	isStream bool         // the body is server-sent events, NDJSON, a WebSocket or Bedrock's binary event stream
	isMedia  bool         // the body is audio, an image or a video

	headerTokens int // the tokens that a language model has reported in headers
	headerOutput int // how many of headerTokens are output
}

// Add sets up the meter for a value of cost_from, unless there is one, and lets it read the headers of the response.
func (m *Meters) Add(from string, resp *fasthttp.Response) {
	if m.index(from) < 0 {
		*m = append(*m, newCostMeter(meterName(from), resp))
	}
}

// meterName returns the [costMeter.from] of the meter that serves a value of cost_from.
func meterName(from string) string {
	if config.IsLLMCost(from) {
		return config.LLMTokens
	}
	return from
}

func newCostMeter(from string, resp *fasthttp.Response) costMeter {
	c := costMeter{from: from}
	source, name, _ := strings.Cut(from, ":")
	switch source {
	case "header":
		c.readHeader(resp, name)
	case config.LLMTokens:
		if format, ok := c.inspectBody(resp); ok {
			c.json = meter.NewLLM(format)
		}
		c.headerTokens, c.headerOutput = bedrockTokens(&resp.Header)
	case "json":
		if format, ok := c.inspectBody(resp); ok {
			c.json = meter.New(name, format)
		}
	}
	return c
}

// index returns the index of the meter for a value of cost_from, or -1.
func (m Meters) index(from string) int {
	name := meterName(from)
	return slices.IndexFunc(m, func(c costMeter) bool { return c.from == name })
}

// readHeader takes the cost from a response header, and rounds it up.
func (c *costMeter) readHeader(resp *fasthttp.Response, name string) {
	n, err := strconv.ParseFloat(string(resp.Header.Peek(name)), 64)
	c.value = int(min(math.Ceil(n), maxHeaderCost))
	c.known = err == nil && n >= 0
}

// inspectBody notes what kind of body a response has, and returns its format if a meter can read it. The body must be
// uncompressed JSON, server-sent events or Bedrock's event stream. Other content types are ignored, because a client or
// a model could have written text in them that looks like a cost.
func (c *costMeter) inspectBody(resp *fasthttp.Response) (format meter.Format, ok bool) {
	contentType := mediaType(resp)
	format = meter.JSON
	switch contentType {
	case "text/event-stream":
		format = meter.ServerSentEvents
	case "application/vnd.amazon.eventstream":
		format = meter.AmazonEventStream
	}

	hasEvents := format != meter.JSON
	isJSON := strings.HasSuffix(contentType, "json")
	isNDJSON := strings.HasSuffix(contentType, "ndjson") || contentType == "application/stream+json"
	isWebSocket := resp.StatusCode() == fasthttp.StatusSwitchingProtocols
	c.isStream = hasEvents || isNDJSON || isWebSocket

	topLevelType, _, _ := strings.Cut(contentType, "/")
	c.isMedia = topLevelType == "audio" || topLevelType == "image" || topLevelType == "video"

	return format, (hasEvents || isJSON) && len(resp.Header.ContentEncoding()) == 0
}

// mediaType returns the Content-Type of a response in lower case, without parameters.
func mediaType(resp *fasthttp.Response) string {
	contentType, _, _ := bytes.Cut(resp.Header.ContentType(), []byte(";"))
	return strings.ToLower(string(bytes.TrimSpace(contentType)))
}

// NeedBody reports whether a meter reads the body of the response. If so, pass all of it to [Meters.ReadBody].
func (m Meters) NeedBody() bool {
	return slices.ContainsFunc(m, func(c costMeter) bool { return c.json != nil })
}

// ReadBody reads the next part of the response body.
func (m Meters) ReadBody(part []byte) {
	for _, c := range m {
		if c.json != nil {
			_, _ = c.json.Write(part) // never fails
		}
	}
}

// Exchange is a finished request with its response.
type Exchange struct {
	Method            string
	HasMethodOverride bool // a header such as X-HTTP-Method-Override names another method
	Path              string
	Query             string // is empty, or begins with "?"
	RequestBytes      int64  // the size of the request body, as received

	Status     int
	Err        error         // why the gateway rejected the request or gave up; nil if it was answered
	BytesSent  int64         // the size of the response body
	IsCutShort bool          // a streamed response was not read to its end
	Took       time.Duration // from the arrival of the request
}

// Cost is what a request has cost under one value of cost_from.
type Cost struct {
	Tokens     int
	IsKnown    bool // Tokens is valid
	IsEstimate bool // the response has not reported the cost

	// IsUsageMissing means that a language model has responded in full and with success, but without a known usage.
	IsUsageMissing bool
}

// Cost returns what a served request has cost. baseCost is the cost in the configuration, in tokens.
func (m Meters) Cost(from string, baseCost int, ex *Exchange) Cost {
	// The gateway measures these two costs itself.
	switch from {
	case "bytes":
		return Cost{Tokens: int(ex.BytesSent), IsKnown: true}
	case "ms":
		return Cost{Tokens: int(ex.Took.Milliseconds()), IsKnown: true}
	}

	var c costMeter
	if i := m.index(from); i >= 0 {
		c = m[i]
	}
	if c.json != nil {
		c.value, c.known = c.json.Value()
	}

	hasTimedOut := ex.Err != nil && ex.Status == fasthttp.StatusGatewayTimeout
	hasGivenUp := errors.Is(ex.Err, context.Canceled) || hasTimedOut
	isLLM := config.IsLLMCost(from)
	if isLLM && (ex.Status < fasthttp.StatusBadRequest || hasGivenUp) {
		return c.part(from, c.llmCost(baseCost, ex, hasGivenUp), ex)
	}

	// Upstreams report no cost with an error, so such a request is free. If the gateway or the client has given up, the
	// cost is unknown.
	isUpstreamError := ex.Err == nil && ex.Status >= fasthttp.StatusBadRequest
	isKnown := (c.known || isUpstreamError) && c.value >= 0
	cost := Cost{Tokens: c.value, IsKnown: isKnown, IsEstimate: !isKnown}
	if !isLLM {
		return cost
	}

	// Of an error, only the usage in the body counts.
	c.headerTokens = 0
	c.headerOutput = 0
	usage := llmUsage{Cost: cost, basis: reportedUsage}
	if !isKnown {
		usage.basis = noResponse
	}
	return c.part(from, usage, ex)
}
