package pipeline

import (
	"bytes"
	"crypto/sha256"
	"slices"
	"strconv"
	"strings"

	"github.com/valyala/fasthttp"

	"github.com/go-api-gateway-pro/gateway/internal/header"
	"github.com/go-api-gateway-pro/gateway/internal/reqvalue"
	"github.com/go-api-gateway-pro/gateway/node/problem"
)

// Value implements [reqvalue.Source]: it returns the value of a placeholder such as {user}. For a header that the
// gateway sets, it returns the gateway's value and not the client's. Otherwise, a header rule that copies X-User-ID
// could copy a forged one.
func (req *request) Value(name reqvalue.Name) string {
	if name.Kind != reqvalue.Header {
		return req.readValue(name)
	}
	if header.Same(name.Field, "X-Request-Id") {
		return req.id
	}
	if !header.IsOneOf([]byte(name.Field), req.settings.IdentityHeaders) {
		return req.readValue(name)
	}

	// An identity header comes from the authorization service, or else from the credentials.
	for _, h := range req.service.Headers {
		if header.Same(h.Name, name.Field) {
			return h.Value
		}
	}
	for h := range req.principal.Headers() {
		if header.Same(h.Name, name.Field) {
			return h.Value
		}
	}
	return ""
}

// checkIdentityInRewrite rejects a request that lacks the user or a claim that the route's rewrite needs, as in
// ?tenant={claim:tenant}. With an empty filter, the upstream could return the data of all tenants.
func (req *request) checkIdentityInRewrite() error {
	// A dry run skips the authorization service and the middleware, which could provide the value.
	hasOtherSource := req.route.Access.AuthService != nil || req.route.Access.Middleware != nil

	for _, name := range req.route.RequiredValues {
		if req.Value(name) != "" {
			continue
		}
		if hasOtherSource && req.assumes("the request gets {"+name.String()+"} for rewrite") {
			continue
		}
		return problem.Forbidden.Because("%s needs {%s}", req.route.Setting("rewrite"), name)
	}
	return nil
}

// readValue returns a value of the request, or "". If several headers, parameters or cookies have the name, it returns
// the first.
func (req *request) readValue(name reqvalue.Name) string {
	switch name.Kind {
	case reqvalue.IP:
		return req.Client.IP.String()
	case reqvalue.User:
		return req.principal.User
	case reqvalue.Scheme:
		return req.Client.Scheme
	case reqvalue.Host:
		if req.Client.Host != "" {
			return strings.ToLower(req.Client.Authority())
		}
	case reqvalue.URI:
		if strings.HasPrefix(req.Path, "/") { // OPTIONS * has no URI
			return req.Client.Prefix + req.Path + req.Query
		}
	case reqvalue.Header:
		return string(req.http.Request.Header.Peek(name.Field))
	case reqvalue.Claim:
		return req.principal.Claim(slices.Index(req.settings.Claims, name.Field))
	case reqvalue.Query:
		return req.credentials.Parameter(req.Query, name.Field)
	case reqvalue.Cookie:
		value, _ := header.FirstCookie(&req.http.Request.Header, name.Field)
		return string(value)
	}
	return ""
}

// LimitKey implements [limits.Values].
func (req *request) LimitKey(name reqvalue.Name) (value string, isAPIKey bool) {
	if name.Kind == reqvalue.JSON {
		return req.json.Get(name.Field).Folded, false
	}

	value = req.readValue(name)
	if name.Kind == reqvalue.Host {
		// Like the router, ignore the port and a trailing dot.
		host, _ := header.SplitHost(value)
		value = strings.TrimSuffix(host, ".")
	}
	return value, req.credentials.IsForSecrets(name)
}

// RemoveRepeated implements [limits.Values].
func (req *request) RemoveRepeated(name reqvalue.Name) {
	h := &req.http.Request.Header

	switch name.Kind {
	case reqvalue.Header:
		if len(h.PeekAll(name.Field)) > 1 && !header.Same(name.Field, fasthttp.HeaderCookie) {
			value := req.readValue(name)
			header.Del(h, name.Field)
			header.Add(h, []byte(name.Field), []byte(value))
		}

	case reqvalue.Query:
		value := req.readValue(name)
		if others, count := reqvalue.WithoutParameter(req.Query, name.Field); count > 1 || value == "" {
			req.Query = reqvalue.WithParameter(others, name.Field, value)
		}
		req.Query = reqvalue.EscapeSemicolons(req.Query, name.Field)

	case reqvalue.Cookie:
		if value, count := header.FirstCookie(h, name.Field); count > 1 {
			others := header.WithoutCookie(header.Cookies(h), name.Field)
			line := []byte(name.Field + "=" + string(value) + "; " + string(others))
			header.Del(h, fasthttp.HeaderCookie)
			header.Add(h, []byte(fasthttp.HeaderCookie), bytes.TrimSuffix(line, []byte("; ")))
		}
	}
}

// APIKeys implements [limits.Values].
func (req *request) APIKeys() []byte { return req.credentials.EncodeAPIKeys(req.Query) }

// hashForwardedValues returns a hash of the request values, such as {user}, that the route's rewrite and header rules
// send to the upstream. The response can depend on them, so the hash is part of the cache key. The values themselves
// are not used, because they can be credentials.
func (req *request) hashForwardedValues() string {
	names := req.route.Cache.Values
	if len(names) == 0 {
		return ""
	}

	var text []byte
	for _, name := range names {
		text = strconv.AppendQuote(text, req.Value(name))
	}

	sum := sha256.Sum256(text)
	return string(sum[:])
}
