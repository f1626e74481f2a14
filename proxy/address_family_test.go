package proxy

import (
	"context"
	"errors"
	"net"
	"net/http"
	"net/netip"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/go-api-gateway-pro/gateway/internal/dns"
	"github.com/go-api-gateway-pro/gateway/proxy/pool"
)

const (
	loopback4 = "127.0.0.1:80"
	loopback6 = "[::1]:80"
)

// dualStack returns an upstream whose name has these addresses. Their circuit breakers open after this number of
// failures.
func dualStack(w *fakeNetwork, failures int, ips ...string) (*Proxy, *Forwarder) {
	n := &names{}
	n.set(nil, ips...)
	b := newProxy(pool.Options{Dial: w.dial, Resolve: n.resolve})
	u := b.Forwarder("", configFor("http://localhost", func(c *UpstreamConfig) {
		c.Breaker.Failures = failures
		c.Connections.SetDefaults() // the connections to a server that has stopped listening end within a pause
	}))
	synctest.Wait()
	return b, u
}

// localhost has an IPv4 and an IPv6 address, and servers often listen on one of them only.
func TestFamilyThatAcceptsConnectionsIsUsed(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		w := newFakeNetwork()
		b, u := dualStack(w, 1, "127.0.0.1", "::1")
		defer end(b)

		type step struct {
			listening string
			silent    string
			want      string
			wantTries int // for the first request
		}
		check := func(tc step) {
			t.Helper()
			w.set(tc.silent, 0)
			w.set(tc.listening, 200)
			for range 10 {
				res, err := u.Forward(t.Context(), newExchange(t, request("POST", "/", "Content-Length: 0")))
				if err != nil || res.Upstream != tc.want || res.Tries != tc.wantTries {
					t.Errorf("a server on %s: got %+v, %v, want %s after %d tries",
						tc.listening, res, err, tc.want, tc.wantTries)
				}
				tc.wantTries = 1
			}
			if got := addrsOf(u); got != tc.want {
				t.Errorf("a server on %s: %s is in use", tc.listening, got)
			}
			time.Sleep(2 * dns.RefreshInterval) // the next lookups do not change it
		}

		check(step{listening: loopback6, silent: loopback4, want: loopback6, wantTries: 2})
		check(step{listening: loopback4, silent: loopback6, want: loopback4, wantTries: 2})
		for _, s := range b.Breakers() {
			if s.State != "closed" {
				t.Errorf("got %+v, want a closed breaker", s)
			}
		}
	})
}

// One dead address, or a server that is down, does not switch the address family.
func TestFamilyDoesNotChangeWithoutNeed(t *testing.T) {
	t.Parallel()

	type testCase struct {
		name      string
		want      string
		listening []string
	}
	f := func(tc testCase) {
		t.Helper()
		t.Run(tc.name, func(t *testing.T) {
			t.Helper()
			synctest.Test(t, func(t *testing.T) {
				network := newFakeNetwork(tc.listening...)
				b, u := dualStack(network, 1000, "192.0.2.1", "192.0.2.2", "2001:db8::1", "2001:db8::2")
				defer end(b)
				for range 4 {
					_, _ = u.Forward(t.Context(), newExchange(t, get("/")))
					time.Sleep(time.Second) // so that the family is checked again
				}
				if got := addrsOf(u); got != tc.want {
					t.Errorf("got %s, want %s", got, tc.want)
				}
			})
		})
	}

	const v4 = backendA + " " + backendB
	const v6 = "[2001:db8::1]:80 [2001:db8::2]:80"
	f(testCase{
		name:      "one IPv4 address is dead",
		want:      v4,
		listening: []string{backendB, "[2001:db8::1]:80", "[2001:db8::2]:80"},
	})
	f(testCase{name: "all are dead", want: v4})
	f(testCase{name: "only one IPv6 address works", want: v6, listening: []string{"[2001:db8::2]:80"}})
}

// A host that is down does not even refuse connections.
func TestFamilyDoesNotChangeBecauseOfOneSilentAddress(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		n := &names{}
		w := newFakeNetwork(backendB, "[2001:db8::1]:80")
		n.set(nil, "192.0.2.1", "192.0.2.2", "2001:db8::1")
		b := newProxy(pool.Options{
			Resolve: n.resolve,
			Dial: func(ctx context.Context, network, addr string) (net.Conn, error) {
				if addr == backendA {
					<-ctx.Done()
				}
				if ctx.Err() != nil {
					return nil, ctx.Err()
				}
				return w.dial(ctx, network, addr)
			},
		})
		defer end(b)
		u := b.Forwarder("", configFor("http://users", balance("round_robin")))
		synctest.Wait()
		for range 2 {
			_, _ = u.Forward(t.Context(), newExchange(t, get("/")))
		}
		if got := addrsOf(u); got != backendA+" "+backendB {
			t.Errorf("got %s, want the IPv4 addresses", got)
		}
	})
}

func TestHealthChecksFindTheFamily(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		b, u := dualStack(newFakeNetwork(loopback6), 1, "127.0.0.1", "::1")
		defer end(b)
		c := u.config
		c.HealthCheck = &pool.HealthCheckConfig{Path: "/", IntervalMS: 1000, TimeoutMS: 300}
		b.Retain([]*Forwarder{b.Forwarder("", c)})
		time.Sleep(2 * time.Second)
		synctest.Wait()
		if res := forward(t, u, newExchange(t, get("/"))); res.Upstream != loopback6 || res.Tries != 1 {
			t.Errorf("got %+v, want one attempt at %s", res, loopback6)
		}
	})
}

func TestFamilyOfHTTP2Upstreams(t *testing.T) {
	t.Parallel()
	url, _ := http2Upstream(t, false, func(http.ResponseWriter, *http.Request) {})
	n := &names{}
	n.set(nil, "127.0.0.1", "::1")
	b := newTestProxy(t, pool.Options{
		Resolve: n.resolve,
		Dial: func(ctx context.Context, network, addr string) (net.Conn, error) {
			to := netip.MustParseAddrPort(addr)
			if to.Addr().Is4() {
				return nil, errors.New("refused")
			}
			ctx = context.WithoutCancel(ctx) // a busy machine can exceed the short timeout of the family check
			actual := netip.AddrPortFrom(netip.MustParseAddr("127.0.0.1"), to.Port())
			return (&net.Dialer{}).DialContext(ctx, network, actual.String())
		},
	})
	forward(t, b.Forwarder("", configFor(strings.Replace(url, "127.0.0.1", "localhost", 1))), newExchange(t, get("/")))
}
