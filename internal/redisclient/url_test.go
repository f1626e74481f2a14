package redisclient

import (
	"strings"
	"testing"

	"github.com/go-api-gateway-pro/gateway/internal/secret"
)

func TestURLSetsAddressCredentialsDatabaseAndTLS(t *testing.T) {
	t.Parallel()
	type settings struct {
		addr, username, password string
		db                       int
		hasTLS                   bool
	}

	f := func(url string, want settings) {
		t.Helper()
		config := DefaultConfig()
		config.URL = secret.String(url)
		config.Addrs = []string{""} // an unset variable does not conflict with the URL
		if err := config.Validate(); err != nil || !config.Enabled() {
			t.Errorf("%s: got the error %v and enabled %t, want a valid Redis", url, err, config.Enabled())
		}

		expanded, _ := config.expandURL()

		got := settings{
			addr:     strings.Join(expanded.Addrs, ","),
			username: expanded.Username,
			password: string(expanded.Password),
			db:       expanded.DB,
			hasTLS:   expanded.TLS.Enabled,
		}
		if got != want {
			t.Errorf("%s: got %+v, want %+v", url, got, want)
		}
	}

	f("redis://redis", settings{addr: "redis:6379"})
	f("redis://[::1]/", settings{addr: "[::1]:6379"})
	f("redis://:@redis:7000/3", settings{addr: "redis:7000", db: 3})
	f("redis://pass@redis", settings{addr: "redis:6379", password: "pass"}) // without a colon, it is the password
	f("rediss://:a+b=@a.example:6380/0", settings{addr: "a.example:6380", password: "a+b=", hasTLS: true})
	f("rediss://default:pass@a.example:25061",
		settings{addr: "a.example:25061", username: "default", password: "pass", hasTLS: true})
	f("rediss://a%40b:p%2F%3F%23%25:@@a.example",
		settings{addr: "a.example:6379", username: "a@b", password: "p/?#%:@", hasTLS: true})
}

// expectErrorWithoutPassword checks that a configuration is invalid, and that the error does not contain the password,
// which is "planted" in all tests.
func expectErrorWithoutPassword(t *testing.T, config Config, wantPrefix string) {
	t.Helper()
	err := config.Validate()
	if err == nil || !strings.HasPrefix(err.Error(), wantPrefix) {
		t.Errorf("url %q: got %v, want %q", string(config.URL), err, wantPrefix)
	}
	if err != nil && strings.Contains(err.Error(), "planted") {
		t.Errorf("url %q: the error has the password: %v", string(config.URL), err)
	}
}

func TestMalformedURLIsRejectedWithoutShowingItsPassword(t *testing.T) {
	t.Parallel()
	f := func(url secret.String, wantPrefix string) {
		t.Helper()
		config := DefaultConfig()
		config.URL = url
		expectErrorWithoutPassword(t, config, wantPrefix)
	}

	f("a:6380,password=planted", "url: must be redis://")
	f("https://:planted@a", "url: must be redis://")
	f("redis:planted", "url: must be redis://")
	f("redis://:planted@", "url: must be redis://")
	f("redis://:planted@a:0", "url: must be redis://")
	f("redis://:planted@a/-1", "url: must be redis://")
	f("redis://a?password=planted", "url: must not have options")
	f("redis://planted:@a", "url: must have a password")

	// These passwords have a character that must be escaped.
	f("redis://:planted%@a", "url: must be redis://")
	f("redis://u:planted/@a", "url: must be redis://")
	f("redis://u:1/planted@a", "url: must be redis://")
	f("redis://u:1#planted@a", "url: must be redis://")
}

func TestKeyThatConflictsWithTheURLIsRejected(t *testing.T) {
	t.Parallel()
	f := func(change func(*Config), wantPrefix string) {
		t.Helper()
		config := DefaultConfig()
		config.URL = "redis://u:planted@a/1"
		change(&config)
		expectErrorWithoutPassword(t, config, wantPrefix)
	}

	f(func(c *Config) { c.Addrs = []string{"a:1"} }, "addrs: must not be set together with url")
	f(func(c *Config) { c.Username = "u" }, "username: must not be set together with url")
	f(func(c *Config) { c.Password = "planted" }, "password: must not be set together with url")
	f(func(c *Config) { c.DB = 1 }, "db: must not be set together with url")
	f(func(c *Config) { c.TLS.Enabled = true }, "url: must begin with rediss://")
	f(func(c *Config) { c.Mode = ModeSentinel }, "url: must be empty in mode sentinel")
	f(func(c *Config) { c.Mode = ModeCluster }, "url: must have the database 0")
}

func TestURLAmongTheAddressesIsRejectedWithoutShowingItsPassword(t *testing.T) {
	t.Parallel()
	config := DefaultConfig()
	config.Addrs = []string{"redis://u:planted@a/1"}

	expectErrorWithoutPassword(t, config, `addrs[0]: must be host:port, got "***@a/1"; use the key url`)
}
