package operations

import (
	"io"
	"net"
	"net/http"
	"regexp"
	"runtime"
	"strings"
	"sync/atomic"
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
	skipped  atomic.Int64 // nanoseconds
}

func startSlowNode(t *testing.T, sections string, server ...string) *slowNode {
	t.Helper()
	n := &slowNode{upstream: harness.StartUpstream(t)}
	now := func() time.Time { return time.Now().Add(time.Duration(n.skipped.Load())) }
	n.Node = harness.StartWithClock(t, nodetest.ConfigFile(sections, server...), now, "UPSTREAM="+n.upstream.URL)
	return n
}

func (n *slowNode) skip(d time.Duration) { n.skipped.Add(int64(d)) }

func TestLatencyIncludesTheQueue(t *testing.T) {
	t.Parallel()
	n := startSlowNode(t, `routes:
  - {path: [/held, /queued], name: queue, upstream: "${UPSTREAM}", timeout_ms: unlimited,
     rate_limit: {concurrency: 1, key_by: global, wait_ms: 60000}}`)

	release := nodetest.HoldRequest(t, n.Node, n.upstream, "/held")
	done := make(chan error)
	go func() {
		_, err := (*harness.Client)(testutil.Client).Send(t.Context(), "GET", n.URL("/queued"), "")
		done <- err
	}()
	testutil.Eventually(t, "the second request is queued", nodetest.IsWaiting(n.Node, 1))

	n.skip(40 * time.Second)
	release()
	if err := <-done; err != nil {
		t.Fatal(err)
	}

	if above, all := n.Metrics().Above("http_request_duration_seconds", "30"); above != 2 {
		t.Errorf("%g of %g requests took more than 30 s, want both", above, all)
	}
}

// The metrics and the log have the status that describes what the client got. The bill is for the upstream's response.
func TestUndeliveredResponsesAreNoSuccess(t *testing.T) {
	t.Parallel()
	if runtime.GOOS != "linux" {
		t.Skip("other systems notice a disconnect only when the response is written")
	}

	// send makes one request to the route /a.
	f := func(name string, send func(*testing.T, *slowNode), wantStatus, wantError string) {
		t.Helper()
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			n := startSlowNode(t, `routes:
  - {path: /a, upstream: "${UPSTREAM}", rate_limit: {name: calls, quota: 10, per: day, key_by: ip}}`)
			send(t, n)

			line := nodetest.WaitForLog(t, n.Node, `"path":"/a"`)
			if !strings.Contains(line, `"status":`+wantStatus) || !regexp.MustCompile(wantError).MatchString(line) {
				t.Errorf("got the line %s, want the status %s and the error %q", line, wantStatus, wantError)
			}
			class := `status="` + wantStatus[:1] + `xx"`
			if got := n.Metrics().Sum("http_requests_total", `route="/a"`, class); got != 1 {
				t.Errorf("%g requests have %s, want 1", got, class)
			}
			if used := nodetest.LimitOf(n.Node, t, "calls", "127.0.0.1").Used; used != 1 {
				t.Errorf("%d requests are billed, want 1", used)
			}
		})
	}

	leaveBefore := func(status, bodyBytes int) func(*testing.T, *slowNode) {
		return func(t *testing.T, n *slowNode) {
			t.Helper()
			arrived := make(chan struct{})
			left := make(chan struct{})
			n.upstream.Handle(func(w http.ResponseWriter, _ *http.Request) {
				close(arrived)
				<-left
				w.WriteHeader(status)
				_, _ = w.Write(make([]byte, bodyBytes))
			})

			client, _ := nodetest.Dial(t, n.Node, "GET /a HTTP/1.1\r\nHost: a\r\n\r\n")
			<-arrived
			_ = client.Close()
			n.skip(7 * time.Second)
			close(left)
		}
	}
	const orCanceled = "|context canceled" // on a busy machine, a periodic check can notice the disconnect first
	f("the client has left", leaveBefore(200, 10), "499", "status 200 came after the client had left"+orCanceled)
	f("the client has left before a 404", leaveBefore(404, 10), "499", "status 404 came after"+orCanceled)
	f("the client has left before a stream", leaveBefore(200, 1<<20), "499", "status 200 came after"+orCanceled)

	f("the client has waited", func(_ *testing.T, n *slowNode) {
		n.upstream.Handle(func(http.ResponseWriter, *http.Request) { n.skip(7 * time.Second) })
		n.Get("/a")
	}, "200", "")

	cutOff := func(contentType string) func(*testing.T, *slowNode) {
		return func(t *testing.T, n *slowNode) {
			t.Helper()
			received := make(chan struct{})
			n.upstream.Handle(func(w http.ResponseWriter, _ *http.Request) {
				w.Header().Set("Content-Type", contentType)
				_, _ = io.WriteString(w, "data: the beginning\n\n")
				_ = http.NewResponseController(w).Flush()
				<-received
				panic(http.ErrAbortHandler)
			})

			resp, err := testutil.Client.Get(n.URL("/a"))
			close(received)
			if err != nil {
				t.Fatal(err)
			}
			defer resp.Body.Close()
			if _, err := io.ReadAll(resp.Body); err == nil {
				t.Error("the body is complete")
			}
		}
	}
	f("the body is cut off", func(t *testing.T, n *slowNode) {
		cutOff("text/plain")(t, n)
		testutil.Eventually(t, "the refusals have the cause", func() bool {
			return strings.Contains(n.AdminRequest("GET", "/refusals", "").Body, "incomplete message from the upstream")
		})
	}, "502", "incomplete message from the upstream")
	f("an event stream is cut off", cutOff("text/event-stream"), "200", "incomplete message from the upstream")
}

