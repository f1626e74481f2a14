package limits

import (
	"fmt"
	"io"
	"net/http"
	"os"
	"regexp"
	"strings"
	"testing"

	"github.com/go-api-gateway-pro/gateway/tests/harness"
	"github.com/go-api-gateway-pro/gateway/tests/harness/nodetest"
	"github.com/go-api-gateway-pro/gateway/tests/harness/testutil"
)

func TestLargeBodiesAreRetried(t *testing.T) {
	t.Parallel()
	const retry = "attempts: 1, backoff_ms: 0, methods: [POST]"
	n, upstream := nodetest.Start(t, `defaults: {upstream: "${UPSTREAM}", max_body_bytes: 1000000, breaker: {failures: 100}}
routes:
  - {path: /a, retry: {`+retry+`, max_body_bytes: 200000}}
  - {path: /memory, retry: {`+retry+`}}
  - {path: /stream, retry: {`+retry+`}, stream_requests: true}
`, "max_buffered_bytes: 1048576")
	f := func(path string, size int, isChunked bool, noRetry string) {
		t.Helper()
		t.Run(testutil.CaseName(path, size, isChunked), func(t *testing.T) {
			t.Helper()
			text := strings.Repeat("0123456789", size/10+1)[:size]
			bodies := make(chan string, 2)
			upstream.Handle(func(w http.ResponseWriter, r *http.Request) {
				body, _ := io.ReadAll(r.Body)
				bodies <- string(body)
				w.WriteHeader(http.StatusServiceUnavailable)
			})
			req, _ := http.NewRequestWithContext(t.Context(), http.MethodPost, n.URL(path), strings.NewReader(text))
			req.Close = true
			if isChunked {
				req.ContentLength = -1
			}
			resp, err := testutil.Client.Do(req)
			if err != nil {
				t.Fatal(err)
			}
			_ = resp.Body.Close()
			want := 2
			if noRetry != "" {
				want = 1
			}
			if len(bodies) != want {
				t.Fatalf("%d bytes to %s were sent %d times, want %d", size, path, len(bodies), want)
			}
			for range want {
				if got := <-bodies; got != text {
					t.Errorf("%d bytes to %s have changed, got %d", size, path, len(got))
				}
			}
			line := nodetest.WaitForLog(t, n.For(t), resp.Header.Get("X-Request-Id"), noRetry)
			if strings.Contains(line, "no_retry") != (noRetry != "") {
				t.Errorf("got the line %s", line)
			}
		})
	}
	for _, isChunked := range []bool{false, true} {
		f("/a", 8193, isChunked, "")
		f("/a", 200_000, isChunked, "")
		f("/a", 200_001, isChunked, "routes[0].retry.max_body_bytes is 200000")
		f("/memory", 300_000, isChunked, "server.max_buffered_bytes is 1048576")
		f("/stream", 50_000, isChunked, "stream_requests: true")
	}
}

// The upstream closes the connection while the gateway still writes the body.
func TestEarlyResponseToAKeptBody(t *testing.T) {
	t.Parallel()
	n, upstream := nodetest.Start(t, `routes:
  - {path: /a, upstream: "${UPSTREAM}", max_body_bytes: 30000000, retry: {attempts: 1, max_body_bytes: 30000000}}`)
	upstream.Handle(func(w http.ResponseWriter, _ *http.Request) { w.WriteHeader(http.StatusPaymentRequired) })
	if got := harness.Request(t, "PUT", n.URL("/a"), strings.Repeat("a", 20_000_000)); got.Status != http.StatusPaymentRequired {
		t.Errorf("got %d, want the response of the upstream", got.Status)
	}
}

func TestHeadersOfOneUpstream(t *testing.T) {
	t.Parallel()
	backup := harness.StartUpstream(t)
	routes := `routes:
  - path: /a
    request_headers: {set: {X-Common: route, X-Tier: route}}
    retry: {attempts: 1, backoff_ms: 0, statuses: [429]}
    upstreams:
      - {url: "${UPSTREAM}", request_headers: {set: {Authorization: key-of-primary, X-Tier: primary}, add: {X-Common: more}}}
      - {url: "` + backup.URL + `", backup: true, request_headers: {set: {Api-Key: "key-of-backup {query:q}"}}}`
	n, primary := nodetest.Start(t, routes)
	seen := make(chan http.Header, 1)
	primary.Handle(func(w http.ResponseWriter, r *http.Request) {
		seen <- r.Header
		w.WriteHeader(http.StatusTooManyRequests)
	})
	expect := func(h http.Header, want string) {
		t.Helper()
		if got := fmt.Sprint(h["Authorization"], h["Api-Key"], h["Api_key"], h["X-Tier"], h["X-Common"]); got != want {
			t.Errorf("got %s, want %s", got, want)
		}
	}
	expect(nodetest.Received(t, n.Get("/a?q=1", "Api-Key", "forged")).Headers, "[] [key-of-backup 1] [] [route] [route]")
	expect(testutil.Receive(t, "the primary receives the request", seen), "[key-of-primary] [forged] [] [primary] [route more]")

	nodetest.Reload(t, n, nodetest.ConfigFile(strings.ReplaceAll(routes, "key-of-backup", "key-of-today")))
	expect(nodetest.Received(t, n.Get("/a?q=2")).Headers, "[] [key-of-today 2] [] [route] [route]")
	shown := n.AdminRequest("GET", "/config", "").Body
	if text := shown + n.AdminRequest("GET", "/cluster", "").Body + n.Log.String(); strings.Contains(text, "key-of") ||
		!strings.Contains(shown, "Api-Key") {
		t.Errorf("want the names of the headers without their values, got %s", text)
	}
}

