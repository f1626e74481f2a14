package pipeline

import (
	"errors"
	"strings"

	"github.com/valyala/fasthttp"

	"github.com/go-api-gateway-pro/gateway/internal/header"
	"github.com/go-api-gateway-pro/gateway/internal/setting"
	"github.com/go-api-gateway-pro/gateway/node/pipeline/forwardauth"
	"github.com/go-api-gateway-pro/gateway/node/pipeline/limits"
	"github.com/go-api-gateway-pro/gateway/proxy"
)

// askAuthService asks the authorization service of the route, if there is one. If it denies the request, its answer
// becomes the response.
func (req *request) askAuthService() (denied bool, err error) {
	service := req.route.Access.AuthService
	if service == nil || req.assumes("the service in forward_auth allows the request, and adds no user or header") {
		return false, nil
	}
	// Many load balancers pass on a client's X-Forwarded-Host. With it, the service would authorize another host than
	// the one that has selected the route, see TestForwardAuthDecidesOnTheHostOfTheRoute.
	routed, _ := header.SplitHost(req.Host)
	if claimed, _ := header.SplitHost(req.Client.Host); claimed != routed {
		req.Client.Host = req.Host
	}
	req.limits.RemoveRepeatedKeys()
	remove := req.snapshot.IdentityHeaders
	if req.hasKeyInAuthorization() {
		remove = req.headersToRemove(nil, true)
	}
	question := forwardauth.Question{
		Header:   &req.http.Request.Header,
		Method:   req.Method,
		URI:      req.Path + req.Query,
		Client:   req.proxyClient(),
		Identity: req.principal.Headers,
		Remove:   remove,
		OnStart: func(exchange *proxy.Exchange) {
			exchange.RequestID, exchange.Trace = req.id, req.pipeline.options.Tracing.Propagated(req.span)
			exchange.Injector = req.pipeline.options.Tracing.Injector()
		},
	}
	isCached := false
	recall := func() bool {
		req.service, isCached = service.Recall(question)
		return isCached
	}
	if err = req.limits.CheckLockout(limits.External, recall); err == nil && !isCached {
		req.service, err = service.Ask(req.ctx, question)
	}
	if errors.Is(err, forwardauth.ErrUnavailable) {
		section, url, timeoutMS := req.authServiceSettings()
		return false, setting.Errorf("%w; %s is %s, %s.timeout_ms is %d", err, section+".url", url, section, timeoutMS)
	} else if err != nil {
		return false, err
	}
	if req.service.Denial != nil {
		return true, req.deny(req.service.Denial)
	}
	if req.service.User.User != "" {
		req.principal = req.service.User
	}
	return false, nil
}

// deny sends the answer of the authorization service to the client. A gRPC client gets a status that it understands.
// Wrong credentials count as a failed authentication.
func (req *request) deny(answer *fasthttp.Response) error {
	status := answer.StatusCode()
	if status == fasthttp.StatusUnauthorized || status == fasthttp.StatusForbidden {
		if err := req.limits.ChargeFailedAuth(nil, status); err != nil {
			return err
		}
	}
	section, url, _ := req.authServiceSettings()
	cause := setting.Errorf("denied by the authorization service: %s is %s", section+".url", url)
	return req.response.setServiceRejection(answer, cause)
}

// authServiceSettings returns the settings of the route's authorization service, for the access log.
func (req *request) authServiceSettings() (section setting.Path, url string, timeoutMS int) {
	c, section := req.route.Config.ForwardAuth, "forward_auth"
	if c != req.snapshot.Config.ForwardAuth {
		section = req.route.Setting("forward_auth")
	}
	url, _, _ = strings.Cut(c.URL, "?") // a query can contain a secret
	return section, url, c.TimeoutMS
}
