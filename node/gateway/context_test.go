package gateway_test

import (
	"bufio"
	"context"
	"crypto/tls"
	"errors"
	"fmt"
	"io"
	"net"
	"net/http"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/gofiber/fiber/v3"
	"github.com/gofiber/fiber/v3/middleware/helmet"
	"github.com/gofiber/fiber/v3/middleware/sse"

	"github.com/go-api-gateway-pro/gateway/node/gateway"
	"github.com/go-api-gateway-pro/gateway/tests/harness"
	"github.com/go-api-gateway-pro/gateway/tests/harness/testutil"
)

// say adds what a middleware sees to the response.
func say(c fiber.Ctx, values ...any) { c.Set("X-Seen", strings.TrimSpace(fmt.Sprintln(values...))) }

// Middleware sees the request as it would in a Fiber application. It cannot change the parts that select the route.
func TestRequestInMiddleware(t *testing.T) {
	t.Parallel()
	type order struct {
		ID int `json:"id" query:"id" form:"id"`
	}
	handlers := gateway.Middleware{
		"url": func(c fiber.Ctx) error {
			say(c, c.Method(), c.Path(), c.OriginalURL(), c.Query("id"), c.IP(), c.Scheme(), c.Cookies("a"))
			return c.Next()
		},
		"params": func(c fiber.Ctx) error {
			say(c, c.Params("id", "none"), c.Params("*"))
			return c.Next()
		},
		"change": func(c fiber.Ctx) error {
			c.Request().Header.Set("X-Added", "1")
			return c.Next()
		},
		"bind": func(c fiber.Ctx) error {
			var body, query order
			err := errors.Join(c.Bind().Body(&body), c.Bind().Query(&query))
			say(c, body, query, err)
			return c.Next()
		},
		"body": func(c fiber.Ctx) error {
			c.Request().SetBodyString(strings.ToUpper(string(c.Body())))
			return c.Next()
		},
		"form": func(c fiber.Ctx) error {
			file, err := c.FormFile("file")
			if err != nil {
				return err
			}
			say(c, file.Filename, file.Size)
			return c.Next()
		},
		"twice": func(c fiber.Ctx) error {
			first := c.Next()
			second := c.Next()
			say(c, first, second != nil)
			return nil
		},
	}
	n, upstream := start(t, handlers, "")
	const json = `{"id":7}`
	form := func(size int) string {
		return "--b\r\nContent-Disposition: form-data; name=\"file\"; filename=\"a.txt\"\r\n\r\n" + strings.Repeat("x", size) + "\r\n--b--\r\n"
	}
	for _, test := range []struct{ name, contentType, body, seen, forwarded string }{
		{"url", "", "", "POST /url/a /url/a?id=1 1 127.0.0.1 http b", ""},
		{"params", "", "", "none a", ""},
		{"change", "", json, "", json},
		{"bind", "application/json", json, "{7} {1} <nil>", json},
		{"bind", "application/x-www-form-urlencoded", "id=7", "{7} {1} <nil>", "id=7"},
		{"body", "", "abc", "", "ABC"},
		{"form", "multipart/form-data; boundary=b", form(5), "a.txt 5", form(5)},
		{"form", "multipart/form-data; boundary=b", form(50_000), "a.txt 50000", form(50_000)},
		{"twice", "", json, "<nil> true", json},
	} {
		t.Run(testutil.CaseName(test.name, test.contentType, len(test.body)), func(t *testing.T) {
			for _, http2 := range []bool{false, true} {
				before := upstream.Count()
				resp := send(t, client(t, http2), "POST", n.URL("/"+test.name+"/a?id=1"), test.body, "Content-Type", test.contentType, "Cookie", "a=b")
				got := received(t, resp)
				if seen := resp.Header.Get("X-Seen"); seen != test.seen || got.Body != test.forwarded || upstream.Count() != before+1 {
					t.Errorf("%s: the middleware saw %q, and the upstream got %.200q, want %q and %.200q", test.name, seen, got.Body, test.seen, test.forwarded)
				}
				if isChanged := http.Header(got.Headers).Get("X-Added") != ""; got.Method != "POST" || got.URI != "/"+test.name+"/a?id=1" || isChanged != (test.name == "change") {
					t.Errorf("%s: the upstream got %+v", test.name, got)
				}
			}
		})
	}
}

