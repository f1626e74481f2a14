package protocols

import (
	"bufio"
	"context"
	"crypto/tls"
	"errors"
	"flag"
	"fmt"
	"io"
	"net"
	"net/http"
	"strings"
	"syscall"
	"testing"
	"time"

	"github.com/go-api-gateway-pro/gateway/tests/harness"
	"github.com/go-api-gateway-pro/gateway/tests/harness/nodetest"
	"github.com/go-api-gateway-pro/gateway/tests/harness/testutil"
)

// maxReplayableBody is the size in bytes up to which the gateway reads a body before it forwards the request.
const maxReplayableBody = 8 << 10

// `make bench-leaks` sends 1 GiB.
var transfer = flag.Int64("transfer", 32<<20, "bytes of each body of TestLargeBodiesUseConstantMemory")

// measuredBody consists of zeros. When most of it has been read, it measures the heap.
type measuredBody struct {
	size, read int64
	heap       int64 // 0: not measured yet
}

func (b *measuredBody) Read(p []byte) (int, error) {
	if b.read == b.size {
		return 0, io.EOF
	}
	if b.heap == 0 && b.read > b.size/8*7 {
		b.heap = liveHeapAndStacks()
	}
	n := min(int64(len(p)), b.size-b.read)
	b.read += n
	clear(p[:n])
	return int(n), nil
}

// A body of 32 MiB may grow the heap by only 8 MiB, so the node cannot have buffered it. Client, node and upstream
// share the heap, which is measured after seven eighths of the body. So the test is not parallel.
func TestLargeBodiesUseConstantMemory(t *testing.T) {
	node, upstream := nodetest.Start(t, nodetest.BodyLimit(1<<30)+nodetest.StreamRoutes)
	const unknownLength = -1

	// Each of these sends a body through the node, and returns how many bytes have arrived.
	upload := func(t *testing.T, body io.Reader, contentLength int64) (received int64) {
		upstream.Handle(func(w http.ResponseWriter, r *http.Request) {
			count, _ := io.Copy(io.Discard, r.Body)
			fmt.Fprint(w, count)
		})
		req, _ := http.NewRequestWithContext(t.Context(), "POST", node.URL("/open/x"), body)
		req.ContentLength = contentLength

		if _, err := fmt.Fscan(sendWithoutTimeout(t, req), &received); err != nil {
			t.Error(err)
		}
		return received
	}
	download := func(t *testing.T, body io.Reader, contentLength int64) (received int64) {
		upstream.Handle(func(w http.ResponseWriter, _ *http.Request) {
			if contentLength != unknownLength {
				w.Header().Set("Content-Length", fmt.Sprint(contentLength))
			}
			_, _ = io.Copy(w, body)
		})
		req, _ := http.NewRequestWithContext(t.Context(), "POST", node.URL("/open/x"), nil)

		received, err := io.Copy(io.Discard, sendWithoutTimeout(t, req))
		if err != nil {
			t.Error(err)
		}
		return received
	}

	tests := []struct {
		name          string
		send          func(*testing.T, io.Reader, int64) int64
		contentLength int64
	}{
		{"upload with a length", upload, *transfer},
		{"upload in chunks", upload, unknownLength},
		{"download with a length", download, *transfer},
		{"download in chunks", download, unknownLength},
	}
	for _, test := range tests {
		t.Run(test.name, func(t *testing.T) {
			before := liveHeapAndStacks()
			body := &measuredBody{size: *transfer}

			received := test.send(t, body, test.contentLength)

			if received != body.size {
				t.Errorf("%d of %d bytes have arrived", received, body.size)
			}
			if grown := body.heap - before; body.heap == 0 || grown > 8<<20 {
				t.Errorf("the heap grew by %d KiB for %d MiB, want at most 8 MiB", grown>>10, body.size>>20)
			}
		})
	}
}

// sendWithoutTimeout sends a request that must get a 200, and returns the body of the response.
func sendWithoutTimeout(t *testing.T, req *http.Request) io.Reader {
	t.Helper()
	resp, err := testutil.Client.Transport.RoundTrip(req)
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { _ = resp.Body.Close() })

	if resp.StatusCode != http.StatusOK {
		t.Fatalf("got status %d, want 200", resp.StatusCode)
	}
	return resp.Body
}

