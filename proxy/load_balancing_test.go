package proxy

import (
	"net/netip"
	"sync"
	"testing"
	"time"

	"github.com/cespare/xxhash/v2"

	"github.com/go-api-gateway-pro/gateway/proxy/pool"
	"github.com/go-api-gateway-pro/gateway/tests/harness/testutil"
)

func TestHashUsesTheClientAddressIfThereIsNoKey(t *testing.T) {
	t.Parallel()
	exchange := newExchange(t, get("/"))
	address := exchange.Client.IP.As16()
	if got, want := exchange.hash(), xxhash.Sum64(address[:]); got != want {
		t.Errorf("without a key: got %x, want the hash of the address, %x", got, want)
	}

	exchange.HashKey = "alice"
	if got, want := exchange.hash(), xxhash.Sum64String("alice"); got != want {
		t.Errorf("got %x, want the hash of the key, %x", got, want)
	}
}

// One backend is full, and the breaker of the other one is open. If the full one gets a free connection in the middle
// of the selection, the request must not overlook it and fail.
func TestConnectionBecomesFreeDuringSelection(t *testing.T) {
	t.Parallel()
	// The selection reads the clock when it asks the open breaker, which lets the test act at that moment.
	onClockRead := func() {}
	now := func() time.Time {
		onClockRead()
		return time.Now()
	}
	proxy := newTestProxy(t, pool.Options{Dial: newFakeNetwork(backendA, backendB).dial, Now: now})
	urls := []string{"http://" + backendA, "http://" + backendB}
	route := addRoute(proxy, configForAll(urls, withConnections(pool.ConnectionsConfig{Max: 1})))
	activate(proxy, route)

	// The test takes backendA's only connection, and opens the breaker of backendB.
	const noWait = 0
	var client netip.Addr
	connsOfA := route.balancer.Backends()[0].Conns
	testutil.Must(connsOfA.Acquire(t.Context(), client, noWait))
	testutil.Must(proxy.Override(backendB, "open", time.Hour))

	onClockRead = sync.OnceFunc(func() { connsOfA.Release(client) })
	result := mustGet(t, route, "/")

	if result.Upstream != backendA {
		t.Errorf("served by %s, want %s", result.Upstream, backendA)
	}
}