func TestResponsesOfMiddleware(t *testing.T) {
	t.Parallel()
	file := filepath.Join(t.TempDir(), "a.txt")
	if err := os.WriteFile(file, []byte("from a file"), 0o600); err != nil {
		t.Fatal(err)
	}
	n, upstream := start(t, gateway.Middleware{
		"json":     func(c fiber.Ctx) error { return c.Status(201).JSON(fiber.Map{"id": 1}) },
		"redirect": func(c fiber.Ctx) error { return c.Redirect().To("/login") },
		"file":     func(c fiber.Ctx) error { return c.SendFile(file) },
		"download": func(c fiber.Ctx) error { return c.Download(file) },
		"stream":   func(c fiber.Ctx) error { return c.SendStream(strings.NewReader("from a stream")) },
		"sse": sse.New(sse.Config{Handler: func(_ fiber.Ctx, stream *sse.Stream) error {
			return stream.Event(sse.Event{Data: "an event"})
		}}),
		"replace": func(c fiber.Ctx) error {
			if err := c.Next(); err != nil {
				return err
			}
			return c.Status(202).SendString(fmt.Sprint(len(c.Response().Body())))
		},
	}, "")
	for _, test := range []struct {
		name, body string
		status     int
		header     string
		forwarded  int
	}{
		{"json", `{"id":1}`, 201, "Content-Type: application/json; charset=utf-8", 0},
		{"redirect", "", 303, "Location: /login", 0},
		{"file", "from a file", 200, "Content-Type: text/plain; charset=utf-8", 0},
		{"download", "from a file", 200, `Content-Disposition: attachment; filename="a.txt"`, 0},
		{"stream", "from a stream", 200, "", 0},
		{"sse", "data: an event\n\n", 200, "Content-Type: text/event-stream", 0},
		{"replace", "100000", 202, "Content-Length: 6", 1},
	} {
		t.Run(test.name, func(t *testing.T) {
			for _, http2 := range []bool{false, true} {
				before := upstream.Count()
				c := client(t, http2)
				c.CheckRedirect = func(*http.Request, []*http.Request) error { return http.ErrUseLastResponse }
				resp := send(t, c, "GET", n.URL("/"+test.name+"/a?size=100000"), "")
				name, value, _ := strings.Cut(test.header, ": ")
				if resp.Status != test.status || resp.Body != test.body || resp.Header.Get(name) != value || upstream.Count() != before+test.forwarded {
					t.Errorf("%s: got status %d, %q and the headers %v, want %d, %q and %s", test.name, resp.Status, resp.Body, resp.Header, test.status, test.body, test.header)
				}
			}
		})
	}
}

// The context of a stream that a middleware sends ends with the client, and not with the middleware.
func TestEventsOfMiddleware(t *testing.T) {
	t.Parallel()
	next := make(chan struct{})
	ended := make(chan struct{})
	n, _ := start(t, gateway.Middleware{"events": sse.New(sse.Config{Handler: func(_ fiber.Ctx, stream *sse.Stream) error {
		for {
			select {
			case <-stream.Context().Done():
				ended <- struct{}{}
				return nil
			case <-next:
				if err := stream.Event(sse.Event{Data: "an event"}); err != nil {
					return err
				}
			}
		}
	}})}, "")
	for _, http2 := range []bool{false, true} {
		resp := open(t, client(t, http2), "GET", n.URL("/events/a"), "")
		events := bufio.NewReader(resp.Body)
		for range 3 {
			select {
			case next <- struct{}{}:
			case <-ended:
				t.Fatal("the context has ended before the client")
			}
			if line, err := events.ReadString('\n'); line != "data: an event\n" {
				t.Fatalf("got %q and %v, want an event", line, err)
			}
			_, _ = events.ReadString('\n')
		}
		_ = resp.Body.Close()
		<-ended
	}
}

