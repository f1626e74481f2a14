package pipeline

import (
	"bytes"
	"cmp"
	"errors"
	"fmt"
	"slices"
	"strconv"

	"github.com/valyala/fasthttp"

	"github.com/go-api-gateway-pro/gateway/auth"
	"github.com/go-api-gateway-pro/gateway/internal/header"
	"github.com/go-api-gateway-pro/gateway/internal/reqvalue"
	"github.com/go-api-gateway-pro/gateway/node/config"
	"github.com/go-api-gateway-pro/gateway/node/pipeline/limits"
	"github.com/go-api-gateway-pro/gateway/node/pipeline/routes"
	"github.com/go-api-gateway-pro/gateway/node/problem"
)

// authenticate identifies the client if the route uses authentication.
func (req *request) authenticate() error {
	policy := &req.route.Access.Auth
	if policy.Verifier == nil {
		return nil
	}

	credentials, err := req.readCredentials()
	if err != nil {
		return err
	}
	// Use the TLS client certificate only on a direct connection. Behind a trusted proxy, it would identify the proxy
	// and not the client.
	if req.snapshot.Config.Server.TLS.ClientCAFile != "" && !req.IsProxied {
		credentials.Certificate = req.conn.ClientCertificate(req.snapshot.ClientCAs)
	}
	if !policy.Optional {
		credentials.Parameter = []byte(req.sent.keyParameter)
	}
	req.sent.hasUnverifiedCookie = credentials.HasUnverifiedCookie()

	// An address that is locked out may still use credentials that are cheap to check, which is every kind except a
	// token that is not cached.
	isCheapToVerify := func() bool { return policy.IsKnown(credentials) }
	if err := req.limits.CheckLockout(limits.Internal, isCheapToVerify); err != nil {
		return err
	}

	start := req.pipeline.options.Now()
	req.principal, err = req.authPolicy().Authenticate(credentials)
	if req.span.Recorded() {
		errorType := ""
		if err != nil {
			errorType = problemOf(err).Code
		}
		req.span.Step("auth", start, req.pipeline.options.Now(), errorType)
	}

	// Two errors do not count as failed attempts. Expired or revoked credentials must get a 401 and never a 429,
	// because only a 401 makes the client log in again. And while this node has not loaded the API keys and
	// revocations, it cannot tell whether credentials are wrong.
	if err == nil || errors.Is(err, auth.ErrOutdated) || errors.Is(err, auth.ErrNotLoaded) {
		return err
	}

	rejection := req.route.ExplainAuth(err)
	if errors.Is(err, auth.ErrMissing) && req.preflightMethod() != "" {
		rejection = fmt.Errorf("%w, and CORS preflights have no credentials; "+
			"write a cors section, or a public route with methods: [OPTIONS]", rejection)
	}
	return cmp.Or(req.limits.ChargeFailedAuth(err, fasthttp.StatusUnauthorized), rejection)
}

// readCredentials collects the credentials in the header and the query. It rejects a request with two credentials of
// the same kind, because the upstream might read the one that the gateway has not checked.
func (req *request) readCredentials() (c auth.Credentials, err error) {
	h := &req.http.Request.Header
	cfg := req.snapshot.Config
	verifier := req.snapshot.Verifier

	c.Authorization, err = onlyValue(h.PeekAll(fasthttp.HeaderAuthorization))
	if err != nil {
		return auth.Credentials{}, err
	}

	// A client may send its API key in several headers and in the query, as long as it is the same key everywhere.
	hasDifferentKeys := false
	addKey := func(key []byte) {
		if len(key) == 0 {
			return
		}
		if c.APIKey != nil && !bytes.Equal(key, c.APIKey) {
			hasDifferentKeys = true
		}
		c.APIKey = key
	}
	for _, name := range cfg.APIKeyAuth.Headers {
		key, err := onlyValue(h.PeekAll(name))
		if err != nil {
			return auth.Credentials{}, err
		}
		addKey(key)
	}
	addKey([]byte(req.sent.queryKey))

	// A request with an API key may also have a password or token in Authorization that is meant for the upstream, as
	// Supabase clients send it. So next to a key, a Basic password only counts if it is an API key too. A bearer token
	// that is no API key is ignored if the route accepts only keys.
	if acceptsBasic(cfg, req.route) {
		name, password := auth.CutBasic(c.Authorization)
		if len(password) > 0 && (c.APIKey == nil || verifier.IsAPIKey(password)) {
			c.KeyName = name
			addKey(password)
		}
	}
	if c.APIKey != nil {
		_, acceptsOnlyKeys := req.route.AcceptsKeys()
		if acceptsOnlyKeys && !verifier.IsBearerAPIKey(c.Authorization) {
			c.Authorization = nil
		}
	}

	cookies := 0
	if name := cfg.JWTCookie; name != "" {
		c.Cookie, cookies = firstCookie(h, name)
	}

	if hasDifferentKeys || cookies > 1 || c.AreAmbiguous() {
		return auth.Credentials{}, problem.AmbiguousCredentials
	}
	return c, nil
}

// acceptsBasic reports whether a route accepts API keys by Basic authentication. route can be nil.
func acceptsBasic(cfg *config.Config, route *routes.Route) bool {
	if !cfg.APIKeyAuth.Basic || route == nil {
		return false
	}
	accepts, _ := route.AcceptsKeys()
	return accepts
}

