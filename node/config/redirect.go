package config

import (
	"errors"
	"net/http"
	"slices"

	"github.com/go-api-gateway-pro/gateway/internal/check"
	"github.com/go-api-gateway-pro/gateway/proxy/router"
)

// Redirect sends the clients of a route to another URL.
type Redirect struct {
	To     string `yaml:"to" is:"template url"` // see [router.Redirect]
	Status int    `yaml:"status"`
}

// SetDefaults sets the defaults of a new section. With a 308, clients keep the method and the body.
func (r *Redirect) SetDefaults() { r.Status = http.StatusPermanentRedirect }

// Shorthand lets the configuration contain the URL instead of the section.
func (Redirect) Shorthand() string { return "to" }

func (r *Route) validateRedirect() error {
	_, err := router.NewPerPath(r.validPaths(), r.Redirect.To, router.NewRedirect)
	return errors.Join(
		err, r.validateWithoutUpstream("redirect"),
		check.If(!slices.Contains([]int{301, 302, 303, 307, 308}, r.Redirect.Status),
			"redirect.status", "must be 301, 302, 303, 307 or 308, got %d", r.Redirect.Status),
		check.If(r.Respond != nil || r.Rewrite != "", "redirect", "must not be used together with respond or rewrite, got both"),
	)
}
