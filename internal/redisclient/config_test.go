package redisclient

import (
	"strings"
	"testing"
)

func TestValidConfigsAreAccepted(t *testing.T) {
	t.Parallel()
	f := func(name string, change func(*Config)) {
		t.Helper()
		config := DefaultConfig()
		change(&config)

		if err := config.Validate(); err != nil {
			t.Errorf("%s: %v", name, err)
		}
	}

	f("default", func(*Config) {})
	f("IPv6", func(c *Config) { c.Addrs = []string{"[::1]:6379"} })
	f("an unset variable as the address", func(c *Config) { c.Addrs = []string{""} })
	f("standalone", func(c *Config) {
		c.Addrs = []string{"redis:6379"}
		c.KeyPrefix = "prod"
		c.DB = 3
	})
	f("cluster", func(c *Config) {
		c.Mode = "cluster"
		c.Addrs = []string{"a:1", "b:1"}
	})
	f("cluster by a URL with TLS", func(c *Config) {
		c.Mode = "cluster"
		c.URL = "rediss://a"
		c.TLS.CAFile = "ca.pem"
	})
	f("sentinel", func(c *Config) {
		c.Mode = "sentinel"
		c.Addrs = []string{"a:1", "b:1"}
		c.MasterName = "main"
	})
}

func TestValidateNamesEachWrongKey(t *testing.T) {
	t.Parallel()
	tests := []struct {
		name    string
		change  func(*Config) // of the default
		wantErr string
	}{
		{
			name:    "no mode",
			change:  func(c *Config) { c.Mode = "" },
			wantErr: `mode: must be one of standalone, sentinel, cluster, got ""`,
		},
		{
			name: "a cluster with a database",
			change: func(c *Config) {
				c.Mode = "cluster"
				c.DB = 1
			},
			wantErr: "db: must be 0 in mode cluster, got 1",
		},
		{
			name: "sentinels without a master",
			change: func(c *Config) {
				c.Mode = "sentinel"
				c.Addrs = []string{"a:1"}
			},
			wantErr: "master_name: must not be empty in mode sentinel",
		},
		{
			name:    "a master without sentinels",
			change:  func(c *Config) { c.MasterName = "main" },
			wantErr: `master_name: must be empty in mode standalone, got "main"`,
		},
		{
			name:    "a user without a password",
			change:  func(c *Config) { c.Username = "u" },
			wantErr: "password: must not be empty when username is set",
		},
		{
			name:    "a sentinel user without a password",
			change:  func(c *Config) { c.SentinelUsername = "u" },
			wantErr: "sentinel_password: must not be empty when sentinel_username is set",
		},
		{
			name:    "a certificate without its key",
			change:  func(c *Config) { c.TLS = TLSConfig{Enabled: true, CertFile: "a.pem"} },
			wantErr: `tls: must have both cert_file and key_file or neither, got "a.pem" and ""`,
		},
		{
			name:    "root certificates without TLS",
			change:  func(c *Config) { c.TLS.CAFile = "ca.pem" },
			wantErr: "tls.enabled: must be true when another key of tls is set, got false",
		},
		{
			name:    "no port",
			change:  func(c *Config) { c.Addrs = []string{"redis"} },
			wantErr: `addrs[0]: must be host:port with a port from 1 to 65535, got "redis"`,
		},
		{
			name:    "port 0",
			change:  func(c *Config) { c.Addrs = []string{"redis:0"} },
			wantErr: `addrs[0]: must be host:port with a port from 1 to 65535, got "redis:0"`,
		},
		{
			name:    "no host",
			change:  func(c *Config) { c.Addrs = []string{":6379"} },
			wantErr: `addrs[0]: must be host:port with a port from 1 to 65535, got ":6379"`,
		},
		{
			name:   "two standalone servers",
			change: func(c *Config) { c.Addrs = []string{"a:1", "b:1"} },
			wantErr: "addrs: must be at most one address in mode standalone, got 2; " +
				"for a replica, use mode sentinel with the addresses of three sentinels",
		},
		{
			name:    "a negative database",
			change:  func(c *Config) { c.DB = -1 },
			wantErr: "db: must be from 0 to 1048576, got -1",
		},
		{
			name:    "too long a prefix",
			change:  func(c *Config) { c.KeyPrefix = strings.Repeat("x", 129) },
			wantErr: "key_prefix: must be at most 128 bytes, got 129",
		},
		{
			name:    "too long a timeout",
			change:  func(c *Config) { c.TimeoutMS = 1001 },
			wantErr: "timeout_ms: must be from 1 to 1000, got 1001",
		},
		{
			name: "two errors at once",
			change: func(c *Config) {
				c.TimeoutMS = 0
				c.MinNodes = 0
			},
			wantErr: "timeout_ms: must be from 1 to 1000, got 0\nmin_nodes: must be from 1 to 1000, got 0",
		},
	}
	for _, test := range tests {
		t.Run(test.name, func(t *testing.T) {
			config := DefaultConfig()
			test.change(&config)

			if err := config.Validate(); err == nil || err.Error() != test.wantErr {
				t.Errorf("got:\n%v\nwant:\n%s", err, test.wantErr)
			}
		})
	}
}
