package node_test

import (
	"io"
	"maps"
	"net/http"
	"runtime"
	"slices"
	"strings"
	"testing"
	"time"
	"weak"

	"github.com/gofiber/fiber/v3"

	"github.com/go-api-gateway-pro/gateway/node/pipeline/middleware"
	"github.com/go-api-gateway-pro/gateway/node/pipeline/routes"
	"github.com/go-api-gateway-pro/gateway/tests/harness"
	"github.com/go-api-gateway-pro/gateway/tests/harness/nodetest"
	"github.com/go-api-gateway-pro/gateway/tests/harness/testutil"
)

// streamConfig has the features that leave something in a request. No request takes the first two routes.
const streamConfig = `
api_keys: [{name: ann, hash: "${KEY_HASH}"}]
api_key_auth: {query: key}
jwt_query: token
cors: {allow_origins: ["https://app.example"]}
error_pages: {json: '{"error": true}'}
global_rate_limit: {rps: 1000}
plans:
  default: {name: monthly, quota: 1000, per: month}

defaults:
  upstream: "${UPSTREAM}"
  auth_required: true
  timeout_ms: 600000
  response_headers: {set: {X-User: "{user}", X-Tenant: "{claim:tenant}"}}

routes:
  - {path: /other, rate_limit: {name: other, rps: 10}}
  - {path: /plain, headers: {X-Beta: "1"}}

  - path: /plain
    rate_limit:
      - {rps: 100, key_by: user}
      - {concurrency: 10, key_by: user}
  - {path: /grpc, upstream: "${HTTP2_UPSTREAM}"}
  - {path: /cached, cache: {ttl_s: 60}, compress: true}
  - path: /metered
    rate_limit: {name: tokens, quota: 100000, per: month, key_by: user, cost: 100, cost_from: llm_tokens}
  - {path: /buffered, buffer_requests: true}
  - {path: /middleware, middleware: [pass]}
  - {path: /service, forward_auth: {url: "${SERVICE}", timeout_ms: 60000, user_header: X-User, ttl_s: 60}}
`

// A stream can outlive many reloads. If each kept its configuration, a node with many API keys or routes would run out
// of memory. The test is not parallel, because it collects garbage all the time.
func TestStreamKeepsOnlyItsRoute(t *testing.T) {
	apiKey := http.Header{"X-Api-Key": {"key-of-ann"}}
	tests := []stream{
		{name: "event stream with an API key", path: "/plain", header: apiKey, responseType: "text/event-stream"},
		{
			name:         "event stream with a JWT over HTTP/2",
			path:         "/plain",
			header:       http.Header{"Authorization": {nodetest.TokenWith(t, map[string]any{"tenant": "a"})}},
			isHTTP2:      true,
			responseType: "text/event-stream",
		},
		{
			name: "WebSocket",
			path: "/plain?key=key-of-ann",
			header: http.Header{
				"Connection":            {"Upgrade"},
				"Upgrade":               {"websocket"},
				"Sec-Websocket-Key":     {"dGhlIHNhbXBsZSBub25jZQ=="},
				"Sec-Websocket-Version": {"13"},
			},
		},
		{
			name:         "gRPC stream",
			path:         "/grpc",
			header:       http.Header{"X-Api-Key": {"key-of-ann"}, "Content-Type": {"application/grpc"}},
			isHTTP2:      true,
			isUpload:     true,
			responseType: "application/grpc",
		},
		{name: "long poll", path: "/plain", header: apiKey},
		{name: "long poll through the cache", path: "/cached", header: apiKey},
		{name: "download", path: "/plain", header: apiKey, responseType: "application/zip"},
		{name: "compressed download through the cache", path: "/cached", header: apiKey, responseType: "text/plain"},
		{name: "response with a cost", path: "/metered", header: apiKey, responseType: "text/event-stream"},
		{name: "upload", path: "/plain", header: apiKey, isUpload: true},
		{name: "buffered upload", path: "/buffered", header: apiKey, isUpload: true},
		{name: "upload through middleware", path: "/middleware", header: apiKey, isUpload: true},
		{name: "events through middleware", path: "/middleware", header: apiKey, responseType: "text/event-stream"},
		{name: "events after forward_auth", path: "/service", header: apiKey, responseType: "text/event-stream"},
	}
	for _, test := range tests {
		t.Run(test.name, func(t *testing.T) {
			node, upstream := startForStreams(t)
			nodetest.Reload(t, node, nodetest.ConfigFile(streamConfig)) // a node keeps parts of its first configuration
			parts := watchParts(node.Gateway.Snapshot())
			finish := test.open(t, node, upstream)

			if err := node.Gateway.Reload(); err != nil {
				t.Fatal(err)
			}

			areAllFreed := func() bool {
				runtime.GC()
				maps.DeleteFunc(parts, func(_ string, isFreed func() bool) bool { return isFreed() })
				return len(parts) == 0
			}
			if !harness.Poll(testutil.Timeout, time.Millisecond, areAllFreed) {
				t.Fatalf("the node still has %q", slices.Sorted(maps.Keys(parts)))
			}
			if got := requestsInFlight(node); got != 1 {
				t.Fatalf("%g requests are in progress, want the stream", got)
			}

			// The stream has kept what it needs to finish.
			finish()
			line := nodetest.WaitForLog(t, node, `"plan":"default"`)
			if strings.Contains(line, `"error"`) {
				t.Errorf("the stream has failed: %s", line)
			}
		})
	}
}

