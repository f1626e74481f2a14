package proxy

import (
	"net/netip"
	"sync"
	"testing"
	"time"

	"github.com/cespare/xxhash/v2"

	"github.com/go-api-gateway-pro/gateway/proxy/pool"
)

func TestHashKey(t *testing.T) {
	t.Parallel()
	ex := newExchange(t, get("/"))
	address := netip.MustParseAddr("203.0.113.9").As16()
	if got := ex.hash(); got != xxhash.Sum64(address[:]) {
		t.Errorf("without a key: got %x, want the hash of the address", got)
	}
	ex.HashKey = "alice"
	if got := ex.hash(); got != xxhash.Sum64String("alice") {
		t.Errorf("got %x, want the hash of the key", got)
	}
}

// One backend is busy, and the breaker of the other one is open. A connection of the busy one becomes free while a
// backend is selected.
func TestConnectionBecomesFreeDuringSelection(t *testing.T) {
	t.Parallel()
	var release func()
	w := newFakeNetwork(backendA, backendB)
	b := newTestProxy(t, pool.Options{
		Dial: w.dial,
		Now: func() time.Time {
			if release != nil {
				release()
			}
			return time.Now()
		},
	})
	upstreams := several(WeightedURL{URL: "http://" + backendA}, WeightedURL{URL: "http://" + backendB})
	u := b.Forwarder("", configFor("", upstreams))
	if _, err := b.Override(backendB, "open", time.Hour); err != nil {
		t.Fatal(err)
	}
	u.config.Connections = &pool.ConnectionsConfig{Max: 1}
	b.Retain([]*Forwarder{b.Forwarder("", u.config)})
	busy := u.balancer.Backends()[0].Conns
	if _, err := busy.Acquire(t.Context(), netip.Addr{}, 0); err != nil {
		t.Fatal(err)
	}
	release = sync.OnceFunc(func() { busy.Release(netip.Addr{}) })
	if res := forward(t, u, newExchange(t, get("/"))); res.Upstream != backendA {
		t.Errorf("served by %s", res.Upstream)
	}
}
