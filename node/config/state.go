package config

import (
	"slices"

	"github.com/go-api-gateway-pro/gateway/internal/check"
)

// CheckWithoutDisk returns an error if the configuration needs a state file that can be written. cause says why there
// is none. Admin changes do not need one in this sense, because each can be refused.
func (c *Config) CheckWithoutDisk(cause error) error {
	limits := c.allLimits()
	i := slices.IndexFunc(limits, func(l limitAt) bool { return l.config.Quota > 0 })
	if i < 0 || c.Redis.Enabled() {
		return nil
	}

	return c.source.Locate(check.Errorf(c.pathAsWritten(limits[i]),
		"is a quota, whose counts need Redis or a server.state_dir that can be written: %v", cause))
}
