package protocols

import (
	"context"
	"encoding/json/v2"
	"errors"
	"fmt"
	"io"
	"maps"
	"net/http"
	"net/http/httptest"
	"strings"
	"sync"
	"sync/atomic"
	"testing"

	"github.com/modelcontextprotocol/go-sdk/mcp"
	"github.com/openai/openai-go/v3"
	"github.com/openai/openai-go/v3/option"

	"github.com/go-api-gateway-pro/gateway/tests/harness"
	"github.com/go-api-gateway-pro/gateway/tests/harness/testutil"
)

// startThreeNodes starts a cluster with a real Redis.
func startThreeNodes(t *testing.T, routes string) []*harness.Node {
	t.Helper()
	harness.RequireRealRedis(t, "limits by a JSON field on three nodes")

	nodes := harness.StartCluster(t, 3, harness.Config{Redis: harness.StartRedis(t).Addr, Sections: routes})
	harness.WaitForRedis(t, nodes...)
	return nodes
}

// roundRobin sends each request to the next node, with the token of one user.
type roundRobin struct {
	nodes []*harness.Node
	token string
	sent  atomic.Int64
}

func newRoundRobinClient(t *testing.T, nodes []*harness.Node, user string) *http.Client {
	return &http.Client{Transport: &roundRobin{nodes: nodes, token: harness.Token(t, user)}}
}

func (b *roundRobin) RoundTrip(r *http.Request) (*http.Response, error) {
	r = r.Clone(r.Context())
	r.URL.Host = b.nodes[int(b.sent.Add(1))%len(b.nodes)].Addr
	r.Header.Set("Authorization", "Bearer "+b.token)
	return testutil.Client.Transport.RoundTrip(r)
}

// tally counts events by name. It is safe for concurrent use.
type tally struct {
	mu     sync.Mutex
	counts map[string]int
}

func (c *tally) add(name string) {
	c.mu.Lock()
	defer c.mu.Unlock()

	if c.counts == nil {
		c.counts = map[string]int{}
	}
	c.counts[name]++
}

func (c *tally) check(t *testing.T, what string, want map[string]int) {
	t.Helper()
	c.mu.Lock()
	defer c.mu.Unlock()

	if !maps.Equal(c.counts, want) {
		t.Errorf("%s: got %v, want %v", what, c.counts, want)
	}
}

// toolServer is an MCP server with the tools search and fetch, behind three nodes.
type toolServer struct {
	*mcp.Server
	nodes []*harness.Node
	calls tally // such as "search for ann"
}

// startToolServer allows each user 10 calls of search and 4 of fetch. A rate per day refills nothing during a test.
func startToolServer(t *testing.T, options mcp.StreamableHTTPOptions) *toolServer {
	t.Helper()
	s := &toolServer{Server: mcp.NewServer(&mcp.Implementation{Name: "tools", Version: "1"}, nil)}
	s.addTool("search")
	s.addTool("fetch")

	upstream := httptest.NewServer(mcp.NewStreamableHTTPHandler(
		func(*http.Request) *mcp.Server { return s.Server }, &options))
	t.Cleanup(upstream.Close)

	s.nodes = startThreeNodes(t, fmt.Sprintf(`
routes:
  - path: /mcp
    upstream: %q
    auth_required: true
    rate_limit:
      - name: tools
        key_by: [user, "json:params.name"]
        if_json: {method: tools/call}
        rate: 10
        burst: 10
        per: day
      - {name: fetch, key_by: user, quota: 4, per: month, if_json: {method: tools/call, params.name: fetch}}
`, upstream.URL))
	return s
}

type toolInput struct {
	Caller string `json:"caller"`
}

func (s *toolServer) addTool(name string) {
	mcp.AddTool(s.Server, &mcp.Tool{Name: name},
		func(_ context.Context, _ *mcp.CallToolRequest, input toolInput) (*mcp.CallToolResult, any, error) {
			s.calls.add(name + " for " + input.Caller)
			return &mcp.CallToolResult{}, nil, nil
		})
}

