package pool

import (
	"context"
	"errors"
	"io"
	"net"
	"net/netip"
	"slices"
	"testing"
	"testing/synctest"
	"time"

	"golang.org/x/net/http/httpproxy"

	"github.com/go-api-gateway-pro/gateway/internal/deadline"
)

// A local server may listen only on ::1, even if /etc/hosts does not list that address.
func TestLocalhostHasBothFamilies(t *testing.T) {
	t.Parallel()
	ips, err := resolveHost(t.Context(), "localhost")
	const preferIPv6 = false
	used, others := splitFamilies(ips, preferIPv6) // the preferred family, IPv4, and the other one

	if err != nil || len(used) == 0 || !slices.Contains(others, netip.IPv6Loopback()) {
		t.Errorf("got %v, %v, want 127.0.0.1 and ::1", ips, err)
	}
}

// resolveSlowly answers as late as a resolver whose first name server is silent.
func resolveSlowly(ctx context.Context, _ string) ([]netip.Addr, error) {
	if !deadline.Sleep(ctx, 5*time.Second) {
		return nil, ctx.Err()
	}
	return []netip.Addr{netip.MustParseAddr("10.0.0.1")}, nil
}

// A lookup that takes 5 s must be allowed to finish, and the first request waits for it.
func TestUpstreamWithSlowDNS(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		manager := NewManager(Options{Resolve: resolveSlowly})
		defer manager.Close()

		err := manager.Upstream("", Config{Address: Address{Host: "users", Port: 80}}).WaitResolved(t.Context())
		if err != nil {
			t.Error(err)
		}
	})
}

// Each lookup fails after 20 s. Once the first one has failed, a request waits for the next one for at most slowLookup,
// which is 2 s.
func TestRequestsDoNotWaitForDeadDNSAgain(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		manager := NewManager(Options{Resolve: func(ctx context.Context, _ string) ([]netip.Addr, error) {
			deadline.Sleep(ctx, 20*time.Second)
			return nil, io.EOF
		}})
		defer manager.Close()
		upstream := manager.Upstream("", Config{Address: Address{Host: "users", Port: 80}})
		time.Sleep(21 * time.Second) // the first lookup has failed

		start := time.Now()
		err := upstream.WaitResolved(t.Context())
		if !errors.Is(err, io.EOF) || time.Since(start) > slowLookup {
			t.Errorf("got %v after %s, want the last error within %s", err, time.Since(start), slowLookup)
		}
	})
}

// The name of the proxy is looked up in the background. So a dial that has 1 s does not fail for a lookup of 5 s. The
// dialer returns io.EOF as a sign that it was reached.
func TestHTTPSProxyWithSlowDNS(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		manager := NewManager(Options{
			Proxy:   &httpproxy.Config{HTTPSProxy: "proxy:3128"},
			Resolve: resolveSlowly,
			Dial: func(_ context.Context, _, addr string) (net.Conn, error) {
				if addr != "10.0.0.1:3128" {
					t.Errorf("dialed %s, want the IP address of the proxy", addr)
				}
				return nil, io.EOF
			},
		})
		defer manager.Close()
		upstream := manager.Upstream("", Config{Address: Address{Host: "users", Port: 80}, UseHTTPSProxy: true})

		time.Sleep(time.Hour) // the first request comes long after the start
		_, _, err := upstream.dial((*upstream.Backends())[0], upstream.connector, time.Second)
		if !errors.Is(err, io.EOF) {
			t.Errorf("got %v, want the first request to reach the proxy", err)
		}
	})
}
