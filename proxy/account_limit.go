package proxy

import (
	"slices"
	"strings"
	"time"

	"github.com/go-api-gateway-pro/gateway/internal/header"
	"github.com/go-api-gateway-pro/gateway/internal/reqvalue"
	"github.com/go-api-gateway-pro/gateway/internal/secret"
	"github.com/go-api-gateway-pro/gateway/proxy/rewrite"
)

// If the gateway sends an upstream one credential for all clients, such as an API key, they share its rate limit. This
// file finds such upstreams and records their 429s in a [pool.AccountLimit], which the balancer reads.

// maxLimitedTime caps how long requests avoid an upstream after it has responded with 429. Many upstreams accept
// requests again sooner than their Retry-After says.
const maxLimitedTime = time.Minute

// hasSharedAccount reports whether all clients share one account at an upstream of the route, and another upstream
// could help when that account reaches its rate limit.
func (c UpstreamConfig) hasSharedAccount(upstream WeightedURL) bool {
	// A credential in the route's rules goes to every upstream, so after a 429 the others would hit the same rate
	// limit. These rules therefore only count if there is a backup, which is meant to take over.
	var routeRules rewrite.Rules[secret.String]
	if slices.ContainsFunc(c.urls(), func(w WeightedURL) bool { return w.Backup }) {
		routeRules = c.RequestHeaders
	}
	return setsCredential(routeRules, upstream.RequestHeaders)
}

// setsCredential reports whether the header rules of a route and one of its upstreams send a fixed credential, which
// all clients then share. A credential is Authorization or an API key such as X-API-Key. It is fixed if it contains no
// request value such as {user}. A rule of the route does not count if the upstream's rules replace that header.
func setsCredential(route, upstream rewrite.Rules[secret.String]) bool {
	isFixed := func(name string, value secret.String) bool {
		name = string(header.AppendNormalized(nil, name))
		isCredential := name == "authorization" || strings.HasSuffix(name, "api-key")
		return isCredential && len(reqvalue.Compile(string(value), reqvalue.InURLPart).Names()) == 0
	}

	upstreamRules := rewrite.Compile(upstream)
	for name, value := range route.Set {
		if isFixed(name, value) && !upstreamRules.Replaces([]byte(name)) {
			return true
		}
	}

	for name, value := range upstream.Set {
		if isFixed(name, value) {
			return true
		}
	}
	return false
}

// recordAccountLimit handles a 429 from an upstream to which the gateway sends one credential for all clients. It
// records the 429 until its Retry-After expires, so that the client's next requests prefer another upstream.
func (f *forwardCall) recordAccountLimit() {
	now := f.now()
	if wait := min(retryAfter(&f.ex.Response.Header, now), maxLimitedTime); wait > 0 {
		f.upstream.AccountLimit.Add(f.ex.Client.LimitAddr, now.Add(wait), now)
	}
}