// A declared length of 4 MiB, the default max_body_bytes, must not reserve 4 MiB. It is not parallel, because it
// measures the heap.
func TestDeclaredLengthReservesNoMemory(t *testing.T) {
	node, upstream := nodetest.Start(t, nodetest.StreamRoutes)
	upstream.Handle(func(_ http.ResponseWriter, r *http.Request) { _, _ = io.Copy(io.Discard, r.Body) })
	before := liveHeapAndStacks()

	// 150 clients declare 600 MiB together, but send little.
	for range 50 {
		for _, sent := range []int{0, 5000, 10_000} {
			nodetest.Dial(t, node, postStart+"Content-Length: 4194304\r\n\r\n"+strings.Repeat("x", sent))
		}
	}
	testutil.Eventually(t, "the requests are in flight", func() bool {
		return node.Metrics().Sum("http_requests_in_flight") == 3*50
	})

	// 24 MiB is slack, far below the 600 MiB. It leaves each client about 160 KiB for its connections and buffers.
	if grown := liveHeapAndStacks() - before; grown > 24<<20 {
		t.Errorf("the heap grew by %d MiB, want at most 24", grown>>20)
	}
}

// The client has sent only the beginning of 90 MB. The gateway does not wait for the rest, so it closes the connection.
func TestRequestIsRejectedBeforeItsBodyIsReceived(t *testing.T) {
	t.Parallel()
	node, upstream := nodetest.Start(t, nodetest.BodyLimit(100_000_000)+nodetest.StreamRoutes)

	for path, wantStatus := range map[string]int{"/nowhere": 404, "/users/1": 401} {
		t.Run(testutil.CaseName(path), func(t *testing.T) {
			header := "POST " + path + " HTTP/1.1\r\nHost: a\r\nContent-Length: 90000000\r\n\r\n"
			_, r := nodetest.Dial(t, node, header+strings.Repeat("x", maxReplayableBody))

			if resp := expectResponse(t, r, wantStatus); !resp.Close {
				t.Error("the response lacks Connection: close")
			}
		})
	}

	expectUpstreamCount(t, upstream, 0)
}

// A body above max_body_bytes gets a 413. Without a declared length, the upstream can get its beginning, but never its
// end.
func TestBodyTooLarge(t *testing.T) {
	t.Parallel()
	node, upstream := nodetest.Start(t, nodetest.BodyLimit(20_000)+nodetest.StreamRoutes)
	upstream.Handle(func(_ http.ResponseWriter, r *http.Request) {
		if _, err := io.Copy(io.Discard, r.Body); err == nil {
			t.Error("the upstream received a whole body")
		}
	})

	for name, request := range map[string]string{
		"declared":           postStart + "Content-Length: 20001\r\n\r\n",
		"chunks without end": chunkedStart + "\r\n" + nodetest.Chunk(20_000) + nodetest.Chunk(20_000),
		"one byte too many with stream_requests": "POST /live/x HTTP/1.1\r\nHost: a\r\n" +
			"Transfer-Encoding: chunked\r\n\r\n" + nodetest.Chunk(20_000) + nodetest.Chunk(1) + nodetest.Chunk(0),
	} {
		t.Run(name, func(t *testing.T) {
			harness.RequestRaw(t, node.Addr, request).CheckProblem(t, 413, "body-too-large")
		})
	}
}

// A route's limit can be larger than the default, and a reload changes it.
func TestRouteAllowsLargerBodies(t *testing.T) {
	t.Parallel()
	node, _ := nodetest.Start(t, `
defaults: {max_body_bytes: 1000}
routes:
  - {path: "/upload", upstream: "${UPSTREAM}", max_body_bytes: 20000}
  - {path: "/other", upstream: "${UPSTREAM}"}
`)
	post := func(path string, size, wantStatus int) {
		t.Helper()
		if resp := harness.Request(t, "POST", node.URL(path), strings.Repeat("x", size)); resp.Status != wantStatus {
			t.Errorf("%d bytes to %s: got %d, want %d", size, path, resp.Status, wantStatus)
		}
	}

	post("/upload", 20_000, 200)
	post("/upload", 20_001, 413)
	post("/other", 1001, 413)

	nodetest.Reload(t, node, nodetest.ConfigFile(`
defaults: {max_body_bytes: 1000}
routes:
  - {path: "/upload", upstream: "${UPSTREAM}", max_body_bytes: unlimited}
  - {path: "/other", upstream: "${UPSTREAM}"}
`))

	post("/upload", 2_000_000, 200)
	post("/other", 1001, 413)
}

