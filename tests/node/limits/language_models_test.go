package limits

import (
	"cmp"
	"io"
	"net/http"
	"strings"
	"testing"

	"github.com/go-api-gateway-pro/gateway/tests/harness"
	"github.com/go-api-gateway-pro/gateway/tests/harness/nodetest"
	"github.com/go-api-gateway-pro/gateway/tests/harness/testutil"
)

// A body is sent again only if the gateway could keep it. Otherwise the log names the setting that has prevented that.
// The upstream answers every try with 503, and breaker.failures is high enough for the breaker to stay closed.
func TestLargeBodiesAreRetried(t *testing.T) {
	t.Parallel()
	node, upstream := nodetest.Start(t, `
defaults: {upstream: "${UPSTREAM}", max_body_bytes: 1000000, breaker: {failures: 100}}
routes:
  - {path: /a, retry: {attempts: 1, backoff_ms: 0, methods: [POST], max_body_bytes: 200000}}
  - {path: /memory, retry: {attempts: 1, backoff_ms: 0, methods: [POST]}}
  - {path: /stream, retry: {attempts: 1, backoff_ms: 0, methods: [POST]}, stream_requests: true}
`, "max_buffered_bytes: 1048576")

	tests := []struct {
		path        string
		size        int
		isChunked   bool
		wantTries   int
		wantNoRetry string // the reason in the log
	}{
		// The gateway keeps up to 8,192 bytes on any route, so this is the smallest body that needs the setting.
		{path: "/a", size: 8193, wantTries: 2},
		{path: "/a", size: 200_000, wantTries: 2},
		{path: "/a", size: 200_001, wantTries: 1, wantNoRetry: "routes[0].retry.max_body_bytes is 200000"},
		// This is more than one client's quarter of max_buffered_bytes.
		{path: "/memory", size: 300_000, wantTries: 1, wantNoRetry: "server.max_buffered_bytes is 1048576"},
		{path: "/stream", size: 50_000, wantTries: 1, wantNoRetry: "stream_requests: true"},

		{path: "/a", size: 8193, isChunked: true, wantTries: 2},
		{path: "/a", size: 200_000, isChunked: true, wantTries: 2},
		{path: "/a", size: 200_001, isChunked: true, wantTries: 2}, // it is buffered for its length
		{path: "/stream", size: 50_000, isChunked: true, wantTries: 1, wantNoRetry: "stream_requests: true"},
	}
	for _, test := range tests {
		t.Run(testutil.CaseName(test.path, test.size, test.isChunked), func(t *testing.T) {
			received := make(chan string, 2)
			upstream.Handle(func(w http.ResponseWriter, r *http.Request) {
				body, _ := io.ReadAll(r.Body)
				received <- string(body)
				w.WriteHeader(http.StatusServiceUnavailable)
			})
			body := strings.Repeat("0123456789", test.size/10+1)[:test.size]
			req, _ := http.NewRequestWithContext(t.Context(), "POST", node.URL(test.path), strings.NewReader(body))
			req.Close = true
			if test.isChunked {
				req.ContentLength = -1
			}

			resp, err := testutil.Client.Do(req)
			if err != nil {
				t.Fatal(err)
			}
			_ = resp.Body.Close()

			if len(received) != test.wantTries {
				t.Fatalf("the body was sent %d times, want %d", len(received), test.wantTries)
			}
			for range test.wantTries {
				if got := <-received; got != body {
					t.Errorf("the body has changed: got %d bytes of %d", len(got), test.size)
				}
			}
			line := nodetest.WaitForLog(t, node, resp.Header.Get("X-Request-Id"), test.wantNoRetry)
			if strings.Contains(line, "no_retry") != (test.wantNoRetry != "") {
				t.Errorf("got the log line %s, want no_retry to be %q", line, test.wantNoRetry)
			}
		})
	}
}

