package redisclient

import (
	"context"
	"net/netip"
	"strings"
	"testing"
	"time"

	"github.com/alicebob/miniredis/v2"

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

			client, err := newClient(cfg, nil, lookUp)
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
