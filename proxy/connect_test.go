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
func TestConnectTimeout(t *testing.T) {
	t.Parallel()
	const busy = 40 * time.Second

	for name, c := range map[string]struct {
		scheme    string
		timeoutMS int
		replaced  time.Duration
		wantErr   bool
	}{
		"default":             {scheme: "http", wantErr: true},
		"default with HTTP/2": {scheme: "h2c", wantErr: true},
		"raised":              {scheme: "http", timeoutMS: 41_000},
		"raised with HTTP/2":  {scheme: "h2c", timeoutMS: 41_000},
		"replaced":            {scheme: "http", replaced: time.Minute},
	} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				defer time.Sleep(2 * time.Minute) // until all connections have ended

				port := pipes.Listen()
				server := &http.Server{Handler: http.NotFoundHandler(), Protocols: new(http.Protocols)}
				server.Protocols.SetHTTP1(true)
				server.Protocols.SetUnencryptedHTTP2(true)
				go func() { _ = server.Serve(port) }()
				defer server.Close()

				readyAt := time.Now().Add(busy)
				p := newProxy(pool.Options{Dial: func(ctx context.Context, network, addr string) (net.Conn, error) {
					if c.scheme == "http" && !deadline.Sleep(ctx, busy) {
						return nil, ctx.Err()
					}
					conn, err := port.Dial(ctx, network, addr)
					return lateConn{conn, readyAt}, err
				}})
				defer p.Close()

				config := configFor(c.scheme + "://192.0.2.1")
				config.TimeoutMS = 120_000
				config.Connections.SetDefaults()
				if c.timeoutMS > 0 {
					config.Connections.ConnectTimeoutMS = c.timeoutMS
				}
				ex := newExchange(t, get("/"))
				ex.ConnectTimeout = c.replaced

				_, err := p.Forwarder("", config).Forward(t.Context(), ex)
				namesKey := errors.Is(err, ErrUpstream) && strings.Contains(err.Error(), "connections.connect_timeout_ms is 2000")
				if (err != nil) != c.wantErr || namesKey != c.wantErr {
					t.Errorf("got %v; want an error that names the key: %v", err, c.wantErr)
				}
			})
		})
	}
}

func TestLongBackoffIsNotCutShort(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		p := newProxy(pool.Options{Dial: newMemoryBackend(always("")).dial, Rand: func() float64 { return 0.99 }})
		defer time.Sleep(time.Minute)
		defer p.Close()

		config := configFor("http://192.0.2.1", attempts(1))
		config.TimeoutMS = 120_000
		config.Retry.BackoffMS = 30_000

		began := time.Now()
		_, _ = p.Forwarder("", config).Forward(t.Context(), newExchange(t, get("/")))
		if took := time.Since(began); took < 29*time.Second {
			t.Errorf("the retry came after %v, want about 30 s", took)
		}
	})
}
