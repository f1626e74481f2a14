package pipeline

import (
	"encoding/json"

	"github.com/valyala/fasthttp"

	"github.com/go-api-gateway-pro/gateway/internal/reqvalue"
	"github.com/go-api-gateway-pro/gateway/node/pipeline/limits"
	"github.com/go-api-gateway-pro/gateway/node/problem"
)

// respondWithUsage tells the caller what they have used of the quotas in respond.usage.
func (req *request) respondWithUsage() error {
	req.limits.SettleLogin(limits.Result{Err: errNotALogin}) // see respondItself

	resp := req.response.Target()
	resp.SetStatusCode(fasthttp.StatusOK)
	resp.Header.SetContentType("application/json")
	req.keepUsagePrivate() // from a middleware that caches

	if req.assumes("the caller's usage can be read") {
		return nil
	}
	if req.principal.User == "" {
		return problem.Forbidden.Because("%s needs a user", req.route.Setting("respond.usage"))
	}

	parameter := func(name string) string { return req.readValue(reqvalue.Name{Kind: reqvalue.Query, Field: name}) }
	history := limits.HistoryQuery{From: parameter("from"), To: parameter("to"), By: parameter("by")}

	usage, err := req.limits.OwnUsage(req.ctx, req.snapshot.Limits, req.route.Config.Respond.Usage, history)
	if err != nil {
		return err
	}

	body, err := json.Marshal(usage)
	resp.SetBodyRaw(body)
	return err
}

// keepUsagePrivate forbids caches to store a response of a route with respond.usage, whose URL is the same for all
// customers.
func (req *request) keepUsagePrivate() {
	if req.route != nil && req.route.Config.ShowsUsage() {
		req.response.Header().Set(fasthttp.HeaderCacheControl, "no-store")
	}
}
