// Package credentials finds the tokens and API keys that a client has sent, and decides who may see them. Package auth
// verifies them.
//
// A request has one [Set], which follows three rules:
//
//   - A secret in the query is taken out at once, and restored only for those who may see it. So it reaches no cache
//     key and no placeholder.
//   - Two credentials of one kind are an error, and one that was not verified is removed. Otherwise, the upstream
//     could trust a credential that the gateway has not checked.
//   - The gateway's API keys do not reach an upstream without api_key_auth.forward. Other values in the same headers
//     do, because the upstream may have keys of its own.
//
// The package knows nothing about the steps of a request. Most of its tests are in tests/node/access.
package credentials

import (
	"bytes"
	"cmp"
	"slices"
	"strconv"
	"strings"

	"github.com/valyala/fasthttp"

	"github.com/go-api-gateway-pro/gateway/auth"
	"github.com/go-api-gateway-pro/gateway/internal/header"
	"github.com/go-api-gateway-pro/gateway/internal/reqvalue"
	"github.com/go-api-gateway-pro/gateway/node/pipeline/routes"
	"github.com/go-api-gateway-pro/gateway/node/problem"
)

// Set is the credentials of one request. The zero value is ready for [Set.Begin].
type Set struct {
	header   *fasthttp.RequestHeader
	settings *routes.Settings
	snapshot *routes.Snapshot // knows the API keys; is nil after ReleaseSnapshot

	// These are the secrets that Begin has taken out of the query.
	queryKey   string // the key of the gateway in the parameter that api_key_auth.query names
	queryToken string // the JWT in the parameter that jwt_query names

	// unknownKey is the first value for api_key_auth.query if none is a key of the gateway. It stays in the query, and
	// only makes the request a failed login instead of one without credentials.
	unknownKey string
}

// Begin takes an API key and a JWT out of the query, and returns the rest. That keeps them out of cache keys and the
// {uri} placeholder, and hides them from middleware and the authorization service.
//
// Any other value stays in the query, because applications use names such as "key" too, for example in links that reset
// a password.
func (c *Set) Begin(h *fasthttp.RequestHeader, s *routes.Snapshot, query string) (safeQuery string) {
	c.header = h
	c.settings = s.Settings
	c.snapshot = s

	if name := s.JWTQuery; name != "" {
		// One dot is enough, so that a JWT that was cut short stays secret too.
		mayBeToken := func(value string) bool { return strings.Contains(value, ".") }
		query, c.queryToken = takeSecret(query, name, mayBeToken)
	}

	if name := s.APIKeyAuth.Query; name != "" {
		isKey := func(value string) bool { return s.Verifier.IsAPIKey([]byte(value)) }
		query, c.queryKey = takeSecret(query, name, isKey)

		for value := range reqvalue.Readings(query, name) {
			c.unknownKey = cmp.Or(c.unknownKey, value)
		}
	}
	return query
}

// ReleaseSnapshot lets go of the configuration's API keys. Afterwards, Read, RemoveUnverified, HeadersToRemove and
// HeadersToHideFromService must not be called.
func (c *Set) ReleaseSnapshot() { c.snapshot = nil }

// IsForSecrets reports whether api_key_auth or jwt_query names this header or query parameter.
func (c *Set) IsForSecrets(name reqvalue.Name) bool {
	keyAuth := &c.settings.APIKeyAuth

	switch name.Kind {
	case reqvalue.Header:
		return header.IsOneOf([]byte(name.Field), keyAuth.Headers)
	case reqvalue.Query:
		return name.Field == keyAuth.Query || name.Field == c.settings.JWTQuery
	}
	return false
}

// Read collects the credentials in the header and the query. It rejects a request with two credentials of
// the same kind, because the upstream might read the one that the gateway has not checked.
func (c *Set) Read(route *routes.Route) (sent auth.Credentials, err error) {
	cfg := c.settings
	verifier := c.snapshot.Verifier

	sent.Authorization, err = onlyValue(header.Values(c.header, "Authorization"))
	if err != nil {
		return auth.Credentials{}, err
	}

	// A client may send its API key in several headers and in the query, as long as it is the same key everywhere.
	hasDifferentKeys := false
	addKey := func(key []byte) {
		if len(key) == 0 {
			return
		}
		if sent.APIKey != nil && !bytes.Equal(key, sent.APIKey) {
			hasDifferentKeys = true
		}
		sent.APIKey = key
	}
	for _, name := range cfg.APIKeyAuth.Headers {
		key, err := onlyValue(c.header.PeekAll(name))
		if err != nil {
			return auth.Credentials{}, err
		}
		addKey(key)
	}
	addKey([]byte(c.queryKey))

	// A request with an API key may also have a password or token in Authorization that is meant for the upstream, as
	// Supabase clients send it. So next to a key, a Basic password only counts if it is an API key too. A bearer token
	// that is no API key is ignored if the route accepts only keys.
	if cfg.AcceptsBasic(route) {
		name, password := auth.CutBasic(sent.Authorization)
		if len(password) > 0 && (sent.APIKey == nil || verifier.IsAPIKey(password)) {
			sent.KeyName = name
			addKey(password)
		}
	}
	if sent.APIKey != nil {
		_, acceptsOnlyKeys := route.AcceptsKeys()
		if acceptsOnlyKeys && !verifier.IsBearerAPIKey(sent.Authorization) {
			sent.Authorization = nil
		}
	}

	cookies := 0
	if name := cfg.JWTCookie; name != "" {
		sent.Cookie, cookies = header.FirstCookie(c.header, name)
	}

	if hasDifferentKeys || cookies > 1 || sent.AreAmbiguous() {
		return auth.Credentials{}, problem.AmbiguousCredentials
	}

	if !route.Config.AuthOptional {
		sent.Parameter = []byte(c.unknownKey)
	}
	return sent, nil
}

// MayHaveAPIKey reports whether the query had a key of the gateway, or a header for API keys has any value.
func (c *Set) MayHaveAPIKey() bool {
	isSet := func(value []byte) bool { return len(value) > 0 }
	for _, name := range c.settings.APIKeyAuth.Headers {
		if slices.ContainsFunc(c.header.PeekAll(name), isSet) {
			return true
		}
	}
	return c.queryKey != ""
}

// EncodeAPIKeys encodes everything that the client has sent where API keys can be, whether or not the values are valid
// keys. For example, ?key=a and the header X-Api-Key: b give ?"a"X-Api-Key"b".
func (c *Set) EncodeAPIKeys(query string) (encoded []byte) {
	add := func(source, value string) {
		if value != "" {
			encoded = strconv.AppendQuote(append(encoded, source...), value)
		}
	}

	add("?", c.queryKey)
	if name := c.settings.APIKeyAuth.Query; name != "" {
		for value := range reqvalue.Readings(query, name) {
			add("?", value)
		}
	}

	for _, name := range c.settings.APIKeyAuth.Headers {
		for _, value := range c.header.PeekAll(name) {
			add(name, string(value))
		}
	}
	return encoded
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
