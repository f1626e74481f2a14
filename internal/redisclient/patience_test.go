package redisclient

import (
	"context"
	"crypto/tls"
	"errors"
	"net"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/go-api-gateway-pro/gateway/internal/deadline"
	"github.com/go-api-gateway-pro/gateway/internal/dns"
	"github.com/go-api-gateway-pro/gateway/tests/harness/testutil"
)

// tests/node/virtual/lag_test.go has the tests with whole requests.

// behindFor returns the lag of a node that is behind from now on, for some time.
func behindFor(d time.Duration) LagFunc {
	end := time.Now().Add(d)
	return func() time.Duration {
		if time.Now().Before(end) {
			return 100 * time.Millisecond
		}
		return 0
	}
}

func TestTimeoutIsExtendedOnlyWhileTheNodeIsBehind(t *testing.T) {
	t.Parallel()
	const timeout = 100 * time.Millisecond

	// Each of these waits for something that never comes.
	waits := map[string]func(LagFunc) error{
		"a request": func(lag LagFunc) error {
			health := NewHealth(&Client{Timeout: timeout, lag: lag}, HealthOptions{})
			return health.Await(context.Background(), nil, time.NewTimer(time.Hour))
		},
		"a context": func(lag LagFunc) error {
			ctx, cancel := withTimeout(context.Background(), timeout, lag)
			defer cancel()

			// A dial uses a derived context, and must fail with a timeout too.
			derived, cancelDerived := context.WithCancel(ctx)
			defer cancelDerived()
			<-derived.Done()
			return derived.Err()
		},
		"a read": func(lag LagFunc) error {
			silent, _ := net.Pipe()
			conn := &patientConn{Conn: silent, lag: lag}
			_ = conn.SetReadDeadline(time.Now().Add(timeout))
			_, err := conn.Read(make([]byte, 1))
			return err
		},
	}
	tests := []struct {
		name             string
		behind, wantWait time.Duration
	}{
		{"not behind", 0, timeout},
		{"behind for a second", time.Second, time.Second},
		{"always behind", time.Hour, timeout + 3*time.Second},
	}

	for name, wait := range waits {
		for _, test := range tests {
			t.Run(name+", "+test.name, func(t *testing.T) {
				synctest.Test(t, func(t *testing.T) {
					start := time.Now()

					err := wait(behindFor(test.behind))

					if got := time.Since(start); got != test.wantWait || !IsTimeout(err) {
						t.Errorf("got %v after %s, want a timeout after %s", err, got, test.wantWait)
					}
				})
			})
		}
	}
}

func TestExtensionFollowsTheLongestLag(t *testing.T) {
	t.Parallel()
	const ms = time.Millisecond
	tests := []struct {
		name                     string
		firstLag, laterLag, want time.Duration
	}{
		{name: "a small lag", firstLag: 6 * ms, laterLag: 6 * ms, want: 300 * ms},
		{name: "a large lag that shrinks", firstLag: 40 * ms, laterLag: 6 * ms, want: 2000 * ms},
	}
	for _, test := range tests {
		t.Run(test.name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				start := time.Now()
				lag := test.firstLag
				p := patience{lag: func() time.Duration { return lag }}

				for p.remains() {
					lag = test.laterLag
					time.Sleep(patienceStep)
				}

				if got := time.Since(start); got != test.want {
					t.Errorf("the timeout is extended by %s, want %s", got, test.want)
				}
			})
		})
	}
}

func TestCanceledContextIsNoTimeout(t *testing.T) {
	t.Parallel()
	parent, cancelParent := context.WithCancel(t.Context())
	ctx, cancel := withTimeout(parent, time.Hour, noLag)
	defer cancel()

	cancelParent()

	if err := ctx.Err(); !errors.Is(err, context.Canceled) {
		t.Errorf("got %v, want a cancellation", err)
	}
}

// A timeout of long ago says nothing about Redis now, even if there has been no call since.
func TestOldTimeoutDoesNotEndThePatience(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		breaker := newTestBreaker(breakerOptions{})
		breaker.Report(ErrLate)
		time.Sleep(time.Minute)

		breaker.client.lag = behindFor(time.Hour)
		replied := make(chan struct{})
		time.AfterFunc(time.Second, func() { close(replied) })

		if err := breaker.Await(t.Context(), replied, time.NewTimer(time.Hour)); err != nil {
			t.Errorf("got %v, want the reply", err)
		}
	})
}

// A flood makes a node open more connections to Redis, just when each of their steps is late.
func TestNodeThatIsBehindCanConnect(t *testing.T) {
	t.Parallel()
	certFile, keyFile := testutil.WriteCertificate(t, t.TempDir(), "redis")
	certificate := testutil.Must(tls.LoadX509KeyPair(certFile, keyFile))

	// The dial and the handshake each take 500 ms, which is five times their timeout.
	openSlowly := func(ctx context.Context, _, _ string) (net.Conn, error) {
		if !deadline.Sleep(ctx, 500*time.Millisecond) {
			return nil, ctx.Err()
		}
		client, server := net.Pipe()
		time.AfterFunc(500*time.Millisecond, func() {
			config := &tls.Config{Certificates: []tls.Certificate{certificate}, SessionTicketsDisabled: true}
			_ = tls.Server(server, config).Handshake() // the client reports a failure
		})
		return client, nil
	}

	synctest.Test(t, func(t *testing.T) {
		d := &dialer{
			open:       openSlowly,
			encryption: &tls.Config{InsecureSkipVerify: true},
			timeout:    100 * time.Millisecond,
			resolver:   dns.NewResolver(dns.Options{}),
			generation: new(atomic.Int64),
		}
		defer d.resolver.Close()

		d.lag = noLag
		if _, err := d.dial(t.Context(), "tcp", "192.0.2.1:6379"); !IsTimeout(err) {
			t.Errorf("a node that is not behind got %v, want a timeout", err)
		}

		d.lag = behindFor(time.Hour)
		if _, err := d.dial(t.Context(), "tcp", "192.0.2.1:6379"); err != nil {
			t.Errorf("a node that is behind got %v, want a connection", err)
		}
	})
}
