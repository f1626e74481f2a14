package config

import (
	"errors"
	"net/http"

	"github.com/go-api-gateway-pro/gateway/internal/check"
	"github.com/go-api-gateway-pro/gateway/proxy/rewrite"
)

// Respond is a response that the gateway sends itself, without an upstream.
type Respond struct {
	Status  int               `yaml:"status"`
	Body    string            `yaml:"body" is:"template runtime"`
	Headers map[string]string `yaml:"headers" is:"template header placeholder"`
}

// SetDefaults sets the defaults of a new element.
func (r *Respond) SetDefaults() { r.Status = http.StatusOK }

// validateRespond checks a route without an upstream.
func (r *Route) validateRespond() error {
	errs := []error{
		check.Between("respond.status", r.Respond.Status, 200, 599),
		rewrite.ValidateHeaders("respond.headers", r.Respond.Headers),
		r.validateWithoutUpstream("respond"),
	}
	if s := r.Respond.Status; r.Respond.Body != "" && (s == http.StatusNoContent || s == http.StatusNotModified) {
		errs = append(errs, check.Errorf("respond.body", "must be empty if the status is %d, got %q", s, r.Respond.Body))
	}
	return errors.Join(errs...)
}

// validateWithoutUpstream rejects the settings that need an upstream. key is the setting that replaces it.
func (r *Route) validateWithoutUpstream(key string) error {
	var errs []error
	if r.URL != "" || len(r.Upstreams) > 0 {
		errs = append(errs, check.Errorf(key, "must not be used together with upstream, got both"))
	}
	for _, l := range r.RateLimits {
		if l.Concurrency != 0 || l.CostFrom != "" {
			errs = append(errs, check.Errorf(key, "must not be used with limits on the response of an upstream, got a limit of %s", l.String()))
		}
	}
	return errors.Join(errs...)
}
