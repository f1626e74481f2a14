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
	"github.com/go-api-gateway-pro/gateway/proxy/pool"
)

// containerDNS is a name server that knows one container, at containerAddr.
type containerDNS struct {
	fail func(context.Context) error // the result for any other name

	mu        sync.Mutex
	container string
	isDown    bool
}

func (d *containerDNS) set(container string, isDown bool) {
	d.mu.Lock()
	defer d.mu.Unlock()

	d.container = container
	d.isDown = isDown
}

func (d *containerDNS) running() (container string, ok bool) {
	d.mu.Lock()
	defer d.mu.Unlock()
	return d.container, !d.isDown
}

func (d *containerDNS) resolve(ctx context.Context, host string) ([]netip.Addr, error) {
	if container, ok := d.running(); !ok || host != container {
		return nil, d.fail(ctx)
	}
	return []netip.Addr{netip.MustParseAddrPort(containerAddr).Addr()}, nil
}

func (d *containerDNS) reverse(ctx context.Context, _ string) ([]string, error) {
	container, ok := d.running()
	if !ok {
		return nil, d.fail(ctx)
	}
	return []string{container + "."}, nil
}

const containerAddr = "172.18.0.2:80"

// Old addresses are kept, so that an outage of DNS loses nothing, but must not lead to the service that gets them next.
// The lookup fails with the same error in both cases, so one test has both.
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
				p := newProxy(pool.Options{Resolve: names.resolve, Reverse: names.reverse, Dial: network.dial})
				defer end(p)
				route := p.Forwarder("", configFor("http://web"))
				withBackup := p.Forwarder("", configFor("",
					several(WeightedURL{URL: "http://web"}, WeightedURL{URL: "http://" + backendB, Backup: true})))

				// expect sends a request each second. want is the backend that answers, or "" for ErrNoBackend.
				expect := func(when string, route *Forwarder, seconds int, want string) {
					t.Helper()
					for range seconds {
						got, err := route.Forward(t.Context(), newExchange(t, get("/")))
						if got.Upstream != want || (err != nil && (want != "" || !errors.Is(err, ErrNoBackend))) {
							t.Fatalf("%s: got %q and %v, want %q", when, got.Upstream, err, want)
						}
						time.Sleep(time.Second)
					}
				}
				expectUnresolved := func(when string, want bool) {
					t.Helper()
					isUnresolved := func(s pool.BackendStatus) bool { return s.Health == pool.Unresolved }
					if slices.ContainsFunc(p.Statuses(), isUnresolved) != want {
						t.Errorf("%s: got %+v, want an unresolved name: %t", when, p.Statuses(), want)
					}
				}
				expect("at the start", route, 3, containerAddr)

				names.set("web", true)
				expect("while DNS is down", route, 30, containerAddr)
				network.set(containerAddr, 0)
				if _, err := route.Forward(t.Context(), newExchange(t, get("/"))); err == nil {
					t.Fatal("the upstream has not stopped")
				}
				network.set(containerAddr, 200)
				expect("after a restart while DNS is down", route, 30, containerAddr)
				expectUnresolved("while DNS is down", true)

				names.set("web", false)
				expect("after the outage", route, 30, containerAddr)
				expectUnresolved("after the outage", false)

				// No request fails between the two owners.
				names.set("billing", false)
				time.Sleep(7 * time.Second)
				expectUnresolved("with a new owner", true)
				expect("with a new owner", route, 60, "")
				expect("with a new owner and a backup", withBackup, 5, backendB)

				names.set("web", false)
				time.Sleep(25 * time.Second)
				expect("when the service is back", withBackup, 5, containerAddr)
				expectUnresolved("when the service is back", false)
			})
		})
	}
}

// Kubernetes answers "no such host" for a headless Service without a ready pod. A single answer may be a mistake.
func TestBackupTakesOverWhenTheNameIsGone(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		n := &names{}
		n.set(nil, "192.0.2.1")
		p := newProxy(pool.Options{Resolve: n.resolve, Dial: newFakeNetwork(backendA, backendB).dial})
		defer end(p)
		route := p.Forwarder("", configFor("",
			several(WeightedURL{URL: "http://web"}, WeightedURL{URL: "http://" + backendB, Backup: true})))
		time.Sleep(time.Second)

		n.set(&net.DNSError{Err: "no such host", IsNotFound: true})
		for answers, want := range []string{backendA, backendA, backendB} {
			if got := forward(t, route, newExchange(t, get("/"))).Upstream; got != want {
				t.Errorf("after %d such answers, the request went to %s, want %s", answers, got, want)
			}
			time.Sleep(5 * time.Second)
		}
	})
}
