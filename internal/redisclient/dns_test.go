package redisclient

import (
	"context"
	"crypto/tls"
	"net"
	"net/netip"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"github.com/alicebob/miniredis/v2"
	"github.com/redis/go-redis/v9"

	"github.com/go-api-gateway-pro/gateway/internal/deadline"
	"github.com/go-api-gateway-pro/gateway/tests/harness/testutil"
)

// This test uses the network and the real time, because the client holds a mutex while it asks the sentinels.
func TestClientWithSlowDNS(t *testing.T) {
	t.Parallel()
	lookUp := func(ctx context.Context, _ string) ([]netip.Addr, error) {
		if !deadline.Sleep(ctx, time.Second) { // longer than every timeout of the client
			return nil, ctx.Err()
		}
		return []netip.Addr{netip.MustParseAddr("127.0.0.1")}, nil
	}

	for _, mode := range []string{ModeStandalone, ModeSentinel, ModeCluster} {
		t.Run(mode, func(t *testing.T) {
			t.Parallel()
			cfg := DefaultConfig()
			cfg.Mode = mode
			cfg.Addrs = []string{"redis.test:" + miniredis.RunT(t).Port()}

			if mode == ModeSentinel {
				s := &sentinel{master: cfg.Addrs[0], awake: make(chan struct{})}
				close(s.awake)
				cfg.MasterName = "main"
				cfg.Addrs = []string{strings.Replace(listen(t, s.serve), "127.0.0.1", "sentinel.test", 1)}
			}

			client, err := newClient(cfg, nil, lookUp, nil)
			if err != nil {
				t.Fatal(err)
			}
			defer client.Close()

			testutil.Eventually(t, "Redis responds", func() bool {
				ctx, cancel := context.WithTimeout(t.Context(), client.SetupTimeout)
				defer cancel()
				return client.Incr(ctx, "a").Err() == nil
			})
		})
	}
}

func TestClientConnectsWhileDNSIsDown(t *testing.T) {
	t.Parallel()
	f := func(name string, cfg Config) {
		t.Helper()
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			var isDown atomic.Bool
			client, err := newClient(cfg, nil, func(_ context.Context, host string) ([]netip.Addr, error) {
				if isDown.Load() {
					return nil, &net.DNSError{Name: host, Err: "server misbehaving"}
				}
				return []netip.Addr{netip.MustParseAddr("127.0.0.1")}, nil
			}, nil)
			if err != nil {
				t.Fatal(err)
			}
			defer client.Close()

			// A command would reuse an open connection, so call the dialer of the connection pool.
			var dial DialFunc
			switch inner := client.UniversalClient.(type) {
			case *redis.Client:
				dial = inner.Options().Dialer
			case *redis.ClusterClient:
				dial = inner.Options().Dialer
			}

			for _, down := range []bool{false, true, true} {
				isDown.Store(down)
				conn, err := dial(t.Context(), "tcp", cfg.Addrs[0])
				if err != nil {
					t.Fatalf("DNS is down: %t, got %v, want a connection", down, err)
				}
				conn.Close()
			}
		})
	}

	standalone := DefaultConfig()
	standalone.TimeoutMS = 60_000 // the machine may be busy
	standalone.Addrs = []string{"redis.test:" + miniredis.RunT(t).Port()}
	f("standalone", standalone)

	cluster := standalone
	cluster.Mode = ModeCluster
	f("cluster", cluster)

	s := &sentinel{master: standalone.Addrs[0], awake: make(chan struct{})}
	close(s.awake)
	failover := standalone
	failover.Mode = ModeSentinel
	failover.MasterName = "main"
	failover.Addrs = []string{strings.Replace(listen(t, s.serve), "127.0.0.1", "sentinel.test", 1)}
	f("sentinel", failover)

	certFile, keyFile := testutil.WriteCertificate(t, t.TempDir(), "redis.test")
	cert, err := tls.LoadX509KeyPair(certFile, keyFile)
	if err != nil {
		t.Fatal(err)
	}
	server, err := miniredis.RunTLS(&tls.Config{Certificates: []tls.Certificate{cert}})
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(server.Close)

	encrypted := standalone
	encrypted.Addrs = []string{"redis.test:" + server.Port()}
	encrypted.TLS = TLSConfig{Enabled: true, CAFile: certFile}
	f("TLS", encrypted)
}
