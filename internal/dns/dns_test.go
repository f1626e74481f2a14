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

func TestResolver(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		const staleDelay = 50 * time.Millisecond
		const timeout = 200 * time.Millisecond

		answers := make(chan string, 1)
		r := NewResolver(Options{StaleDelay: staleDelay, Lookup: func(ctx context.Context, _ string) ([]netip.Addr, error) {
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
		}})

		expect := func(want string, wantWait time.Duration) {
			t.Helper()
			synctest.Wait()
			ctx, cancel := context.WithTimeout(t.Context(), timeout)
			defer cancel()

			start := time.Now()
			got := fmt.Sprint(r.Lookup(ctx, "redis"))
			if !strings.Contains(got, want) || time.Since(start) != wantWait {
				t.Errorf("got %s after %s, want %s after %s", got, time.Since(start), want, wantWait)
			}
		}

		// A late error or answer serves the next callers, who share one lookup.
		expect("no answer yet", timeout)
		answers <- "no such host"
		expect("[] no such host", timeout)
		answers <- "10.0.0.1"
		expect("10.0.0.1", staleDelay)
		expect("10.0.0.1", 0)

		// A prompt answer wins over the previous one.
		answers <- "10.0.0.1"
		answers <- "10.0.0.2"
		expect("10.0.0.2", 0)

		// A late error is reported too, together with the last known addresses.
		expect("10.0.0.2", staleDelay)
		answers <- "no such host"
		expect("[10.0.0.2] no such host", staleDelay)

		r.Close()
		expect("closed", 0)
	})
}

// The former server may still accept connections, and what is written there is lost.
func TestSlowDNSDoesNotLeadToFormerAddress(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		movedAt := time.Now().Add(time.Minute)
		r := NewResolver(Options{StaleDelay: 50 * time.Millisecond, Lookup: func(ctx context.Context, _ string) ([]netip.Addr, error) {
			deadline.Sleep(ctx, 60*time.Millisecond)
			if time.Now().Before(movedAt) {
				return []netip.Addr{netip.MustParseAddr("10.0.0.1")}, nil
			}
			return []netip.Addr{netip.MustParseAddr("10.0.0.2")}, nil
		}})
		defer r.Close()

		r.Prefetch("redis")
		time.Sleep(time.Until(movedAt) + 6*time.Second)

		got, err := r.Lookup(t.Context(), "redis")
		if fmt.Sprint(got) != "[10.0.0.2]" {
			t.Errorf("got %v and %v, want the new address", got, err)
		}
	})
}

func TestDialerWhileDNSIsDown(t *testing.T) {
	t.Parallel()
	const staleDelay = 50 * time.Millisecond

	for name, failsAfter := range map[string]time.Duration{"fails": 0, "hangs": 20 * time.Second} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				downAt := time.Now().Add(time.Minute)
				upAt := downAt.Add(time.Hour)
				movedAt := upAt.Add(time.Minute + time.Second) // between two background lookups
				r := NewResolver(Options{StaleDelay: staleDelay, Lookup: func(ctx context.Context, _ string) ([]netip.Addr, error) {
					switch now := time.Now(); {
					case now.After(downAt) && now.Before(upAt):
						deadline.Sleep(ctx, failsAfter)
						return nil, errors.New("server misbehaving")
					case now.Before(movedAt):
						return []netip.Addr{netip.MustParseAddr("10.0.0.1")}, nil
					}
					return []netip.Addr{netip.MustParseAddr("10.0.0.2")}, nil
				}})
				defer r.Close()

				dial := r.Dialer(func(_ context.Context, _, addr string) (net.Conn, error) {
					return nil, errors.New("dialed " + addr)
				})
				expectAt := func(at time.Time, want string) {
					t.Helper()
					time.Sleep(time.Until(at))

					_, err := dial(t.Context(), "tcp", "redis:1")
					if fmt.Sprint(err) != want || time.Since(at) > staleDelay {
						t.Errorf("got %q after %s, want %q within %s", err, time.Since(at), want, staleDelay)
					}
				}

				expectAt(time.Now(), "dialed 10.0.0.1:1")
				expectAt(upAt.Add(-time.Minute), "dialed 10.0.0.1:1 (last known address; server misbehaving)")
				expectAt(movedAt, "dialed 10.0.0.2:1")
			})
		})
	}
}

func TestDialerTriesEveryAddress(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		r := NewResolver(Options{StaleDelay: time.Second, Lookup: func(context.Context, string) ([]netip.Addr, error) {
			return []netip.Addr{
				netip.IPv6Loopback(),
				netip.MustParseAddr("10.0.0.1"),
				netip.MustParseAddr("::ffff:10.0.0.2"),
			}, nil
		}})
		defer r.Close()

		dial := r.Dialer(func(ctx context.Context, _, addr string) (net.Conn, error) {
			switch addr {
			case "[::1]:1":
				deadline.Sleep(ctx, time.Hour)
			case "10.0.0.2:1":
				return &net.TCPConn{}, nil
			}
			return nil, io.EOF
		})

		start := time.Now()
		_, err := dial(t.Context(), "tcp", "redis:1")
		if err != nil || time.Since(start) != attemptDelay {
			t.Errorf("got %v after %s, want a connection after %s", err, time.Since(start), attemptDelay)
		}

		_, err = dial(t.Context(), "tcp", "redis:2")
		if !errors.Is(err, io.EOF) {
			t.Errorf("got %v, want the error of an address", err)
		}
	})
}
