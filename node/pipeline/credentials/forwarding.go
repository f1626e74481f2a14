package credentials

import (
	"bytes"
	"slices"

	"github.com/valyala/fasthttp"

	"github.com/go-api-gateway-pro/gateway/auth"
	"github.com/go-api-gateway-pro/gateway/internal/header"
	"github.com/go-api-gateway-pro/gateway/internal/reqvalue"
	"github.com/go-api-gateway-pro/gateway/node/config"
	"github.com/go-api-gateway-pro/gateway/node/pipeline/routes"
)

// This file decides which credentials the upstream, middleware and the authorization service must not get.

// RemoveUnverified removes the credentials that were not verified, because another one has authenticated the request.
// An upstream may take whatever the gateway lets through for verified. They are removed from the client's request, so
// that no placeholder, middleware or authorization service can pass them on either. It returns the remaining query.
func (c *Set) RemoveUnverified(route *routes.Route, sent auth.Credentials, query string) string {
	cfg := c.settings
	token, key := sent.Verified()

	// Decide before the header changes, because sent refers to its memory.
	hasOtherToken := len(sent.Cookie) > 0 && !bytes.Equal(sent.Cookie, token)
	hasOtherKey := len(sent.APIKey) > 0 && !bytes.Equal(sent.APIKey, key)

	if c.queryToken != string(token) {
		c.DropQueryToken()
	}
	if cfg.JWTQuery != "" && reqvalue.HasParameter(query, cfg.JWTQuery) {
		query, _ = reqvalue.WithoutParameter(query, cfg.JWTQuery)
	}
	if hasOtherKey || cfg.APIKeyAuth.Forward {
		query = c.removeOtherKeys(route, key, query)
	}
	if cfg.JWTCookie != "" {
		header.DeleteCookies(c.header, func(pair []byte) bool {
			_, isToken := header.CookieValue(pair, cfg.JWTCookie)
			return (isToken && hasOtherToken) || header.HidesCookie(pair, cfg.JWTCookie)
		})
	}
	return query
}

// removeOtherKeys removes all API keys but the verified one, which can be nil. It returns the remaining query.
//
// With api_key_auth.forward, the upstream expects the gateway's keys, so every value counts that it may read as one.
// Otherwise, the values that are meant for the upstream stay.
func (c *Set) removeOtherKeys(route *routes.Route, verified []byte, query string) string {
	cfg := c.settings
	forwardsKeys := cfg.APIKeyAuth.Forward

	if forwardsKeys && cfg.APIKeyAuth.Query != "" {
		query, _ = reqvalue.WithoutParameter(query, cfg.APIKeyAuth.Query)
	}
	if c.queryKey != string(verified) {
		c.DropQueryKey()
	}

	header.Delete(c.header, func(name, value []byte, _ header.Class) bool {
		if forwardsKeys && cfg.APIKeyAuth.Basic && header.Same(name, fasthttp.HeaderAuthorization) {
			_, password := auth.CutBasic(value)
			return auth.IsBasic(value) && (len(password) == 0 || !bytes.Equal(password, verified))
		}

		if !header.IsOneOf(name, cfg.APIKeyAuth.Headers) || bytes.Equal(value, verified) {
			return false
		}
		return forwardsKeys || c.mayHaveGatewayKey(string(name), route)
	})
	return query
}

// HeadersToRemove appends to names the headers that must be removed from the client's request before it is forwarded:
//
//   - The identity headers, which only the gateway may set.
//   - Every header with an API key of the gateway, even on routes without authentication, unless api_key_auth.forward
//     is true.
//   - Authorization, if forward_jwt removes it.
func (c *Set) HeadersToRemove(names []string, route *routes.Route, user *auth.Principal) []string {
	s := c.snapshot
	names = append(names, s.IdentityHeaders...)

	removesKeys := !s.APIKeyAuth.Forward && s.Verifier.HasAPIKeys()
	for _, name := range s.APIKeyAuth.Headers {
		if removesKeys && c.mayHaveGatewayKey(name, route) {
			names = append(names, name)
		}
	}

	if c.removesAuthorization(route) || (removesKeys && c.hasKeyInAuthorization(user)) {
		names = append(names, fasthttp.HeaderAuthorization)
	}
	return names
}

// HeadersToHideFromService returns the client's headers that the authorization service must not get.
func (c *Set) HeadersToHideFromService(route *routes.Route, user *auth.Principal) []string {
	if !c.hasKeyInAuthorization(user) {
		return c.snapshot.IdentityHeaders
	}
	return c.HeadersToRemove([]string{fasthttp.HeaderAuthorization}, route, user)
}

// CookieToRemove returns the name of the cookie that the upstream must not get, or "".
func (c *Set) CookieToRemove(route *routes.Route) string {
	if route.JWT != config.KeepJWT {
		return c.settings.JWTCookie
	}
	return ""
}

// removesAuthorization reports whether forward_jwt keeps the client's Authorization header from the upstream.
func (c *Set) removesAuthorization(route *routes.Route) bool {
	if route.JWT == config.RemoveJWT {
		mayHaveJWT := func(value []byte) bool { return bytes.Count(value, []byte(".")) >= 2 }
		return slices.ContainsFunc(header.Values(c.header, "Authorization"), mayHaveJWT)
	}
	return route.JWT == config.RemoveAuthorization
}

// mayHaveGatewayKey reports whether the named header, one of api_key_auth.headers, may contain an API key of the
// gateway, and so must not be forwarded. If it returns false, the value is meant for the upstream, which may use the
// same header for its own keys.
func (c *Set) mayHaveGatewayKey(name string, route *routes.Route) bool {
	cfg := c.snapshot.Config
	verifier := c.snapshot.Verifier

	// If the configuration has no keys, all keys come from the store, which also remembers deleted keys. So IsAPIKey
	// recognizes every key of the gateway, and all other values can be forwarded. Otherwise, creating the first key
	// with POST /keys would break upstreams that read this header.
	if len(cfg.APIKeys) == 0 {
		return slices.ContainsFunc(c.header.PeekAll(name), verifier.IsAPIKey)
	}

	// On a route with authentication, the header is for the gateway. It is also removed if the configuration has an
	// invalid key that was skipped at loading, because the verifier would not recognize that key.
	mayBeForUpstream := !route.Config.Authenticates() && len(c.header.Peek(name)) > 0
	if !mayBeForUpstream || cfg.HasIgnoredAPIKeys() {
		return true
	}

	// Check all spellings of the name that a server may treat alike, such as X_Api_Key for X-Api-Key.
	for spelling, value := range header.Fields(c.header) {
		if header.Same(spelling, name) && verifier.MayContainAPIKey(value) {
			return true
		}
	}
	return false
}

// hasKeyInAuthorization reports whether the Authorization header contains an API key of the gateway.
func (c *Set) hasKeyInAuthorization(user *auth.Principal) bool {
	verifier := c.snapshot.Verifier
	if !verifier.HasAPIKeys() {
		return false
	}

	hasKey := func(value []byte) bool {
		if c.settings.APIKeyAuth.Basic || user.Issuer == auth.APIKeyIssuer {
			return verifier.HasAPIKey(value)
		}
		return verifier.IsBearerAPIKey(value) // cheaper than HasAPIKey, which would hash every JWT
	}
	return slices.ContainsFunc(header.Values(c.header, "Authorization"), hasKey)
}
