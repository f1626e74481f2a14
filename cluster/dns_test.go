package cluster

import (
	"context"
	"net/netip"
	"testing"
	"testing/synctest"
	"time"

	"github.com/go-api-gateway-pro/gateway/internal/deadline"
	"github.com/go-api-gateway-pro/gateway/internal/dns"
)

func TestPeersAreFoundWithSlowDNS(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		const delay = 5 * time.Second

		p := newPeer(options("a", "b.test:1", "c.test:2", "d.test:3"))
		p.instance.Store(&instance{})
		p.joiner.resolver = dns.NewResolver(dns.Options{StaleDelay: staleDNSDelay, Lookup: func(ctx context.Context, _ string) ([]netip.Addr, error) {
			if !deadline.Sleep(ctx, delay) {
				return nil, ctx.Err()
			}
			return []netip.Addr{netip.MustParseAddr("10.0.0.1")}, nil
		}})
		defer p.joiner.resolver.Close()

		start := time.Now()
		p.joiner.resolvePeers(t.Context())
		got, _ := p.joiner.resolvePeers(t.Context())
		if len(got) != 3 || time.Since(start) != delay {
			t.Errorf("got %v after %s, want three peers after %s", got, time.Since(start), delay)
		}

		got, _ = p.joiner.resolvePeers(t.Context())
		if len(got) != 3 {
			t.Errorf("a later attempt got %v, want three peers", got)
		}
	})
}

// Otherwise, a node could never join again once its network has begun to drop AAAA queries.
func TestPeersAreFoundInPartialAnswer(t *testing.T) {
	t.Parallel()
	answered := netip.MustParseAddr("10.0.0.1")
	unconfirmed := netip.MustParseAddr("fd00::1")

	got, err := lookup(t.Context(), "b.test:1", func(context.Context, string) ([]netip.Addr, error) {
		return []netip.Addr{answered, unconfirmed}, &dns.PartialError{Answered: []netip.Addr{answered}}
	})
	if len(got) != 1 || got[0].Addr() != answered || err == nil {
		t.Errorf("got %v and %v, want only %s and an error", got, err, answered)
	}
}
