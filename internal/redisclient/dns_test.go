package redisclient

import (
	"context"
	"crypto/tls"
	"net"
	"net/netip"
	"sync/atomic"
	"testing"
	"time"

	"github.com/alicebob/miniredis/v2"
	"github.com/redis/go-redis/v9"

	"github.com/go-api-gateway-pro/gateway/internal/deadline"
	"github.com/go-api-gateway-pro/gateway/tests/harness/testutil"
)

// startClientWithDNS returns a client that resolves all names with lookUp, and is closed when the test ends.
func startClientWithDNS(
	t *testing.T, config Config, lookUp func(context.Context, string) ([]netip.Addr, error),
) *Client {
	t.Helper()
	client, err := newClient(config, nil, nil, lookUp, nil)
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { client.Close() })
	return client
}

// A lookup that takes longer than every timeout must go on in the background, or the client would never connect. This
// test uses the network and the real time, because the client holds a mutex while it asks the sentinels.
func TestClientConnectsWithSlowDNS(t *testing.T) {
	t.Parallel()
	lookUpSlowly := func(ctx context.Context, _ string) ([]netip.Addr, error) {
		if !deadline.Sleep(ctx, time.Second) { // the longest timeout is SetupTimeout, which is 800 ms
			return nil, ctx.Err()
		}
		return []netip.Addr{netip.MustParseAddr("127.0.0.1")}, nil
	}

	for _, mode := range []string{ModeStandalone, ModeSentinel, ModeCluster} {
		t.Run(mode, func(t *testing.T) {
			t.Parallel()
			redisAddr := "redis.test:" + miniredis.RunT(t).Port()
			config := DefaultConfig()
			config.Mode = mode
			config.Addrs = []string{redisAddr}
			if mode == ModeSentinel {
				config.MasterName = "main"
				config.Addrs = []string{startSentinel(t, redisAddr).namedAddr()}
			}

			client := startClientWithDNS(t, config, lookUpSlowly)

			testutil.Eventually(t, "Redis responds", func() bool {
				ctx, cancel := context.WithTimeout(t.Context(), client.SetupTimeout)
				defer cancel()
				return client.Incr(ctx, "a").Err() == nil
			})
		})
	}
}

// A client that has resolved a name once keeps using that address while lookups fail.
func TestClientConnectsWhileDNSIsDown(t *testing.T) {
	t.Parallel()
	f := func(name string, config Config) {
		t.Helper()
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			var isDNSDown atomic.Bool
			client := startClientWithDNS(t, config, func(_ context.Context, host string) ([]netip.Addr, error) {
				if isDNSDown.Load() {
					return nil, &net.DNSError{Name: host, Err: "server misbehaving"}
				}
				return []netip.Addr{netip.MustParseAddr("127.0.0.1")}, nil
			})

			expectNewConnection := func(when string) {
				t.Helper()
				conn, err := dialerOf(client)(t.Context(), "tcp", config.Addrs[0])
				if err != nil {
					t.Fatalf("%s: got %v, want a connection", when, err)
				}
				conn.Close()
			}

			expectNewConnection("while DNS works")

			isDNSDown.Store(true)
			expectNewConnection("while DNS is down")
			// Twice: the first failed lookup must not erase the address.
			expectNewConnection("while DNS is still down")
		})
	}

	standalone := DefaultConfig()
	standalone.TimeoutMS = 60_000 // the machine may be busy
	standalone.Addrs = []string{"redis.test:" + miniredis.RunT(t).Port()}
	f("standalone", standalone)

	cluster := standalone
	cluster.Mode = ModeCluster
	f("cluster", cluster)

	failover := standalone
	failover.Mode = ModeSentinel
	failover.MasterName = "main"
	failover.Addrs = []string{startSentinel(t, standalone.Addrs[0]).namedAddr()}
	f("sentinel", failover)

	certFile, keyFile := testutil.WriteCertificate(t, t.TempDir(), "redis.test")
	certificate := testutil.Must(tls.LoadX509KeyPair(certFile, keyFile))
	tlsRedis := testutil.Must(miniredis.RunTLS(&tls.Config{Certificates: []tls.Certificate{certificate}}))
	t.Cleanup(tlsRedis.Close)

	encrypted := standalone
	encrypted.Addrs = []string{"redis.test:" + tlsRedis.Port()}
	encrypted.TLS = TLSConfig{Enabled: true, CAFile: certFile}
	f("TLS", encrypted)
}

// dialerOf returns the dialer of a client's connection pool. Unlike a command, it never reuses an open connection.
func dialerOf(client *Client) DialFunc {
	if cluster, isCluster := client.UniversalClient.(*redis.ClusterClient); isCluster {
		return cluster.Options().Dialer
	}
	return client.UniversalClient.(*redis.Client).Options().Dialer
}
