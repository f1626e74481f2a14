package redisclient

import (
	"context"
	"crypto/tls"
	"net"
	"testing"

	"github.com/alicebob/miniredis/v2"

	"github.com/go-api-gateway-pro/gateway/tests/harness/testutil"
)

func TestAnnouncedServerMustProveItsAddressOrAConfiguredName(t *testing.T) {
	t.Parallel()
	const (
		wrongName = "connect to a host name that the server's certificate has, " +
			"or write that name in redis.tls.server_name"
		unknownAuthority = "to trust a private certificate authority, name its PEM file in redis.tls.ca_file"
	)
	tests := []struct {
		name        string
		addrs       []string
		serverName  string
		announced   string
		certifies   string   // the host name in the server's certificate
		ips         []net.IP // the addresses in it
		isUntrusted bool

		wantAdvice string // is empty if the connection must succeed
	}{
		{
			name:      "the configured name",
			addrs:     []string{"redis.test:6380"},
			announced: "10.0.0.1:15000",
			certifies: "redis.test",
		},
		{
			name:      "a wildcard, at an IPv6 address",
			addrs:     []string{"cache.redis.test:6380"},
			announced: "[fd00::1]:15000",
			certifies: "*.redis.test",
		},
		{
			name:      "the last of several configured names",
			addrs:     []string{"10.0.0.9:6380", "a.test:6380", "b.test:6380"},
			announced: "10.0.0.1:15000",
			certifies: "b.test",
		},
		{
			name:      "the announced address",
			addrs:     []string{"redis.test:6380"},
			announced: "10.0.0.1:15000",
			certifies: "shard.test",
			ips:       []net.IP{net.IPv4(10, 0, 0, 1)},
		},
		{
			name:      "the announced name",
			addrs:     []string{"redis.test:6380"},
			announced: "shard.test:15000",
			certifies: "shard.test",
		},
		{
			name:       "server_name",
			addrs:      []string{"redis.test:6380"},
			serverName: "internal.test",
			announced:  "10.0.0.1:15000",
			certifies:  "internal.test",
		},
		{
			name:       "server_name replaces the configured name and the address",
			addrs:      []string{"redis.test:6380"},
			serverName: "internal.test",
			announced:  "10.0.0.1:15000",
			certifies:  "redis.test",
			ips:        []net.IP{net.IPv4(10, 0, 0, 1)},
			wantAdvice: wrongName,
		},
		{
			name:       "another name and another address",
			addrs:      []string{"redis.test:6380"},
			announced:  "10.0.0.1:15000",
			certifies:  "other.test",
			ips:        []net.IP{net.IPv4(10, 0, 0, 2)},
			wantAdvice: wrongName,
		},
		{
			name:       "the configured name does not stand for an announced name",
			addrs:      []string{"redis.test:6380"},
			announced:  "shard.test:15000",
			certifies:  "redis.test",
			wantAdvice: wrongName,
		},
		{
			name:       "no name is configured",
			addrs:      []string{"10.0.0.9:6380"},
			announced:  "10.0.0.1:15000",
			certifies:  "redis.test",
			wantAdvice: wrongName,
		},
		{
			name:        "the configured name from an unknown certificate authority",
			addrs:       []string{"redis.test:6380"},
			announced:   "10.0.0.1:15000",
			certifies:   "redis.test",
			isUntrusted: true,
			wantAdvice:  unknownAuthority,
		},
	}
	for _, test := range tests {
		t.Run(test.name, func(t *testing.T) {
			certFile, keyFile := testutil.WriteCertificateFor(t, t.TempDir(), test.certifies, test.ips...)
			certificate := testutil.Must(tls.LoadX509KeyPair(certFile, keyFile))
			server := testutil.Must(miniredis.RunTLS(&tls.Config{Certificates: []tls.Certificate{certificate}}))
			t.Cleanup(server.Close)

			config := DefaultConfig()
			config.Mode = ModeCluster
			config.Addrs = test.addrs
			config.TimeoutMS = 60_000 // the machine may be busy
			config.TLS = TLSConfig{Enabled: true, CAFile: certFile, ServerName: test.serverName}
			if test.isUntrusted {
				config.TLS.CAFile, _ = testutil.WriteCertificate(t, t.TempDir(), "authority.test")
			}

			// Every address leads to the one server.
			dial := func(ctx context.Context, network, _ string) (net.Conn, error) {
				return new(net.Dialer).DialContext(ctx, network, server.Addr())
			}
			client := testutil.Must(New(config, dial, nil))
			defer client.Close()

			conn, err := dialerOf(client)(t.Context(), "tcp", test.announced)
			if err == nil {
				conn.Close()
			}

			wantsConnection := test.wantAdvice == ""
			if advice := client.Advice(err); (err == nil) != wantsConnection || advice != test.wantAdvice {
				t.Errorf("got the error %v with the advice %q, want the advice %q", err, advice, test.wantAdvice)
			}
		})
	}
}