// The upstream responds and closes the connection while the gateway still writes a body that it has kept for a retry.
// The client must get that response, and not the write error.
func TestEarlyResponseToAKeptBody(t *testing.T) {
	t.Parallel()
	node, upstream := nodetest.Start(t, `routes:
  - {path: /a, upstream: "${UPSTREAM}", max_body_bytes: 30000000, retry: {attempts: 1, max_body_bytes: 30000000}}`)
	upstream.Handle(func(w http.ResponseWriter, _ *http.Request) { w.WriteHeader(http.StatusPaymentRequired) })

	// The body is larger than the socket buffers, and small enough for retry.max_body_bytes.
	resp := harness.Request(t, "PUT", node.URL("/a"), strings.Repeat("a", 20_000_000))

	resp.CheckStatus(t, "the upload", http.StatusPaymentRequired)
}

// Each provider has its own key, which must reach neither the other provider nor the admin port or the log.
func TestEachUpstreamGetsOnlyItsOwnHeaders(t *testing.T) {
	t.Parallel()
	routes := `
routes:
  - path: /a
    request_headers: {set: {X-Common: route, X-Tier: route}}
    retry: {attempts: 1, backoff_ms: 0, statuses: [429]}
    upstreams:
      - url: "${UPSTREAM}"
        request_headers: {set: {Authorization: key-of-primary, X-Tier: primary}, add: {X-Common: more}}
      - url: "` + harness.StartUpstream(t).URL + `"
        backup: true
        request_headers: {set: {Api-Key: "key-of-backup {query:q}"}}
`
	node, primary := nodetest.Start(t, routes)
	ofPrimary := make(chan http.Header, 1)
	primary.Handle(func(w http.ResponseWriter, r *http.Request) {
		ofPrimary <- r.Header
		w.WriteHeader(http.StatusTooManyRequests)
	})
	checkBackup := func(resp harness.Response, wantKey string) {
		t.Helper()
		nodetest.CheckHeaders(t, "the backup", nodetest.Received(t, resp).Headers, map[string]string{
			"Authorization": "",
			"Api-Key":       wantKey,
			"Api_key":       "",
			"X-Tier":        "route",
			"X-Common":      "route",
		})
	}

	// The primary rejects the request, and the retry goes to the backup. Only the backup's rules set Api-Key, so the
	// client's values reach only the primary. That includes Api_key, which some servers take for the same header.
	checkBackup(node.Get("/a?q=1", "Api-Key", "forged", "Api_key", "forged too"), "key-of-backup 1")
	receivedByPrimary := testutil.Receive(t, "the primary gets the request", ofPrimary)
	nodetest.CheckHeaders(t, "the primary", receivedByPrimary, map[string]string{
		"Authorization": "key-of-primary",
		"Api-Key":       "forged",
		"Api_key":       "forged too",
		"X-Tier":        "primary",
		"X-Common":      "route|more",
	})

	// A reload changes the key.
	nodetest.Reload(t, node, nodetest.ConfigFile(strings.ReplaceAll(routes, "key-of-backup", "key-of-today")))
	checkBackup(node.Get("/a?q=2"), "key-of-today 2")

	// The admin port shows the names of the headers, but no key. All keys begin with "key-of".
	shown := node.AdminRequest("GET", "/config", "").Body
	if !strings.Contains(shown, "Api-Key") {
		t.Errorf("/config lacks the name of the header Api-Key: %s", shown)
	}
	text := shown + node.AdminRequest("GET", "/cluster", "").Body + node.Log.String()
	if strings.Contains(text, "key-of") {
		t.Errorf("a key has leaked: %s", text)
	}
}

