package protocols

import (
	"fmt"
	"io"
	"net/http"
	"strings"
	"testing"

	"github.com/go-api-gateway-pro/gateway/tests/harness/nodetest"
	"github.com/go-api-gateway-pro/gateway/tests/harness/testutil"
)

// bufferRoutes are for a node with bufferMemory, of which each client can use a quarter: clientShare bytes.
const (
	bufferRoutes = `
defaults: {upstream: "${UPSTREAM}", buffer_requests: true, max_body_bytes: unlimited}
routes:
  - {path: /buffer}
  - {path: /limited, max_body_bytes: 100000}
  - {path: /retried, retry: {attempts: 1, methods: [POST], max_body_bytes: 1}}
  - {path: /stream, stream_requests: true}
`
	bufferMemory = "max_buffered_bytes: 1200000"
	clientShare  = 300_000
)

// With buffer_requests, the upstream gets a Content-Length even if the client has sent none. A body that does not fit
// into the client's share of the buffers is refused.
func TestBufferedRequestsReachTheUpstreamWithALength(t *testing.T) {
	t.Parallel()
	type received struct {
		body          string
		contentLength int64
	}

	const noLength = -1
	const budget = "server.max_buffered_bytes is 1200000"
	tests := []struct {
		path        string
		size        int
		sendsLength bool

		wantStatus int
		wantLength int64 // at the upstream
		wantLog    string
	}{
		{path: "/buffer", size: 100, wantStatus: 200, wantLength: 100},
		{path: "/buffer", size: 8000, wantStatus: 200, wantLength: 8000},
		{path: "/buffer", size: 9000, wantStatus: 200, wantLength: 9000}, // above the 8 KiB that all routes buffer
		// Without a length, the buffer needs room for one more byte, to show that the body has ended.
		{path: "/buffer", size: clientShare - 1, wantStatus: 200, wantLength: clientShare - 1},
		{path: "/buffer", size: clientShare, sendsLength: true, wantStatus: 200, wantLength: clientShare},
		{path: "/buffer", size: clientShare + 1, sendsLength: true, wantStatus: 413, wantLog: budget},
		{path: "/buffer", size: clientShare + 1, wantStatus: 413, wantLog: budget},
		{path: "/limited", size: 100_000, wantStatus: 200, wantLength: 100_000},
		{path: "/limited", size: 100_001, wantStatus: 413},
		// retry.max_body_bytes, which is 1 here, does not limit buffer_requests.
		{path: "/retried", size: 9000, wantStatus: 200, wantLength: 9000},
		{path: "/stream", size: 2 * clientShare, wantStatus: 200, wantLength: noLength}, // overrides the default
	}
	clients := map[string]*http.Client{"HTTP1": testutil.Client, "HTTP2": h2cClient(t)}
	for _, test := range tests {
		for protocol, client := range clients {
			t.Run(testutil.CaseName(protocol, test.path, test.size, test.sendsLength), func(t *testing.T) {
				t.Parallel()

				// Each case has its own node, because a request may still hold its buffer after its response.
				node, upstream := nodetest.Start(t, bufferRoutes, bufferMemory)
				requests := make(chan received, 1)
				upstream.Handle(func(_ http.ResponseWriter, r *http.Request) {
					body, _ := io.ReadAll(r.Body)
					requests <- received{body: string(body), contentLength: r.ContentLength}
				})

				body := strings.Repeat("0123456789", test.size)[:test.size]
				req, _ := http.NewRequestWithContext(t.Context(), "POST", node.URL(test.path), strings.NewReader(body))
				if !test.sendsLength {
					req.ContentLength = noLength
				}

				resp, err := client.Do(req)
				if err != nil {
					t.Fatal(err)
				}
				_ = resp.Body.Close()

				// The node logs a request when it has ended, so nothing reaches the upstream later.
				nodetest.WaitForLog(t, node, fmt.Sprintf(`"status":%d`, resp.StatusCode), test.wantLog)

				var got, want received // both stay empty if the request is refused
				if len(requests) > 0 {
					got = <-requests
				}
				if test.wantStatus == http.StatusOK {
					want = received{body: body, contentLength: test.wantLength}
				}
				if resp.StatusCode != test.wantStatus {
					t.Errorf("got status %d, want %d", resp.StatusCode, test.wantStatus)
				}
				if got != want {
					t.Errorf("the upstream got %d bytes with the length %d, want %d with %d",
						len(got.body), got.contentLength, len(want.body), want.contentLength)
				}
			})
		}
	}
}

// A body that would fit at another time gets a 503, which invites a retry, instead of a 413.
func TestBufferedRequestIsRefusedWhileTheMemoryIsInUse(t *testing.T) {
	t.Parallel()
	node, upstream := nodetest.Start(t, bufferRoutes, bufferMemory)
	arrived := make(chan struct{}, 2)
	released := make(chan struct{})
	defer close(released)
	upstream.Handle(func(http.ResponseWriter, *http.Request) {
		arrived <- struct{}{}
		<-released
	})

	// One such request takes two thirds of the client's share.
	request := "POST /buffer HTTP/1.1\r\nHost: a\r\nContent-Length: 200000\r\n\r\n" + strings.Repeat("x", 200_000)
	nodetest.Dial(t, node, request)
	testutil.Receive(t, "the upstream has the first request", arrived)

	_, r := nodetest.Dial(t, node, request)

	if resp := expectResponse(t, r, http.StatusServiceUnavailable); resp.Header.Get("Retry-After") == "" {
		t.Errorf("got the headers %v, want Retry-After", resp.Header)
	}
	if len(arrived) > 0 {
		t.Error("the upstream got the second request")
	}
}

// A client of a bidirectional stream waits for a response before it finishes its request.
func TestGRPCCallsAreNotBuffered(t *testing.T) {
	t.Parallel()
	node, _ := nodetest.Start(t, `routes: [{path: "/*", upstream: "${HTTP2_UPSTREAM}", buffer_requests: true}]`)

	// The client sends one message, and leaves its request open.
	message := grpcMessage("hi")
	body, sender := io.Pipe()
	defer sender.Close()
	go func() { _, _ = io.WriteString(sender, message) }()

	req, _ := http.NewRequestWithContext(t.Context(), http.MethodPost, node.URL("/echo.Echo/Call"), body)
	req.Header.Set("Content-Type", "application/grpc")
	resp, err := h2cClient(t).Do(req)
	if err != nil {
		t.Fatal(err)
	}
	defer resp.Body.Close()
	defer sender.Close() // first, because closing the response waits for the request

	expectNext(t, resp.Body, message) // the upstream's echo
}
