package credentials

import (
	"net/url"
	"strings"

	"github.com/valyala/fasthttp"

	"github.com/go-api-gateway-pro/gateway/internal/header"
	"github.com/go-api-gateway-pro/gateway/internal/reqvalue"
	"github.com/go-api-gateway-pro/gateway/node/config"
	"github.com/go-api-gateway-pro/gateway/node/pipeline/routes"
	"github.com/go-api-gateway-pro/gateway/proxy"
)

// This file has the secrets that [Set.Begin] takes out of the query, and decides where they are restored.

// takeSecret returns the first value of a parameter that is a secret, and the query without any value of that
// parameter. If there is no secret, it returns the whole query.
func takeSecret(query, name string, isSecret func(value string) bool) (rest, secret string) {
	for value := range reqvalue.Readings(query, name) {
		if isSecret(value) {
			rest, _ = reqvalue.WithoutParameter(query, name)
			return rest, value
		}
	}
	return query, ""
}

// Restore returns the query with the secrets that Begin has taken out, for routing and redirects to the same host.
func (c *Set) Restore(query string) string { return c.restoreToken(c.restoreKey(query)) }

func (c *Set) restoreKey(query string) string {
	return reqvalue.WithParameter(query, c.settings.APIKeyAuth.Query, c.queryKey)
}

func (c *Set) restoreToken(query string) string {
	return reqvalue.WithParameter(query, c.settings.JWTQuery, c.queryToken)
}

// QueryForOtherHost returns the query for a redirect to another host. It has the API key only with
// api_key_auth.forward, and never the JWT.
func (c *Set) QueryForOtherHost(query string) string {
	if !c.settings.APIKeyAuth.Forward {
		return query
	}
	return c.restoreKey(query)
}

// QueryForUpstream is like QueryForOtherHost, but has the JWT, unless forward_jwt removes it.
func (c *Set) QueryForUpstream(query string, route *routes.Route) string {
	query = c.QueryForOtherHost(query)
	if route.JWT != config.KeepJWT {
		return query
	}
	return c.restoreToken(query)
}

// RemoveTokenFromRedirect keeps the JWT of the query out of a Location that may lead to another origin. Upstreams often
// repeat the query there, as in the link back from a login page.
//
// It removes the whole query and fragment, or else the header. If it cut out the JWT alone, the client could edit the
// URL, because it chooses that text.
func (c *Set) RemoveTokenFromRedirect(h *fasthttp.ResponseHeader, client *header.Forwarded) {
	const minSecretBytes = 43 // the shortest signature; a shorter text, such as a dot, can be in any URL
	if len(c.queryToken) < minSecretBytes {
		return
	}

	location := string(h.Peek(fasthttp.HeaderLocation))
	if !strings.Contains(location, c.queryToken) || staysAtOrigin(location, client) {
		return
	}

	if end := strings.IndexAny(location, "?#"); end >= 0 && !strings.Contains(location[:end], c.queryToken) {
		h.Set(fasthttp.HeaderLocation, location[:end])
	} else {
		h.Del(fasthttp.HeaderLocation)
	}
}

// staysAtOrigin reports whether a URL certainly leads to the origin that the client has asked.
func staysAtOrigin(location string, client *header.Forwarded) bool {
	target, err := url.Parse(location)
	if err != nil || strings.Contains(location, `\`) { // browsers read a backslash as a slash
		return false
	}

	if target.Scheme == "" {
		return !strings.HasPrefix(location, "//")
	}
	return target.Scheme == client.Scheme && strings.EqualFold(target.Host, client.Authority())
}

// DropQueryKey discards the API key that Begin has taken out, so that it neither authenticates nor is restored.
func (c *Set) DropQueryKey() { c.queryKey = "" }

// DropQueryToken is like DropQueryKey for the JWT.
func (c *Set) DropQueryToken() { c.queryToken = "" }

// HasQueryToken reports whether Begin has taken a JWT out of the query, and it has not been dropped.
func (c *Set) HasQueryToken() bool { return c.queryToken != "" }

// TokenOfStream returns the JWT in the query if the request opens a WebSocket or an EventSource, for which browsers
// cannot set headers. In a link, it would reach the browser's history, Referer and shared caches (RFC 6750 section
// 5.3).
func (c *Set) TokenOfStream(r *fasthttp.Request) []byte {
	if c.queryToken == "" {
		return nil
	}

	isEventSource := r.Header.IsGet() && string(r.Header.Peek("Accept")) == "text/event-stream"
	if !isEventSource && !proxy.IsWebSocketUpgrade(r) {
		return nil
	}
	return []byte(c.queryToken)
}

// Parameter returns the first value of a query parameter, even if Begin has taken it out of the query.
func (c *Set) Parameter(query, name string) string {
	if name == c.settings.APIKeyAuth.Query && c.queryKey != "" {
		return c.queryKey
	}
	if name == c.settings.JWTQuery && c.queryToken != "" {
		return c.queryToken
	}
	return reqvalue.Parameter(query, name)
}
