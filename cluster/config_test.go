package cluster

import (
	"strings"
	"testing"

	"github.com/go-api-gateway-pro/gateway/tests/harness/testutil"
)

func TestDefaultConfigIsValid(t *testing.T) {
	t.Parallel()
	if err := DefaultConfig().Validate(); err != nil {
		t.Error(err)
	}
	if err := (Config{}).Validate(); err != nil {
		t.Errorf("zero value: %v", err)
	}
}

// The default configuration listens on 127.0.0.1:7946, and has a label, but no key and no peers.
func TestValidateReportsEachProblem(t *testing.T) {
	t.Parallel()
	const secret = "correct horse battery"

	// f changes the default configuration, and expects exactly these errors.
	f := func(change func(*Config), want ...string) {
		t.Helper()
		t.Run(testutil.CaseName(want), func(t *testing.T) {
			t.Helper()
			c := DefaultConfig()
			change(&c)

			got := errText(c.Validate())
			if got != strings.Join(want, "\n") {
				t.Errorf("got:\n%s\nwant:\n%s", got, strings.Join(want, "\n"))
			}
			for _, key := range c.SecretKey {
				if strings.Contains(got, string(key)) {
					t.Errorf("the secret is in the error: %s", got)
				}
			}
		})
	}

	// Valid configurations.
	f(func(c *Config) {
		c.Bind = "0.0.0.0:7946"
		c.SecretKey = Keys{secret}
	})
	f(func(c *Config) { c.Bind = "[::1]:0" })
	f(func(c *Config) { c.Advertise = "fd00::7" })
	f(func(c *Config) {
		c.Advertise = "10.0.0.1:0"
		c.Join = []string{"gateway:7946", "", "[::1]:1"}
	})

	// One problem each.
	f(func(c *Config) { c.Bind = "0.0.0.0:7946" },
		"bind: 0.0.0.0:7946 needs secret_key: gossip without a key is allowed on loopback only")
	f(func(c *Config) { c.Bind = "localhost:7946" },
		`bind: must be ip:port, such as 0.0.0.0:7946, got "localhost:7946"`)
	f(func(c *Config) { c.Bind = "[fe80::1%eth0]:1" },
		`bind: must be ip:port, such as 0.0.0.0:7946, got "[fe80::1%eth0]:1"`)
	f(func(c *Config) { c.Advertise = "::" },
		`advertise: must be the IP address or ip:port at which others reach this node, got "::"`)
	f(func(c *Config) { c.Advertise = "fe80::1%eth0" },
		`advertise: must be the IP address or ip:port at which others reach this node, got "fe80::1%eth0"`)
	f(func(c *Config) { c.Advertise = "0.0.0.0:1" },
		`advertise: must be the IP address or ip:port at which others reach this node, got "0.0.0.0:1"`)
	f(func(c *Config) { c.SecretKey = Keys{"0123456789abcde"} },
		"secret_key: must be at least 16 bytes, got 15")
	f(func(c *Config) { c.SecretKey = Keys{secret, "0123456789"} },
		"secret_key[1]: must be at least 16 bytes, got 10")
	f(func(c *Config) { c.Label = strings.Repeat("x", 256) }, "label: must be 1 to 255 bytes, got 256")
	f(func(c *Config) {
		c.Bind = ""
		c.Join = []string{"a:1"}
	},
		`join[0]: needs bind, which is empty: a node without it cannot reach "a:1"`)

	// All problems are reported at once.
	f(func(c *Config) {
		c.Bind = "x"
		c.Advertise = "y"
		c.Join = []string{"z:1", "z", ":1", "z:0", "z:70000"}
		c.Label = ""
	},
		`bind: must be ip:port, such as 0.0.0.0:7946, got "x"`,
		`advertise: must be the IP address or ip:port at which others reach this node, got "y"`,
		`join[1]: must be host:port with a port from 1 to 65535, got "z"`,
		`join[2]: must be host:port with a port from 1 to 65535, got ":1"`,
		`join[3]: must be host:port with a port from 1 to 65535, got "z:0"`,
		`join[4]: must be host:port with a port from 1 to 65535, got "z:70000"`,
		"label: must be 1 to 255 bytes, got 0")
}