func TestClientsCannotMakeTokensCheap(t *testing.T) {
	t.Parallel()
	n, upstream := nodetest.Start(t, `routes:
  - path: /a
    upstream: "${UPSTREAM}"
    max_body_bytes: 400000
    rate_limit: {name: tokens, quota: 1000000, per: month, key_by: "header:X-Team", cost: 100, cost_from: llm_tokens}`)
	used := map[string]int{}
	f := func(team string, size, status int, response string, want int, headers ...string) {
		t.Helper()
		t.Run(testutil.CaseName(team, size, response), func(t *testing.T) {
			t.Helper()
			upstream.Handle(func(w http.ResponseWriter, r *http.Request) {
				_, _ = io.Copy(io.Discard, r.Body)
				if got := r.Header.Get("Accept-Encoding"); got != "" {
					t.Errorf("the upstream may compress with %s", got)
				}
				w.Header().Set("Content-Type", "application/json")
				w.WriteHeader(status)
				_, _ = io.WriteString(w, response)
			})
			harness.Request(t, "POST", n.URL("/a"), strings.Repeat("a", size), append(headers, "X-Team", team, "Accept-Encoding", "gzip")...)
			used[team] += want
			testutil.Eventually(t, fmt.Sprint(team, " pays ", want), func() bool { return nodetest.LimitOf(n, t, "tokens", team).Used == used[team] })
		})
	}
	f("tiny", 10, 200, `{"usage":{"total_tokens":1}}`, 1)
	f("tiny", 200_000, 200, `{"a": 1}`, 100)
	f("tiny", 10, 200, `{}`, 100)
	f("zeros", 4000, 200, `{"usage":{"total_tokens":0}}`, 100)
	f("long", 0, 200, `"`+strings.Repeat("a", 99_998)+`"`, 100)
	f("compressed", 50, 200, `{}`, 100, "Content-Encoding", "gzip")
	f("compressed", 50, 200, `{"usage":{"total_tokens":7}}`, 7, "Content-Encoding", "gzip")
	f("array", 10, 200, `[{"usageMetadata":{"totalTokenCount":5}},{"usageMetadata":{"totalTokenCount":900}}]`, 900)
	f("array", 200_000, 400, `{}`, 0)
	f("bodiless", 0, 200, `{}`, 100, "Content-Encoding", "gzip")
}

func TestMCPClientFindsItsLogin(t *testing.T) {
	t.Parallel()
	guide, err := os.ReadFile(harness.Path("docs/guides/language-models.md"))
	if err != nil {
		t.Fatal(err)
	}
	n, _ := nodetest.Start(t, regexp.MustCompile("(?s)## MCP servers.*?(routes:.*?)```").FindStringSubmatch(string(guide))[1])
	const path = "/.well-known/oauth-protected-resource/mcp"
	for token, want := range map[string]string{"": "", "Bearer a.b.c": `, error="invalid_token"`} {
		want = `Bearer realm="api-gateway"` + want + `, resource_metadata="https://example.com` + path + `"`
		if got := n.Get("/mcp", "Authorization", token).Header.Get("Www-Authenticate"); got != want {
			t.Errorf("got %s, want %s", got, want)
		}
	}
	var document struct{ Resource string }
	n.Get(path).JSON(t, &document)
	if document.Resource != "https://example.com/mcp" {
		t.Errorf("got the resource %q", document.Resource)
	}
}

func TestCORSAllowsHeadersOfAPIKeys(t *testing.T) {
	t.Parallel()
	n, _ := nodetest.Start(t, `api_key_auth: {headers: [apikey]}
cors: {allow_origins: ["*"]}
routes:
  - {path: /global, upstream: "${UPSTREAM}"}
  - {path: /own, upstream: "${UPSTREAM}", cors: {allow_origins: ["*"]}}
  - {path: /listed, upstream: "${UPSTREAM}", cors: {allow_origins: ["*"], allow_headers: [X-A]}}`)
	const all = "Authorization, Content-Type, X-Request-ID, apikey"
	for path, want := range map[string]string{"/global": all, "/own": all, "/listed": "X-A"} {
		t.Run(testutil.CaseName(path), func(t *testing.T) {
			resp := harness.Request(t, "OPTIONS", n.URL(path), "", "Origin", "https://a.example", "Access-Control-Request-Method", "POST")
			if got := resp.Header.Get("Access-Control-Allow-Headers"); got != want {
				t.Errorf("%s allows %q, want %q", path, got, want)
			}
		})
	}
}
