package pool

import (
	"context"
	"errors"
	"io"
	"net"
	"net/netip"
	"testing"
	"testing/synctest"
	"time"

	"golang.org/x/net/http/httpproxy"

	"github.com/go-api-gateway-pro/gateway/internal/deadline"
)

// resolveSlowly answers as late as a resolver whose first name server is silent.
func resolveSlowly(ctx context.Context, _ string) ([]netip.Addr, error) {
	if !deadline.Sleep(ctx, 5*time.Second) {
		return nil, ctx.Err()
	}
	return []netip.Addr{netip.MustParseAddr("10.0.0.1")}, nil
}

func TestUpstreamWithSlowDNS(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		m := NewManager(Options{Resolve: resolveSlowly})
		defer m.Close()

		err := m.Upstream("", Config{Address: Address{Host: "users", Port: 80}}).WaitResolved(t.Context())
		if err != nil {
			t.Error(err)
		}
	})
}

func TestHTTPSProxyWithSlowDNS(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		m := NewManager(Options{
			Proxy:   &httpproxy.Config{HTTPSProxy: "proxy:3128"},
			Resolve: resolveSlowly,
			Dial: func(_ context.Context, _, addr string) (net.Conn, error) {
				if addr != "10.0.0.1:3128" {
					t.Errorf("dialed %s, want the IP address of the proxy", addr)
				}
				return nil, io.EOF
			},
		})
		defer m.Close()
		u := m.Upstream("", Config{Address: Address{Host: "users", Port: 80}, UseHTTPSProxy: true})

		time.Sleep(time.Hour)
		_, _, err := u.dial((*u.Backends())[0], u.connector, DefaultDialTimeout)
		if !errors.Is(err, io.EOF) {
			t.Errorf("got %v, want the first request to reach the proxy", err)
		}
	})
}
