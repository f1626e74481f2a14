package protocols

import (
	"bytes"
	"cmp"
	"fmt"
	"io"
	"net/http"
	"net/http/httptrace"
	"strings"
	"sync"
	"testing"
	"time"

	"golang.org/x/net/http2"
	"golang.org/x/net/http2/hpack"

	"github.com/go-api-gateway-pro/gateway/tests/harness"
	"github.com/go-api-gateway-pro/gateway/tests/harness/nodetest"
	"github.com/go-api-gateway-pro/gateway/tests/harness/testutil"
)

// Requests over HTTP/2 go through the same pipeline as all others.
func TestHTTP2(t *testing.T) {
	t.Parallel()
	n, upstream := nodetest.Start(t, `
routes:
  - {path: "/open/*", upstream: "${UPSTREAM}", max_body_bytes: 900}
  - {path: "/users/*", upstream: "${UPSTREAM}", auth_required: true, rate_limit: {rate: 1, per: day, burst: 2, key_by: user}}
`)
	c := nodetest.HTTP2Client(t, nil)
	got := nodetest.Received(t, nodetest.SendHTTP2(t, c, "POST", n.URL("/open/x?a=b"), strings.NewReader("a body"), "X-Own", "1", "Cookie", "a=b"))
	if got.Body != "a body" || got.Method != "POST" || http.Header(got.Headers).Get("X-Own") != "1" || http.Header(got.Headers).Get("X-Forwarded-For") != "127.0.0.1" {
		t.Errorf("the upstream received %+v", got)
	}
	bearer := "Bearer " + harness.Token(t, "alice")
	for _, want := range []int{200, 200, 429} {
		if resp := nodetest.SendHTTP2(t, c, "GET", n.URL("/users/1"), nil, "Authorization", bearer); resp.Status != want || resp.Header.Get("Ratelimit") == "" {
			t.Errorf("got status %d and headers %v, want %d", resp.Status, resp.Header, want)
		}
	}
	f := func(status int, code, method, path string, body io.Reader, headers ...string) {
		t.Helper()
		t.Run(testutil.CaseName(code, path), func(t *testing.T) {
			t.Helper()
			resp := nodetest.SendHTTP2(t, c, method, n.URL(path), body, headers...)
			resp.CheckProblem(t, status, code)
		})
	}
	f(401, "token-missing", "GET", "/users/1", nil)
	f(404, "no-route", "GET", "/nowhere", nil)
	f(413, "body-too-large", "POST", "/open/x", bytes.NewReader(make([]byte, 901)))
	f(413, "body-too-large", "POST", "/open/x", io.MultiReader(bytes.NewReader(make([]byte, 901)))) // of unknown length
	nodetest.WaitForLog(t, n, `"status":429`, `"user":"alice"`)

	// An event stream arrives while it is sent.
	next := make(chan struct{})
	upstream.Handle(func(w http.ResponseWriter, _ *http.Request) {
		w.Header().Set("Content-Type", "text/event-stream")
		for i := range 3 {
			fmt.Fprintf(w, "data: %d\n\n", i)
			_ = http.NewResponseController(w).Flush()
			<-next
		}
	})
	req, _ := http.NewRequestWithContext(t.Context(), http.MethodGet, n.URL("/open/events"), nil)
	resp, err := c.Do(req)
	if err != nil {
		t.Fatal(err)
	}
	defer resp.Body.Close()
	for i := range 3 {
		event := make([]byte, len("data: 0\n\n"))
		if _, err := io.ReadFull(resp.Body, event); err != nil || string(event) != fmt.Sprintf("data: %d\n\n", i) {
			t.Fatalf("got %q, %v, want event %d", event, err, i)
		}
		next <- struct{}{}
	}
}

// A client has no more requests in progress over HTTP/2 than connections over HTTP/1.1.
func TestHTTP2StreamsCountAsConnections(t *testing.T) {
	t.Parallel()
	n, upstream := nodetest.Start(t, `routes: [{path: "/open/*", upstream: "${UPSTREAM}"}]`, "max_connections_per_client: 5")
	arrived := make(chan struct{}, 20)
	released := make(chan struct{})
	upstream.Handle(func(http.ResponseWriter, *http.Request) {
		arrived <- struct{}{}
		<-released
	})
	c := nodetest.HTTP2Client(t, nil)
	var all sync.WaitGroup
	// The connection itself counts too. The requests start one after the other, so that all use the same connection.
	for range 4 {
		all.Go(func() { nodetest.SendHTTP2(t, c, "GET", n.URL("/open/x"), nil) })
		testutil.Receive(t, "the upstream receives the request", arrived)
	}
	resp := nodetest.SendHTTP2(t, c, "GET", n.URL("/open/x"), nil)
	close(released)
	all.Wait()
	resp.CheckProblem(t, 429, "too-many-connections")
}

// A refused upload ends a connection over HTTP/1.1. An HTTP/2 connection must stay open, because other requests share
// it.
func TestHTTP2RefusedUploadDoesNotEndConnection(t *testing.T) {
	t.Parallel()
	n, upstream := nodetest.Start(t, `routes: [{path: "/1", upstream: "${UPSTREAM}"}, {path: "/2", upstream: "${HTTP2_UPSTREAM}"}]`)
	upstream.Handle(func(w http.ResponseWriter, _ *http.Request) { w.WriteHeader(http.StatusForbidden) })
	c := nodetest.HTTP2Client(t, nil)
	for _, path := range []string{"/1", "/2"} {
		body, client := io.Pipe()
		go func() { _, _ = io.Copy(client, strings.NewReader(strings.Repeat("a", 400_000))) }() // more than the upstream reads, and no end
		if resp := nodetest.SendHTTP2(t, c, "POST", n.URL(path), body); resp.Status != http.StatusForbidden {
			t.Errorf("%s: got status %d, want 403", path, resp.Status)
		}
		isReused := false
		trace := &httptrace.ClientTrace{GotConn: func(conn httptrace.GotConnInfo) { isReused = conn.Reused }}
		req, _ := http.NewRequestWithContext(httptrace.WithClientTrace(t.Context(), trace), http.MethodGet, n.URL("/health"), nil)
		resp, err := c.Do(req)
		if err != nil {
			t.Fatal(err)
		}
		_ = resp.Body.Close()
		if !isReused {
			t.Errorf("%s: the next request needs a new connection", path)
		}
	}
}

