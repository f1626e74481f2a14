package dns

import (
	"context"
	"errors"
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

func (h *fakeHost) newResolver(isStrict bool) *Resolver {
	return NewResolver(Options{
		IsStrict:   isStrict,
		StaleDelay: 50 * time.Millisecond,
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
	conn, _ := net.Pipe()
	return conn, nil
}

func isOpen(conn net.Conn) bool { return conn.SetDeadline(time.Time{}) == nil }

// The connections to HTTPS_PROXY and, with IsStrict, to Redis survive an outage of DNS, but do not reach a new owner.
// TestOldAddressServesOnlyItsOwnService in package proxy checks the same for upstreams.
func TestDialerUsesOldAddressOnlyForItsOwnService(t *testing.T) {
	t.Parallel()
	for name, isStrict := range map[string]bool{"default": false, "strict": true} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				host := &fakeHost{}
				r := host.newResolver(isStrict)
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
				step("after a restart while DNS is down", hostState{container: "redis", isDNSDown: true}, 0, !isStrict)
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
				step("before a new owner is noticed", hostState{container: "stranger"}, 0, !isStrict)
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
		time.Sleep(ownerTTL)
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
