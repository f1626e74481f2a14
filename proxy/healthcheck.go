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

// healthCheckFor returns the health check for one upstream, or nil if the route has none.
//
// The check gets the Host and the headers that the route's requests would have. Otherwise, an application that insists
// on its public name or on a key would seem to be down.
func (c UpstreamConfig) healthCheckFor(upstream WeightedURL, url upstreamURL, hosts []string) *pool.HealthCheckConfig {
	if c.HealthCheck == nil {
		return nil
	}
	check := *c.HealthCheck

	// With preserve_host, use the route's first host that has no wildcard.
	host := url.authority
	isExact := func(pattern string) bool { return !strings.Contains(pattern, "*") }
	if i := slices.IndexFunc(hosts, isExact); i >= 0 && c.PreserveHost {
		host = hosts[i]
	}
	check.Host = cmp.Or(check.Host, c.UpstreamHost, host)

	// The check's own headers are literal text, not templates.
	checkRules := rewrite.Rules[string]{Set: map[string]string{}}
	for name, value := range check.Headers {
		checkRules.Set[name] = reqvalue.Quote(string(value))
	}

	// Apply the rules of the route, the upstream and the check to an empty header, in that order.
	var header fasthttp.RequestHeader
	allRules := []rewrite.CompiledRules{
		rewrite.Compile(c.RequestHeaders),
		rewrite.Compile(upstream.RequestHeaders),
		rewrite.Compile(checkRules),
	}
	for _, rules := range allRules {
		rules.Request(&header, noRequest{})
	}

	// Store the result in the check, joining the values of repeated headers.
	check.Headers = map[string]secret.String{}
	for name, value := range header.All() {
		if earlier := check.Headers[string(name)]; earlier != "" {
			value = slices.Concat([]byte(earlier), []byte(", "), value)
		}
		check.Headers[string(name)] = secret.String(value)
	}
	return &check
}

// noRequest is a source of request values in which every value is missing. A health check has no client request, so the
// rules that need a value such as {user} leave out their header.
type noRequest struct{}

// Value implements [reqvalue.Source].
func (noRequest) Value(reqvalue.Name) string { return "" }
