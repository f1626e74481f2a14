package routes

import (
	"cmp"
	"errors"
	"fmt"
	"maps"
	"net/netip"
	"reflect"
	"slices"
	"strings"

	"github.com/go-api-gateway-pro/gateway/auth"
	"github.com/go-api-gateway-pro/gateway/auth/clientip"
	"github.com/go-api-gateway-pro/gateway/internal/jsonfield"
	"github.com/go-api-gateway-pro/gateway/internal/setting"
	"github.com/go-api-gateway-pro/gateway/node/pipeline/forwardauth"
	"github.com/go-api-gateway-pro/gateway/node/pipeline/middleware"
	"github.com/go-api-gateway-pro/gateway/node/problem"
)

// Access decides who may use a route. The zero value admits everybody.
type Access struct {
	AuthService *forwardauth.Service // is nil if the route has no forward_auth
	Middleware  *middleware.Chain    // is nil if the route has no middleware
	addresses   *addressRules        // is nil if all addresses are allowed

	// See [Snapshot.AuthPolicy].
	authenticates  bool
	isAuthOptional bool
	requirement    int
}

// AuthPolicy returns how one of the snapshot's routes authenticates. The route itself lacks the policy, because its
// verifier has all API keys.
func (s *Snapshot) AuthPolicy(r *Route) auth.Policy {
	if !r.Access.authenticates {
		return auth.Policy{}
	}
	return auth.Policy{Verifier: s.Verifier, Optional: r.Access.isAuthOptional, Require: r.Access.requirement}
}

// addressRules decide which client addresses may use a route.
type addressRules struct{ allow, deny clientip.Networks }

// CheckAddresses returns [problem.AddressDenied] if an address of a request is on the route's deny list, or if the
// route has an allow list without it. See [clientip.CheckRelayed].
func (r *Route) CheckAddresses(client netip.Addr, relayedFor []netip.Addr) error {
	return clientip.CheckRelayed(client, relayedFor, r.checkAddress)
}

func (r *Route) checkAddress(ip netip.Addr) error {
	rules := r.Access.addresses
	if rules == nil {
		return nil
	}

	for _, network := range rules.deny {
		if network.Contains(ip) {
			return problem.AddressDenied.Because("%s has %s", r.Setting("deny"), network)
		}
	}
	if len(rules.allow) > 0 && !rules.allow.Contains(ip) {
		return problem.AddressDenied.Because("%s is %s", r.Setting("allow"), abbreviate(r.Config.Allow))
	}
	return nil
}

// CheckJSON returns [problem.JSONDenied] unless a body has the values in require.json.
func (r *Route) CheckJSON(values jsonfield.Values) error {
	path := r.requiredJSON.FindMismatch(values)
	if path == "" {
		return nil
	}

	cause := "the body has another value"
	if values.Get(path).Text == "" {
		cause = "the body lacks the field"
	}
	return problem.JSONDenied.Because("%s; %s is %s",
		cause, r.Setting("require.json."+path), abbreviate(r.Config.Require.JSON.ShowValues(path)))
}

// ExplainJSON returns the error for a request from which the route cannot read its JSON fields.
func (r *Route) ExplainJSON(p *problem.Problem, cause string) error {
	return p.Because("%s uses fields of the body, and %s", setting.Path(r.Key), cause)
}

