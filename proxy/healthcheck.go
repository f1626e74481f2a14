package proxy

import (
	"cmp"
	"slices"
	"strings"

	"github.com/valyala/fasthttp"

	"github.com/go-api-gateway-pro/gateway/internal/reqvalue"
	"github.com/go-api-gateway-pro/gateway/internal/secret"
	"github.com/go-api-gateway-pro/gateway/proxy/pool"
	"github.com/go-api-gateway-pro/gateway/proxy/rewrite"
)

// healthCheckFor returns the health check of one upstream, or nil. It gets the Host and the headers that requests on
// the route would have. Otherwise, an application that insists on its public name or on a key would seem to be down.
func (c UpstreamConfig) healthCheckFor(w WeightedURL, url upstreamURL, hosts []string) *pool.HealthCheckConfig {
	if c.HealthCheck == nil {
		return nil
	}
	check := *c.HealthCheck
	host := url.authority
	if i := slices.IndexFunc(hosts, func(h string) bool { return !strings.Contains(h, "*") }); i >= 0 && c.PreserveHost {
		host = hosts[i]
	}
	check.Host = cmp.Or(check.Host, c.UpstreamHost, host)

	var h fasthttp.RequestHeader
	own := rewrite.Rules[string]{Set: map[string]string{}}
	for name, value := range check.Headers {
		own.Set[name] = reqvalue.Quote(string(value))
	}
	for _, rules := range []rewrite.CompiledRules{rewrite.Compile(c.RequestHeaders), rewrite.Compile(w.RequestHeaders), rewrite.Compile(own)} {
		rules.Request(&h, noRequest{})
	}
	check.Headers = map[string]secret.String{}
	for name, value := range h.All() {
		if earlier := check.Headers[string(name)]; earlier != "" {
			value = slices.Concat([]byte(earlier), []byte(", "), value)
		}
		check.Headers[string(name)] = secret.String(value)
	}
	return &check
}

// noRequest has no request values, so header rules leave out the headers that need one.
type noRequest struct{}

// Value implements [reqvalue.Source].
func (noRequest) Value(reqvalue.Name) string { return "" }
