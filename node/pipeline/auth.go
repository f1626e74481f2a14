package pipeline

import (
	"bytes"
	"cmp"
	"errors"
	"slices"

	"github.com/valyala/fasthttp"

	"github.com/go-api-gateway-pro/gateway/auth"
	"github.com/go-api-gateway-pro/gateway/internal/header"
	"github.com/go-api-gateway-pro/gateway/node/limits"
	"github.com/go-api-gateway-pro/gateway/node/problem"
)

// authenticate finds out who sends the request, if the route wants to know.
func (req *request) authenticate() error {
	if req.route.Access.Auth.Verifier == nil {
		return nil
	}
	credentials, err := readCredentials(&req.ctx.Request.Header, req.snapshot.Config.JWT.Cookie())
	if err != nil {
		return err
	}
	// The certificate of a trusted proxy says nothing about the client behind it.
	if req.snapshot.Config.Server.TLS.ClientCAFile != "" && !req.IsProxied {
		credentials.Certificate = req.conn.ClientCertificate()
	}
	if err := req.limits.CheckLockout(limits.Internal, func() bool { return req.route.Access.Auth.IsKnown(credentials) }); err != nil {
		return err
	}
	start := req.pipeline.options.Now()
	req.principal, err = req.route.Access.Auth.Authenticate(credentials)
	if req.span.Recorded() {
		errorType := ""
		if err != nil {
			errorType = problemOf(err).Code
		}
		req.span.Step("auth", start, req.pipeline.options.Now(), errorType)
	}
	// Clients log in again after a 401, but not after a 429. Credentials that this node cannot judge yet are no failure.
	if err == nil || errors.Is(err, auth.ErrOutdated) || errors.Is(err, auth.ErrNotLoaded) {
		return err
	}
	return cmp.Or(req.limits.ChargeFailedAuth(req.context, err, fasthttp.StatusUnauthorized), req.route.ExplainAuth(err))
}

// readCredentials rejects requests with two credentials of the same kind, because the upstream might read the other
// one.
func readCredentials(h *fasthttp.RequestHeader, cookie string) (auth.Credentials, error) {
	var c auth.Credentials
	var err error
	if c.Authorization, err = onlyValue(h.PeekAll(fasthttp.HeaderAuthorization)); err != nil {
		return auth.Credentials{}, err
	}
	if c.APIKey, err = onlyValue(h.PeekAll(auth.APIKeyHeader)); err != nil {
		return auth.Credentials{}, err
	}
	if c.AreAmbiguous() {
		return auth.Credentials{}, problem.AmbiguousCredentials
	}
	if cookie != "" {
		if c.Cookie, err = onlyCookie(h, cookie); err != nil {
			return auth.Credentials{}, err
		}
	}
	return c, nil
}

// headersToRemove appends the names of headers that the upstream must not receive from the client. They include every header with an API key of the
// gateway, also on routes without authentication.
//
// An unknown X-API-Key may be meant for the upstream. It is only removed if the configuration has api_keys. So POST /keys cannot break such a route.
func (req *request) headersToRemove(names []string, removesToken bool) []string {
	s := req.snapshot
	names = append(names, s.IdentityHeaders...)
	if len(s.Config.APIKeys) > 0 || s.Verifier.HasAPIKeys() && slices.ContainsFunc(req.ctx.Request.Header.PeekAll(auth.APIKeyHeader), s.Verifier.IsAPIKey) {
		names = append(names, auth.APIKeyHeader)
	}
	if removesToken || req.hasBearerAPIKey() {
		names = append(names, fasthttp.HeaderAuthorization)
	}
	return names
}

// hasBearerAPIKey reports whether the header Authorization contains an API key of the gateway.
func (req *request) hasBearerAPIKey() bool {
	v := req.snapshot.Verifier
	return v.HasAPIKeys() && slices.ContainsFunc(req.ctx.Request.Header.PeekAll(fasthttp.HeaderAuthorization), v.IsBearerAPIKey)
}

// onlyValue returns the value of a header that may be sent once, and nil if it is absent.
func onlyValue(values [][]byte) ([]byte, error) {
	switch len(values) {
	case 0:
		return nil, nil
	case 1:
		return values[0], nil
	}
	return nil, problem.AmbiguousCredentials
}

// onlyCookie returns the value of a cookie that may be sent once, and nil if it is absent.
func onlyCookie(h *fasthttp.RequestHeader, name string) (only []byte, err error) {
	found := false
	for pair := range bytes.SplitSeq(header.Cookies(h), []byte(";")) {
		if value, ok := header.CookieValue(pair, name); ok && found {
			return nil, problem.AmbiguousCredentials
		} else if ok {
			only, found = value, true
		}
	}
	return only, nil
}
