package pipeline

import (
	"github.com/valyala/fasthttp"

	"github.com/go-api-gateway-pro/gateway/internal/budget"
	"github.com/go-api-gateway-pro/gateway/internal/header"
	"github.com/go-api-gateway-pro/gateway/internal/jsonfield"
	"github.com/go-api-gateway-pro/gateway/node/pipeline/requestbody"
	"github.com/go-api-gateway-pro/gateway/node/problem"
	"github.com/go-api-gateway-pro/gateway/node/server"
	"github.com/go-api-gateway-pro/gateway/proxy"
)

// applyJSONFields reads the fields that the route uses, checks require.json, and selects the group of upstreams.
//
// It runs after the middleware, so it reads the body that the upstream will get.
func (req *request) applyJSONFields() error {
	size := requestbody.Size(&req.http.Request)
	isLarge := size < 0 || size > server.MaxBufferedBody
	if err := req.limits.ReserveBeforeBody(req.ctx, isLarge); err != nil {
		return req.explainRelay(err)
	}
	if err := req.readJSONFields(); err != nil {
		return err
	}
	if err := req.route.CheckJSON(req.json); err != nil {
		return req.explainPreflight(err, "body")
	}

	group, err := req.route.SelectGroup(req.json)
	if err != nil {
		return req.explainPreflight(err, "body")
	}
	req.group = group
	if req.dryRun != nil {
		return nil
	}

	// From here on, the request counts only for its group, so that a model which hangs leaves room for the others.
	if err := req.admission.ChangeUpstream(group.Bulkhead); err != nil {
		return err
	}
	return req.admission.CountFor(budget.Requests.For(req.bulkheadAtAdmission()))
}

// readJSONFields sets req.json. It refuses each request in which the upstream could find other values than the gateway.
func (req *request) readJSONFields() error {
	r := &req.http.Request
	route := req.route

	if proxy.IsWebSocketUpgrade(r) {
		return route.ExplainJSON(problem.BadJSON, "the messages of a WebSocket cannot be checked")
	}
	if req.grpc != "" {
		return route.ExplainJSON(problem.NotJSON, "the messages of gRPC cannot be checked")
	}
	if err := route.JSON.CheckQuery(req.queryWithSecrets()); err != nil {
		return route.ExplainJSON(problem.BadJSON, err.Error())
	}

	// A body of unknown length can turn out to be empty.
	if err := req.prepareBody(); err != nil {
		return err
	}
	if requestbody.Size(r) == 0 {
		return nil
	}

	if !jsonfield.IsJSONType(r.Header.ContentType()) {
		return route.ExplainJSON(problem.NotJSON, "the Content-Type must be application/json, in UTF-8")
	}
	if header.IsEncoded(&r.Header) {
		return route.ExplainJSON(problem.EncodedBody, "the request has a "+fasthttp.HeaderContentEncoding)
	}

	waited, err := req.body.BufferForJSON(&req.admission)
	req.postponeDeadline(waited)
	if err != nil {
		return err
	}

	req.json, err = route.JSON.Read(req.json, r.Body())
	if err != nil {
		return route.ExplainJSON(problem.BadJSON, err.Error())
	}
	return nil
}

// JSONFields implements [limits.Values].
func (req *request) JSONFields() jsonfield.Values { return req.json }