func (s *toolServer) connect(t *testing.T, user, version string, options *mcp.ClientOptions) *mcp.ClientSession {
	t.Helper()
	client := mcp.NewClient(&mcp.Implementation{Name: user, Version: "1"}, options)
	transport := &mcp.StreamableClientTransport{
		Endpoint:   s.nodes[0].URL("/mcp"),
		HTTPClient: newRoundRobinClient(t, s.nodes, user),
	}

	session, err := client.Connect(t.Context(), transport, &mcp.ClientSessionOptions{ProtocolVersion: version})
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { _ = session.Close() })

	if got := session.InitializeResult().ProtocolVersion; got != version {
		t.Fatalf("got the protocol version %s, want %s", got, version)
	}
	return session
}

// callTool returns "200", "429" or another error. The SDK reveals only the text of a status.
func callTool(t *testing.T, session *mcp.ClientSession, tool, caller string) string {
	_, err := session.CallTool(t.Context(), &mcp.CallToolParams{Name: tool, Arguments: toolInput{caller}})
	switch {
	case err == nil:
		return "200"
	case strings.Contains(err.Error(), http.StatusText(http.StatusTooManyRequests)):
		return "429"
	}
	return err.Error()
}

func TestMCPSDKGetsExactLimitsForEachTool(t *testing.T) {
	t.Parallel()
	for _, c := range []struct {
		name    string
		version string
		options mcp.StreamableHTTPOptions
	}{
		{"a session with streams", "2025-11-25", mcp.StreamableHTTPOptions{}},
		{"a session with JSON", "2025-11-25", mcp.StreamableHTTPOptions{JSONResponse: true}},
		{"stateless with streams", "2026-07-28", mcp.StreamableHTTPOptions{Stateless: true}},
		{"stateless with JSON", "2026-07-28", mcp.StreamableHTTPOptions{Stateless: true, JSONResponse: true}},
	} {
		t.Run(c.name, func(t *testing.T) {
			t.Parallel()
			server := startToolServer(t, c.options)

			// Each user calls each tool 15 times at once.
			var outcomes tally
			var calls sync.WaitGroup
			for _, user := range []string{"ann", "bob"} {
				session := server.connect(t, user, c.version, nil)
				for range 15 {
					calls.Go(func() { outcomes.add(callTool(t, session, "search", user)) })
					calls.Go(func() { outcomes.add(callTool(t, session, "fetch", user)) })
				}
			}
			calls.Wait()

			server.calls.check(t, "the calls that the server ran", map[string]int{
				"search for ann": 10,
				"search for bob": 10,
				"fetch for ann":  4,
				"fetch for bob":  4,
			})
			outcomes.check(t, "the outcomes", map[string]int{"200": 28, "429": 32}) // the sum above, and the rest of 60
		})
	}
}

// The GET that opens a session's stream and the DELETE that ends the session have no body, and so no JSON fields.
func TestMCPSessionSurvivesA429(t *testing.T) {
	t.Parallel()
	server := startToolServer(t, mcp.StreamableHTTPOptions{})
	var isNotified atomic.Bool
	session := server.connect(t, "ann", "2025-11-25", &mcp.ClientOptions{
		ToolListChangedHandler: func(context.Context, *mcp.ToolListChangedRequest) { isNotified.Store(true) },
	})

	for i, want := range []string{"200", "200", "200", "200", "429"} {
		if got := callTool(t, session, "fetch", "ann"); got != want {
			t.Fatalf("call %d of fetch: got %s, want %s", i+1, got, want)
		}
	}

	// Other tools and other methods still work.
	if got := callTool(t, session, "search", "ann"); got != "200" {
		t.Errorf("search: got %s, want 200", got)
	}
	if _, err := session.ListTools(t.Context(), nil); err != nil {
		t.Errorf("cannot list the tools: %v", err)
	}
	server.calls.check(t, "the calls that the server ran", map[string]int{"fetch for ann": 4, "search for ann": 1})

	// A notification that belongs to no call can only arrive in the response to the GET.
	server.addTool("translate")
	testutil.Eventually(t, "the client is notified of the new tool", isNotified.Load)

	// Only the DELETE makes the server end the session.
	if got := server.countSessions(); got != 1 {
		t.Fatalf("the server has %d sessions, want 1", got)
	}
	if err := session.Close(); err != nil {
		t.Fatal(err)
	}
	testutil.Eventually(t, "the server has ended the session", func() bool { return server.countSessions() == 0 })
}

