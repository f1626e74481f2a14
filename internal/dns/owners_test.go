package dns

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"net"
	"net/netip"
	"sync"
	"syscall"
	"testing"
	"testing/synctest"
	"time"
)

// fakeHost is a machine with one address. It is also the name server, which fails for any name but its container's.
type fakeHost struct {
	mu sync.Mutex
	hostState
}

type hostState struct {
	container     string // "" if none is running
	isDNSDown     bool
	isReverseDown bool
}

func (h *fakeHost) set(state hostState) {
	h.mu.Lock()
	defer h.mu.Unlock()
	h.hostState = state
}

func (h *fakeHost) get() hostState {
	h.mu.Lock()
	defer h.mu.Unlock()
	return h.hostState
}

var errServerFailure = errors.New("server misbehaving")

func (h *fakeHost) newResolver(distrusts bool) *Resolver {
	return NewResolver(Options{
		DistrustAfterDialError: distrusts,
		StaleDelay:             50 * time.Millisecond,
		Lookup: func(_ context.Context, host string) ([]netip.Addr, error) {
			if state := h.get(); state.isDNSDown || state.container != host {
				return nil, errServerFailure
			}
			return []netip.Addr{netip.MustParseAddr("172.18.0.2")}, nil
		},
		Reverse: func(context.Context, string) ([]string, error) {
			state := h.get()
			if state.isDNSDown || state.isReverseDown || state.container == "" {
				return nil, errServerFailure
			}
			return []string{state.container + "."}, nil
		},
	})
}

func (h *fakeHost) dial(context.Context, string, string) (net.Conn, error) {
	if h.get().container == "" {
		return nil, syscall.ECONNREFUSED
	}
	return newFakeConn("172.18.0.2"), nil
}

type fakeConn struct {
	net.Conn
	remote net.Addr
}

func newFakeConn(ip string) net.Conn {
	conn, _ := net.Pipe()
	return fakeConn{Conn: conn, remote: &net.TCPAddr{IP: net.ParseIP(ip)}}
}

func (c fakeConn) RemoteAddr() net.Addr { return c.remote }

func isOpen(conn net.Conn) bool { return conn.SetDeadline(time.Time{}) == nil }

// The connections to HTTPS_PROXY and, with DistrustAfterDialError, to Redis survive an outage of DNS, but do not reach
// a new owner. TestOldAddressServesOnlyItsOwnService in package proxy checks the same for upstreams.
func TestDialerUsesOldAddressOnlyForItsOwnService(t *testing.T) {
	t.Parallel()
	for name, distrusts := range map[string]bool{"default": false, "distrusts": true} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				host := &fakeHost{}
				r := host.newResolver(distrusts)
				defer r.Close()

				// step changes the host, waits, and then connects.
				step := func(when string, state hostState, wait time.Duration, want bool) net.Conn {
					t.Helper()
					host.set(state)
					time.Sleep(wait)

					conn, err := r.Dialer(host.dial)(t.Context(), "tcp", "redis:6379")
					synctest.Wait()
					if (err == nil) != want {
						t.Fatalf("%s: got the error %v, want a connection: %t", when, err, want)
					}
					return conn
				}

				first := r.CloseWhenGone("redis:6379", step("at the start", hostState{container: "redis"}, 0, true))
				step("while DNS is down", hostState{container: "redis", isDNSDown: true}, time.Hour, true)
				if !isOpen(first) || len(r.Unresolved()) != 1 {
					t.Errorf("while DNS is down, got open: %t and unresolved: %v", isOpen(first), r.Unresolved())
				}

				step("during a restart", hostState{isDNSDown: true}, 0, false)
				step("after a restart while DNS is down", hostState{container: "redis", isDNSDown: true}, 0, !distrusts)
				if _, err := r.Dialer(host.dial)(t.Context(), "tcp", "redis:26379"); err != nil {
					t.Errorf("the restart has affected another port: %v", err)
				}

				step("after the outage", hostState{container: "redis"}, 0, true)
				if len(r.Unresolved()) != 0 {
					t.Errorf("after the outage, got unresolved: %v", r.Unresolved())
				}

				step("with a new owner", hostState{container: "stranger"}, 6*time.Second, false)
				if isOpen(first) {
					t.Error("a connection that may have reached the new owner is still open")
				}
				step("when the service is back", hostState{container: "redis"}, 0, true)

				step("after a stop", hostState{}, 0, false)
				step("before a new owner is noticed", hostState{container: "stranger"}, 0, !distrusts)
			})
		})
	}
}

func TestLostReverseLookupIsRepeated(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		host := &fakeHost{hostState: hostState{container: "web", isReverseDown: true}}
		r := host.newResolver(false)
		defer r.Close()
		name := r.Watch("web", func() {})
		time.Sleep(RefreshInterval + time.Second)

		host.set(hostState{container: "web"})
		time.Sleep(RefreshInterval)
		host.set(hostState{container: "billing"})
		time.Sleep(RefreshInterval)

		if got := name.State(); len(got.Addrs) > 0 {
			t.Errorf("got %+v, want no address", got)
		}
	})
}

