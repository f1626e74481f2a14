package dns

import (
	"context"
	"errors"
	"fmt"
	"io"
	"net"
	"net/netip"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/go-api-gateway-pro/gateway/internal/deadline"
)

func TestLookupWaitsBrieflyAndThenUsesThePreviousAnswer(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		const staleDelay = 50 * time.Millisecond // how long a caller waits for DNS if there is a previous address
		const timeout = 200 * time.Millisecond   // the deadline of each caller

		// Each DNS query hangs until the test sends its answer: an address, or else the text of an error.
		answers := make(chan string, 1)
		query := func(ctx context.Context, _ string) ([]netip.Addr, error) {
			select {
			case text := <-answers:
				ip, err := netip.ParseAddr(text)
				if err != nil {
					return nil, errors.New(text)
				}
				return []netip.Addr{ip}, nil
			case <-ctx.Done():
				return nil, ctx.Err()
			}
		}
		resolver := NewResolver(Options{StaleDelay: staleDelay, Lookup: query})

		type result struct {
			addr  string
			err   string // a part of the error
			after time.Duration
		}
		lookUpAndExpect := func(want result) {
			t.Helper()
			synctest.Wait()
			ctx, cancel := context.WithTimeout(t.Context(), timeout)
			defer cancel()

			start := time.Now()
			addrs, err := resolver.Lookup(ctx, "redis")
			took := time.Since(start)

			if joinSorted(addrs) != want.addr || took != want.after {
				t.Errorf("got %v after %s, want [%s] after %s", addrs, took, want.addr, want.after)
			}
			if (err == nil) != (want.err == "") || !strings.Contains(fmt.Sprint(err), want.err) {
				t.Errorf("got the error %v, want %q", err, want.err)
			}
		}

		// Without a previous address, a caller waits until its timeout. A late error is reported to the next caller.
		lookUpAndExpect(result{err: "no answer yet", after: timeout})
		answers <- "no such host"
		lookUpAndExpect(result{err: "no such host", after: timeout})

		// A late address serves the next callers. They share one new query, and only wait until it is staleDelay old.
		answers <- "10.0.0.1"
		lookUpAndExpect(result{addr: "10.0.0.1", after: staleDelay})
		lookUpAndExpect(result{addr: "10.0.0.1", after: 0})

		// A prompt answer wins over the previous one.
		answers <- "10.0.0.1" // ends the query that hangs
		answers <- "10.0.0.2" // is ready for the next query
		lookUpAndExpect(result{addr: "10.0.0.2", after: 0})

		// A late error is reported too, together with the last known addresses.
		lookUpAndExpect(result{addr: "10.0.0.2", after: staleDelay})
		answers <- "no such host"
		lookUpAndExpect(result{addr: "10.0.0.2", err: "no such host", after: staleDelay})

		// A closed resolver fails at once, and hands out no address.
		resolver.Close()
		lookUpAndExpect(result{err: "closed", after: 0})
	})
}

// The former server may still accept connections, and what is written there is lost.
func TestSlowDNSDoesNotLeadToFormerAddress(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		movedAt := time.Now().Add(time.Minute)

		// Each answer takes 60 ms, and a caller takes the previous one after a StaleDelay of 50 ms. So only the refresh
		// in the background, every RefreshInterval (5 s), can bring the new address.
		slowLookup := func(ctx context.Context, _ string) ([]netip.Addr, error) {
			deadline.Sleep(ctx, 60*time.Millisecond)
			if time.Now().Before(movedAt) {
				return []netip.Addr{netip.MustParseAddr("10.0.0.1")}, nil
			}
			return []netip.Addr{netip.MustParseAddr("10.0.0.2")}, nil
		}
		resolver := NewResolver(Options{StaleDelay: 50 * time.Millisecond, Lookup: slowLookup})
		defer resolver.Close()

		resolver.Prefetch("redis")
		time.Sleep(time.Until(movedAt) + RefreshInterval + time.Second) // the second covers the slow answer

		got, err := resolver.Lookup(t.Context(), "redis")
		if joinSorted(got) != "10.0.0.2" {
			t.Errorf("got %v and %v, want the new address", got, err)
		}
	})
}

