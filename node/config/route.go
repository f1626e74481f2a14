package config

import (
	"errors"
	"fmt"
	"maps"
	"slices"
	"strings"

	"github.com/go-api-gateway-pro/gateway/internal/check"
	"github.com/go-api-gateway-pro/gateway/internal/httptoken"
	"github.com/go-api-gateway-pro/gateway/proxy"
	"github.com/go-api-gateway-pro/gateway/proxy/rewrite"
	"github.com/go-api-gateway-pro/gateway/proxy/router"
)

// Route configures the requests for one path.
type Route struct {
	Path    string      `yaml:"path"`
	Methods Restriction `yaml:"methods"` // empty: all but TRACE and CONNECT
	Hosts   Restriction `yaml:"hosts"`   // empty: all hosts
	// Headers makes the route replace the same one without headers, for requests that have all of these. "*" is any value.
	Headers map[string]string `yaml:"headers"`

	Access `yaml:",inline"`

	RateLimits RateLimits `yaml:"rate_limit"` // or rate_limits

	Rewrite         string                `yaml:"rewrite"` // template of the path that the upstream receives
	CORS            *CORS                 `yaml:"cors"`    // replaces the global section
	MaxInFlight     int                   `yaml:"max_in_flight"`
	MaxBodyBytes    BodyLimit             `yaml:"max_body_bytes"` // 0: server.body_limit_bytes
	ResponseHeaders rewrite.Rules[string] `yaml:"response_headers"`

	// AllowAmbiguousPath allows paths that some servers would read as that of another route.
	AllowAmbiguousPath bool `yaml:"allow_ambiguous_path"`

	// Cache stores responses of the upstream. nil: none.
	Cache *Cache `yaml:"cache"`

	// Respond is the response of a route without an upstream.
	Respond *Respond `yaml:"respond"`

	// Stream forwards bodies without buffering, however slow they are.
	Stream bool `yaml:"stream"`

	proxy.UpstreamConfig `yaml:",inline"`
}

// Restriction is a list that allows everything if it is empty.
type Restriction []string

// MustNotBeEmptied marks a list that must not become empty because its variables are.
func (Restriction) MustNotBeEmptied() {}

// SetDefaults sets the defaults of a new element.
func (r *Route) SetDefaults() { r.UpstreamConfig = proxy.DefaultUpstreamConfig() }

// Label returns the name of the route in metrics, traces and logs: its first host, if it has one, and its path.
func (r *Route) Label() string {
	if len(r.Hosts) > 0 {
		return strings.ToLower(r.Hosts[0]) + r.Path
	}
	return r.Path
}

// Match returns what the router uses of the route.
func (r *Route) Match() router.Match {
	return router.Match{Path: r.Path, Methods: r.Methods, Hosts: r.Hosts, IsVariant: len(r.Headers) > 0}
}

// Validate returns all errors of the route.
func (r *Route) Validate() error {
	errs := []error{r.validateAccess(), r.validateHeaders(), r.validateRequestRules()}
	if r.Respond != nil {
		errs = append(errs, r.validateRespond())
	} else {
		errs = append(errs, r.UpstreamConfig.Validate())
	}
	errs = append(errs, r.RateLimits.validate("rate_limit"))
	return errors.Join(errs...)
}

// validateHeaders checks the names of the headers that the route needs.
func (r *Route) validateHeaders() error {
	var errs []error
	for _, name := range slices.Sorted(maps.Keys(r.Headers)) {
		if !httptoken.IsValid(name) || r.Headers[name] == "" {
			errs = append(errs, fmt.Errorf("headers.%s: must be a header and its value, or * for any, got %q", name, r.Headers[name]))
		}
	}
	return errors.Join(errs...)
}

// validateRequestRules checks the settings for sizes, headers, CORS and rewriting.
func (r *Route) validateRequestRules() error {
	errs := []error{
		r.ResponseHeaders.Validate("response_headers"),
		check.Between("max_in_flight", r.MaxInFlight, 0, 1_000_000),
		check.Between("max_body_bytes", int(r.MaxBodyBytes), 0, unlimitedBody),
	}
	if r.CORS != nil {
		errs = append(errs, check.Section("cors", r.CORS.Validate()))
	}
	if r.Cache != nil {
		errs = append(errs, check.Section("cache", r.Cache.Validate()))
	}
	if r.Rewrite != "" {
		_, err := router.NewRewrite(r.Path, r.Rewrite)
		errs = append(errs, err)
		if r.StripPrefix != "" {
			errs = append(errs, errors.New("rewrite: must not be used together with strip_prefix, got both"))
		}
	}
	return errors.Join(errs...)
}

// BodyLimit is the size of a request body in bytes, or unlimited.
type BodyLimit int

const unlimitedBody = 1 << 60 // bytes

// SetName implements named.
func (l *BodyLimit) SetName(name string) bool {
	if name == "unlimited" {
		*l = unlimitedBody
	}
	return name == "unlimited"
}

// String returns the limit for documentation.
func (l BodyLimit) String() string {
	if l >= unlimitedBody {
		return "any number of bytes"
	}
	return fmt.Sprintf("at most %d bytes", int(l))
}