// The gateway always keeps bodies of up to 8 KiB, so it can send them again. Larger ones exceed retry.max_body_bytes
// here, and are forwarded while they arrive, unless they must be buffered for their length.
func TestOnlyRequestsWithSmallBodiesAreRetried(t *testing.T) {
	t.Parallel()
	const putStart = "PUT /x HTTP/1.1\r\nHost: a\r\n"
	withLength := func(size int) string {
		return putStart + fmt.Sprintf("Content-Length: %d\r\n\r\n%s", size, strings.Repeat("x", size))
	}
	chunked := func(size int) string {
		return putStart + "Transfer-Encoding: chunked\r\n\r\n" + nodetest.Chunk(size) + nodetest.Chunk(0)
	}

	tests := []struct {
		name      string
		request   string
		wantTries int
	}{
		// The first try and three retries.
		{"small, with a length", withLength(maxReplayableBody), 1 + 3},
		{"small, chunked", chunked(maxReplayableBody - 1), 1 + 3},
		{"large, with a length", withLength(maxReplayableBody + 1), 1},
		{"large, chunked", chunked(maxReplayableBody + 1), 1 + 3},
	}
	for _, test := range tests {
		t.Run(test.name, func(t *testing.T) {
			node, upstream := nodetest.Start(t, `
routes:
  - path: /x
    upstream: "${UPSTREAM}"
    retry: {attempts: 3, backoff_ms: 0, max_body_bytes: 0}
`)
			upstream.Handle(func(w http.ResponseWriter, r *http.Request) {
				_, _ = io.Copy(io.Discard, r.Body)
				w.WriteHeader(503)
			})

			resp := harness.RequestRaw(t, node.Addr, test.request)

			if resp.Status != 503 {
				t.Errorf("got status %d, want the upstream's 503", resp.Status)
			}
			expectUpstreamCount(t, upstream, test.wantTries)
		})
	}
}

// Browsers open connections before they need them. They would take a 408 for the response to a request
// that they send at the same moment.
func TestUnusedConnectionIsClosedWithoutResponse(t *testing.T) {
	t.Parallel()
	node, _ := nodetest.Start(t, nodetest.StreamRoutes, "read_timeout_ms: 100")

	_, r := nodetest.Dial(t, node, "")

	expectAll(t, r, "")
}

func TestEventsAreForwardedAtOnce(t *testing.T) {
	t.Parallel()
	testutil.RequireDisconnectDetection(t)
	node, upstream := nodetest.Start(t, nodetest.StreamRoutes)
	next := make(chan struct{})
	aborted := make(chan struct{})
	upstream.Handle(func(w http.ResponseWriter, r *http.Request) {
		defer close(aborted)
		for i := 0; ; i++ {
			nodetest.SendEvent(w, fmt.Sprintf("data: %d\n", i))
			select {
			case <-next:
			case <-r.Context().Done():
				return
			}
		}
	})

	// The upstream goes on only when the client has the previous event.
	conn, r := nodetest.Dial(t, node, "GET /live/x HTTP/1.1\r\nHost: a\r\n\r\n")
	resp := expectResponse(t, r, 200)
	for i := range 6 { // an arbitrary number
		expectNext(t, resp.Body, fmt.Sprintf("data: %d\n", i))
		next <- struct{}{}
	}

	// The stream ends with its client, and is logged.
	_ = conn.Close()
	testutil.Receive(t, "the upstream request is aborted", aborted)
	nodetest.WaitForLog(t, node, `"route":"/live/*"`)
}