// A successful response without a credible usage costs at least the configured 100, whatever the client has done
// before, and however it shapes its request.
func TestClientsCannotMakeTokensCheap(t *testing.T) {
	t.Parallel()
	node, upstream := nodetest.Start(t, `
routes:
  - path: /a
    upstream: "${UPSTREAM}"
    max_body_bytes: 400000
    rate_limit: {name: tokens, quota: 1000000, per: month, key_by: "header:X-Team", cost: 100, cost_from: llm_tokens}
`)
	gzipped := []string{"Content-Encoding", "gzip"}

	// The requests of one team follow each other, and their costs add up. The headers are those of the request.
	tests := []struct {
		team         string
		requestBytes int
		headers      []string
		status       int // 0: 200
		response     string
		wantCost     int
	}{
		// A cheap first request does not lower the cost of later ones, be they large or small.
		{team: "tiny", requestBytes: 10, response: `{"usage":{"total_tokens":1}}`, wantCost: 1},
		{team: "tiny", requestBytes: 200_000, response: `{"a": 1}`, wantCost: 100 * 100}, // the most for a prompt,
		{team: "tiny", requestBytes: 10, response: `{}`, wantCost: 100},
		// A usage of 0 is not credible.
		{team: "zeros", requestBytes: 4000, response: `{"usage":{"total_tokens":0}}`, wantCost: 4000 / 4},
		// A long response costs more, and a compressed request no less.
		{team: "long", response: `"` + strings.Repeat("a ", 4000) + `"`, wantCost: 100 + 8000/4},
		{team: "compressed", requestBytes: 50, headers: gzipped, response: `{}`, wantCost: 100},
		{team: "compressed", requestBytes: 50, headers: gzipped, response: `{"usage":{"total_tokens":7}}`, wantCost: 7},
		{
			team:         "array",
			requestBytes: 10,
			response:     `[{"usageMetadata":{"totalTokenCount":5}},{"usageMetadata":{"totalTokenCount":900}}]`,
			wantCost:     900, // providers report running totals, so the largest counts
		},
		// A request that the upstream rejects is free.
		{team: "array", requestBytes: 200_000, status: 400, response: `{}`, wantCost: 0},
		// A POST is charged even without a body.
		{team: "bodiless", headers: gzipped, response: `{}`, wantCost: 100},
	}
	totals := map[string]int{} // by team
	for _, test := range tests {
		t.Run(testutil.CaseName(test.team, test.requestBytes, test.response), func(t *testing.T) {
			upstream.Handle(func(w http.ResponseWriter, r *http.Request) {
				_, _ = io.Copy(io.Discard, r.Body)
				if got := r.Header.Get("Accept-Encoding"); got != "" {
					t.Errorf("the upstream may compress with %s, which would hide the usage", got)
				}
				w.Header().Set("Content-Type", "application/json")
				w.WriteHeader(cmp.Or(test.status, 200))
				_, _ = io.WriteString(w, test.response)
			})

			headers := append([]string{"X-Team", test.team, "Accept-Encoding", "gzip"}, test.headers...)
			harness.Request(t, "POST", node.URL("/a"), strings.Repeat("a", test.requestBytes), headers...)

			totals[test.team] += test.wantCost
			waitForUsage(t, node, "tokens", test.team, totals[test.team])
		})
	}
}

func TestCORSAllowsHeadersOfAPIKeys(t *testing.T) {
	t.Parallel()
	node, _ := nodetest.Start(t, `api_key_auth: {headers: [apikey]}
cors: {allow_origins: ["*"]}
routes:
  - {path: /global, upstream: "${UPSTREAM}"}
  - {path: /own, upstream: "${UPSTREAM}", cors: {allow_origins: ["*"]}}
  - {path: /listed, upstream: "${UPSTREAM}", cors: {allow_origins: ["*"], allow_headers: [X-A]}}`)

	// The key's header is added to the default list, but not to a route's own allow_headers.
	const all = "Authorization, Content-Type, X-Request-ID, apikey"
	for path, want := range map[string]string{"/global": all, "/own": all, "/listed": "X-A"} {
		t.Run(testutil.CaseName(path), func(t *testing.T) {
			resp := harness.Request(t, "OPTIONS", node.URL(path), "",
				"Origin", "https://a.example", "Access-Control-Request-Method", "POST")
			if got := resp.Header.Get("Access-Control-Allow-Headers"); got != want {
				t.Errorf("%s allows %q, want %q", path, got, want)
			}
		})
	}
}
