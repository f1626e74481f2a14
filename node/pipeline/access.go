package pipeline

import (
	"errors"
	"fmt"
	"maps"
	"net/netip"
	"slices"
	"strings"

	"github.com/go-api-gateway-pro/gateway/node/middleware"

	"github.com/go-api-gateway-pro/gateway/auth"
	"github.com/go-api-gateway-pro/gateway/auth/clientip"
	"github.com/go-api-gateway-pro/gateway/node/config"
	"github.com/go-api-gateway-pro/gateway/node/forwardauth"
	"github.com/go-api-gateway-pro/gateway/node/problem"
)

// accessRules decide who may use a route. They are compared with ==, so that the comparison includes each new field, or does not
// compile. Therefore, routes with equal settings must share what the pointers refer to.
type accessRules struct {
	auth        auth.Policy
	authService *forwardauth.Service // nil: none
	addresses   *addressRules        // nil: all clients
	middleware  *middleware.Chain    // nil: none
}

// addressRules decide which client addresses may use a route.
type addressRules struct{ allow, deny clientip.Networks }

// isPublic reports whether everybody may use the route.
func (a *accessRules) isPublic() bool { return *a == accessRules{} }

// checkAddress returns an error if a client is denied, or if the route has a list of allowed clients without it.
func (r *Route) checkAddress(ip netip.Addr) error {
	rules := r.access.addresses
	if rules == nil {
		return nil
	}
	for _, network := range rules.deny {
		if network.Contains(ip) {
			return problem.AddressDenied.Because("%s.deny has %s", r.key, network)
		}
	}
	if len(rules.allow) > 0 && !rules.allow.Contain(ip) {
		return problem.AddressDenied.Because("%s.allow is %s", r.key, abbreviate(r.config.Allow))
	}
	return nil
}

// compileAccess compiles the rules of each route, in the order of the routes.
func (p *Pipeline) compileAccess(s *Snapshot) ([]accessRules, error) {
	access := make([]accessRules, len(s.Config.Routes))
	if err := p.compileAuth(s, access); err != nil {
		return nil, err
	}
	if err := p.compileAuthServices(s, access); err != nil {
		return nil, err
	}
	if err := p.compileMiddleware(s.Config, access); err != nil {
		return nil, err
	}
	return access, compileAddresses(s.Config, access)
}

// compileAuth compiles the authentication of each route.
func (p *Pipeline) compileAuth(s *Snapshot, access []accessRules) error {
	cfg := s.Config
	var requirements []auth.Requirement
	for i, r := range cfg.Routes {
		access[i].auth.Optional = r.AuthOptional
		if r.Require == nil && len(r.Issuers) == 0 {
			continue
		}
		required := auth.Requirement{}
		if r.Require != nil {
			required = *r.Require
		}
		required.Issuers = append(required.Issuers, r.Issuers...) // nil if there are none
		requirements, access[i].auth.Require = auth.InternRequirement(requirements, required)
	}
	verifier, err := auth.NewVerifier(cfg.JWT, auth.Options{
		Now: p.options.Now, Keys: p.options.Keys, Revocations: p.options.Revocations, APIKeys: cfg.APIKeys, StoredKeys: p.options.APIKeys,
		Claims: s.Limits.Claims, Requirements: requirements, Decisions: p.decisions,
	})
	if err != nil {
		return fmt.Errorf("cannot use jwt: %w", err)
	}
	for i := range access {
		if cfg.Routes[i].Authenticates() {
			access[i].auth.Verifier = verifier
		}
	}
	s.verifier = verifier
	return nil
}

// compileAddresses compiles the lists of client addresses. Routes with equal lists share them.
func compileAddresses(cfg *config.Config, access []accessRules) error {
	known := map[string]*addressRules{}
	for i, r := range cfg.Routes {
		allow, err := clientip.ParseNetworks("allow", r.Allow)
		if err != nil {
			return err
		}
		deny, err := clientip.ParseNetworks("deny", r.Deny)
		if err != nil {
			return err
		}
		if len(allow)+len(deny) == 0 {
			continue
		}
		key := fmt.Sprint(allow, deny)
		if known[key] == nil {
			known[key] = &addressRules{allow: allow, deny: deny}
		}
		access[i].addresses = known[key]
	}
	return nil
}

// explainAuth adds the setting to an error of [auth.Policy.Authenticate]. Invalid credentials name theirs already.
func (r *Route) explainAuth(err error) error {
	if errors.Is(err, auth.ErrMissing) {
		return fmt.Errorf("%w: %s.auth_required is true", auth.ErrMissing, r.key)
	}
	if !errors.Is(err, auth.ErrForbidden) {
		return err
	}
	var settings []string
	if required := r.config.Require; required != nil {
		if required.Scope != "" {
			settings = append(settings, fmt.Sprintf("%s.require.scope is %s", r.key, required.Scope))
		}
		for _, claim := range slices.Sorted(maps.Keys(required.Claims)) {
			settings = append(settings, fmt.Sprintf("%s.require.claims.%s is %s", r.key, claim, required.Claims[claim]))
		}
	}
	if len(r.config.Issuers) > 0 {
		settings = append(settings, fmt.Sprintf("%s.issuers is %s", r.key, abbreviate(r.config.Issuers)))
	}
	return fmt.Errorf("%w: %s", auth.ErrForbidden, strings.Join(settings, ", "))
}

// abbreviate returns the beginning of a list, as in "[a, b, c, d] and 2 more".
func abbreviate(list []string) string {
	const shown = 4
	text := "[" + strings.Join(list[:min(len(list), shown)], ", ") + "]"
	if len(list) > shown {
		text += fmt.Sprintf(" and %d more", len(list)-shown)
	}
	return text
}

// compileMiddleware compiles the middleware of each route. Routes with equal lists share it.
func (p *Pipeline) compileMiddleware(cfg *config.Config, access []accessRules) error {
	if err := cfg.CheckMiddleware(p.options.Middleware.Names()); err != nil {
		return err
	}
	known := map[string]*middleware.Chain{}
	for i := range access {
		names := cfg.Routes[i].Middleware
		if len(names) == 0 {
			continue
		}
		key := strings.Join(names, "\n")
		if known[key] == nil {
			known[key] = p.middleware.Chain(names)
		}
		access[i].middleware = known[key]
	}
	return nil
}
