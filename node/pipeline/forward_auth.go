package pipeline

import (
	"errors"
	"slices"
	"strings"

	"github.com/valyala/fasthttp"

	"github.com/go-api-gateway-pro/gateway/internal/budget"
	"github.com/go-api-gateway-pro/gateway/internal/header"
	"github.com/go-api-gateway-pro/gateway/internal/setting"
	"github.com/go-api-gateway-pro/gateway/node/pipeline/forwardauth"
	"github.com/go-api-gateway-pro/gateway/node/pipeline/limits"
	"github.com/go-api-gateway-pro/gateway/node/problem"
	"github.com/go-api-gateway-pro/gateway/proxy"
)

// askAuthService asks the authorization service of the route, if there is one. If the service rejects the request, its
// answer becomes the response.
func (req *request) askAuthService() (rejected bool, err error) {
	service := req.route.Access.AuthService
	if service == nil || req.assumes("the service in forward_auth allows the request, and adds no user or header") {
		return false, nil
	}

	// req.Client.Host can come from X-Forwarded-Host, which many load balancers pass on from the client unchecked. If
	// it differs from the Host that has selected the route, replace it. Otherwise, a client could make the service
	// apply the rules of another host, see TestForwardAuthDecidesOnTheHostOfTheRoute.
	routedHost, _ := header.SplitHost(req.Host)
	forwardedHost, _ := header.SplitHost(req.Client.Host)
	if forwardedHost != routedHost {
		req.Client.Host = req.Host
	}

	req.limits.RemoveRepeatedKeys()

	countedFor := req.admission.CountedFor()
	question := forwardauth.Question{
		Header:   &req.http.Request.Header,
		Method:   req.Method,
		URI:      req.Path + req.Query,
		Client:   req.proxyClient(),
		Identity: slices.Collect(req.principal.Headers()),
		Remove:   req.credentials.HeadersToHideFromService(req.route, &req.principal),
		Verifier: req.snapshot.Verifier,
		OnStart: func(exchange *proxy.Exchange) error {
			tracing := req.settings.Tracing
			exchange.RequestID = req.id
			exchange.Tracer = tracing.Tracer()
			exchange.Trace = tracing.Propagated(req.span)
			exchange.Injector = tracing.Injector()

			// Many routes can wait for this service, so meanwhile, the request counts for the service's bulkhead.
			return req.admission.CountFor(budget.Requests.For(service.Upstream().Name()))
		},
	}

	req.service, err = req.getAnswer(service, question)

	// The upstream may obey a header such as X-HTTP-Method-Override, so the service must allow that method too.
	isAllowed := err == nil && req.service.Denial == nil
	if isAllowed && req.MethodOverride != "" && req.MethodOverride != req.Method {
		question.Method = req.MethodOverride
		req.service, err = req.getAnswer(service, question)
	}

	switch {
	case errors.Is(err, forwardauth.ErrUnavailable):
		section, url, timeoutMS := req.authServiceSettings()
		return false, setting.Errorf("%w; %s is %s, %s.timeout_ms is %d", err, section+".url", url, section, timeoutMS)
	case errors.Is(err, proxy.ErrClientLimit):
		// err names a setting of the route, which does not apply to the service.
		section, url, _ := req.authServiceSettings()
		return false, problem.TooManyConnections.Because(
			"the address has too many calls to the authorization service in progress; %s is %s", section+".url", url)
	case err != nil:
		return false, err
	case req.service.Denial != nil:
		return true, req.rejectWithAnswer(req.service.Denial)
	}

	if req.service.User.User != "" {
		req.principal = req.service.User
	}
	if err := req.admission.CountFor(countedFor); err != nil {
		return false, err
	}
	return false, req.checkUserBlock(req.principal.User, req.principal.ClaimSet())
}

// getAnswer asks the service. An address that is locked out only gets a cached answer, so it cannot make the gateway
// call the service.
func (req *request) getAnswer(service *forwardauth.Service, question forwardauth.Question) (forwardauth.Answer, error) {
	var answer forwardauth.Answer
	isCached := false
	recall := func() bool {
		answer, isCached = service.Recall(question)
		return isCached
	}
	if err := req.limits.CheckLockout(limits.External, recall); err != nil || isCached {
		return answer, err
	}

	start := req.pipeline.options.Now()
	answer, err := service.Ask(req.ctx, question)
	req.recordAuthTime(start, err)
	return answer, err
}

// rejectWithAnswer passes the answer of the authorization service on to the client. A 401 or 403 counts as a failed
// authentication.
func (req *request) rejectWithAnswer(answer *fasthttp.Response) error {
	status := answer.StatusCode()
	if status == fasthttp.StatusUnauthorized || status == fasthttp.StatusForbidden {
		if err := req.limits.ChargeFailedAuth(nil, status); err != nil {
			return err
		}
	}

	section, url, _ := req.authServiceSettings()
	cause := setting.Errorf("denied by the authorization service: %s is %s", section+".url", url)
	return req.response.SetServiceRejection(answer, cause)
}

// authServiceSettings returns the settings of the route's authorization service, for error messages in the access log.
// section is the path of the forward_auth section that applies: the global one, or the route's own.
func (req *request) authServiceSettings() (section setting.Path, url string, timeoutMS int) {
	cfg := req.route.Config.ForwardAuth

	section = "forward_auth"
	if cfg != req.snapshot.Config.ForwardAuth {
		section = req.route.Setting("forward_auth")
	}

	url, _, _ = strings.Cut(cfg.URL, "?") // a query can contain a secret
	return section, url, cfg.TimeoutMS
}