// A Redis Cluster can name a server that is removed later.
func TestUnusedNameIsNotReported(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		r := new(fakeHost).newResolver(false)
		defer r.Close()

		_, err := r.Lookup(t.Context(), "redis")
		if err == nil || len(r.Unresolved()) != 1 {
			t.Fatalf("got %v and unresolved: %v", err, r.Unresolved())
		}

		time.Sleep(recentUse)
		if got := r.Unresolved(); len(got) != 0 {
			t.Errorf("got %v, want no name", got)
		}
	})
}

// scriptedDNS answers with the values that a test has set last.
type scriptedDNS struct {
	mu     sync.Mutex
	addrs  []netip.Addr
	err    error
	owners map[string]string // by address; the default is "redis"
}

func (d *scriptedDNS) set(err error, owners map[string]string, addrs ...string) {
	d.mu.Lock()
	defer d.mu.Unlock()

	d.err = err
	d.owners = owners
	d.addrs = nil
	for _, addr := range addrs {
		d.addrs = append(d.addrs, netip.MustParseAddr(addr))
	}
}

func (d *scriptedDNS) newResolver() *Resolver {
	return NewResolver(Options{
		StaleDelay: time.Second,
		Lookup: func(context.Context, string) ([]netip.Addr, error) {
			d.mu.Lock()
			defer d.mu.Unlock()
			return d.addrs, d.err
		},
		Reverse: func(_ context.Context, ip string) ([]string, error) {
			d.mu.Lock()
			defer d.mu.Unlock()
			return []string{cmp.Or(d.owners[ip], "redis")}, nil
		},
	})
}

// The name has the addresses 10.0.0.1 and 10.0.0.2, with a connection to each.
func TestWhichAddressesAndConnectionsStay(t *testing.T) {
	t.Parallel()
	notFound := &net.DNSError{Err: "no such host", IsNotFound: true}

	f := func(name string, play func(d *scriptedDNS, lookUp func()), want string) {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				d := &scriptedDNS{}
				d.set(nil, nil, "10.0.0.1", "10.0.0.2")
				r := d.newResolver()
				defer r.Close()

				lookUp := func() {
					_, _ = r.Lookup(t.Context(), "redis")
					synctest.Wait()
				}
				lookUp()
				first := r.CloseWhenGone("redis:1", newFakeConn("10.0.0.1"))
				second := r.CloseWhenGone("redis:1", newFakeConn("10.0.0.2"))

				play(d, lookUp)

				addrs, err := r.Lookup(t.Context(), "redis")
				if got := fmt.Sprint(addrs, isOpen(first), isOpen(second), err); got != want {
					t.Errorf("got the addresses, open connections and error %q, want %q", got, want)
				}
			})
		})
	}

	f("one address has a new owner", func(d *scriptedDNS, _ func()) {
		d.set(errServerFailure, map[string]string{"10.0.0.1": "billing"})
		time.Sleep(time.Minute)
	}, "[10.0.0.2] false true lookup redis: no answer, and its address 10.0.0.1 now belongs to billing")

	f("the name moves before a new owner is noticed", func(d *scriptedDNS, lookUp func()) {
		d.set(errServerFailure, nil)
		lookUp()
		d.set(nil, nil, "10.0.0.2", "10.0.0.3")
	}, "[10.0.0.2 10.0.0.3] false true <nil>")

	f("DNS returns another subset", func(d *scriptedDNS, _ func()) {
		d.set(nil, nil, "10.0.0.3")
	}, "[10.0.0.3] true true <nil>")

	f("no such host for a moment", func(d *scriptedDNS, lookUp func()) {
		d.set(notFound, nil)
		lookUp()
	}, "[10.0.0.1 10.0.0.2] true true lookup : no such host")

	f("no such host for some seconds", func(d *scriptedDNS, lookUp func()) {
		d.set(notFound, nil)
		lookUp()
		time.Sleep(3 * time.Second)
	}, "[] false false lookup : no such host")
}

// Go's resolver would go on to the next search domain after REFUSED, and report its "no such host".
func TestRefusalCountsAsServerFailure(t *testing.T) {
	t.Parallel()
	server, err := net.ListenPacket("udp", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	defer server.Close()

	go func() {
		message := make([]byte, 1500)
		for {
			n, client, err := server.ReadFrom(message)
			if err != nil {
				return
			}
			message[2] |= 0x80    // a response
			message[3] = 0x80 | 5 // recursion is available; REFUSED
			_, _ = server.WriteTo(message[:n], client)
		}
	}()

	resolver := net.Resolver{PreferGo: true, Dial: func(ctx context.Context, _, _ string) (net.Conn, error) {
		return dialNameServer(ctx, "udp", server.LocalAddr().String())
	}}
	_, err = resolver.LookupNetIP(t.Context(), "ip4", "web.test.")
	if dnsErr, ok := errors.AsType[*net.DNSError](err); !ok || !dnsErr.IsTemporary {
		t.Errorf("got %#v, want a temporary error, which StrictErrors reports", err)
	}
}
