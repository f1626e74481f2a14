package breaker

import (
	"errors"
	"time"

	"github.com/go-api-gateway-pro/gateway/internal/check"
)

// Config configures the circuit breakers of an upstream.
type Config struct {
	// Failures is the number of consecutive failures that opens the breaker.
	Failures int `yaml:"failures"`
	// FailureRatio is a second way to open the breaker: when this share of the requests in the window has failed, and
	// there are at least Failures failed requests. Zero disables it.
	FailureRatio float64 `yaml:"failure_ratio" is:"automatic"`
	// WindowMS is the length of the window for FailureRatio, in milliseconds.
	WindowMS int `yaml:"window_ms" needs:"failure_ratio"`
	// OpenMS is how long the breaker stays open before a probe is sent, in milliseconds.
	OpenMS int `yaml:"open_ms"`
	// IsOff means that only an override can open the breaker. It is set by "breaker: off" in the configuration file.
	IsOff bool `yaml:"-"`
}

const (
	maxFailures = 1_000
	minWindowMS = 100
	maxWindowMS = 600_000
	maxOpenMS   = 3_600_000
)

// DefaultConfig returns the default settings: 5 consecutive failures, no ratio, 5 s open.
func DefaultConfig() Config {
	return Config{Failures: 5, WindowMS: 10_000, OpenMS: 5_000}
}

// Validate returns all problems joined. Each is a [check.FieldError].
func (c Config) Validate() error {
	return errors.Join(
		check.Between("failures", c.Failures, 1, maxFailures),
		check.Between("failure_ratio", c.FailureRatio, 0, 1),
		check.Between("window_ms", c.WindowMS, minWindowMS, maxWindowMS),
		check.Between("open_ms", c.OpenMS, 1, maxOpenMS),
	)
}

// SetDefaults is called before the section is decoded.
func (c *Config) SetDefaults() { *c = DefaultConfig() }

func (c Config) openFor() time.Duration { return time.Duration(c.OpenMS) * time.Millisecond }

func (c Config) windowLength() time.Duration { return time.Duration(c.WindowMS) * time.Millisecond }
