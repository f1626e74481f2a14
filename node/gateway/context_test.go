package gateway_test

import (
	"bufio"
	"context"
	"crypto/tls"
	"errors"
	"fmt"
	"io"
	"net/http"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"github.com/gofiber/fiber/v3"
	"github.com/gofiber/fiber/v3/middleware/helmet"
	"github.com/gofiber/fiber/v3/middleware/sse"

	"github.com/go-api-gateway-pro/gateway/node/gateway"
	"github.com/go-api-gateway-pro/gateway/tests/harness"
	"github.com/go-api-gateway-pro/gateway/tests/harness/nodetest"
	"github.com/go-api-gateway-pro/gateway/tests/harness/testutil"
)

// Middleware sees the request as it would in a Fiber application, and the upstream gets it exactly once afterwards.
func TestRequestInMiddleware(t *testing.T) {
	t.Parallel()
	type order struct {
		ID int `json:"id" query:"id" form:"id"`
	}
	handlers := gateway.Middleware{
		"url": func(c fiber.Ctx) error {
			reportSeen(c, c.Method(), c.Path(), c.OriginalURL(), c.Query("id"), c.IP(), c.Scheme(), c.Cookies("a"))
			return c.Next()
		},
		"params": func(c fiber.Ctx) error {
			reportSeen(c, c.Params("id", "none"), c.Params("*"))
			return c.Next()
		},
		"change": func(c fiber.Ctx) error {
			c.Request().Header.Set("X-Added", "1")
			return c.Next()
		},
		"bind": func(c fiber.Ctx) error {
			var body, query order
			err := errors.Join(c.Bind().Body(&body), c.Bind().Query(&query))
			reportSeen(c, body, query, err)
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
			reportSeen(c, file.Filename, file.Size)
			return c.Next()
		},
		"twice": func(c fiber.Ctx) error {
			first := c.Next()
			second := c.Next()
			reportSeen(c, first, second != nil)
			return nil
		},
	}
	node, upstream := startRoutePerMiddleware(t, handlers)

	// Each request is a POST to /MIDDLEWARE/a?id=1 with the cookie a=b, on the route /MIDDLEWARE/*.
	const json = `{"id":7}`
	form := func(fileSize int) string {
		return "--b\r\nContent-Disposition: form-data; name=\"file\"; filename=\"a.txt\"\r\n\r\n" +
			strings.Repeat("x", fileSize) + "\r\n--b--\r\n"
	}
	tests := []struct {
		middleware, contentType, body string

		wantSeen            string // what the middleware reports
		wantBody, wantAdded string // the body and X-Added at the upstream
	}{
		{middleware: "url", wantSeen: "POST /url/a /url/a?id=1 1 127.0.0.1 http b"},
		{middleware: "params", wantSeen: "none a"}, // the route has no :id, and * matches a
		{middleware: "change", body: json, wantBody: json, wantAdded: "1"},
		// The ID is 7 in the body and 1 in the query, and there is no error.
		{middleware: "bind", contentType: "application/json", body: json, wantSeen: "{7} {1} <nil>", wantBody: json},
		{
			middleware:  "bind",
			contentType: "application/x-www-form-urlencoded",
			body:        "id=7",
			wantSeen:    "{7} {1} <nil>",
			wantBody:    "id=7",
		},
		{middleware: "body", body: "abc", wantBody: "ABC"},
		{
			middleware:  "form",
			contentType: "multipart/form-data; boundary=b",
			body:        form(5),
			wantSeen:    "a.txt 5",
			wantBody:    form(5),
		},
		{
			middleware:  "form",
			contentType: "multipart/form-data; boundary=b",
			body:        form(50_000), // more than the 8 KiB that arrive with the header, so it is streamed
			wantSeen:    "a.txt 50000",
			wantBody:    form(50_000),
		},
		{middleware: "twice", body: json, wantSeen: "<nil> true", wantBody: json}, // the second c.Next fails
	}
	for _, test := range tests {
		t.Run(testutil.CaseName(test.middleware, test.contentType, len(test.body)), func(t *testing.T) {
			target := "/" + test.middleware + "/a?id=1"
			for _, protocol := range bothProtocols {
				before := upstream.Count()

				resp := send(t, newClient(t, protocol), "POST", node.URL(target), test.body,
					"Content-Type", test.contentType, "Cookie", "a=b")

				if seen := resp.Header.Get("X-Seen"); seen != test.wantSeen {
					t.Errorf("%s: the middleware saw %q, want %q", protocol, seen, test.wantSeen)
				}
				if count := upstream.Count() - before; count != 1 {
					t.Errorf("%s: the upstream got %d requests, want 1", protocol, count)
				}

				got := nodetest.Received(t, resp)
				if got.Method != "POST" || got.URI != target {
					t.Errorf("%s: the upstream got %s %s, want POST %s", protocol, got.Method, got.URI, target)
				}
				if got.Body != test.wantBody {
					t.Errorf("%s: the upstream got %.200q, want %.200q", protocol, got.Body, test.wantBody)
				}
				if added := http.Header(got.Headers).Get("X-Added"); added != test.wantAdded {
					t.Errorf("%s: the upstream got X-Added: %q, want %q", protocol, added, test.wantAdded)
				}
			}
		})
	}
}

