package pipeline

import (
	"cmp"
	"errors"
	"fmt"
	"maps"
	"slices"
	"strings"

	"github.com/go-api-gateway-pro/gateway/auth"
	"github.com/go-api-gateway-pro/gateway/node/config"
	"github.com/go-api-gateway-pro/gateway/node/httpserver"
	"github.com/go-api-gateway-pro/gateway/node/problem"
)

// A refusal is an error that names the setting because of which a request is rejected, and its value. Only the access log shows its text.
// Refusals are created when the configuration is compiled, because attackers can cause any number of them.

// maxListed is how many elements of a list a refusal shows.
const maxListed = 4

// Refusals that no setting causes.
var (
	errCancelledTooMany = refusal(problem.RateLimited, "the client has cancelled too many requests, or has too many in progress")
	errAuthBlocked      = refusal(problem.RateLimited, "the address has sent %d wrong credentials within %s above the limit for failed logins", maxGuesses, authBlockTime)
	errFailedLogins     = refusal(problem.RateLimited, "too many failed logins; a route without an ip limit allows %d per second and address", failedAuthRPS)
	errBuiltinMethod    = refusal(problem.MethodNotAllowed, "built-in endpoints allow only GET and HEAD")
)

func refusal(kind error, format string, args ...any) error {
	return fmt.Errorf("%w: %s", kind, fmt.Sprintf(format, args...))
}

// serverRefusals are those of the section server.
type serverRefusals struct {
	overloaded, tooManyWaiting, stopping error
	tooManyConnections, tooManyInFlight  error
	headersTooLarge, bodyTooLarge        error
	headerTimeout, bodyTimeout           error
	noMemory, bodyAboveMemory            error // for bodies that middleware reads
}

func newServerRefusals(c *config.Server) *serverRefusals {
	cause := fmt.Sprintf("server.max_in_flight is %d", c.MaxInFlight)
	if capacity(c) != c.MaxInFlight {
		cause = fmt.Sprintf("the limit of open files allows %d connections", httpserver.MaxClientConns())
	}
	const perClient = "server.max_in_flight_per_client is %d; if the client is a load balancer, add it to server.trusted_proxies"
	const memory = "the bodies that middleware reads need too much memory; server.max_buffered_bytes is %d, and one client can use a quarter of it"
	return &serverRefusals{
		overloaded:         refusal(problem.Overloaded, "server.max_in_flight is %d", c.MaxInFlight),
		tooManyWaiting:     refusal(problem.Overloaded, "too many requests are queued; %d can wait, because %s", maxQueued(c), cause),
		tooManyInFlight:    refusal(problem.TooManyConnections, perClient, inflightLimit(c).PerClient),
		stopping:           refusal(problem.Overloaded, "the node stops before it is the turn of the request; server.drain_timeout_ms is %d", c.DrainTimeoutMS),
		tooManyConnections: refusal(problem.TooManyConnections, "server.max_connections_per_client is %d", c.MaxConnectionsPerClient),
		headersTooLarge:    refusal(problem.HeadersTooLarge, "server.header_limit_bytes is %d", c.HeaderLimitBytes),
		bodyTooLarge:       refusal(problem.BodyTooLarge, "server.body_limit_bytes is %d", int(c.BodyLimitBytes)),
		headerTimeout:      refusal(problem.RequestTimeout, "server.read_timeout_ms is %d", c.ReadTimeoutMS),
		bodyTimeout:        refusal(problem.RequestTimeout, "server.read_timeout_ms is %d, and after it a body needs %d bytes per second", c.ReadTimeoutMS, minBodyRate),
		noMemory:           refusal(problem.Overloaded, memory, c.MaxBufferedBytes),
		bodyAboveMemory:    refusal(problem.BodyTooLarge, memory, c.MaxBufferedBytes),
	}
}

// explain returns the refusal for an error of package httpserver, which does not know the configuration.
func (r *serverRefusals) explain(err error) error {
	switch {
	case errors.Is(err, problem.TooManyConnections):
		return r.tooManyConnections
	case err == problem.HeadersTooLarge: //nolint:errorlint // a wrapped one already names its bound
		return r.headersTooLarge
	case errors.Is(err, problem.RequestTimeout):
		return r.headerTimeout
	}
	return err
}