func TestWebSocketPassesMiddleware(t *testing.T) {
	t.Parallel()
	n := startRoutes(t, harness.StartUpstream(t), fibersMiddleware(), `[{path: "/ws", upstream: "${UPSTREAM}", middleware: [compress, etag, helmet, requestid]}]`)
	conn, err := net.Dial("tcp", n.Addr)
	if err != nil {
		t.Fatal(err)
	}
	defer conn.Close()
	_ = conn.SetDeadline(time.Now().Add(testutil.Timeout))
	fmt.Fprint(conn, "GET /ws HTTP/1.1\r\nHost: a\r\nConnection: Upgrade\r\nUpgrade: websocket\r\n"+
		"Sec-WebSocket-Key: dGhlIHNhbXBsZSBub25jZQ==\r\nSec-WebSocket-Version: 13\r\n\r\n")
	received := bufio.NewReader(conn)
	resp, err := http.ReadResponse(received, nil)
	if err != nil || resp.StatusCode != 101 || resp.Header.Get("X-Frame-Options") == "" {
		t.Fatalf("got %+v, %v, want 101 and the headers of helmet", resp, err)
	}
	_, _ = io.WriteString(conn, "\x81\x82\x00\x00\x00\x00hi") // a masked text frame
	frame := make([]byte, 4)
	if _, err := io.ReadFull(received, frame); err != nil || string(frame) != "\x81\x02hi" {
		t.Errorf("got %q, %v, want the message back", frame, err)
	}
}

// Work that a middleware does for a client ends with the connection.
func TestContextEndsWithTheClient(t *testing.T) {
	t.Parallel()
	testutil.RequireDisconnectDetection(t)
	started := make(chan struct{})
	ended := make(chan struct{})
	wait := func(c fiber.Ctx) error {
		started <- struct{}{}
		<-c.Context().Done()
		ended <- struct{}{}
		return c.Context().Err()
	}
	n, _ := start(t, gateway.Middleware{
		"before": wait,
		"after": func(c fiber.Ctx) error {
			if err := c.Next(); err != nil {
				return err
			}
			return wait(c)
		},
	}, "")
	for _, path := range []string{"/before/a", "/after/a", "/after/a?size=1000000"} {
		for _, http2 := range []bool{false, true} {
			ctx, cancel := context.WithCancel(t.Context())
			req, _ := http.NewRequestWithContext(ctx, http.MethodGet, n.URL(path), nil)
			go func() {
				if resp, err := client(t, http2).Do(req); err == nil {
					_, _ = io.Copy(io.Discard, resp.Body)
				}
			}()
			<-started
			cancel()
			<-ended
		}
	}
}

func TestMiddlewareSeesTLS(t *testing.T) {
	t.Parallel()
	cert, key := testutil.WriteCertificate(t, t.TempDir(), "node")
	version := func(c fiber.Ctx) error {
		c.Set("X-Version", tls.VersionName(c.RequestCtx().TLSConnectionState().Version))
		return c.Next()
	}
	middleware := gateway.Middleware{"helmet": helmet.New(helmet.Config{HSTSMaxAge: 60}), "version": version}
	n := startRoutes(t, harness.StartUpstream(t), middleware, `[{path: "/*", upstream: "${UPSTREAM}", middleware: [helmet, version]}]`, fmt.Sprintf("tls: {cert_file: %q, key_file: %q}", cert, key))
	for _, http2 := range []bool{false, true} {
		transport := &http.Transport{ForceAttemptHTTP2: http2, TLSClientConfig: &tls.Config{InsecureSkipVerify: true}}
		t.Cleanup(transport.CloseIdleConnections)
		resp := open(t, &http.Client{Transport: transport}, "GET", "https://"+n.Addr+"/a", "")
		if h := resp.Header; resp.StatusCode != 200 || h.Get("Strict-Transport-Security") != "max-age=60; includeSubDomains" || h.Get("X-Version") != "TLS 1.3" {
			t.Errorf("%s: got status %d and headers %v", resp.Proto, resp.StatusCode, h)
		}
	}
}

// A middleware can keep running after the response. The connection then belongs to other requests.
func TestMiddlewareCannotUseTheConnection(t *testing.T) {
	t.Parallel()
	hints := func(c fiber.Ctx) error {
		if err := c.SendEarlyHints([]string{"</style.css>; rel=preload"}); err == nil {
			t.Error("c.SendEarlyHints has written to the connection")
		}
		return c.Next()
	}
	n, _ := start(t, gateway.Middleware{
		"drop":  func(c fiber.Ctx) error { return c.Drop() },
		"end":   func(c fiber.Ctx) error { return c.End() },
		"hints": hints,
	}, "")
	for _, http2 := range []bool{false, true} {
		send(t, client(t, http2), "GET", n.URL("/drop/a"), "").CheckProblem(t, 500, "internal")
		send(t, client(t, http2), "GET", n.URL("/end/a"), "").CheckProblem(t, 500, "internal")
		received(t, send(t, client(t, http2), "GET", n.URL("/hints/a"), ""))
	}
}