func TestMiddlewareCanRespondInEveryWayOfFiber(t *testing.T) {
	t.Parallel()
	file := filepath.Join(t.TempDir(), "a.txt")
	if err := os.WriteFile(file, []byte("from a file"), 0o600); err != nil {
		t.Fatal(err)
	}
	node, upstream := startRoutePerMiddleware(t, gateway.Middleware{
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
	})

	tests := []struct {
		middleware string

		wantStatus           int
		wantBody, wantHeader string
		wantForwarded        int // requests to the upstream
	}{
		{
			middleware: "json",
			wantStatus: 201,
			wantBody:   `{"id":1}`,
			wantHeader: "Content-Type: application/json; charset=utf-8",
		},
		{middleware: "redirect", wantStatus: 303, wantHeader: "Location: /login"},
		{
			middleware: "file",
			wantStatus: 200,
			wantBody:   "from a file",
			wantHeader: "Content-Type: text/plain; charset=utf-8",
		},
		{
			middleware: "download",
			wantStatus: 200,
			wantBody:   "from a file",
			wantHeader: `Content-Disposition: attachment; filename="a.txt"`,
		},
		{middleware: "stream", wantStatus: 200, wantBody: "from a stream"},
		{
			middleware: "sse",
			wantStatus: 200,
			wantBody:   "data: an event\n\n",
			wantHeader: "Content-Type: text/event-stream",
		},
		{
			middleware:    "replace",
			wantStatus:    202,
			wantBody:      "100000", // the size of the upstream's response
			wantHeader:    "Content-Length: 6",
			wantForwarded: 1,
		},
	}
	for _, test := range tests {
		t.Run(test.middleware, func(t *testing.T) {
			for _, protocol := range bothProtocols {
				client := newClient(t, protocol)
				client.CheckRedirect = func(*http.Request, []*http.Request) error { return http.ErrUseLastResponse }
				before := upstream.Count()

				// size is for the upstream, which only "replace" reaches.
				resp := send(t, client, "GET", node.URL("/"+test.middleware+"/a?size=100000"), "")

				if resp.Status != test.wantStatus || resp.Body != test.wantBody {
					t.Errorf("%s: got %d and %q, want %d and %q",
						protocol, resp.Status, resp.Body, test.wantStatus, test.wantBody)
				}
				if name, value, _ := strings.Cut(test.wantHeader, ": "); resp.Header.Get(name) != value {
					t.Errorf("%s: got the headers %v, want %s", protocol, resp.Header, test.wantHeader)
				}
				if got := upstream.Count() - before; got != test.wantForwarded {
					t.Errorf("%s: the upstream got %d requests, want %d", protocol, got, test.wantForwarded)
				}
			}
		})
	}
}

// The context of a stream that a middleware sends ends with the client, and not with the middleware.
func TestEventStreamOfMiddlewareLastsUntilTheClientLeaves(t *testing.T) {
	t.Parallel()
	next := make(chan struct{})
	ended := make(chan struct{})
	sendEvents := func(_ fiber.Ctx, stream *sse.Stream) error {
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
	}
	node, _ := startRoutePerMiddleware(t, gateway.Middleware{"events": sse.New(sse.Config{Handler: sendEvents})})

	for _, protocol := range bothProtocols {
		resp := openResponse(t, newClient(t, protocol), "GET", node.URL("/events/a"), "")
		events := bufio.NewReader(resp.Body)

		// The middleware has returned by now, and its stream still sends an event whenever the test asks for one.
		for range 3 {
			select {
			case next <- struct{}{}:
			case <-ended:
				t.Fatal("the context has ended before the client")
			}
			if line, err := events.ReadString('\n'); line != "data: an event\n" {
				t.Fatalf("got %q and %v, want an event", line, err)
			}
			_, _ = events.ReadString('\n') // the empty line after an event
		}

		_ = resp.Body.Close()
		testutil.Receive(t, "the context of the stream ends", ended)
	}
}

