package proxy

import (
	"context"
	"errors"
	"net"
	"net/http"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/go-api-gateway-pro/gateway/internal/deadline"
	"github.com/go-api-gateway-pro/gateway/proxy/pool"
	"github.com/go-api-gateway-pro/gateway/tests/harness/pipes"
)

// lateConn is a connection whose server sends nothing before a certain time.
type lateConn struct {
	net.Conn
	readyAt time.Time
}

func (c lateConn) Read(p []byte) (int, error) {
	time.Sleep(time.Until(c.readyAt))
	return c.Conn.Read(p)
}

// The server is busy for 40 s: over HTTP/1.1 before it accepts a connection, and over HTTP/2 before its SETTINGS.
func TestConnectTimeoutDecidesWhetherABusyServerIsReached(t *testing.T) {
	t.Parallel()
	const busy = 40 * time.Second // also more than the 30 s for which an HTTP/2 connection may otherwise stall
	tests := []struct {
		name             string
		scheme           string
		connectTimeoutMS int           // of the route, or 0 for the default of 2 s
		exchangeTimeout  time.Duration // replaces the route's timeout for one request
		wantErr          string
	}{
		{name: "the default", scheme: "http", wantErr: "connections.connect_timeout_ms is 2000"},
		{name: "the default for HTTP2", scheme: "h2c", wantErr: "connections.connect_timeout_ms is 2000"},
		{name: "raised", scheme: "http", connectTimeoutMS: 41_000},
		{name: "raised for HTTP2", scheme: "h2c", connectTimeoutMS: 41_000},
		{name: "raised for one request", scheme: "http", exchangeTimeout: time.Minute},
	}
	for _, test := range tests {
		t.Run(test.name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				defer time.Sleep(2 * time.Minute) // until all connections have ended

				listener := pipes.Listen()
				server := &http.Server{Handler: http.NotFoundHandler(), Protocols: new(http.Protocols)}
				server.Protocols.SetHTTP1(true)
				server.Protocols.SetUnencryptedHTTP2(true)
				go func() { _ = server.Serve(listener) }()
				defer server.Close()

				readyAt := time.Now().Add(busy)
				dialBusyServer := func(ctx context.Context, network, addr string) (net.Conn, error) {
					if test.scheme == "http" && !deadline.Sleep(ctx, busy) {
						return nil, ctx.Err()
					}
					conn, err := listener.Dial(ctx, network, addr)
					return lateConn{conn, readyAt}, err
				}
				proxy := newProxy(pool.Options{Dial: dialBusyServer})
				defer proxy.Close()

				config := configFor(test.scheme+"://192.0.2.1", withTimeoutMS(120_000))
				config.Connections.SetDefaults() // undoes the 30 s of configFor
				if test.connectTimeoutMS > 0 {
					config.Connections.ConnectTimeoutMS = test.connectTimeoutMS
				}
				exchange := newExchange(t, get("/"))
				exchange.ConnectTimeout = test.exchangeTimeout

				_, err := addRoute(proxy, config).Forward(t.Context(), exchange)

				if test.wantErr == "" {
					if err != nil {
						t.Errorf("got %v, want a response", err)
					}
				} else if !errors.Is(err, ErrUpstream) || !strings.Contains(err.Error(), test.wantErr) {
					t.Errorf("got %v, want an upstream error that says %q", err, test.wantErr)
				}
			})
		})
	}
}

// The backoff stops doubling at 10 s, but that must not shorten a retry.backoff_ms that is longer from the start.
func TestLongBackoffIsNotCutShort(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		upstream := newMemoryUpstream(always(hangUp))
		proxy := newProxy(pool.Options{Dial: upstream.dial, Rand: fixedRand(0.99)})
		defer closeAndWait(proxy)
		config := configFor(upstream.url, withRetries(1), withTimeoutMS(120_000))
		config.Retry.BackoffMS = 30_000

		start := time.Now()
		_, _ = tryGet(t, addRoute(proxy, config), "/")

		if took := time.Since(start); took < 29*time.Second { // 29.7 s, rounded down
			t.Errorf("the retry came after %v, want 0.99 of 30 s", took)
		}
	})
}
