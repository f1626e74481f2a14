package gateway_test

import (
	"bufio"
	"io"
	"net"
	"net/http"
	"strings"
	"testing"
	"time"

	"github.com/gofiber/fiber/v3"

	"github.com/go-api-gateway-pro/gateway/node/gateway"
	"github.com/go-api-gateway-pro/gateway/tests/harness"
	"github.com/go-api-gateway-pro/gateway/tests/harness/testutil"
)

// A stream is not buffered, and a WebSocket upgrade passes through middleware.
func TestMiddlewareDoesNotHoldBackStreams(t *testing.T) {
	t.Parallel()
	n, upstream := start(t, gateway.Middleware{
		"passes": func(c fiber.Ctx) error {
			err := c.Next()
			c.Set("X-Passed", "1")
			return err
		},
		"refuses": func(c fiber.Ctx) error {
			if err := c.Next(); err != nil {
				return err
			}
			return fiber.ErrForbidden
		},
	}, ", rewrite: /ws")
	next := make(chan struct{})
	upstream.Handle(func(w http.ResponseWriter, r *http.Request) {
		w.Header().Set("Content-Type", "text/event-stream")
		for range 2 {
			_, _ = io.WriteString(w, "data: x\n\n")
			w.(http.Flusher).Flush()
			<-next
		}
	})
	resp, err := testutil.Client.Get(n.URL("/passes/events"))
	if err != nil {
		t.Fatal(err)
	}
	defer resp.Body.Close()
	events := bufio.NewReader(resp.Body)
	for range 2 {
		if line, err := events.ReadString('\n'); line != "data: x\n" || resp.Header.Get("X-Passed") != "1" {
			t.Fatalf("got %q, %v and the headers %v", line, err, resp.Header)
		}
		_, _ = events.ReadString('\n')
		next <- struct{}{}
	}
	upstream.Handle(nil)

	for path, want := range map[string]string{"/passes/ws": "HTTP/1.1 101", "/refuses/ws": "HTTP/1.1 403"} {
		conn, err := net.Dial("tcp", n.Addr)
		if err != nil {
			t.Fatal(err)
		}
		_ = conn.SetDeadline(time.Now().Add(testutil.Timeout))
		_, _ = io.WriteString(conn, "GET "+path+" HTTP/1.1\r\nHost: a\r\nConnection: Upgrade\r\nUpgrade: websocket\r\n"+
			"Sec-WebSocket-Version: 13\r\nSec-WebSocket-Key: dGhlIHNhbXBsZSBub25jZQ==\r\n\r\n")
		if line, err := bufio.NewReader(conn).ReadString('\n'); !strings.HasPrefix(line, want) {
			t.Errorf("%s: got %q and %v, want %s", path, line, err, want)
		}
		_ = conn.Close()
	}
}

// Trailers arrive after the middleware has returned. By then, the response object is no longer the one that the cache
// filled.
func TestTrailersPassMiddlewareAndCache(t *testing.T) {
	t.Parallel()
	n, upstream := start(t, gateway.Middleware{"passes": func(c fiber.Ctx) error { return c.Next() }}, ", cache: {}")
	hasHeader := make(chan struct{})
	upstream.Handle(func(w http.ResponseWriter, r *http.Request) {
		w.Header().Set("Cache-Control", r.URL.RawQuery)
		w.Header().Set("Trailer", "X-Sum")
		w.(http.Flusher).Flush()
		<-hasHeader
		_, _ = io.WriteString(w, "body")
		w.Header().Set("X-Sum", "42")
	})
	http2 := &http.Transport{Protocols: new(http.Protocols)}
	http2.Protocols.SetUnencryptedHTTP2(true)
	for protocol, transport := range map[string]*http.Transport{"http1": {}, "http2": http2} {
		t.Run(protocol, func(t *testing.T) {
			for _, control := range []string{"private", "max-age=60"} {
				resp, err := (&http.Client{Transport: transport}).Get(n.URL("/passes/" + protocol + "?" + control))
				if err != nil {
					t.Fatal(err)
				}
				hasHeader <- struct{}{}
				if body, err := io.ReadAll(resp.Body); string(body) != "body" || strings.Join(resp.Trailer["X-Sum"], ",") != "42" {
					t.Errorf("%s, %s: got %q, %v and the trailers %v", protocol, control, body, err, resp.Trailer)
				}
				_ = resp.Body.Close()
			}
			transport.CloseIdleConnections()
		})
	}
}

func TestMiddlewareHandlesGRPC(t *testing.T) {
	t.Parallel()
	upstream := harness.StartUpstream(t)
	n := startRoutes(t, upstream, gateway.Middleware{"tenant": tenant},
		`[{path: "/echo.Echo/*", upstream: "h2c://`+upstream.Addr+`", middleware: [tenant]}]`)
	const message = "\x00\x00\x00\x00\x07\n\x05hello"
	c := client(t, true)
	url := n.URL("/echo.Echo/Call")
	headers := []string{"Content-Type", "application/grpc", "Te", "trailers"}

	if got := send(t, c, "POST", url, message, headers...).Header.Get("Grpc-Message"); got != "X-Customer is missing." {
		t.Errorf("got the gRPC message %q, want the middleware's error", got)
	}
	resp := open(t, c, "POST", url, message, append(headers, "X-Customer", "acme")...)
	body, err := io.ReadAll(resp.Body)
	if string(body) != message || resp.Trailer.Get("Grpc-Status") != "0" || resp.Header.Get("X-Served-For") != "acme" {
		t.Errorf("got %v, %q and %v, want the message with the middleware's header", resp, body, err)
	}
	if want := `gateway_middleware_duration_seconds_count{middleware="tenant"} 2`; !strings.Contains(n.MetricsPage().Body, want) {
		t.Errorf("the metrics do not contain %s", want)
	}
}