func TestRequestIsLoggedWhenItsResponseEnds(t *testing.T) {
	t.Parallel()
	node, upstream := nodetest.Start(t, nodetest.StreamRoutes)
	finish := make(chan struct{})
	upstream.Handle(func(w http.ResponseWriter, _ *http.Request) {
		nodetest.SendEvent(w, "first")
		<-finish
		fmt.Fprint(w, "last")
	})

	_, r := nodetest.Dial(t, node, getStart+"X-Request-ID: long\r\n\r\n")
	resp := expectResponse(t, r, 200)
	if node.Log.Line("long") != "" {
		t.Error("the request is logged before its response has ended")
	}

	close(finish)
	expectAll(t, resp.Body, "firstlast") // 9 bytes
	expectInLine(t, nodetest.WaitForLog(t, node, "long"), `"bytes_out":9`, `"status":200`)
}

// Otherwise, clients that listen for hours would look like slow requests in the metrics. The log has the whole time.
func TestLatencyOfEventStreamEndsWithItsBeginning(t *testing.T) {
	t.Parallel()
	finish := make(chan struct{})
	upstream := harness.StartUpstream(t)
	upstream.Handle(func(w http.ResponseWriter, _ *http.Request) {
		nodetest.SendEvent(w, "first")
		<-finish
	})
	clock := testutil.NewRunningClock()
	config := nodetest.ConfigFile(`routes: [{path: /events, upstream: "${UPSTREAM}"}]`)
	node := harness.StartWithClock(t, config, clock.Now, "UPSTREAM="+upstream.URL)

	// A stream begins at once, and lasts for an hour.
	began := clock.Now()
	_, r := nodetest.Dial(t, node, "GET /events HTTP/1.1\r\nHost: a\r\n\r\n")
	resp := expectResponse(t, r, 200)
	clock.Advance(time.Hour)
	close(finish)
	expectAll(t, resp.Body, "first")

	// The clock also runs by itself, so the log has the hour plus at most the real time of the test.
	_, fields := nodetest.ParseLogLine(t, nodetest.WaitForLog(t, node, "/events"))
	logged := time.Duration(fields["duration_ms"].(float64)) * time.Millisecond
	if took := clock.Now().Sub(began); logged < time.Hour || logged > took {
		t.Errorf("the log has a duration of %v, want 1h to %v", logged, took)
	}

	// 10 s is a bucket of the histogram, far above the time to the first event and far below the hour.
	if slow, all := node.Metrics().Above("http_request_duration_seconds", "10"); slow != 0 || all == 0 {
		t.Errorf("%v of %v requests took more than 10 s, want none", slow, all)
	}
}

func TestClientDisconnectAbortsTheUpstreamRequest(t *testing.T) {
	t.Parallel()
	testutil.RequireDisconnectDetection(t)
	node, upstream := nodetest.Start(t, "defaults: {breaker: {failures: 1}}"+nodetest.StreamRoutes)
	received, aborted := handleUntilAborted(upstream)
	conn, _ := nodetest.Dial(t, node, getStart+"X-Request-ID: aborted\r\n\r\n")
	testutil.Receive(t, "the upstream receives the request", received)

	_ = conn.Close()

	testutil.Receive(t, "the upstream request is aborted", aborted)
	// 499 is the status in the log for a client that has left.
	expectInLine(t, nodetest.WaitForLog(t, node, "aborted"), `"status":499`)

	// It is not the upstream's fault, so its breaker is still closed, although one failure would open it.
	var view struct{ Breakers []struct{ State string } }
	node.AdminRequest("GET", "/cluster", "").JSON(t, &view)
	if len(view.Breakers) != 1 || view.Breakers[0].State != "closed" {
		t.Errorf("got the circuit breakers %+v, want one that is closed", view.Breakers)
	}
}