// Fiber's middleware that works on responses must not break an upgrade. helmet's X-Frame-Options shows that it ran.
func TestWebSocketPassesMiddleware(t *testing.T) {
	t.Parallel()
	node := startRoutes(t, harness.StartUpstream(t), fibersMiddleware(), `
routes:
  - {path: /ws, upstream: "${UPSTREAM}", middleware: [compress, etag, helmet, requestid]}
`)

	conn, reader := nodetest.Dial(t, node, "GET /ws HTTP/1.1\r\nHost: a\r\n"+
		"Connection: Upgrade\r\nUpgrade: websocket\r\n"+
		"Sec-WebSocket-Key: dGhlIHNhbXBsZSBub25jZQ==\r\nSec-WebSocket-Version: 13\r\n\r\n")
	defer conn.Close()
	resp, err := http.ReadResponse(reader, nil)
	if err != nil || resp.StatusCode != 101 || resp.Header.Get("X-Frame-Options") == "" {
		t.Fatalf("got %+v, %v, want 101 and the headers of helmet", resp, err)
	}

	_, _ = io.WriteString(conn, "\x81\x82\x00\x00\x00\x00hi") // a masked text frame
	// The upstream echoes it: two bytes of header, no mask, and the text.
	frame := make([]byte, 4)
	if _, err := io.ReadFull(reader, frame); err != nil || string(frame) != "\x81\x02hi" {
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
	node, _ := startRoutePerMiddleware(t, gateway.Middleware{
		"before": wait,
		"after": func(c fiber.Ctx) error {
			if err := c.Next(); err != nil {
				return err
			}
			return wait(c)
		},
	})

	// The middleware waits before the upstream is asked, after a small response, and after one that still streams.
	for _, path := range []string{"/before/a", "/after/a", "/after/a?size=1000000"} {
		for _, protocol := range bothProtocols {
			ctx, cancel := context.WithCancel(t.Context())
			req, _ := http.NewRequestWithContext(ctx, http.MethodGet, node.URL(path), nil)
			go func() {
				if resp, err := newClient(t, protocol).Do(req); err == nil {
					_, _ = io.Copy(io.Discard, resp.Body)
				}
			}()

			testutil.Receive(t, "the middleware waits", started)
			cancel()
			testutil.Receive(t, "the context of the middleware ends", ended)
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
	handlers := gateway.Middleware{"helmet": helmet.New(helmet.Config{HSTSMaxAge: 60}), "version": version}
	node := startRoutes(t, harness.StartUpstream(t), handlers, `
routes:
  - {path: "/*", upstream: "${UPSTREAM}", middleware: [helmet, version]}
`, fmt.Sprintf("tls: {cert_file: %q, key_file: %q}", cert, key))

	for _, protocol := range bothProtocols {
		transport := &http.Transport{
			ForceAttemptHTTP2: protocol == http2,
			TLSClientConfig:   &tls.Config{InsecureSkipVerify: true},
		}
		t.Cleanup(transport.CloseIdleConnections)

		resp := openResponse(t, &http.Client{Transport: transport}, "GET", "https://"+node.Addr+"/a", "")

		if got := resp.Header.Get("X-Version"); resp.StatusCode != 200 || got != "TLS 1.3" {
			t.Errorf("%s: got status %d and the version %q, want 200 and TLS 1.3", protocol, resp.StatusCode, got)
		}

		// helmet sends this header only if it sees HTTPS.
		if got, want := resp.Header.Get("Strict-Transport-Security"), "max-age=60; includeSubDomains"; got != want {
			t.Errorf("%s: got Strict-Transport-Security: %q, want %q", protocol, got, want)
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
	node, _ := startRoutePerMiddleware(t, gateway.Middleware{
		"drop":  func(c fiber.Ctx) error { return c.Drop() },
		"end":   func(c fiber.Ctx) error { return c.End() },
		"hints": hints,
	})

	// c.Drop and c.End fail, and their errors become a 500. The request with the failed hints goes on to the upstream.
	for _, protocol := range bothProtocols {
		send(t, newClient(t, protocol), "GET", node.URL("/drop/a"), "").CheckProblem(t, 500, "internal")
		send(t, newClient(t, protocol), "GET", node.URL("/end/a"), "").CheckProblem(t, 500, "internal")
		nodetest.Received(t, send(t, newClient(t, protocol), "GET", node.URL("/hints/a"), ""))
	}
}
