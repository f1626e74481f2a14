package operations

import (
	"fmt"
	"io"
	"net"
	"net/http"
	"regexp"
	"runtime"
	"strings"
	"testing"
	"time"

	"github.com/go-api-gateway-pro/gateway/tests/harness"
	"github.com/go-api-gateway-pro/gateway/tests/harness/nodetest"
	"github.com/go-api-gateway-pro/gateway/tests/harness/testutil"
)

// slowNode is a node whose clock the test can advance, so that a request seems to have taken that long.
type slowNode struct {
	*harness.Node

	upstream *harness.Upstream
	clock    *testutil.Clock
}

// startSlowNode is like nodetest.Start. The node's clock runs until the test ends.
func startSlowNode(t *testing.T, sections string) *slowNode {
	t.Helper()
	node := &slowNode{upstream: harness.StartUpstream(t), clock: testutil.NewRunningClock()}
	node.Node = harness.StartWithClock(t, nodetest.ConfigFile(sections), node.clock.Now, "UPSTREAM="+node.upstream.URL)
	return node
}

// The clock advances by 40 s while one request is at the upstream and another waits for its permit. Both must be above
// the histogram's bucket of 30 s.
func TestLatencyIncludesTheQueue(t *testing.T) {
	t.Parallel()
	node := startSlowNode(t, `
routes:
  - name: queue
    path: [/held, /queued]
    upstream: "${UPSTREAM}"
    timeout_ms: unlimited
    rate_limit: {concurrency: 1, key_by: global, wait_ms: 60000}
`)

	release := nodetest.HoldRequest(t, node.Node, node.upstream, "/held")
	done := make(chan error)
	go func() {
		_, err := (*harness.Client)(testutil.Client).Send(t.Context(), "GET", node.URL("/queued"), "")
		done <- err
	}()
	testutil.Eventually(t, "the second request is queued", nodetest.IsWaiting(node.Node, 1))

	node.clock.Advance(40 * time.Second)
	release()
	if err := <-done; err != nil {
		t.Fatal(err)
	}

	if above, all := node.Metrics().Above("http_request_duration_seconds", "30"); above != 2 {
		t.Errorf("%g of %g requests took more than 30 s, want both", above, all)
	}
}

// The metrics and the log have the status that describes what the client got: 499 if it has left, and 502 if the body
// breaks off. The bill is for the upstream's response, so each case is charged one request.
func TestUndeliveredResponsesAreNoSuccess(t *testing.T) {
	t.Parallel()
	if runtime.GOOS != "linux" {
		t.Skip("other systems notice a disconnect only when the response is written")
	}

	// The client disconnects, and 7 s later the upstream responds. The node checks whether the client is still there
	// only for a request that has taken 250 ms.
	leaveBefore := func(status, bodyBytes int) func(*testing.T, *slowNode) {
		return func(t *testing.T, node *slowNode) {
			arrived := make(chan struct{})
			left := make(chan struct{})
			node.upstream.Handle(func(w http.ResponseWriter, _ *http.Request) {
				close(arrived)
				<-left
				w.WriteHeader(status)
				_, _ = w.Write(make([]byte, bodyBytes))
			})

			client, _ := nodetest.Dial(t, node.Node, "GET /a HTTP/1.1\r\nHost: a\r\n\r\n")
			<-arrived
			_ = client.Close()
			node.clock.Advance(7 * time.Second)
			close(left)
		}
	}

	// The upstream aborts a 200 after the client has received its headers.
	cutOff := func(t *testing.T, node *slowNode, contentType string) {
		received := make(chan struct{})
		node.upstream.Handle(func(w http.ResponseWriter, _ *http.Request) {
			w.Header().Set("Content-Type", contentType)
			_, _ = io.WriteString(w, "data: the beginning\n\n")
			_ = http.NewResponseController(w).Flush()
			<-received
			panic(http.ErrAbortHandler)
		})

		resp, err := testutil.Client.Get(node.URL("/a"))
		close(received)
		if err != nil {
			t.Fatal(err)
		}
		defer resp.Body.Close()
		if _, err := io.ReadAll(resp.Body); err == nil {
			t.Error("the body is complete")
		}
	}

	const orCanceled = "|context canceled" // on a busy machine, a periodic check can notice the disconnect first
	const incomplete = "incomplete message from the upstream"
	tests := []struct {
		name       string
		send       func(*testing.T, *slowNode) // one request to /a
		wantStatus int                         // in the log and the metrics
		wantError  string                      // regular expression
	}{
		{
			name:       "the client has left",
			send:       leaveBefore(http.StatusOK, 10),
			wantStatus: 499,
			wantError:  "status 200 came after the client had left" + orCanceled,
		},
		{
			name:       "the client has left before a 404",
			send:       leaveBefore(http.StatusNotFound, 10),
			wantStatus: 499,
			wantError:  "status 404 came after" + orCanceled,
		},
		{
			name:       "the client has left before a stream",
			send:       leaveBefore(http.StatusOK, 1<<20),
			wantStatus: 499,
			wantError:  "status 200 came after" + orCanceled,
		},
		{
			// The control: a response that is just as late is a success if the client is still there.
			name: "the client has waited",
			send: func(_ *testing.T, node *slowNode) {
				node.upstream.Handle(func(http.ResponseWriter, *http.Request) { node.clock.Advance(7 * time.Second) })
				node.Get("/a")
			},
			wantStatus: 200,
		},
		{
			name: "the body is cut off",
			send: func(t *testing.T, node *slowNode) {
				cutOff(t, node, "text/plain")
				testutil.Eventually(t, "the refusals have the cause", func() bool {
					return strings.Contains(node.AdminRequest("GET", "/refusals", "").Body, incomplete)
				})
			},
			wantStatus: 502,
			wantError:  incomplete,
		},
		{
			name:       "an event stream is cut off",
			send:       func(t *testing.T, node *slowNode) { cutOff(t, node, "text/event-stream") },
			wantStatus: 200, // the events so far were delivered
			wantError:  incomplete,
		},
	}
	for _, test := range tests {
		t.Run(test.name, func(t *testing.T) {
			t.Parallel()
			node := startSlowNode(t, `
routes: [{path: /a, upstream: "${UPSTREAM}", rate_limit: {name: calls, quota: 10, per: day, key_by: ip}}]
`)

			test.send(t, node)

			line := nodetest.WaitForLog(t, node.Node, `"path":"/a"`)
			if !strings.Contains(line, fmt.Sprint(`"status":`, test.wantStatus)) {
				t.Errorf("got the line %s, want the status %d", line, test.wantStatus)
			}
			if !regexp.MustCompile(test.wantError).MatchString(line) {
				t.Errorf("got the line %s, want the error %q", line, test.wantError)
			}
			class := fmt.Sprintf(`status="%dxx"`, test.wantStatus/100)
			if got := node.Metrics().Sum("http_requests_total", `route="/a"`, class); got != 1 {
				t.Errorf("%g requests have %s, want 1", got, class)
			}
			if used := nodetest.LimitOf(t, node.Node, "calls", "127.0.0.1").Used; used != 1 {
				t.Errorf("%d requests are billed, want 1", used)
			}
		})
	}
}