// compileAccess compiles the verifier, and the access rules of all routes.
func (c *Compiler) compileAccess(s *Snapshot) (err error) {
	cfg := s.Config
	o := &c.options

	// The verifier needs the distinct requirements of all plan rules and routes.
	requirements := slices.Clone(s.Limits.Requirements)
	for _, r := range s.Routes {
		if ofUser := r.Config.Require.OfUser(); ofUser != nil || len(r.Config.Issuers) > 0 {
			required := *cmp.Or(ofUser, &auth.Requirement{})
			required.Issuers = append(required.Issuers, r.Config.Issuers...) // append keeps nil as nil
			requirements, r.Access.requirement = auth.InternRequirement(requirements, required)
		}
	}

	s.Verifier, err = auth.NewVerifier(cfg.JWT, auth.Options{
		Now:            o.Now,
		Keys:           o.Keys,
		Revocations:    o.Revocations,
		APIKeys:        cfg.APIKeys,
		StoredKeys:     o.APIKeys,
		Claims:         s.Limits.Claims,
		Requirements:   requirements,
		Cache:          o.TokenCache,
		Decisions:      c.decisions,
		FailsOpen:      cfg.Redis.OnRevocationsMissing == "open",
		KeepsAllClaims: slices.ContainsFunc(s.Routes, func(r *Route) bool { return len(r.Config.Middleware) > 0 }),

		AreBlocksLoaded: o.Exceptions.IsLoaded,
	})
	if err != nil {
		return fmt.Errorf("cannot use jwt: %w", err)
	}

	settings, err := cfg.DecodeMiddlewareSettings(c.middleware.Handlers)
	if err != nil {
		return err
	}

	// Routes with equal settings share the compiled values, which can be large.
	services := shared[*forwardauth.Service]{}
	addresses := shared[*addressRules]{}
	var chains []*middleware.Chain
	for i, r := range s.Routes {
		s.rules = append(s.rules, cfg.RulesOf(i, settings[i]))

		if r.Config.Authenticates() {
			r.Access.authenticates = true
			r.Access.isAuthOptional = r.Config.AuthOptional
		}

		if service := r.Config.ForwardAuth; service != nil {
			r.Access.AuthService = services.get(*service, func() (created *forwardauth.Service) {
				created, err = forwardauth.New(*service, o.Backends, o.AuthAnswers, o.Now)
				return created
			})
		}

		if names := r.Config.Middleware; len(names) > 0 {
			r.Access.Middleware = c.internChain(&chains, names, settings[i])
		}

		allow, errAllow := clientip.ParseNetworks("allow", r.Config.Allow)
		deny, errDeny := clientip.ParseNetworks("deny", r.Config.Deny)
		if err := cmp.Or(err, errAllow, errDeny); err != nil { // err is set by forwardauth.New above
			return err
		}
		if len(allow)+len(deny) > 0 {
			r.Access.addresses = addresses.get(fmt.Sprint(allow, deny), func() *addressRules {
				return &addressRules{allow: allow, deny: deny}
			})
		}
	}
	return nil
}

// internChain returns the chain in *chains that has these middleware names and settings. If there is none, it creates
// and appends one. So routes with equal middleware get the same pointer.
//
// It compares with reflect.DeepEqual instead of using [shared], which compares printed values. Equal settings behind
// pointers would print as different addresses, and different secrets would look equal because they print masked.
func (c *Compiler) internChain(chains *[]*middleware.Chain, names []string, settings []any) *middleware.Chain {
	for _, chain := range *chains {
		if slices.Equal(chain.Names, names) && reflect.DeepEqual(chain.Settings, settings) {
			return chain
		}
	}

	chain := c.middleware.Chain(names, settings)
	*chains = append(*chains, chain)
	return chain
}

// shared interns compiled values, so that equal settings get the same value. Its key is the setting formatted with %#v.
type shared[T any] map[string]T

// get returns the value for a setting. It calls create if there is none yet.
func (s shared[T]) get(setting any, create func() T) T {
	key := fmt.Sprintf("%#v", setting)
	if _, exists := s[key]; !exists {
		s[key] = create()
	}
	return s[key]
}

// AcceptsKeys reports whether the route authenticates API keys, and whether it accepts nothing else.
func (r *Route) AcceptsKeys() (accepts, only bool) {
	issuers := r.Config.Issuers
	accepts = r.Config.Authenticates() && (len(issuers) == 0 || slices.Contains(issuers, auth.APIKeyIssuer))
	return accepts, accepts && len(issuers) == 1
}

// Setting returns the full path of one of the route's keys, such as routes[2].timeout_ms.
func (r *Route) Setting(key string) setting.Path { return setting.Path(r.Key + "." + key) }

// ExplainAuth adds to an error from [auth.Policy.Authenticate] the route's settings that have caused it, for the access
// log. The errors for invalid credentials already name a setting, so it returns them unchanged.
func (r *Route) ExplainAuth(err error) error {
	if errors.Is(err, auth.ErrMissing) {
		return setting.Errorf("%w: %s is true", auth.ErrMissing, r.Setting("auth_required"))
	}
	if !errors.Is(err, auth.ErrForbidden) {
		return err
	}

	// List all requirements of the route, as pairs of a setting and its value.
	var settings []any
	if required := r.Config.Require; required != nil {
		if required.Scope != "" {
			settings = append(settings, r.Setting("require.scope"), required.Scope)
		}
		for _, claim := range slices.Sorted(maps.Keys(required.Claims)) {
			settings = append(settings,
				r.Setting("require.claims."+claim), strings.Join(required.Claims[claim], " or "))
		}
	}
	if len(r.Config.Issuers) > 0 {
		settings = append(settings, r.Setting("issuers"), abbreviate(r.Config.Issuers))
	}

	format := strings.TrimPrefix(strings.Repeat(", %s is %s", len(settings)/2), ", ")
	return fmt.Errorf("%w: %w", auth.ErrForbidden, setting.Errorf(format, settings...))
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
