package config

import (
	"errors"
	"fmt"
	"maps"
	"net/url"
	"slices"
	"strings"

	"github.com/go-api-gateway-pro/gateway/auth"
	"github.com/go-api-gateway-pro/gateway/internal/check"
	"github.com/go-api-gateway-pro/gateway/internal/httptoken"
	"github.com/go-api-gateway-pro/gateway/internal/secret"
	"github.com/go-api-gateway-pro/gateway/proxy/router"
)

// ForwardAuth configures an authorization service.
type ForwardAuth struct {
	URL       string `yaml:"url" is:"placeholder"`
	TimeoutMS int    `yaml:"timeout_ms" is:"runtime"` // for the whole response
	// RequestHeaders are the client's headers that the authorization service receives, in addition to X-Forwarded-* and
	// the verified claims.
	RequestHeaders []string `yaml:"request_headers" is:"placeholder"`
	// UpstreamHeaders are the headers that are copied from the service's response to the request for the upstream.
	// Clients cannot send them.
	UpstreamHeaders []string `yaml:"upstream_headers" is:"placeholder"`
	// UserHeader is the header in the service's response that names the user. If it is empty, the service does not
	// identify users.
	UserHeader string `yaml:"user_header"`
	// Claims maps each claim of the user to the header in the service's response that carries it.
	Claims map[string]string `yaml:"claims" needs:"user_header"`
	// TTLS is how many seconds the service's response is cached. If it is 0, the service is asked about each request.
	TTLS int `yaml:"ttl_s" is:"runtime"`
	// StaleIfErrorS is how many seconds past TTLS a cached response is still used while the service does not respond.
	StaleIfErrorS int `yaml:"stale_if_error_s" is:"runtime" needs:"ttl_s"`
}

// SetDefaults sets the defaults of a new section.
func (c *ForwardAuth) SetDefaults() {
	*c = ForwardAuth{TimeoutMS: 1000, RequestHeaders: []string{"Accept", "Authorization", "Cookie", "User-Agent"}}
}

// Validate returns all problems joined. Each is a [check.FieldError]. c can be nil.
func (c *ForwardAuth) Validate() error {
	if c == nil {
		return nil
	}

	problems := []error{
		checkServiceURL(c.URL),
		check.Between("timeout_ms", c.TimeoutMS, 1, 60_000),
		check.Between("ttl_s", c.TTLS, 0, 3600),
		check.Between("stale_if_error_s", c.StaleIfErrorS, 0, 86_400),
		checkHeaderNames("request_headers", c.RequestHeaders),
		checkHeaderNames("upstream_headers", c.UpstreamHeaders),
		check.If(c.UserHeader != "" && !httptoken.IsValid(c.UserHeader),
			"user_header", "must be the name of a header, got %q", c.UserHeader),
	}

	for i, name := range c.UpstreamHeaders {
		if problem := auth.HeaderProblem(name); problem != "" && !strings.EqualFold(name, "Authorization") {
			problems = append(problems,
				check.Errorf(fmt.Sprintf("upstream_headers[%d]", i), "%s, got %q", problem, name))
		}
	}

	for _, claim := range slices.Sorted(maps.Keys(c.Claims)) {
		if claim == "" || !httptoken.IsValid(c.Claims[claim]) {
			problems = append(problems,
				check.Errorf("claims."+claim, "must map a claim to a header, got %q", c.Claims[claim]))
		}
	}
	return errors.Join(problems...)
}

// IdentityHeaders returns the headers in the service's response that say who the user is. They must be removed from
// client requests, or clients could forge an identity. Authorization is left out, because the result applies to all
// routes, and other routes may need the client's Authorization header.
func (c *ForwardAuth) IdentityHeaders() []string {
	names := slices.AppendSeq(slices.Clone(c.UpstreamHeaders), maps.Values(c.Claims))
	if c.UserHeader != "" {
		names = append(names, c.UserHeader)
	}
	return slices.DeleteFunc(names, func(name string) bool { return strings.EqualFold(name, "Authorization") })
}

func checkServiceURL(text string) error {
	u, err := url.Parse(text)
	isHTTP := err == nil && (u.Scheme == "http" || u.Scheme == "https")
	if !isHTTP || u.Hostname() == "" || u.User != nil || u.Fragment != "" {
		return check.Errorf("url", "must be an http or https URL without user and fragment, got %q", secret.InURL(text))
	}
	if path := u.EscapedPath(); path != "" && !router.IsPlainPath(path) {
		return check.Errorf("url", "must have a canonical path, got %q", secret.InURL(text))
	}
	return nil
}

func checkHeaderNames(field string, names []string) error {
	var errs []error
	for i, name := range names {
		errs = append(errs, check.If(!httptoken.IsValid(name),
			fmt.Sprintf("%s[%d]", field, i), "must be the name of a header, got %q", name))
	}
	return errors.Join(errs...)
}