// The client makes the upstream's stream break off. That must not count as a 502, or a stranger could raise an alarm.
func TestStreamThatItsClientEndsIsNoFailure(t *testing.T) {
	t.Parallel()
	f := func(name string, send func(*testing.T, *harness.Node)) {
		t.Helper()
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			node, upstream := nodetest.Start(t, `
routes: [{path: /a, upstream: "${HTTP2_UPSTREAM}", stream_requests: true}]
`)
			upstream.Handle(func(w http.ResponseWriter, r *http.Request) {
				w.Header().Set("Content-Type", r.Header.Get("Content-Type"))
				_, _ = io.WriteString(w, "\x00\x00\x00\x00\x00") // an empty gRPC message
				_ = http.NewResponseController(w).Flush()
				<-r.Context().Done()
			})
			send(t, node)

			if line := nodetest.WaitForLog(t, node, `"path":"/a"`); strings.Contains(line, `"status":502`) {
				t.Errorf("got the line %s, want another status than 502", line)
			}
		})
	}

	f("a gRPC deadline", func(t *testing.T, node *harness.Node) {
		client := (*harness.Client)(nodetest.HTTP2Client(t, nil))
		_, _ = client.Send(t.Context(), "POST", node.URL("/a"), "\x00\x00\x00\x00\x00",
			"Content-Type", "application/grpc", "Te", "trailers", "Grpc-Timeout", "300m") // 300 ms
	})
	f("a broken upload", func(t *testing.T, node *harness.Node) {
		client, responses := nodetest.Dial(t, node, "POST /a HTTP/1.1\r\nHost: a\r\nContent-Type: text/plain\r\n"+
			"Transfer-Encoding: chunked\r\n\r\n"+nodetest.Chunk(10))
		// The upload breaks only after the response has begun.
		if _, err := responses.ReadString('\n'); err != nil {
			t.Fatal(err)
		}
		_, _ = io.WriteString(client, "zz\r\n") // not the size of a chunk
	})
}

// A client has given up if it leaves after waiting for 1.5 s. Several times in a row count once for a caller, which is
// a user, or else an address.
func TestClientsThatGiveUpAreCounted(t *testing.T) {
	t.Parallel()
	if runtime.GOOS != "linux" {
		t.Skip("other systems notice a disconnect only when the response is written")
	}
	ann := "Authorization: Bearer " + harness.Token(t, "ann")
	bob := "Authorization: Bearer " + harness.Token(t, "bob")
	callers := []struct {
		name      string
		header    string
		wantCount float64 // after this caller has left
	}{
		{"an address", "X-Forwarded-For: 192.0.2.1", 1},
		{"the same address again", "X-Forwarded-For: 192.0.2.1", 1},
		{"another address", "X-Forwarded-For: 192.0.2.2", 2},
		{"a user", ann, 3},
		{"the same user again", ann, 3},
		{"another user at the same address", bob, 4},
	}
	node, upstream := nodetest.Start(t, `routes: [{path: /a, upstream: "${UPSTREAM}", auth_optional: true}]`,
		"trusted_proxies: [127.0.0.1]")

	arrived := make(chan struct{})
	upstream.Handle(func(_ http.ResponseWriter, r *http.Request) {
		arrived <- struct{}{}
		<-r.Context().Done()
	})

	// All callers wait for the upstream, which hangs.
	var clients []net.Conn
	for _, caller := range callers {
		client, _ := nodetest.Dial(t, node, "GET /a HTTP/1.1\r\nHost: a\r\n"+caller.header+"\r\n\r\n")
		clients = append(clients, client)
		<-arrived
	}
	time.Sleep(1500 * time.Millisecond) // just long enough

	// They leave one after the other. A request is counted before it is logged.
	for i, caller := range callers {
		_ = clients[i].Close()
		testutil.Eventually(t, "the request is logged", func() bool { return node.Log.Count(`"status":499`) == i+1 })

		if got := node.Metrics().Sum("gateway_requests_given_up_total", `route="/a"`); got != caller.wantCount {
			t.Fatalf("%s has left: got a count of %v, want %v", caller.name, got, caller.wantCount)
		}
	}
}
