package redisclient

import (
	"strings"
	"testing"

	"github.com/go-api-gateway-pro/gateway/tests/harness/testutil"
)

func TestConfigValidate(t *testing.T) {
	t.Parallel()
	f := func(change func(*Config), want ...string) {
		t.Helper()
		t.Run(testutil.CaseName(want), func(t *testing.T) {
			t.Helper()
			c := DefaultConfig()
			change(&c)
			got := ""
			if err := c.Validate(); err != nil {
				got = err.Error()
			}
			if got != strings.Join(want, "\n") {
				t.Errorf("got problems:\n%s\nwant:\n%s", got, strings.Join(want, "\n"))
			}
		})
	}
	f(func(*Config) {})
	f(func(c *Config) { c.Addrs = []string{"redis:6379"}; c.KeyPrefix = "prod"; c.DB = 3 })
	f(func(c *Config) { c.Addrs = []string{"[::1]:6379"} })
	f(func(c *Config) { c.Addrs = []string{""} }) // an unset variable
	f(func(c *Config) { c.Mode = "" }, `mode: must be one of standalone, sentinel, cluster, got ""`)
	f(func(c *Config) { c.Mode = "cluster"; c.Addrs = []string{"a:1", "b:1"} })
	f(func(c *Config) { c.Mode = "cluster"; c.DB = 1 }, `db: must be 0 in mode cluster, got 1`)
	f(func(c *Config) { c.Mode = "sentinel"; c.Addrs = []string{"a:1", "b:1"}; c.MasterName = "main" })
	f(func(c *Config) { c.Mode = "sentinel"; c.Addrs = []string{"a:1"} },
		`master_name: must not be empty in mode sentinel`)
	f(func(c *Config) { c.MasterName = "main" }, `master_name: must be empty in mode standalone, got "main"`)
	f(func(c *Config) { c.SentinelUsername = "u" },
		`sentinel_password: must not be empty when sentinel_username is set`)
	f(func(c *Config) { c.TLS = TLSConfig{Enabled: true, CertFile: "a.pem"} },
		`tls: must have both cert_file and key_file or neither, got "a.pem" and ""`)
	f(func(c *Config) { c.TLS.CAFile = "ca.pem" },
		`tls.enabled: must be true when another key of tls is set, got false`)
	f(func(c *Config) { c.Addrs = []string{"redis"} },
		`addrs[0]: must be host:port with a port from 1 to 65535, got "redis"`)
	f(func(c *Config) { c.Addrs = []string{"redis:0"} },
		`addrs[0]: must be host:port with a port from 1 to 65535, got "redis:0"`)
	f(func(c *Config) { c.Addrs = []string{":6379"} },
		`addrs[0]: must be host:port with a port from 1 to 65535, got ":6379"`)
	f(func(c *Config) { c.Addrs = []string{"a:1", "b:1"} },
		`addrs: must be at most one address in mode standalone, got 2; `+
			`for a replica, use mode sentinel with the addresses of three sentinels`)
	f(func(c *Config) { c.Username = "u" }, `password: must not be empty when username is set`)
	f(func(c *Config) { c.DB = -1 }, `db: must be from 0 to 1048576, got -1`)
	f(func(c *Config) { c.KeyPrefix = strings.Repeat("x", 129) }, `key_prefix: must be at most 128 bytes, got 129`)
	f(func(c *Config) { c.TimeoutMS, c.MinNodes = 0, 0 },
		`timeout_ms: must be from 1 to 1000, got 0`, `min_nodes: must be from 1 to 1000, got 0`)
	f(func(c *Config) { c.TimeoutMS = 1001 }, `timeout_ms: must be from 1 to 1000, got 1001`)
}