func (s *toolServer) countSessions() (count int) {
	for range s.Sessions() {
		count++
	}
	return count
}

// modelServers are two upstreams behind three nodes. Each serves any model that it is asked for, for 1,000 tokens.
type modelServers struct {
	nodes        []*harness.Node
	small, large tally // such as "large-1 for ann"
}

// startModelServers allows each user 10 calls of each model, and 25,000 tokens of all large models together.
func startModelServers(t *testing.T) *modelServers {
	t.Helper()
	s := &modelServers{}
	s.nodes = startThreeNodes(t, fmt.Sprintf(`
routes:
  - path: /v1/chat/completions
    auth_required: true
    require: {json: {model: [small, "large-*"]}}
    upstreams:
      - {url: %q}
      - {url: %q, if_json: {model: "large-*"}}
    rate_limit:
      - {name: calls, key_by: [user, "json:model"], rate: 10, burst: 10, per: day}
      - name: large
        key_by: user
        if_json: {model: "large-*"}
        quota: 25000
        per: month
        cost: 500
        cost_from: llm_tokens
`, serveModels(t, &s.small), serveModels(t, &s.large)))
	return s
}

// serveModels starts an upstream that counts its requests, and returns its URL.
func serveModels(t *testing.T, received *tally) string {
	const counts = `"usage":{"prompt_tokens":900,"completion_tokens":100,"total_tokens":1000}`

	server := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		var request struct {
			Model  string `json:"model"`
			User   string `json:"user"`
			Stream bool   `json:"stream"`
		}
		if err := json.UnmarshalRead(r.Body, &request); err != nil {
			t.Errorf("the upstream cannot read a request: %v", err)
		}
		received.add(request.Model + " for " + request.User)

		if !request.Stream {
			w.Header().Set("Content-Type", "application/json")
			_, _ = io.WriteString(w, `{"choices":[{"message":{"role":"assistant","content":"Hi"}}],`+counts+`}`)
			return
		}
		w.Header().Set("Content-Type", "text/event-stream")
		for _, data := range []string{`{"choices":[{"delta":{"content":"Hi"}}]}`, `{` + counts + `}`, "[DONE]"} {
			_, _ = io.WriteString(w, "data: "+data+"\n\n")
			_ = http.NewResponseController(w).Flush()
		}
	}))
	t.Cleanup(server.Close)
	return server.URL
}

// connect returns a function that sends a user's prompt to a model. It returns the status, or another error.
func (s *modelServers) connect(t *testing.T, user string, isStreamed bool) func(model string) string {
	client := openai.NewClient(
		option.WithBaseURL(s.nodes[0].URL("/v1")),
		option.WithAPIKey(harness.Token(t, user)),
		option.WithHTTPClient(newRoundRobinClient(t, s.nodes, user)),
		option.WithMaxRetries(0))

	return func(model string) string {
		request := openai.ChatCompletionNewParams{
			Model:    model,
			User:     openai.String(user),
			Messages: []openai.ChatCompletionMessageParamUnion{openai.UserMessage(`Explain {"model": "small"}.`)},
		}

		var err error
		if isStreamed {
			request.StreamOptions.IncludeUsage = openai.Bool(true)
			err = drain(client.Chat.Completions.NewStreaming(t.Context(), request))
		} else {
			_, err = client.Chat.Completions.New(t.Context(), request)
		}

		if refusal, ok := errors.AsType[*openai.Error](err); ok {
			return fmt.Sprint(refusal.StatusCode)
		}
		if err != nil {
			return err.Error()
		}
		return "200"
	}
}

