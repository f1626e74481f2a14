package forwardauth

import (
	"strings"
	"testing"

	"github.com/go-api-gateway-pro/gateway/internal/testutil"
)

func TestInvalidConfig(t *testing.T) {
	t.Parallel()
	f := func(want string, change func(*Config)) {
		t.Helper()
		t.Run(testutil.CaseName(want), func(t *testing.T) {
			t.Helper()
			var c Config
			c.SetDefaults()
			c.URL = "http://auth.example.com/check?from=gateway"
			change(&c)
			err := c.Validate()
			if want == "" && err != nil || want != "" && (err == nil || !strings.HasPrefix(err.Error(), want)) {
				t.Errorf("%+v: got the error %v, want %q", c, err, want)
			}
		})
	}
	f("", func(*Config) {})
	f("", func(c *Config) { *c = Config{URL: Off} })
	f("", func(c *Config) { c.UserHeader, c.Claims = "X-User", map[string]string{"tenant": "X-Tenant"} })
	f(`url: must be an http or https URL without user and fragment, or off, got "ftp://a"`, func(c *Config) { c.URL = "ftp://a" })
	f("url: must be", func(c *Config) { c.URL = "http://user@a" })
	f(`url: must have a canonical path, got "http://a/b/../c"`, func(c *Config) { c.URL = "http://a/b/../c" })
	f("timeout_ms: must be between 1 and 60000, got 0", func(c *Config) { c.TimeoutMS = 0 })
	f("cache_ms: must be between", func(c *Config) { c.CacheMS = -1 })
	f("stale_ms: must be 0 unless cache_ms is set, got 5", func(c *Config) { c.StaleMS = 5 })
	f(`request_headers[0]: must be the name of a header, got "a b"`, func(c *Config) { c.RequestHeaders = []string{"a b"} })
	f("response_headers[1]: ", func(c *Config) { c.ResponseHeaders = []string{"Authorization", "Content-Length"} })
	f("user_header: must be set together with claims, got none", func(c *Config) { c.Claims = map[string]string{"tenant": "X-Tenant"} })
	f("claims.tenant: must map a claim to a header", func(c *Config) { c.UserHeader, c.Claims = "X-User", map[string]string{"tenant": ""} })
}
