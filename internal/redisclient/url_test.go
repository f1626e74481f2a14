package redisclient

import (
	"fmt"
	"strings"
	"testing"

	"github.com/go-api-gateway-pro/gateway/internal/secret"
	"github.com/go-api-gateway-pro/gateway/tests/harness/testutil"
)

func TestURL(t *testing.T) {
	t.Parallel()
	for url, want := range map[secret.String]string{
		"redis://redis":                            `[redis:6379] "" "" 0 false`,
		"redis://[::1]/":                           `[[::1]:6379] "" "" 0 false`,
		"redis://:@redis:7000/3":                   `[redis:7000] "" "" 3 false`,
		"redis://pass@redis":                       `[redis:6379] "" "pass" 0 false`,
		"rediss://default:pass@a.example:25061":    `[a.example:25061] "default" "pass" 0 true`,
		"rediss://:a+b=@a.example:6380/0":          `[a.example:6380] "" "a+b=" 0 true`,
		"rediss://a%40b:p%2F%3F%23%25:@@a.example": `[a.example:6379] "a@b" "p/?#%:@" 0 true`,
	} {
		t.Run(testutil.CaseName(string(url)), func(t *testing.T) {
			c := DefaultConfig()
			c.URL, c.Addrs = url, []string{""} // an unset variable
			if err := c.Validate(); err != nil || !c.Enabled() {
				t.Errorf("%s: got the error %v, or no Redis", string(url), err)
			}
			c, _ = c.expandURL()
			got := fmt.Sprintf("%v %q %q %d %t", c.Addrs, c.Username, string(c.Password), c.DB, c.TLS.Enabled)
			if got != want {
				t.Errorf("%s: got %s, want %s", string(url), got, want)
			}
		})
	}
}

func TestURLErrors(t *testing.T) {
	t.Parallel()
	f := func(url secret.String, change func(*Config), want string) {
		t.Helper()
		t.Run(testutil.CaseName(url, want), func(t *testing.T) {
			t.Helper()
			c := DefaultConfig()
			c.URL = url
			if change != nil {
				change(&c)
			}
			got := fmt.Sprint(c.Validate())
			if !strings.HasPrefix(got, want) || strings.Contains(got, "planted") {
				t.Errorf("%s: got %q, want %q and no password", string(url), got, want)
			}
		})
	}
	for _, malformed := range []secret.String{
		"a:6380,password=planted",
		"https://:planted@a",
		"redis:planted",
		"redis://:planted@",
		"redis://:planted@a:0",
		"redis://:planted@a/-1",
		"redis://:planted%@a",
		"redis://u:planted/@a",
		"redis://u:1/planted@a",
		"redis://u:1#planted@a",
	} {
		f(malformed, nil, "url: must be redis://")
	}
	f("redis://a?password=planted", nil, "url: must not have options")
	f("redis://planted:@a", nil, "url: must have a password")
	const url = "redis://u:planted@a/1"
	f(url, func(c *Config) { c.Addrs = []string{"a:1"} }, "addrs: must not be set together with url")
	f(url, func(c *Config) { c.Username = "u" }, "username: must not be set together with url")
	f(url, func(c *Config) { c.Password = "planted" }, "password: must not be set together with url")
	f(url, func(c *Config) { c.DB = 1 }, "db: must not be set together with url")
	f(url, func(c *Config) { c.TLS.Enabled = true }, "url: must begin with rediss://")
	f(url, func(c *Config) { c.Mode = ModeSentinel }, "url: must be empty in mode sentinel")
	f(url, func(c *Config) { c.Mode = ModeCluster }, "url: must have the database 0")
	f("rediss://a", func(c *Config) { c.Mode, c.TLS.CAFile = ModeCluster, "ca.pem" }, "<nil>")
	f("", func(c *Config) { c.Addrs = []string{url} }, `addrs[0]: must be host:port, got "***@a/1"; use the key url`)
}
