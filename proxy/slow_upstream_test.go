package proxy

import (
	"bufio"
	"context"
	"errors"
	"io"
	"net"
	"testing"
	"testing/synctest"
	"time"

	"github.com/go-api-gateway-pro/gateway/proxy/pool"
)

// An upstream that is never silent for long gets no more time than one that says nothing.
func TestUpstreamCannotExtendTheTimeout(t *testing.T) {
	t.Parallel()
	f := func(name, first, repeated string) {
		t.Helper()
		t.Run(name, func(t *testing.T) {
			t.Helper()
			synctest.Test(t, func(t *testing.T) {
				serve := func(conn net.Conn) {
					defer conn.Close()
					_, err := readHead(bufio.NewReader(conn))
					for part := first; err == nil; part = repeated {
						time.Sleep(300 * time.Millisecond)
						_, err = io.WriteString(conn, part)
					}
				}
				p := newProxy(pool.Options{Dial: func(context.Context, string, string) (net.Conn, error) {
					client, server := net.Pipe()
					go serve(server)
					return client, nil
				}})
				defer func() { time.Sleep(time.Second); end(p) }()
				route := p.Forwarder("", configFor("http://192.0.2.1", func(c *UpstreamConfig) { c.TimeoutMS = 1000 }))

				start := time.Now()
				_, err := route.Forward(t.Context(), newExchange(t, get("/")))
				if took := time.Since(start); !errors.Is(err, ErrTimeout) || took != time.Second {
					t.Errorf("got %v after %s, want a timeout after 1s", err, took)
				}
			})
		})
	}

	const earlyHints = "HTTP/1.1 103 Early Hints\r\n\r\n"
	f("an endless header", "HTTP/1.1 200 OK\r\n", "X-More: a\r\n")
	f("endless informational responses", earlyHints, earlyHints)
	f("a slow buffered body", "HTTP/1.1 200 OK\r\nContent-Length: 100\r\n\r\n", "a")
}