// The client makes the upstream's stream break off. That must not count as a 502, or a stranger could raise an alarm.
func TestStreamThatItsClientEndsIsNoFailure(t *testing.T) {
	t.Parallel()
	f := func(name string, send func(*testing.T, *harness.Node)) {
		t.Helper()
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			n, upstream := nodetest.Start(t, `routes: [{path: /a, upstream: "${HTTP2_UPSTREAM}", stream_requests: true}]`)
			upstream.Handle(func(w http.ResponseWriter, r *http.Request) {
				w.Header().Set("Content-Type", r.Header.Get("Content-Type"))
				_, _ = io.WriteString(w, "\x00\x00\x00\x00\x00")
				_ = http.NewResponseController(w).Flush()
				<-r.Context().Done()
			})
			send(t, n)

			if line := nodetest.WaitForLog(t, n, `"path":"/a"`); strings.Contains(line, `"status":502`) {
				t.Errorf("got the line %s", line)
			}
		})
	}

	f("a gRPC deadline", func(t *testing.T, n *harness.Node) {
		client := (*harness.Client)(nodetest.HTTP2Client(t, nil))
		_, _ = client.Send(t.Context(), "POST", n.URL("/a"), "\x00\x00\x00\x00\x00",
			"Content-Type", "application/grpc", "Te", "trailers", "Grpc-Timeout", "300m")
	})
	f("a broken upload", func(t *testing.T, n *harness.Node) {
		client, responses := nodetest.Dial(t, n, "POST /a HTTP/1.1\r\nHost: a\r\nContent-Type: text/plain\r\n"+
			"Transfer-Encoding: chunked\r\n\r\n"+nodetest.Chunk(10))
		if _, err := responses.ReadString('\n'); err != nil {
			t.Fatal(err)
		}
		_, _ = io.WriteString(client, "zz\r\n")
	})
}

// A caller is a user, or else an address. Each of these four leaves while the upstream hangs.
func TestClientsThatGiveUpAreCounted(t *testing.T) {
	t.Parallel()
	if runtime.GOOS != "linux" {
		t.Skip("other systems notice a disconnect only when the response is written")
	}
	callers := []string{
		"X-Forwarded-For: 192.0.2.1",
		"X-Forwarded-For: 192.0.2.2",
		"Authorization: Bearer " + harness.Token(t, "ann"),
		"Authorization: Bearer " + harness.Token(t, "bob"),
	}
	n, upstream := nodetest.Start(t, `routes: [{path: /a, upstream: "${UPSTREAM}", auth_optional: true}]`,
		"trusted_proxies: [127.0.0.1]")

	arrived := make(chan struct{})
	upstream.Handle(func(_ http.ResponseWriter, r *http.Request) {
		arrived <- struct{}{}
		<-r.Context().Done()
	})

	var clients []net.Conn
	for _, caller := range callers {
		client, _ := nodetest.Dial(t, n, "GET /a HTTP/1.1\r\nHost: a\r\n"+caller+"\r\n\r\n")
		clients = append(clients, client)
		<-arrived
	}

	time.Sleep(1500 * time.Millisecond) // the time of an upstream is measured with the real clock
	for _, client := range clients {
		_ = client.Close()
	}

	testutil.Eventually(t, "all callers have given up", func() bool {
		return n.Metrics().Sum("gateway_requests_given_up_total", `route="/a"`) == float64(len(callers))
	})
}
