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

// A lookup that outlasts one attempt to join goes on in the background, and the next attempt uses its answer.
func TestPeersAreFoundWithSlowDNS(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		const delay = 5 * time.Second // more than one lookupTimeout of 3 s, but less than two
		slowLookup := func(ctx context.Context, _ string) ([]netip.Addr, error) {
			if !deadline.Sleep(ctx, delay) {
				return nil, ctx.Err()
			}
			return []netip.Addr{netip.MustParseAddr("10.0.0.1")}, nil
		}

		peer := newPeer(peerOptions("a", "b.test:1", "c.test:2", "d.test:3"))
		peer.instance.Store(&instance{}) // resolvePeers reads the node's own addresses from it, to leave them out
		peer.joiner.resolver = dns.NewResolver(dns.Options{StaleDelay: staleDNSDelay, Lookup: slowLookup})
		defer peer.joiner.resolver.Close()

		// The first attempt times out. The names are looked up in parallel, so the second ends after one delay.
		began := time.Now()
		peer.joiner.resolvePeers(t.Context())
		got, _ := peer.joiner.resolvePeers(t.Context())
		if len(got) != 3 || time.Since(began) != delay {
			t.Errorf("got %v after %s, want three peers after %s", got, time.Since(began), delay)
		}

		// DNS is as slow as before, so a later attempt uses the previous addresses after staleDNSDelay (2 s).
		got, _ = peer.joiner.resolvePeers(t.Context())
		if len(got) != 3 {
			t.Errorf("a later attempt got %v, want three peers", got)
		}
	})
}

// If only the A query is answered, its addresses are used, but not those that remain from an earlier AAAA answer.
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
