package config

import (
	"errors"
	"fmt"

	"github.com/go-api-gateway-pro/gateway/internal/check"
	"github.com/go-api-gateway-pro/gateway/internal/httptoken"
)

// Cache configures the cache of a route. The upstream decides with Cache-Control what is stored, and for how long.
type Cache struct {
	// StaleIfErrorS is how long a response whose lifetime is over can replace an error of the upstream, unless that forbids it.
	// It has no default, and does not apply to responses without a positive lifetime.
	StaleIfErrorS int `yaml:"stale_if_error_s"`
	MaxBodyBytes  int `yaml:"max_body_bytes"` // larger responses are not stored
	// Vary lists request headers that change the response, for upstreams that do not send Vary.
	Vary []string `yaml:"vary"`
}

const maxStaleS = 365 * 24 * 60 * 60

// SetDefaults sets the defaults of a new section.
func (c *Cache) SetDefaults() { c.MaxBodyBytes = 4 << 20 }

// Validate returns all errors of the section.
func (c *Cache) Validate() error {
	errs := []error{
		check.Between("stale_if_error_s", c.StaleIfErrorS, 0, maxStaleS),
		check.Between("max_body_bytes", c.MaxBodyBytes, 1, 1<<30),
	}
	for i, name := range c.Vary {
		if !httptoken.IsValid(name) {
			errs = append(errs, fmt.Errorf("vary[%d]: must be the name of a header, got %q", i, name))
		}
	}
	return errors.Join(errs...)
}