// The gateway answers "Expect: 100-continue" itself, unless it can already tell that the body is too large.
func TestExpectContinue(t *testing.T) {
	t.Parallel()
	node, upstream := nodetest.Start(t, nodetest.BodyLimit(100_000)+nodetest.StreamRoutes)
	upstream.Handle(func(w http.ResponseWriter, r *http.Request) {
		body, err := io.ReadAll(r.Body)
		if expect := r.Header.Get("Expect"); err != nil || expect != "" {
			t.Errorf("the upstream got Expect: %q and the error %v, want neither", expect, err)
		}
		fmt.Fprintf(w, "%d bytes", len(body))
	})

	tests := []struct {
		name   string
		header string
		size   int
	}{
		{"no body", getStart + "Expect: 100-continue\r\n\r\n", 0},
		{"a small body", postStart + "Expect: 100-continue\r\nContent-Length: 5\r\n\r\n", 5},
		{"a large body", postStart + "Expect: 100-continue\r\nContent-Length: 50000\r\n\r\n", 50_000},
	}
	for _, test := range tests {
		t.Run(test.name, func(t *testing.T) {
			conn, r := nodetest.Dial(t, node, test.header)
			expectResponse(t, r, http.StatusContinue)

			_, _ = io.WriteString(conn, strings.Repeat("x", test.size))
			expectAll(t, expectResponse(t, r, 200).Body, fmt.Sprintf("%d bytes", test.size))
		})
	}

	t.Run("a body that is too large", func(t *testing.T) {
		before := upstream.Count()

		_, r := nodetest.Dial(t, node, postStart+"Expect: 100-continue\r\nContent-Length: 200000\r\n\r\n")

		expectResponse(t, r, http.StatusRequestEntityTooLarge)
		expectUpstreamCount(t, upstream, before)
	})
}

// refuseAtOnce is an upstream that responds with 403 without reading the body.
func refuseAtOnce(w http.ResponseWriter, _ *http.Request) {
	w.Header().Set("Connection", "close")
	w.WriteHeader(http.StatusForbidden)
}

// The client gets that response while it is still sending, and then a clean end of the connection instead of a reset.
func TestUpstreamRespondsBeforeItHasReadTheBody(t *testing.T) {
	t.Parallel()
	node, upstream := nodetest.Start(t, nodetest.BodyLimit(1_000_000_000)+nodetest.StreamRoutes)
	upstream.Handle(refuseAtOnce)

	conn, r := nodetest.Dial(t, node, postStart+"Content-Length: 500000000\r\n\r\n")
	go func() { _, _ = io.CopyN(conn, zeros{}, 500_000_000) }() // until the connection is closed

	if resp := expectResponse(t, r, 403); !resp.Close {
		t.Error("the response lacks Connection: close")
	}
	expectAll(t, r, "")
}

// After an interim response, or the beginning of a successful one, the upstream still expects the rest of the body.
func TestUploadContinuesAfterInterimResponse(t *testing.T) {
	t.Parallel()
	for name, respondEarly := range map[string]func(http.ResponseWriter){
		"103": func(w http.ResponseWriter) { w.WriteHeader(http.StatusEarlyHints) }, // only browsers would get it
		"the header of a 200": func(w http.ResponseWriter) {
			_ = http.NewResponseController(w).EnableFullDuplex()
			w.WriteHeader(http.StatusOK)
			_ = http.NewResponseController(w).Flush()
		},
	} {
		t.Run(name, func(t *testing.T) {
			node, upstream := nodetest.Start(t, nodetest.BodyLimit(1_000_000_000)+nodetest.StreamRoutes)
			upstream.Handle(func(w http.ResponseWriter, r *http.Request) {
				respondEarly(w)
				received, err := io.Copy(io.Discard, r.Body)
				fmt.Fprintf(w, "%d bytes, error %v", received, err)
			})

			// The body is larger than 8 KiB, so it is forwarded while it arrives.
			_, r := nodetest.Dial(t, node, postStart+"Content-Length: 400000\r\n\r\n"+strings.Repeat("x", 400_000))

			expectAll(t, expectResponse(t, r, 200).Body, "400000 bytes, error <nil>")
		})
	}
}

// The client gets the response even if it pauses in the middle of its upload.
func TestUpstreamRespondsDuringPauseOfUpload(t *testing.T) {
	t.Parallel()
	node, upstream := nodetest.Start(t, nodetest.BodyLimit(1_000_000_000)+nodetest.StreamRoutes,
		"read_timeout_ms: 600000")
	upstream.Handle(refuseAtOnce)

	// The client sends more than the 8 KiB that the gateway reads before it forwards a request, and then nothing.
	_, r := nodetest.Dial(t, node, postStart+"Content-Length: 2000000\r\n\r\n"+strings.Repeat("x", 20_000))

	expectResponse(t, r, 403)
}