// Requests that are in progress when the node stops get their responses.
func TestHTTP2Drain(t *testing.T) {
	t.Parallel()
	n, upstream := nodetest.Start(t, `routes: [{path: "/open/*", upstream: "${UPSTREAM}"}]`)
	arrived := make(chan struct{})
	upstream.Handle(func(w http.ResponseWriter, _ *http.Request) {
		close(arrived)
		time.Sleep(300 * time.Millisecond) // the node is stopping
		fmt.Fprint(w, "done")
	})
	c := nodetest.HTTP2Client(t, nil)
	result := make(chan harness.Response, 1)
	go func() { result <- nodetest.SendHTTP2(t, c, "GET", n.URL("/open/x"), nil) }()
	testutil.Receive(t, "the upstream receives the request", arrived)
	n.Stop()
	if resp := testutil.Receive(t, "the client gets a response", result); resp.Status != 200 || resp.Body != "done" {
		t.Errorf("got %+v, want the response of the upstream", resp)
	}
	if line := n.Log.Line("/open/x"); line == "" || strings.Contains(line, `"error"`) {
		t.Errorf("the log line is %q, want one without an error", line)
	}
}

func TestHTTP2ResponseThatEndsEarlyIsLogged(t *testing.T) {
	t.Parallel()
	// The client accepts window bytes. Without a write timeout, it resets the stream when it has the header and these
	// bytes.
	f := func(path string, window uint32, writeTimeout string, wantError bool) {
		t.Helper()
		t.Run(testutil.CaseName(path, window, writeTimeout), func(t *testing.T) {
			t.Helper()
			n, upstream := nodetest.Start(t, strings.ReplaceAll(nodetest.EndlessRoutes, `"/open/*", upstream: "${`, `"/open/*", upstream: "${HTTP2_`), "write_timeout_ms: "+cmp.Or(writeTimeout, "60000"))
			upstream.Handle(nodetest.BeginResponse)
			conn, received := nodetest.Dial(t, n, http2.ClientPreface)
			defer conn.Close()
			var block bytes.Buffer
			encoder := hpack.NewEncoder(&block)
			framer := http2.NewFramer(conn, received)
			for _, field := range [][2]string{{":method", "GET"}, {":scheme", "http"}, {":authority", "a"}, {":path", path}} {
				_ = encoder.WriteField(hpack.HeaderField{Name: field[0], Value: field[1]})
			}
			_ = framer.WriteSettings(http2.Setting{ID: http2.SettingInitialWindowSize, Val: window})
			_ = framer.WriteHeaders(http2.HeadersFrameParam{
				StreamID:      1,
				BlockFragment: block.Bytes(),
				EndStream:     true,
				EndHeaders:    true,
			})
			_ = framer.WriteWindowUpdate(0, 1<<20)
			for left := window; writeTimeout == ""; {
				frame, err := framer.ReadFrame()
				if err != nil {
					t.Fatalf("%s: %v", path, err)
				}
				h := frame.Header()
				if h.Type == http2.FrameData {
					left -= h.Length
				}
				if h.StreamID == 1 && left == 0 {
					_ = framer.WriteRSTStream(1, http2.ErrCodeCancel)
					break
				}
			}
			if line := nodetest.WaitForLog(t, n, `"status":200`); strings.Contains(line, `"error"`) != wantError {
				t.Errorf("%s: the log line is %s, want an error: %t", path, line, wantError)
			}
		})
	}
	f("/open/x?length=100000", 0, "", true)
	f("/open/x", 0, "", true)
	f("/open/x?send=1", 0, "", true)
	f("/open/x?send=1", 0, "200", true)
	f("/open/x?events&send=1", 0, "200", true)
	f("/cached/x?length=100000&send=1", 0, "200", true)

	f("/open/x?events", 0, "", false)
	f("/open/x?send=1", 1, "", false)
	f("/open/x?length=70000&send=70000", 70000, "", false)
}

func TestHTTP2AddsNoContentType(t *testing.T) {
	t.Parallel()
	n, _ := nodetest.Start(t, `cors: {allow_origins: ["https://a"]}
routes:
  - {path: /moved, redirect: /fixed}
  - {path: /fixed, respond: {body: hello}}`)
	http2 := nodetest.HTTP2Client(t, nil)
	http2.CheckRedirect = func(*http.Request, []*http.Request) error { return http.ErrUseLastResponse }

	f := func(method, path string, headers ...string) {
		t.Helper()
		want := harness.Request(t, method, n.URL(path), "", headers...)
		got := nodetest.SendHTTP2(t, http2, method, n.URL(path), nil, headers...)
		if got.Status != want.Status || got.Header.Get("Content-Type") != want.Header.Get("Content-Type") {
			t.Errorf("%s %s: got %d %v, but over HTTP/1.1 %d %v", method, path, got.Status, got.Header, want.Status, want.Header)
		}
	}
	f("GET", "/moved")
	f("GET", "/fixed")
	f("OPTIONS", "/fixed", "Origin", "https://a", "Access-Control-Request-Method", "GET")
}
