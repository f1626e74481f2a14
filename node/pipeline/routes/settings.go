package routes

import (
	"errors"

	"github.com/go-api-gateway-pro/gateway/auth"
	"github.com/go-api-gateway-pro/gateway/internal/setting"
	"github.com/go-api-gateway-pro/gateway/node/config"
	"github.com/go-api-gateway-pro/gateway/node/problem"
	"github.com/go-api-gateway-pro/gateway/proxy/rewrite"
	"github.com/go-api-gateway-pro/gateway/telemetry"
)

// Settings are the small part of a [Snapshot] that a request needs until its end, besides its [Route].
//
// A stream keeps them alive after a reload. So they must not grow with the number of API keys or routes, and must not
// point into the [config.Config]. See TestStreamKeepsOnlyItsRoute.
type Settings struct {
	Server     config.Server
	Log        telemetry.LogConfig
	APIKeyAuth auth.KeyAuth
	JWTCookie  string
	JWTQuery   string

	IsMaxInFlightSet bool     // the file sets server.max_in_flight
	HasCache         bool     // at least one route has a cache
	IdentityHeaders  []string // the headers that only the gateway may set
	Claims           []string // see [limits.Set.Claims]

	CORS       *CORS // for requests without a route
	Tracing    *telemetry.Tracing
	ErrorPages problem.Templates
	// ErrorHeaders are the rules in defaults.response_headers, for errors that have no route.
	ErrorHeaders rewrite.CompiledRules
}

// newSettings returns the settings that need neither files nor routes. [Compiler.Compile] adds the others.
func newSettings(cfg *config.Config) *Settings {
	s := &Settings{
		Server:           cfg.Server,
		Log:              cfg.Log,
		APIKeyAuth:       cfg.APIKeyAuth,
		JWTCookie:        cfg.JWTCookie,
		JWTQuery:         cfg.JWTQuery,
		IsMaxInFlightSet: cfg.Source().IsSet("server.max_in_flight"),
		IdentityHeaders:  cfg.IdentityHeaders(),
		CORS:             NewCORS(cfg.CORS),
		Tracing:          &telemetry.Tracing{},
	}
	if cfg.Defaults != nil {
		s.ErrorHeaders = rewrite.Compile(cfg.Defaults.ResponseHeaders.Rules)
	}
	return s
}

// AcceptsBasic reports whether a route accepts API keys by Basic authentication. route can be nil.
func (s *Settings) AcceptsBasic(route *Route) bool {
	if !s.APIKeyAuth.Basic || route == nil {
		return false
	}
	accepts, _ := route.AcceptsKeys()
	return accepts
}

// ExplainReadError adds the name and value of the exceeded setting to an error from reading a request. Package server,
// which returns these errors, does not know the configuration.
func (s *Settings) ExplainReadError(err error) error {
	c := &s.Server

	switch {
	case errors.Is(err, problem.TooManyConnections):
		return problem.TooManyConnections.Because("%s is %d",
			setting.Path("server.max_connections_per_client"), c.MaxConnectionsPerClient)
	case err == problem.HeadersTooLarge: //nolint:errorlint // a wrapped error already names its setting
		return problem.HeadersTooLarge.Because("%s is %d", setting.Path("server.max_header_bytes"), c.MaxHeaderBytes)
	case errors.Is(err, problem.RequestTimeout):
		return problem.RequestTimeout.Because("%s is %d", setting.Path("server.read_timeout_ms"), c.ReadTimeoutMS)
	}
	return err
}