// runWholeAndStreamed runs a test with whole responses and with streamed ones.
func runWholeAndStreamed(t *testing.T, test func(t *testing.T, isStreamed bool)) {
	for name, isStreamed := range map[string]bool{"whole": false, "streamed": true} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			test(t, isStreamed)
		})
	}
}

func TestOpenAISDKGetsExactLimitsForEachModel(t *testing.T) {
	t.Parallel()
	runWholeAndStreamed(t, func(t *testing.T, isStreamed bool) {
		servers := startModelServers(t)

		// Each user calls each model 15 times at once. 20 calls of large models stay below the budget of tokens.
		var outcomes tally
		var calls sync.WaitGroup
		for _, user := range []string{"ann", "bob"} {
			chat := servers.connect(t, user, isStreamed)
			for range 15 {
				for _, model := range []string{"small", "large-1", "large-2"} {
					calls.Go(func() { outcomes.add(chat(model)) })
				}
			}
		}
		calls.Wait()

		servers.small.check(t, "the small upstream", map[string]int{"small for ann": 10, "small for bob": 10})
		servers.large.check(t, "the large upstream", map[string]int{
			"large-1 for ann": 10,
			"large-1 for bob": 10,
			"large-2 for ann": 10,
			"large-2 for bob": 10,
		})
		outcomes.check(t, "the outcomes", map[string]int{"200": 60, "429": 30}) // the sum above, and the rest of 90
	})
}

func TestOpenAISDKHasABudgetOnlyForLargeModels(t *testing.T) {
	t.Parallel()
	runWholeAndStreamed(t, func(t *testing.T, isStreamed bool) {
		servers := startModelServers(t)
		chat := servers.connect(t, "ann", isStreamed)
		expect := func(model, want string) {
			t.Helper()
			if got := chat(model); got != want {
				t.Fatalf("%s: got %s, want %s", model, got, want)
			}
		}

		// 25 calls of 1,000 tokens use up the budget. A node charges the tokens after the response.
		expect("small", "200")
		for i := range 25 {
			expect(fmt.Sprint("large-", 1+i/10), "200")

			want := (i + 1) * 1000
			testutil.Eventually(t, fmt.Sprint(want, " tokens are used"), func() bool {
				var state struct{ Used int }
				servers.nodes[0].AdminRequest("GET", "/limits/large?key=ann", "").JSON(t, &state)
				return state.Used == want
			})
		}

		for range servers.nodes {
			expect("large-4", "429")
		}
		expect("small", "200")

		servers.small.check(t, "the small upstream", map[string]int{"small for ann": 2})
		servers.large.check(t, "the large upstream", map[string]int{
			"large-1 for ann": 10,
			"large-2 for ann": 10,
			"large-3 for ann": 5,
		})
	})
}

// An alias or the upstream's default model could be a large model that the budget does not count.
func TestOpenAISDKCannotCallAnUnlistedModel(t *testing.T) {
	t.Parallel()
	runWholeAndStreamed(t, func(t *testing.T, isStreamed bool) {
		servers := startModelServers(t)
		chat := servers.connect(t, "ann", isStreamed)

		for _, model := range []string{"latest", "large", "Large-1", "small ", "org/large-1", ""} {
			if got := chat(model); got != "403" {
				t.Errorf("model %q: got %s, want 403", model, got)
			}
		}

		servers.small.check(t, "the small upstream", nil)
		servers.large.check(t, "the large upstream", nil)
	})
}
