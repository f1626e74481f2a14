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
	const earlyHints = "HTTP/1.1 103 Early Hints\r\n\r\n"
	tests := []struct {
		name     string
		first    string // the upstream sends it after 300 ms
		repeated string // and then this every 300 ms
	}{
		{name: "an endless header", first: "HTTP/1.1 200 OK\r\n", repeated: "X-More: a\r\n"},
		{name: "endless informational responses", first: earlyHints, repeated: earlyHints},
		{name: "a slow buffered body", first: "HTTP/1.1 200 OK\r\nContent-Length: 100\r\n\r\n", repeated: "a"},
	}
	for _, test := range tests {
		t.Run(test.name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				drip := func(conn net.Conn) {
					defer conn.Close()
					_, err := readRequest(bufio.NewReader(conn))
					for part := test.first; err == nil; part = test.repeated {
						time.Sleep(300 * time.Millisecond)
						_, err = io.WriteString(conn, part)
					}
				}
				proxy := newProxy(pool.Options{Dial: func(context.Context, string, string) (net.Conn, error) {
					client, server := net.Pipe()
					go drip(server)
					return client, nil
				}})
				defer closeAndWait(proxy)
				route := newRoute(proxy, "http://192.0.2.1", withTimeoutMS(1000))

				start := time.Now()
				_, err := tryGet(t, route, "/")

				if took := time.Since(start); !errors.Is(err, ErrTimeout) || took != time.Second {
					t.Errorf("got %v after %s, want a timeout after 1s", err, took)
				}
			})
		})
	}
}