// If the gateway closed the connection with unread bytes, the system would reset it, and the client could lose the
// response.
func TestRejectedUploadDoesNotResetTheConnection(t *testing.T) {
	t.Parallel()
	node, _ := nodetest.Start(t, nodetest.BodyLimit(1_000_000)+nodetest.StreamRoutes)

	tests := []struct {
		path           string
		declared, sent int
		wantStatus     int
	}{
		// Each client sends more than the 8 KiB that the server reads in advance.
		{path: "/open/x", declared: 2_000_000, sent: 20_000, wantStatus: 413},
		{path: "/open/x", declared: 2_000_000, sent: 200_000, wantStatus: 413},
		{path: "/users/x", declared: 900_000, sent: 200_000, wantStatus: 401},
	}
	for _, test := range tests {
		t.Run(testutil.CaseName(test.path, test.sent), func(t *testing.T) {
			header := fmt.Sprintf("POST %s HTTP/1.1\r\nHost: a\r\nContent-Length: %d\r\n\r\n", test.path, test.declared)
			_, r := nodetest.Dial(t, node, header+strings.Repeat("x", test.sent))

			expectResponse(t, r, test.wantStatus)
			if _, err := io.ReadAll(r); err != nil {
				t.Errorf("got %v, want a clean end of the connection", err)
			}
		})
	}
}

// Some clients, such as those of Python and Java, send the whole body before they read. They see why it is refused.
func TestRefusalArrivesAfterLargeUpload(t *testing.T) {
	t.Parallel()
	const routes = `
defaults: {max_body_bytes: 50000000}
routes:
  - {path: "/small", upstream: "${UPSTREAM}", max_body_bytes: 1000}
  - {path: "/private", upstream: "${UPSTREAM}", auth_required: true}
  - {path: "/limited", upstream: "${UPSTREAM}", rate_limit: {rate: 1, per: day, key_by: ip}}
  - {path: "/dead", upstream: "http://127.0.0.1:1"}
`
	body := make([]byte, 20<<20) // far more than the sockets can buffer
	uploadAndExpect := func(t *testing.T, conn net.Conn, path string, wantStatus int) {
		t.Helper()
		defer conn.Close()
		fmt.Fprintf(conn, "POST %s HTTP/1.1\r\nHost: a\r\nContent-Length: %d\r\n\r\n", path, len(body))
		if _, err := conn.Write(body); err != nil {
			t.Fatalf("%s: cannot send the body: %v", path, err)
		}
		expectResponse(t, bufio.NewReader(conn), wantStatus)
	}
	uploads := []struct {
		path       string
		wantStatus int
	}{
		{"/small", 413},
		{"/private", 401},
		{"/limited", 200}, // takes the only token
		{"/limited", 429},
		{"/dead", 502},
	}

	t.Run("plain", func(t *testing.T) {
		node, _ := nodetest.Start(t, routes)
		for _, upload := range uploads {
			conn, _ := nodetest.Dial(t, node, "")
			uploadAndExpect(t, conn, upload.path, upload.wantStatus)
		}
	})

	t.Run("TLS", func(t *testing.T) {
		node := startTLS(t, routes)
		for _, upload := range uploads {
			conn := dialTLS(t, node.Node, &tls.Config{RootCAs: node.roots})
			uploadAndExpect(t, conn, upload.path, upload.wantStatus)
		}
	})
}

func TestResponseTrailersAreForwarded(t *testing.T) {
	t.Parallel()
	node, upstream := nodetest.Start(t, nodetest.StreamRoutes)
	body := strings.Repeat("x", 5000)
	upstream.Handle(func(w http.ResponseWriter, _ *http.Request) {
		w.Header().Set("Trailer", "X-Sum")
		nodetest.SendEvent(w, body)
		w.Header().Set("X-Sum", "42")
	})

	for _, path := range []string{"/open/x", "/live/x"} {
		_, r := nodetest.Dial(t, node, "GET "+path+" HTTP/1.1\r\nHost: a\r\n\r\n")

		resp := expectResponse(t, r, 200)
		expectAll(t, resp.Body, body)
		if got := resp.Trailer.Get("X-Sum"); got != "42" {
			t.Errorf("%s: the trailer X-Sum is %q, want 42", path, got)
		}
	}
}