func TestDialerUsesLastKnownAddressWhileDNSIsDown(t *testing.T) {
	t.Parallel()
	const staleDelay = 50 * time.Millisecond

	for name, failsAfter := range map[string]time.Duration{"fails": 0, "hangs": 20 * time.Second} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				// DNS is down for an hour. After that, the name moves to another address.
				downAt := time.Now().Add(time.Minute)
				upAt := downAt.Add(time.Hour)
				movedAt := upAt.Add(time.Minute + time.Second) // between two background lookups, which are 5 s apart
				lookUp := func(ctx context.Context, _ string) ([]netip.Addr, error) {
					switch now := time.Now(); {
					case now.After(downAt) && now.Before(upAt):
						deadline.Sleep(ctx, failsAfter)
						return nil, errors.New("server misbehaving")
					case now.Before(movedAt):
						return []netip.Addr{netip.MustParseAddr("10.0.0.1")}, nil
					}
					return []netip.Addr{netip.MustParseAddr("10.0.0.2")}, nil
				}
				resolver := NewResolver(Options{StaleDelay: staleDelay, Lookup: lookUp})
				defer resolver.Close()

				// Each dial fails, with an error that shows the address.
				dial := resolver.Dialer(func(_ context.Context, _, addr string) (net.Conn, error) {
					return nil, errors.New("dialed " + addr)
				})
				expectDialAt := func(at time.Time, want string) {
					t.Helper()
					time.Sleep(time.Until(at))

					_, err := dial(t.Context(), "tcp", "redis:1")
					if fmt.Sprint(err) != want || time.Since(at) > staleDelay {
						t.Errorf("got %q after %s, want %q within %s", err, time.Since(at), want, staleDelay)
					}
				}

				// Before the outage, near its end, and at the very moment of the move. No dial waits beyond staleDelay.
				expectDialAt(time.Now(), "dialed 10.0.0.1:1")
				expectDialAt(upAt.Add(-time.Minute), "dialed 10.0.0.1:1 (last known address; server misbehaving)")
				expectDialAt(movedAt, "dialed 10.0.0.2:1")
			})
		})
	}
}

func TestDialerTriesEveryAddress(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		lookUp := func(context.Context, string) ([]netip.Addr, error) {
			return []netip.Addr{
				netip.IPv6Loopback(),
				netip.MustParseAddr("10.0.0.1"),
				netip.MustParseAddr("::ffff:10.0.0.2"), // is dialed as 10.0.0.2
			}, nil
		}
		resolver := NewResolver(Options{StaleDelay: time.Second, Lookup: lookUp})
		defer resolver.Close()

		// On port 1, the first address hangs, the second fails at once, and the third connects. On port 2, all fail.
		dial := resolver.Dialer(func(ctx context.Context, _, addr string) (net.Conn, error) {
			switch addr {
			case "[::1]:1":
				deadline.Sleep(ctx, time.Hour)
			case "10.0.0.2:1":
				return &net.TCPConn{}, nil
			}
			return nil, io.EOF
		})

		// Only the address that hangs costs time: the next attempt starts after attemptDelay, which is 250 ms.
		start := time.Now()
		_, err := dial(t.Context(), "tcp", "redis:1")
		if err != nil || time.Since(start) != attemptDelay {
			t.Errorf("got %v after %s, want a connection after %s", err, time.Since(start), attemptDelay)
		}

		// If all addresses fail, the caller learns why.
		_, err = dial(t.Context(), "tcp", "redis:2")
		if !errors.Is(err, io.EOF) {
			t.Errorf("got %v, want the error of an address", err)
		}
	})
}
