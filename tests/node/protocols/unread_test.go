package protocols

import (
	"bytes"
	"fmt"
	"net/http"
	"net/http/httptest"
	"slices"
	"strconv"
	"strings"
	"testing"
	"time"

	"golang.org/x/net/http2"
	"golang.org/x/net/http2/hpack"

	"github.com/go-api-gateway-pro/gateway/tests/harness"
	"github.com/go-api-gateway-pro/gateway/tests/harness/nodetest"
	"github.com/go-api-gateway-pro/gateway/tests/harness/testutil"
)

// unreadStreams is an HTTP/2 client with a window of zero: it gets the headers of responses, and nothing of their bodies.
type unreadStreams struct {
	*testing.T

	framer  *http2.Framer
	block   bytes.Buffer
	encoder *hpack.Encoder
	last    uint32
	resets  []uint32 // streams that the gateway has reset
}

func dialUnread(t *testing.T, n *harness.Node) *unreadStreams {
	t.Helper()
	conn, r := nodetest.Dial(t, n, http2.ClientPreface)
	c := &unreadStreams{T: t, framer: http2.NewFramer(conn, r), last: 1}
	c.encoder, c.framer.ReadMetaHeaders = hpack.NewEncoder(&c.block), hpack.NewDecoder(4096, nil)
	_ = c.framer.WriteSettings(http2.Setting{ID: http2.SettingInitialWindowSize}) // a later read fails too
	return c
}

// get returns the header of the response.
func (c *unreadStreams) get(path string, headers ...string) (status string, length int) {
	c.Helper()
	c.block.Reset()
	for field := range slices.Chunk(append([]string{":method", "GET", ":scheme", "http", ":authority", "a", ":path", path}, headers...), 2) {
		_ = c.encoder.WriteField(hpack.HeaderField{Name: field[0], Value: field[1]})
	}
	c.last += 2
	_ = c.framer.WriteHeaders(http2.HeadersFrameParam{
		StreamID:      c.last,
		BlockFragment: c.block.Bytes(),
		EndStream:     true,
		EndHeaders:    true,
	})
	for {
		if h, ok := c.readFrame().(*http2.MetaHeadersFrame); ok && h.StreamID == c.last {
			for _, field := range h.RegularFields() {
				if field.Name == "content-length" {
					length, _ = strconv.Atoi(field.Value)
				}
			}
			return h.PseudoValue("status"), length
		}
	}
}

func (c *unreadStreams) readFrame() http2.Frame {
	c.Helper()
	frame, err := c.framer.ReadFrame()
	if err != nil {
		c.Fatalf("%v; the gateway has reset the streams %v", err, c.resets)
	}
	if reset, ok := frame.(*http2.RSTStreamFrame); ok {
		c.resets = append(c.resets, reset.StreamID)
	}
	return frame
}

// It is not parallel, because it measures the heap.
func TestUnreadMetricsNeedLittleMemory(t *testing.T) {
	routes := "routes:\n"
	for i := range 200 {
		routes += fmt.Sprintf("  - {path: /%d, respond: {}, rate_limit: {rps: 1}}\n", i)
	}
	clock := testutil.NewClock(time.Now())
	n := harness.StartWithClock(t, nodetest.ConfigFile(routes, nodetest.PublicMetrics), clock.Now)
	for i := range 200 {
		n.Get(fmt.Sprint("/", i)) // creates the series of the route
	}
	c := dialUnread(t, n)
	before := liveHeap()
	var size int
	for i := range 80 { // clients cannot choose a format of their own
		_, size = c.get("/metrics", "accept", fmt.Sprint("text/plain;escaping=dots;a=", i), "accept-encoding", fmt.Sprint("coding", i))
	}
	if used := int(liveHeap() - before); used > 20*size || len(c.resets) > 0 {
		t.Errorf("80 readers of %d bytes use %d bytes, and %d were reset", size, used, len(c.resets))
	}
	if body := n.Get("/metrics", "Accept-Encoding", "identity").Body; len(body) != size || !strings.Contains(body, "\nhttp_requests_total{") {
		t.Errorf("another reader got %d bytes, want the %d bytes that the first one has caused", len(body), size)
	}

	oldest := c.last
	for range 8 {
		clock.Advance(time.Second)
		c.get("/metrics")
	}
	for len(c.resets) < 80 {
		c.readFrame()
	}
	if slices.Max(c.resets) > oldest {
		t.Errorf("the streams %v were reset, want only the readers of the oldest body", c.resets)
	}
}