// A body of more than 8 KiB is forwarded while it arrives, so its trailer comes when the upstream has already received
// most of it. The upstream never receives the end. The space before the colon must not hide the trailer.
func TestTrailerOfStreamedBodyIsRejected(t *testing.T) {
	t.Parallel()
	node, upstream := nodetest.Start(t, nodetest.StreamRoutes)
	upstream.Handle(func(_ http.ResponseWriter, r *http.Request) {
		if _, err := io.Copy(io.Discard, r.Body); err == nil {
			t.Error("the upstream has received the complete request")
		}
	})

	resp := harness.RequestRaw(t, node.Addr, chunkedStart+"\r\n"+nodetest.Chunk(100_000)+"0\r\nX-Sum : 42\r\n\r\n")

	resp.CheckProblem(t, 400, "trailers")
}

// HTTP/1.0 has no chunks. The end of the connection is the end of the body.
func TestHTTP10ClientsGetUnchunkedStreams(t *testing.T) {
	t.Parallel()
	node, upstream := nodetest.Start(t, nodetest.StreamRoutes)
	first := strings.Repeat("x", 1000)
	second := strings.Repeat("y", 2000)
	clientHasFirst, goOn := context.WithCancel(t.Context())
	defer goOn()
	upstream.Handle(func(w http.ResponseWriter, _ *http.Request) {
		nodetest.SendEvent(w, first)
		<-clientHasFirst.Done()
		nodetest.SendEvent(w, second)
	})

	_, r := nodetest.Dial(t, node, "GET /open/x HTTP/1.0\r\nHost: a\r\n\r\n")
	resp := expectResponse(t, r, 200)
	if len(resp.TransferEncoding) > 0 {
		t.Errorf("got Transfer-Encoding: %q, want none", resp.TransferEncoding)
	}

	expectNext(t, resp.Body, first)
	goOn()
	expectAll(t, resp.Body, second)
}

// After an ordinary close, half a body would look complete. An nginx in front of the gateway could store it for
// everybody. So the gateway resets the connection.
func TestHTTP10ClientsNoticeStreamsThatBreakOff(t *testing.T) {
	t.Parallel()
	for _, cause := range []string{"the upstream fails", "the node stops"} {
		t.Run(cause, func(t *testing.T) {
			// The stream never ends by itself, so a stop cuts it off after drain_timeout_ms.
			node, upstream := nodetest.Start(t, nodetest.StreamRoutes, "drain_timeout_ms: 2000")
			failure, failUpstream := context.WithCancel(t.Context())
			defer failUpstream()
			upstream.Handle(func(w http.ResponseWriter, _ *http.Request) {
				nodetest.SendEvent(w, "first")
				<-failure.Done()
				panic(http.ErrAbortHandler)
			})
			_, r := nodetest.Dial(t, node, "GET /open/x HTTP/1.0\r\nHost: a\r\n\r\n")
			resp := expectResponse(t, r, 200)

			if cause == "the node stops" {
				node.Stop()
			} else {
				failUpstream()
			}

			if body, err := io.ReadAll(resp.Body); !errors.Is(err, syscall.ECONNRESET) {
				t.Errorf("got %q and %v, want a reset", body, err)
			}
		})
	}
}

func TestSmallPartOfBodyWithLengthIsSentAtOnce(t *testing.T) {
	t.Parallel()
	node, upstream := nodetest.Start(t, nodetest.StreamRoutes)
	upstream.Handle(func(w http.ResponseWriter, _ *http.Request) {
		w.Header().Set("Content-Length", "200000") // more than the 64 KiB up to which a response is buffered
		_, _ = io.WriteString(w, "first")
		_ = http.NewResponseController(w).Flush()
		<-t.Context().Done() // the rest never comes
	})

	_, r := nodetest.Dial(t, node, getStart+"\r\n")

	expectNext(t, expectResponse(t, r, 200).Body, "first")
}
