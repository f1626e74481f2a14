package proxy

import (
	"context"
	"errors"
	"net"
	"net/netip"
	"slices"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/go-api-gateway-pro/gateway/internal/deadline"
	"github.com/go-api-gateway-pro/gateway/internal/dns"
	"github.com/go-api-gateway-pro/gateway/proxy/pool"
)

// containerDNS is a name server that knows one container, at containerAddr.
type containerDNS struct {
	fail func(context.Context) error // the result for any other name

	mu        sync.Mutex
	container string
	isDown    bool
}

// runContainer gives containerAddr to the container with this name, and ends an outage of the name server.
func (d *containerDNS) runContainer(name string) {
	d.mu.Lock()
	defer d.mu.Unlock()
	d.container = name
	d.isDown = false
}

// goDown makes all lookups fail, although the container keeps running.
func (d *containerDNS) goDown() {
	d.mu.Lock()
	defer d.mu.Unlock()
	d.isDown = true
}

// running returns the name of the container. ok is false while the name server is down.
func (d *containerDNS) running() (container string, ok bool) {
	d.mu.Lock()
	defer d.mu.Unlock()
	return d.container, !d.isDown
}

// resolve looks up the address of a name.
func (d *containerDNS) resolve(ctx context.Context, host string) ([]netip.Addr, error) {
	if container, ok := d.running(); !ok || host != container {
		return nil, d.fail(ctx)
	}
	return []netip.Addr{netip.MustParseAddrPort(containerAddr).Addr()}, nil
}

// reverse looks up the name of containerAddr.
func (d *containerDNS) reverse(ctx context.Context, _ string) ([]string, error) {
	container, ok := d.running()
	if !ok {
		return nil, d.fail(ctx)
	}
	return []string{container + "."}, nil
}

const containerAddr = "172.18.0.2:80"

// Old addresses are kept, so that an outage of DNS loses nothing, but must not lead to the service that gets them next.
// The lookup fails with the same error in both cases. Only a reverse lookup tells them apart.
func TestOldAddressServesOnlyItsOwnService(t *testing.T) {
	t.Parallel()
	for name, fail := range map[string]func(context.Context) error{
		"SERVFAIL": func(context.Context) error { return &net.DNSError{Err: "server misbehaving"} },
		"timeout": func(ctx context.Context) error {
			deadline.Sleep(ctx, 20*time.Second)
			return &net.DNSError{Err: "i/o timeout", IsTimeout: true}
		},
	} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				names := &containerDNS{fail: fail, container: "web"}
				network := newFakeNetwork(containerAddr, backendB)
				proxy := newProxy(pool.Options{Resolve: names.resolve, Reverse: names.reverse, Dial: network.dial})
				defer closeAndWait(proxy)
				route := newRoute(proxy, "http://web")
				routeWithBackup := addRoute(proxy, configWithBackup("http://web"))
				hasUnresolvedName := func() bool {
					isUnresolved := func(s pool.BackendStatus) bool { return s.Health == pool.Unresolved }
					return slices.ContainsFunc(proxy.Statuses(), isUnresolved)
				}
				// Each period of 30 s below has at least one whole lookup, even one that hangs for 20 s.
				checkServedFor(t, route, 3*time.Second, containerAddr)

				// While DNS is down, the old address stays in use, even across a restart of its container.
				names.goDown()
				checkServedFor(t, route, 30*time.Second, containerAddr)
				network.setStatus(containerAddr, refusesConnections)
				if _, err := tryGet(t, route, "/"); err == nil {
					t.Fatal("the upstream has not stopped")
				}
				network.setStatus(containerAddr, 200)
				checkServedFor(t, route, 30*time.Second, containerAddr)
				if !hasUnresolvedName() {
					t.Error("the status does not show the outage of DNS")
				}

				names.runContainer("web")
				checkServedFor(t, route, 30*time.Second, containerAddr)
				if hasUnresolvedName() {
					t.Error("the status still shows the outage of DNS")
				}

				// Another service gets the address, and no failed request gives a hint. The next lookup must notice.
				// If it hangs, the reverse lookup follows after overdueLookup, which is 1 s.
				names.runContainer("billing")
				time.Sleep(dns.RefreshInterval + 2*time.Second)
				if !hasUnresolvedName() {
					t.Error("the status does not show that web is gone")
				}
				// For a whole minute, no request goes to the old address. A route with a backup uses that instead.
				for range 60 {
					if got, err := tryGet(t, route, "/"); got.Upstream != "" || !errors.Is(err, ErrNoBackend) {
						t.Fatalf("got %q and %v, want no backend", got.Upstream, err)
					}
					time.Sleep(time.Second)
				}
				checkServedFor(t, routeWithBackup, 5*time.Second, backendB)

				// The service is back. A lookup that hangs takes 20 s, and the next one follows within 5 s.
				names.runContainer("web")
				time.Sleep(25 * time.Second)
				checkServedFor(t, routeWithBackup, 5*time.Second, containerAddr)
				if hasUnresolvedName() {
					t.Error("the status does not show that web is back")
				}
			})
		})
	}
}

// checkServedFor sends one request a second for some time. Each must get a response from the backend want.
func checkServedFor(t *testing.T, route *Forwarder, duration time.Duration, want string) {
	t.Helper()
	for range duration / time.Second {
		if got := mustGet(t, route, "/").Upstream; got != want {
			t.Fatalf("a request went to %s, want %s", got, want)
		}
		time.Sleep(time.Second)
	}
}

// Kubernetes answers "no such host" for a headless Service without a ready pod. A single answer may be a mistake, so it
// takes two. There is one lookup in each dns.RefreshInterval.
func TestBackupTakesOverWhenTheNameIsGone(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		const primary, backup = backendA, backendB
		resolver := newFakeDNS("192.0.2.1")
		proxy := newProxy(pool.Options{Resolve: resolver.resolve, Dial: newFakeNetwork(primary, backup).dial})
		defer closeAndWait(proxy)
		route := addRoute(proxy, configWithBackup("http://web"))
		time.Sleep(time.Second) // so that the requests come between the lookups

		resolver.failWith(&net.DNSError{Err: "no such host", IsNotFound: true})

		for answers, want := range []string{0: primary, 1: primary, 2: backup} {
			if got := mustGet(t, route, "/").Upstream; got != want {
				t.Errorf("after %d such answers, the request went to %s, want %s", answers, got, want)
			}
			time.Sleep(dns.RefreshInterval)
		}
	})
}
