package pipeline

import (
	"context"

	"github.com/valyala/fasthttp"

	"github.com/go-api-gateway-pro/gateway/auth"
	"github.com/go-api-gateway-pro/gateway/internal/jsonfield"
	"github.com/go-api-gateway-pro/gateway/node/pipeline/limits"
	"github.com/go-api-gateway-pro/gateway/node/pipeline/response"
	"github.com/go-api-gateway-pro/gateway/node/pipeline/routes"
	"github.com/go-api-gateway-pro/gateway/node/server"
	"github.com/go-api-gateway-pro/gateway/proxy"
)

// DryRun is the result of [Pipeline.DryRun]: what the gateway would do with a simulated request. It can contain
// secrets.
type DryRun struct {
	Request server.Request
	HTTP    *fasthttp.RequestCtx // has the request, and the response of the gateway
	Route   *routes.Route        // is nil if no route matches
	Label   string               // the route in the access log
	Status  int                  // as in the access log; 200 if the request is forwarded
	Err     error                // why the request is rejected, as in the access log
	Code    string               // the problem code that the client gets for Err
	User    string
	Plan    limits.Plan

	JSON  jsonfield.Values // the fields that the route has read from the body
	Group *routes.Group    // is one of the route's Groups once the body has selected it

	Limits    []limits.Check
	Upstreams []proxy.Preview // is empty if the gateway responds itself
	Assumed   []string        // one sentence for each step that was skipped

	auth auth.DryRun
}

// DryRun takes a simulated request through [request.process] with a snapshot, which need not be in use. It forwards
// nothing, uses up no limit, and writes no metrics or logs.
func (p *Pipeline) DryRun(s *routes.Snapshot, simulated server.Simulated, credentials auth.DryRun) *DryRun {
	cfg := &s.Config.Server
	httpCtx, r, invalid := simulated.Read(cfg.Port, cfg.MaxHeaderBytes, s.Proxies)

	run := &DryRun{Request: r, HTTP: httpCtx, auth: credentials}
	req := allocateRequest()
	req.dryRun = run
	req.begin(p, s, httpCtx, r)
	req.ctx, req.cancel = context.WithCancel(context.Background())
	defer req.cancel()

	if invalid != nil {
		req.respondWithError(req.settings.ExplainReadError(invalid))
	} else if err := req.process(); err != nil {
		req.respondWithError(err)
	}
	req.setResponseHeaders()

	run.Route = req.route
	run.Label = req.label
	run.Status = req.response.Status()
	run.User = req.principal.User
	run.Plan = req.limits.Plan()
	run.JSON = req.json
	run.Group = req.group
	run.Limits = req.limits.Checks()
	run.Err = req.response.Err()
	if run.Err != nil {
		run.Code = response.ProblemOf(run.Err).Code
	}
	if run.auth.SkippedSignature {
		req.assumes("the signature of the token is valid")
	}
	return run
}

// assumes reports whether this is a dry run, in which case the caller must skip a step that has side effects. It then
// adds result to [DryRun.Assumed]. result is a sentence that tells the user what the skipped step is assumed to do.
func (req *request) assumes(result string) bool {
	if req.dryRun != nil {
		req.dryRun.Assumed = append(req.dryRun.Assumed, result)
	}
	return req.dryRun != nil
}

// authPolicy returns the route's policy for authentication, as changed by the simulated credentials of a dry run.
func (req *request) authPolicy() auth.Policy {
	policy := req.snapshot.AuthPolicy(req.route)
	if req.dryRun != nil {
		return req.dryRun.auth.Policy(policy)
	}
	return policy
}

// preview records in [DryRun.Upstreams] the request that the upstream would receive. A dry run calls it instead of
// using the cache or [request.forward].
func (req *request) preview() {
	if req.route.Config.Cache != nil {
		req.assumes("the cache passes the request on unchanged")
	}
	req.assumes("the upstream is available, and responds with 200")

	exchange := &req.exchange
	req.fillExchange(exchange, &req.http.Request, req.response.Target())
	if req.limits.HasCostInBody() {
		req.askForPlainBody(exchange)
	}
	if req.dryRun.auth.IsForAPIKey() && !req.settings.APIKeyAuth.Forward {
		exchange.Remove = append(exchange.Remove, fasthttp.HeaderAuthorization) // a real API key would be removed too
	}

	req.dryRun.Upstreams = req.group.Upstream.Preview(exchange)
}