// takeQueryKey moves an API key from req.Query to req.sent. That keeps the key out of cache keys and the {uri}
// placeholder, and hides it from middleware and the authorization service. [request.queryWithKey] returns the query
// with the key.
//
// A value that is not a key of the gateway stays in the query, because applications use names such as "key" too, for
// example in links that reset a password.
func (req *request) takeQueryKey() {
	name := req.snapshot.Config.APIKeyAuth.Query
	if name == "" || req.Query == "" {
		return
	}

	req.sent.keyParameter = reqvalue.Parameter(req.Query, name)
	for value := range reqvalue.Readings(req.Query, name) {
		if req.snapshot.Verifier.IsAPIKey([]byte(value)) {
			req.sent.keyParameter = value
			req.sent.queryKey = value
			req.Query, _ = reqvalue.WithoutParameter(req.Query, name)
			return
		}
	}
}

// queryWithKey returns the query with the API key that [request.takeQueryKey] has removed from it, if any.
func (req *request) queryWithKey() string {
	return reqvalue.WithParameter(req.Query, req.snapshot.Config.APIKeyAuth.Query, req.sent.queryKey)
}

// queryWithKeyIf returns the query for an upstream or a redirect. It has the API key only if mayKnowKey is true.
func (req *request) queryWithKeyIf(mayKnowKey bool) string {
	if !mayKnowKey {
		return req.Query
	}
	return req.queryWithKey()
}

// APIKeys implements [limits.Values].
func (req *request) APIKeys() []byte { return req.encodeAPIKeys(req.sent.keyParameter) }

// encodeAPIKeys encodes everything that the client has sent where API keys can be, whether or not the values are valid
// keys. Callers use the result to tell one set of keys from another, or test it for being empty, which means that there
// are no such values.
//
// queryValue is the value of the query parameter for API keys, or "". Each value is quoted and follows its source. For
// example, ?key=a and the header X-Api-Key: b give ?"a"X-Api-Key"b".
func (req *request) encodeAPIKeys(queryValue string) (encoded []byte) {
	add := func(source, value string) {
		if value != "" {
			encoded = strconv.AppendQuote(append(encoded, source...), value)
		}
	}

	add("?", queryValue)
	for _, name := range req.snapshot.Config.APIKeyAuth.Headers {
		for _, value := range req.http.Request.Header.PeekAll(name) {
			add(name, string(value))
		}
	}
	return encoded
}

// headersToRemove appends to names the headers that must be removed from the client's request before it is forwarded:
//
//   - The identity headers, which only the gateway may set.
//   - Every header with an API key of the gateway, even on routes without authentication, unless api_key_auth.forward
//     is true.
//   - Authorization, if removesToken is true.
func (req *request) headersToRemove(names []string, removesToken bool) []string {
	s := req.snapshot
	names = append(names, s.IdentityHeaders...)

	removesKeys := !s.Config.APIKeyAuth.Forward && s.Verifier.HasAPIKeys()
	for _, name := range s.Config.APIKeyAuth.Headers {
		if removesKeys && req.mayHaveGatewayKey(name) {
			names = append(names, name)
		}
	}

	if removesToken || (removesKeys && req.hasKeyInAuthorization()) {
		names = append(names, fasthttp.HeaderAuthorization)
	}
	return names
}

// mayHaveGatewayKey reports whether the named header, one of api_key_auth.headers, may contain an API key of the
// gateway, and so must not be forwarded. If it returns false, the value is meant for the upstream, which may use the
// same header for its own keys.
func (req *request) mayHaveGatewayKey(name string) bool {
	cfg := req.snapshot.Config
	verifier := req.snapshot.Verifier
	h := &req.http.Request.Header

	// If the configuration has no keys, all keys come from the store, which also remembers deleted keys. So IsAPIKey
	// recognizes every key of the gateway, and all other values can be forwarded. Otherwise, creating the first key
	// with POST /keys would break upstreams that read this header.
	if len(cfg.APIKeys) == 0 {
		return slices.ContainsFunc(h.PeekAll(name), verifier.IsAPIKey)
	}

	// On a route with authentication, the header is for the gateway. It is also removed if the configuration has an
	// invalid key that was skipped at loading, because the verifier would not recognize that key.
	mayBeForUpstream := !req.route.Config.Authenticates() && len(h.Peek(name)) > 0
	if !mayBeForUpstream || cfg.HasIgnoredAPIKeys() {
		return true
	}

	// Check all spellings of the name that a server may treat alike, such as X_Api_Key for X-Api-Key.
	for spelling, value := range header.Fields(h) {
		if header.Same(spelling, name) && verifier.MayContainAPIKey(value) {
			return true
		}
	}
	return false
}

// hasKeyInAuthorization reports whether the Authorization header contains an API key of the gateway.
func (req *request) hasKeyInAuthorization() bool {
	verifier := req.snapshot.Verifier
	if !verifier.HasAPIKeys() {
		return false
	}

	hasKey := func(value []byte) bool {
		if req.snapshot.Config.APIKeyAuth.Basic || req.principal.Issuer == auth.APIKeyIssuer {
			return verifier.HasAPIKey(value)
		}
		return verifier.IsBearerAPIKey(value) // cheaper than HasAPIKey, which would hash every JWT
	}
	return slices.ContainsFunc(req.http.Request.Header.PeekAll(fasthttp.HeaderAuthorization), hasKey)
}

// onlyValue returns the value of a header that may be sent only once, or nil if the header is absent. If it is
// repeated, the error is [problem.AmbiguousCredentials].
func onlyValue(values [][]byte) ([]byte, error) {
	switch len(values) {
	case 0:
		return nil, nil
	case 1:
		return values[0], nil
	}
	return nil, problem.AmbiguousCredentials
}

// firstCookie returns the value of the first cookie with a name, and how many cookies have that name.
func firstCookie(h *fasthttp.RequestHeader, name string) (first []byte, count int) {
	for pair := range bytes.SplitSeq(header.Cookies(h), []byte(";")) {
		if value, ok := header.CookieValue(pair, name); ok {
			count++
			if count == 1 {
				first = value
			}
		}
	}
	return first, count
}