func TestUnreadBuiltinResponsesCountAsRequestsInProgress(t *testing.T) {
	t.Parallel()
	n, _ := nodetest.Start(t, `routes: [{path: /a, respond: {}}]`, "max_in_flight_per_client: 4", nodetest.PublicMetrics)
	c := dialUnread(t, n)
	paths := []string{"/metrics", "/docs", "/openapi.json", "/openapi.json?index"}
	for _, path := range paths {
		if status, _ := c.get(path); status != "200" {
			t.Errorf("%s: got status %s, want 200", path, status)
		}
	}
	for _, path := range append(paths, "/a") {
		n.Get(path).CheckProblem(t, 429, "too-many-connections")
	}
	for _, probe := range []string{"/health", "/ready"} {
		if got := n.Get(probe).Status; got != 200 {
			t.Errorf("%s: got status %d, want 200", probe, got)
		}
	}
	_ = c.framer.WriteRSTStream(c.last, http2.ErrCodeCancel)
	testutil.Eventually(t, "a response that has ended no longer counts", func() bool { return n.Get("/a").Status == 200 })
}

func TestUnreadResponsesOfTheGatewayCountAsBufferedBytes(t *testing.T) {
	t.Parallel()
	large := strings.Repeat("x", 100_000) // one client may hold two
	service := nodetest.StartAuthService(t, func(w http.ResponseWriter, r *http.Request) {
		if r.URL.Path == "/document" {
			fmt.Fprintf(w, `{"openapi": "3.0.0", "info": {"title": %q, "version": "1"}, "paths": {"/api/a": {"get": {}}}}`, large)
			return
		}
		http.Error(w, large, http.StatusForbidden)
	})
	config := `
error_pages: {json: '{"text": "` + large + `"}'}
routes:
  - {path: /respond, respond: {body: ` + large + `}}
  - {path: /denied, respond: {}, forward_auth: {url: "` + service + `", timeout_ms: 60000}}
  - {name: api, path: "/api/*", upstream: "` + service + `", openapi: /document}`
	for path, want := range map[string]string{
		"/respond":              "200 200 503",
		"/denied":               "403 403 503",
		"/nowhere":              "404 404 404",
		"/openapi.json?api=api": "200 200 503",
	} {
		t.Run(testutil.CaseName(path), func(t *testing.T) {
			n, _ := nodetest.Start(t, config, "max_buffered_bytes: 1048576")
			c := dialUnread(t, n)
			for i, status := range strings.Fields(want) {
				if got, length := c.get(path); got != status || (length >= len(large)) != (i < 2) {
					t.Errorf("response %d: got status %s with %d bytes, want %s, and a short body only for the third", i+1, got, length, status)
				}
			}
			_ = c.framer.WriteRSTStream(c.last-2, http2.ErrCodeCancel)
			testutil.Eventually(t, "a response that has ended no longer counts", func() bool { return len(n.Get(path).Body) >= len(large) })
		})
	}
}

// Each stream can keep 64 KiB of an upstream's response, and the bound on connections does not count streams.
func TestUnreadBufferedResponsesCountAsRequestsInProgress(t *testing.T) {
	t.Parallel()
	upstream := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, _ *http.Request) {
		w.Header().Set("Content-Length", "60000")
		_, _ = w.Write(make([]byte, 60000))
	}))
	defer upstream.Close()
	n, _ := nodetest.Start(t, `routes: [{path: /a, upstream: "`+upstream.URL+`"}]`, "max_in_flight_per_client: 4")
	c := dialUnread(t, n)
	for range 4 {
		if status, _ := c.get("/a"); status != "200" {
			t.Errorf("got status %s, want 200", status)
		}
	}
	if got := n.Get("/a").Status; got != 429 {
		t.Errorf("got status %d, want 429", got)
	}
	_ = c.framer.WriteRSTStream(c.last, http2.ErrCodeCancel)
	testutil.Eventually(t, "a response that has ended no longer counts", func() bool { return n.Get("/a").Status == 200 })
}