// watchParts returns the large parts of a snapshot of streamConfig. Each reports whether it was garbage collected.
func watchParts(s *routes.Snapshot) map[string]func() bool {
	return map[string]func() bool{
		"the snapshot":               watch(s),
		"the configuration":          watch(s.Config),
		"the positions in the file":  watch(s.Config.Source()),
		"the configured API keys":    watch(&s.Config.APIKeys[0]),
		"the verifier":               watch(s.Verifier),
		"the configured routes":      watch(&s.Config.Routes[0]),
		"another route":              watch(s.Routes[0]),
		"a variant":                  watch(s.Routes[1]),
		"the limit of another route": watch(s.Routes[0].Limits.All[1]), // the global limit is first
	}
}

func watch[T any](value *T) (isFreed func() bool) {
	pointer := weak.Make(value)
	return func() bool { return pointer.Value() == nil }
}

func startForStreams(t *testing.T) (*harness.Node, *harness.Upstream) {
	t.Helper()
	upstream := harness.StartUpstream(t)
	service := nodetest.StartAuthService(t, func(w http.ResponseWriter, _ *http.Request) {
		w.Header().Set("X-User", "bob")
	})
	handlers := middleware.Handlers{"pass": func(c fiber.Ctx) error { return c.Next() }}

	node := harness.StartWithMiddleware(t, nodetest.ConfigFile(streamConfig), handlers,
		"UPSTREAM="+upstream.URL, "HTTP2_UPSTREAM=h2c://"+upstream.Addr, "SERVICE="+service,
		"KEY_HASH="+nodetest.KeyHash("key-of-ann"))
	return node, upstream
}

func requestsInFlight(node *harness.Node) float64 {
	return node.Metrics().Sum("http_requests_in_flight")
}

// stream is a request that stays in progress until the test finishes it.
type stream struct {
	name    string
	path    string
	header  http.Header
	isHTTP2 bool

	isUpload     bool   // the client sends only the beginning of its body
	responseType string // if set, the upstream sends the beginning of such a response, and otherwise nothing yet
}

// open returns once the node has the request. finish lets both sides complete it, and checks the response.
func (s stream) open(t *testing.T, node *harness.Node, upstream *harness.Upstream) (finish func()) {
	t.Helper()
	const beginning = 100_000                                          // bytes, more than the node buffers by itself
	message := "\x00\x00\x01\x86\xa0" + strings.Repeat("x", beginning) // as gRPC frames it
	mayFinish := make(chan struct{})

	upstream.Handle(func(w http.ResponseWriter, r *http.Request) {
		if r.Header.Get("Upgrade") != "" {
			r.URL.Path = "/ws"
			upstream.Server.ServeHTTP(w, r)
			return
		}

		if s.responseType != "" {
			w.Header().Set("Content-Type", s.responseType)
			w.Header().Set("Cache-Control", "public, max-age=60")
			w.Header().Set(http.TrailerPrefix+"Grpc-Status", "0")
			_, _ = io.WriteString(w, message)
			w.(http.Flusher).Flush()
		}
		_, _ = io.Copy(io.Discard, r.Body)
		select {
		case <-mayFinish:
		case <-r.Context().Done():
		}
	})

	request := testutil.Must(http.NewRequestWithContext(t.Context(), http.MethodGet, node.URL(s.path), nil))
	request.Header = s.header
	rest, endUpload := io.Pipe()
	t.Cleanup(func() { _ = endUpload.Close() })
	if s.isUpload {
		request.Method = http.MethodPost
		request.Body = io.NopCloser(io.MultiReader(strings.NewReader(message), rest))
		request.ContentLength = -1
	}

	client := testutil.Client
	if s.isHTTP2 {
		client = nodetest.HTTP2Client(t, nil)
	}
	responses := make(chan *http.Response, 1)
	go func() {
		resp, _ := client.Do(request) // finish reports a failure
		responses <- resp
	}()
	testutil.Eventually(t, "the node has the request", func() bool { return requestsInFlight(node) == 1 })

	return func() {
		t.Helper()
		close(mayFinish)
		_ = endUpload.Close()

		resp := testutil.Receive(t, "the response arrives", responses)
		if resp == nil {
			t.Fatal("the request has failed")
		}
		defer resp.Body.Close()

		if resp.StatusCode == http.StatusSwitchingProtocols {
			return
		}
		if _, err := io.Copy(io.Discard, resp.Body); err != nil || resp.StatusCode != http.StatusOK {
			t.Errorf("got status %d and error %v, want a complete 200", resp.StatusCode, err)
		}
	}
}