// routeRefusals are those of one route. A field is nil if the route does not have its setting.
type routeRefusals struct {
	server *serverRefusals
	path   string // of the route in the configuration, such as routes[2]

	ambiguousPath, destination  error
	notAllowed, overloaded      error
	bodyTooLarge, streamTimeout error
	noCredentials, forbidden    error
	failedLogins                error // see [limitCompiler.compile]
	authService                 error // it has denied the request
	authServiceSettings         string
}

// newRouteRefusals returns the refusals of a route. maxBodyBytes is the limit that holds for it.
func newRouteRefusals(s *Snapshot, index, maxBodyBytes int) *routeRefusals {
	c, path := &s.Config.Routes[index], fmt.Sprintf("routes[%d]", index)
	r := &routeRefusals{
		server: s.refusals, path: path, bodyTooLarge: s.refusals.bodyTooLarge,
		ambiguousPath: refusal(problem.AmbiguousPath, "%s.allow_ambiguous_path is false", path),
		destination:   refusal(problem.BadDestination, "the header Destination must name the same host, and a path of %s", path),
		streamTimeout: refusal(problem.RequestTimeout, "%s.idle_timeout_ms is %d", path, c.IdleTimeoutMS),
	}
	switch {
	case maxBodyBytes < int(cmp.Or(c.MaxBodyBytes, s.Config.Server.BodyLimitBytes)):
		r.bodyTooLarge = refusal(problem.BodyTooLarge, "%s.respond.rate_limit_service accepts %d bytes", path, maxBodyBytes)
	case c.MaxBodyBytes != 0:
		r.bodyTooLarge = refusal(problem.BodyTooLarge, "%s.max_body_bytes is %d", path, maxBodyBytes)
	}
	if len(c.Allow) > 0 {
		r.notAllowed = refusal(problem.AddressDenied, "%s.allow is %s", path, listed(c.Allow))
	}
	if c.MaxInFlight > 0 {
		r.overloaded = refusal(problem.Overloaded, "%s.max_in_flight is %d", path, c.MaxInFlight)
	}
	if c.Authenticates() {
		r.noCredentials = refusal(auth.ErrMissing, "%s.auth_required is true", path)
		r.forbidden = refusal(auth.ErrForbidden, "%s", describeRequirements(path, &c.Access))
	}
	if service := cmp.Or(c.ForwardAuth, s.Config.ForwardAuth); service != nil {
		section := "forward_auth"
		if c.ForwardAuth != nil {
			section = path + "." + section
		}
		url, _, _ := strings.Cut(service.URL, "?") // a query can contain a secret
		r.authService = fmt.Errorf("denied by the authorization service: %s.url is %s", section, url)
		r.authServiceSettings = fmt.Sprintf("%s.url is %s, %[1]s.timeout_ms is %[3]d", section, url, service.TimeoutMS)
	}
	return r
}

// explainAuth returns the refusal for an error of [auth.Policy.Authenticate]. Invalid credentials name their setting themselves.
func (r *routeRefusals) explainAuth(err error) error {
	switch {
	case errors.Is(err, auth.ErrMissing):
		return r.noCredentials
	case errors.Is(err, auth.ErrForbidden):
		return r.forbidden
	}
	return err
}

func describeRequirements(path string, c *config.Access) string {
	var parts []string
	if required := c.Require; required != nil {
		if required.Scope != "" {
			parts = append(parts, fmt.Sprintf("%s.require.scope is %s", path, required.Scope))
		}
		for _, claim := range slices.Sorted(maps.Keys(required.Claims)) {
			parts = append(parts, fmt.Sprintf("%s.require.claims.%s is %s", path, claim, required.Claims[claim]))
		}
	}
	if len(c.Issuers) > 0 {
		parts = append(parts, fmt.Sprintf("%s.issuers is %s", path, listed(c.Issuers)))
	}
	return strings.Join(parts, ", ")
}

// listed returns the beginning of a list, as in "[a, b, c, d] and 2 more".
func listed(list []string) string {
	text := "[" + strings.Join(list[:min(len(list), maxListed)], ", ") + "]"
	if len(list) > maxListed {
		text += fmt.Sprintf(" and %d more", len(list)-maxListed)
	}
	return text
}
