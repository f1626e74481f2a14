package protocols

import (
	"io"
	"net/http"
	"strings"
	"testing"

	"github.com/go-api-gateway-pro/gateway/tests/harness"
	"github.com/go-api-gateway-pro/gateway/tests/harness/nodetest"
	"github.com/go-api-gateway-pro/gateway/tests/harness/testutil"
)

// bufferRoutes are for a node whose clients can each buffer clientShare bytes.
const (
	bufferRoutes = `defaults: {upstream: "${UPSTREAM}", buffer_requests: true, max_body_bytes: unlimited}
routes:
  - {path: /buffer}
  - {path: /limited, max_body_bytes: 100000}
  - {path: /retried, retry: {attempts: 1, methods: [POST], max_body_bytes: 1}}
  - {path: /stream, stream_requests: true}
`
	bufferMemory = "max_buffered_bytes: 1200000"
	clientShare  = 300_000
)

func TestBufferRequests(t *testing.T) {
	t.Parallel()
	n, upstream := nodetest.Start(t, bufferRoutes, bufferMemory)

	type received struct {
		body          string
		contentLength int64
	}
	requests := make(chan received, 1)
	upstream.Handle(func(_ http.ResponseWriter, r *http.Request) {
		body, _ := io.ReadAll(r.Body)
		requests <- received{body: string(body), contentLength: r.ContentLength}
	})

	type testCase struct {
		path         string
		size         int
		hasLength    bool
		wantStatus   int
		wantStreamed bool
	}
	clients := map[string]*http.Client{"HTTP1": testutil.Client, "HTTP2": nodetest.HTTP2Client(t, nil)}
	f := func(tc testCase) {
		for protocol, client := range clients {
			t.Run(testutil.CaseName(protocol, tc.path, tc.size, tc.hasLength), func(t *testing.T) {
				want := received{body: strings.Repeat("0123456789", tc.size)[:tc.size], contentLength: int64(tc.size)}
				if tc.wantStreamed {
					want.contentLength = -1
				}

				req, _ := http.NewRequestWithContext(t.Context(), http.MethodPost, n.URL(tc.path), strings.NewReader(want.body))
				if !tc.hasLength {
					req.ContentLength = -1
				}
				resp, err := client.Do(req)
				if err != nil {
					t.Fatal(err)
				}
				_ = resp.Body.Close()

				if resp.StatusCode != tc.wantStatus {
					t.Errorf("got status %d, want %d", resp.StatusCode, tc.wantStatus)
				}
				if resp.StatusCode != http.StatusOK {
					return
				}
				if got := <-requests; got != want {
					t.Errorf("the upstream got %d bytes with the length %d", len(got.body), got.contentLength)
				}
			})
		}
	}

	for _, size := range []int{100, 8000, 9000, clientShare - 1} {
		f(testCase{path: "/buffer", size: size, wantStatus: 200})
	}
	f(testCase{path: "/buffer", size: clientShare, hasLength: true, wantStatus: 200})
	f(testCase{path: "/buffer", size: clientShare + 1, hasLength: true, wantStatus: 413})
	f(testCase{path: "/buffer", size: clientShare + 1, wantStatus: 413})
	f(testCase{path: "/limited", size: 100_000, wantStatus: 200})
	f(testCase{path: "/limited", size: 100_001, wantStatus: 413})
	f(testCase{path: "/retried", size: 9000, wantStatus: 200})
	f(testCase{path: "/stream", size: 2 * clientShare, wantStatus: 200, wantStreamed: true}) // not the default

	if len(requests) > 0 {
		t.Error("the upstream got a request that was refused")
	}
	nodetest.WaitForLog(t, n, `"status":413`, "server.max_buffered_bytes is 1200000")
}

func TestBufferedRequestIsRefusedWhileTheMemoryIsInUse(t *testing.T) {
	t.Parallel()
	n, upstream := nodetest.Start(t, bufferRoutes, bufferMemory)
	body := strings.Repeat("x", 2*clientShare/3)
	request := "POST /buffer HTTP/1.1\r\nHost: a\r\nContent-Length: 200000\r\n\r\n" + body

	isHeld := make(chan struct{}, 2)
	released := make(chan struct{})
	defer close(released)
	upstream.Handle(func(http.ResponseWriter, *http.Request) {
		isHeld <- struct{}{}
		<-released
	})
	nodetest.Dial(t, n, request)
	testutil.Receive(t, "the upstream has the first request", isHeld)

	_, r := nodetest.Dial(t, n, request)
	resp, err := http.ReadResponse(r, nil)
	if err != nil {
		t.Fatal(err)
	}
	_ = resp.Body.Close()
	if resp.StatusCode != http.StatusServiceUnavailable || resp.Header.Get("Retry-After") == "" || len(isHeld) > 0 {
		t.Errorf("got %s with %v, want a 503 from the gateway with Retry-After", resp.Status, resp.Header)
	}
}

// A client of a bidirectional stream waits for a response before it finishes its request.
func TestGRPCCallsAreNotBuffered(t *testing.T) {
	t.Parallel()
	upstream := harness.StartUpstream(t)
	n, _ := nodetest.Start(t, `routes: [{path: "/*", upstream: "h2c://`+upstream.Addr+`", buffer_requests: true}]`)

	const message = "\x00\x00\x00\x00\x02hi"
	body, sender := io.Pipe()
	defer sender.Close()
	go func() { _, _ = io.WriteString(sender, message) }()

	req, _ := http.NewRequestWithContext(t.Context(), http.MethodPost, n.URL("/echo.Echo/Call"), body)
	req.Header.Set("Content-Type", "application/grpc")
	resp, err := nodetest.HTTP2Client(t, nil).Do(req)
	if err != nil {
		t.Fatal(err)
	}
	defer resp.Body.Close()

	got := make([]byte, len(message))
	if _, err := io.ReadFull(resp.Body, got); string(got) != message {
		t.Errorf("got %q and %v, want the message back", got, err)
	}
	_ = sender.Close()
}
