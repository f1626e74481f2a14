package pipeline

import (
	"bytes"
	"context"
	"net/http"
	"slices"
	"strconv"
	"strings"
	"time"

	"github.com/valyala/fasthttp"

	"github.com/go-api-gateway-pro/gateway/limiter"
	"github.com/go-api-gateway-pro/gateway/node/meter"
)

// costMeter finds the real cost of a request in its response.
type costMeter struct {
	from  string       // see [config.RateLimit.CostFrom]
	json  *meter.Meter // nil: not in the body, or the body is no JSON
	value int
	known bool
}

// hasCostInBody reports whether a limit finds the real cost of the request in the body of the response.
func (req *request) hasCostInBody() bool {
	return slices.ContainsFunc(req.reserved.list, func(r limiter.Reservation) bool { return strings.HasPrefix(r.Limit.CostFrom, "json:") })
}

// startCosts prepares for the real costs of the request, if a limit needs them.
func (req *request) startCosts() {
	for i := range req.reserved.list {
		from := req.reserved.list[i].Limit.CostFrom
		if from == "" || slices.ContainsFunc(req.costs, func(c costMeter) bool { return c.from == from }) {
			continue
		}
		req.costs = append(req.costs, costMeter{from: from})
	}
	if len(req.costs) > 0 {
		req.exchange.OnBody = req.meterBody
	}
}

// forwardUntilCost forwards a request whose cost is in the body of the response. The cost comes last, and a client could
// disconnect just before. So once such a body has begun, the call goes on without the client.
func (req *request) forwardUntilCost() (err error) {
	exchange := &req.exchange
	exchange.Remove = append(exchange.Remove, "Accept-Encoding", "Range") // the body must be readable and whole
	ctx, cancel := req.detachedContext()
	detach := context.AfterFunc(req.context, cancel)
	req.outcome.upstream, err = req.route.upstream.Forward(withDeadlineOf(ctx, req.context), exchange)
	req.readCosts()
	if isJSON, _ := jsonType(req.response); isJSON && req.response.IsBodyStream() && req.response.StatusCode() < http.StatusBadRequest {
		exchange.ReadToEnd() // errors contain no cost
		detach()
	}
	return err
}

// readCosts reads the costs in the headers and in a complete body. If the body is a stream, meterBody reads it.
func (req *request) readCosts() {
	resp := req.response
	for i := range req.costs {
		c := &req.costs[i]
		from, name, _ := strings.Cut(c.from, ":")
		switch from {
		case "header":
			n, err := strconv.ParseFloat(string(resp.Header.Peek(name)), 64)
			c.value, c.known = int(min(n, 1<<40)), err == nil && n >= 0
		case "json":
			isJSON, isEventStream := jsonType(resp)
			if !isJSON {
				continue
			}
			c.json = meter.New(name, isEventStream)
		}
	}
	if len(req.costs) > 0 && !resp.IsBodyStream() {
		req.meterBody(resp.Body())
	}
}

// jsonType reports whether a response can contain a cost. Other types could contain what a client or a model has written.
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

func (req *request) meterBody(part []byte) {
	for i := range req.costs {
		if c := &req.costs[i]; c.json != nil {
			_, _ = c.json.Write(part) // never fails
		}
	}
}

// realCost returns what a forwarded request has cost. It is unknown if the response should contain the cost, but does not.
func (req *request) realCost(from string, took time.Duration) (tokens int, known bool) {
	switch from {
	case "bytes":
		_, sent := req.bodySizes()
		return int(sent), true
	case "ms":
		return int(took.Milliseconds()), true
	}
	for i := range req.costs {
		c := &req.costs[i]
		if c.from != from {
			continue
		}
		if c.json != nil {
			c.value, c.known = c.json.Value()
		}
		if c.known {
			return c.value, true
		}
	}
	// Upstreams report no cost with an error. If the gateway or the client has given up, the cost is unknown.
	isError := req.outcome.err == nil && req.status() >= http.StatusBadRequest
	return 0, isError
}
