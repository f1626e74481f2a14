package config

import (
	"cmp"
	"errors"

	"github.com/go-api-gateway-pro/gateway/internal/check"
	"github.com/go-api-gateway-pro/gateway/proxy/cache"
)

// Cache configures the cache of a route. The upstream decides with Cache-Control what is stored, and for how long.
type Cache struct {
	// TTLS is the lifetime in seconds of responses that do not state one. It has no default, and does not apply to
	// requests with credentials.
	TTLS int `yaml:"ttl_s"`
	// StaleIfErrorS is how long a stale response may be served when the upstream fails (RFC 5861), unless the upstream
	// forbids it. It has no default, and does not apply to responses without a positive lifetime.
	StaleIfErrorS int `yaml:"stale_if_error_s"`
	// MaxBodyBytes is the size of the largest body that is stored. If it is 0, [Cache.BodyLimit] chooses one.
	MaxBodyBytes int `yaml:"max_body_bytes" is:"automatic"`
	// Vary lists request headers that change the response, for upstreams that do not send Vary.
	Vary []string `yaml:"vary"`
}

const maxStaleS = 365 * 24 * 60 * 60

// BodyLimit returns the size of the largest body that is stored, in bytes. By default it is 4 MiB, or what fits into a
// smaller cache.
func (c *Cache) BodyLimit(cacheBytes int) int {
	return cmp.Or(c.MaxBodyBytes, min(4<<20, cache.MaxBody(cacheBytes)))
}

// validateSize returns an error if the node's cache is too small for max_body_bytes. c can be nil.
func (c *Cache) validateSize(cacheBytes int) error {
	maxBody := cache.MaxBody(cacheBytes)
	if c != nil && cacheBytes > 0 && c.MaxBodyBytes > maxBody {
		return check.Errorf("cache.max_body_bytes",
			"must be at most %d, which is 1/32 of server.max_cache_bytes, got %d", maxBody, c.MaxBodyBytes)
	}
	return nil
}

// Validate returns all errors of the section.
func (c *Cache) Validate() error {
	return errors.Join(
		check.Between("ttl_s", c.TTLS, 0, maxStaleS),
		check.Between("stale_if_error_s", c.StaleIfErrorS, 0, maxStaleS),
		check.Between("max_body_bytes", c.MaxBodyBytes, 0, 1<<30),
		checkHeaderNames("vary", c.Vary),
	)
}
