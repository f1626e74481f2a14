package config

import (
	"cmp"
	"errors"
	"net/textproto"
	"regexp"
	"slices"

	"github.com/go-api-gateway-pro/gateway/auth/clientip"
	"github.com/go-api-gateway-pro/gateway/internal/check"
	"github.com/go-api-gateway-pro/gateway/internal/strictyaml"
)

// Access has the rules that decide who may use a route. A variant also has the rules of its base route; see
// [Config.inheritBases].
type Access struct {
	AuthRequired bool `yaml:"auth_required" is:"restriction"`
	// AuthOptional allows missing credentials, but not invalid ones.
	AuthOptional bool `yaml:"auth_optional" excludes:"auth_required"`
	// Require lists the scopes and claims that the user must have, and the values that the body must have. It can be
	// nil.
	Require *Require `yaml:"require" is:"off" required:"scope, claims or json"`
	// Issuers names the accepted entries of jwt, and can include api_keys. If it is empty, all are accepted.
	Issuers []string `yaml:"issuers" is:"restriction"`
	// ForwardAuth is the route's own section or the top-level one. It is nil if there is no authorization service.
	ForwardAuth *ForwardAuth `yaml:"forward_auth" is:"off global" required:"url"`

	// Allow lists the CIDRs of the clients that may use the route. If it is empty, all clients may.
	Allow []string `yaml:"allow" is:"restriction"`
	// Deny lists the CIDRs of the clients that may not use the route. It takes precedence over Allow.
	Deny []string `yaml:"deny"`

	// Middleware names middleware in this binary, in the order in which it runs.
	Middleware []string `yaml:"middleware" is:"restriction"`

	// MiddlewareSettings are keyed by middleware name. Each middleware defines the type of its settings.
	MiddlewareSettings map[string]strictyaml.Deferred `yaml:"middleware_settings" is:"runtime"`

	// ResourceMetadata is the URL at which OAuth clients learn where to log in (RFC 9728), or "".
	ResourceMetadata string `yaml:"resource_metadata" needs:"auth_required or auth_optional or middleware"`
}

// Authenticates reports whether the route checks credentials.
func (a *Access) Authenticates() bool { return a.AuthRequired || a.AuthOptional }

// canNameUser reports whether a request on the route can have a user.
func (a *Access) canNameUser() bool {
	return a.Authenticates() || a.ForwardAuth != nil || len(a.Middleware) > 0
}

// authService returns the URL of the route's authorization service, or "" if there is none.
func (r *Route) authService() string {
	return cmp.Or(r.ForwardAuth, &ForwardAuth{}).URL
}

// quotableURL matches absolute URLs that need no escaping in a quoted string of a header.
var quotableURL = regexp.MustCompile(`^https?://[\w.:\[\]-]+(/[\w.~:/?@!$&'()*+,;=%-]*)?$`)

func (a *Access) validateAccess() error {
	_, allowErr := clientip.ParseNetworks("allow", a.Allow)
	_, denyErr := clientip.ParseNetworks("deny", a.Deny)

	errs := []error{
		allowErr,
		denyErr,
		check.Section("forward_auth", a.ForwardAuth.Validate()),
		check.If(a.AuthRequired && a.AuthOptional, "auth_optional", "must be false if auth_required is true, got true"),
		check.If(len(a.Issuers) > 0 && !a.Authenticates(),
			"issuers", "needs auth_required: true or auth_optional: true, got a route that checks no credentials"),
		check.If(a.ResourceMetadata != "" && !quotableURL.MatchString(a.ResourceMetadata), "resource_metadata",
			"must be an http or https URL such as https://example.com/.well-known/oauth-protected-resource, got %q",
			a.ResourceMetadata),
		check.If(a.Require.OfUser() != nil && !a.AuthRequired,
			"require", "needs auth_required: true, got a route that allows unauthenticated requests"),
	}

	if a.Require != nil {
		errs = append(errs, check.Section("require", a.Require.Validate()))
	}
	return errors.Join(errs...)
}

// IdentityHeaders returns the headers that tell upstreams who the user is. They must be removed from client requests on
// every route, or clients could forge an identity. If no route can identify a user, the result is empty: a proxy in
// front of the gateway may then be authenticating users, and its headers must pass.
func (c *Config) IdentityHeaders() []string {
	canNameUser := func(r Route) bool { return r.canNameUser() }
	if !slices.ContainsFunc(c.Routes, canNameUser) {
		return nil
	}

	names := c.JWT.ClaimHeaders()
	if c.ForwardAuth != nil {
		names = append(names, c.ForwardAuth.IdentityHeaders()...)
	}
	for i := range c.Routes {
		if service := c.Routes[i].ForwardAuth; service != nil {
			names = append(names, service.IdentityHeaders()...)
		}
	}

	for i, name := range names {
		names[i] = textproto.CanonicalMIMEHeaderKey(name)
	}
	slices.Sort(names)
	return slices.Compact(names)
}
