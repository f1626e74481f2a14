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
	"path/filepath"
	"runtime"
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

// liveHeap returns the bytes in use after a garbage collection.
func liveHeap() int64 {
	runtime.GC()
	var m runtime.MemStats
	runtime.ReadMemStats(&m)
	return int64(m.HeapAlloc + m.StackInuse)
}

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
		b.heap = liveHeap()
	}
	n := min(int64(len(p)), b.size-b.read)
	b.read += n
	clear(p[:n])
	return int(n), nil
}

// It is not parallel, because it measures the heap, which client, node and upstream share.
func TestLargeBodiesUseConstantMemory(t *testing.T) {
	n, upstream := nodetest.Start(t, nodetest.BodyLimit(1073741824)+nodetest.StreamRoutes)
	f := func(what string, upload, declared bool) {
		t.Helper()
		t.Run(what, func(t *testing.T) {
			t.Helper()
			before := liveHeap()
			body := &measuredBody{size: *transfer}
			upstream.Handle(func(w http.ResponseWriter, r *http.Request) {
				if upload {
					got, _ := io.Copy(io.Discard, r.Body)
					fmt.Fprint(w, got)
					return
				}
				if declared {
					w.Header().Set("Content-Length", fmt.Sprint(body.size))
				}
				_, _ = io.Copy(w, body)
			})
			req, err := http.NewRequestWithContext(t.Context(), "POST", n.URL("/open/x"), nil)
			if err != nil {
				t.Fatal(err)
			}
			if upload {
				req.Body = io.NopCloser(body)
				req.ContentLength = -1
				if declared {
					req.ContentLength = body.size
				}
			}
			resp, err := testutil.Client.Transport.RoundTrip(req)
			if err != nil {
				t.Fatalf("%v", err)
			}
			defer resp.Body.Close()
			received := int64(0)
			if upload {
				_, err = fmt.Fscan(resp.Body, &received)
			} else {
				received, err = io.Copy(io.Discard, resp.Body)
			}
			if err != nil || resp.StatusCode != 200 || received != body.size {
				t.Errorf("status %d, %d of %d bytes, %v", resp.StatusCode, received, body.size, err)
			}
			if grown := body.heap - before; body.heap == 0 || grown > 8<<20 {
				t.Errorf("%s of %d MiB: the heap grew by %d KiB", what, body.size>>20, grown>>10)
			}
		})
	}
	f("upload with a length", true, true)
	f("upload in chunks", true, false)
	f("download with a length", false, true)
	f("download in chunks", false, false)
}

// A declared length of 4 MiB must not reserve 4 MiB. It is not parallel, because it measures the heap.
func TestDeclaredLengthReservesNoMemory(t *testing.T) {
	n, upstream := nodetest.Start(t, nodetest.StreamRoutes)
	upstream.Handle(func(_ http.ResponseWriter, r *http.Request) { _, _ = io.Copy(io.Discard, r.Body) })
	const clients = 150
	before := liveHeap()
	for i := range clients {
		nodetest.Dial(t, n, "POST /open/x HTTP/1.1\r\nHost: a\r\nContent-Length: 4194304\r\n\r\n"+strings.Repeat("x", i%3*5000))
	}
	testutil.Eventually(t, "the requests with a part of their body are in flight", func() bool {
		return n.Metrics().Sum("http_requests_in_flight") == clients*2/3
	})
	if grown := liveHeap() - before; grown > 24<<20 {
		t.Errorf("the heap grew by %d MiB", grown>>20)
	}
}

func TestRequestIsRejectedBeforeItsBodyIsReceived(t *testing.T) {
	t.Parallel()
	n, upstream := nodetest.Start(t, nodetest.BodyLimit(100000000)+nodetest.StreamRoutes)
	f := func(status int, path string) {
		t.Helper()
		t.Run(testutil.CaseName(path), func(t *testing.T) {
			t.Helper()
			_, r := nodetest.Dial(t, n.For(t), "POST "+path+" HTTP/1.1\r\nHost: a\r\nContent-Length: 90000000\r\n\r\n"+strings.Repeat("x", maxReplayableBody))
			resp, err := http.ReadResponse(r, nil)
			if err != nil || resp.StatusCode != status || !resp.Close {
				t.Errorf("%s: got %v, %v, want %d and a closed connection", path, resp, err, status)
			}
		})
	}
	f(404, "/nowhere")
	f(401, "/users/1")
	if upstream.Count() != 0 {
		t.Errorf("%d requests reached the upstream", upstream.Count())
	}
}

func TestBodyTooLarge(t *testing.T) {
	t.Parallel()
	n, upstream := nodetest.Start(t, nodetest.BodyLimit(20000)+nodetest.StreamRoutes)
	upstream.Handle(func(_ http.ResponseWriter, r *http.Request) {
		if _, err := io.Copy(io.Discard, r.Body); err == nil {
			t.Error("the upstream received a whole body")
		}
	})
	f := func(request string) {
		t.Helper()
		t.Run(testutil.CaseName(request), func(t *testing.T) {
			t.Helper()
			harness.RequestRaw(t, n.Addr, request).CheckProblem(t, 413, "body-too-large")
		})
	}
	f("POST /open/x HTTP/1.1\r\nHost: a\r\nContent-Length: 20001\r\n\r\n")
	f("POST /open/x HTTP/1.1\r\nHost: a\r\nTransfer-Encoding: chunked\r\n\r\n" + nodetest.Chunk(20_000) + nodetest.Chunk(20_000))
	f("POST /live/x HTTP/1.1\r\nHost: a\r\nTransfer-Encoding: chunked\r\n\r\n" + nodetest.Chunk(20_000) + nodetest.Chunk(1) + nodetest.Chunk(0))
}

// A route's limit can be larger than the server's, and a reload changes it.
func TestRouteAllowsLargerBodies(t *testing.T) {
	t.Parallel()
	routes := func(limit string) string {
		return `
routes:
  - {path: "/upload", upstream: "${UPSTREAM}", auth_required: false, max_body_bytes: ` + limit + `}
  - {path: "/other", upstream: "${UPSTREAM}", auth_required: false}
`
	}
	n, _ := nodetest.Start(t, nodetest.BodyLimit(1000)+routes("20000"))
	f := func(path string, size, want int) {
		t.Helper()
		t.Run(testutil.CaseName(path, size), func(t *testing.T) {
			t.Helper()
			if resp := harness.Request(t, "POST", n.URL(path), strings.Repeat("x", size)); resp.Status != want {
				t.Errorf("%d bytes to %s: got %d, want %d", size, path, resp.Status, want)
			}
		})
	}
	f("/upload", 20_000, 200)
	f("/upload", 20_001, 413)
	f("/other", 1001, 413)
	nodetest.Reload(t, n, nodetest.ConfigFile(nodetest.BodyLimit(1000)+routes("unlimited")))
	f("/upload", 2_000_000, 200)
	f("/other", 1001, 413)
}

// The gateway keeps small bodies, so that it can send them again. It forwards those above retry.max_body_bytes at once.
func TestOnlyRequestsWithSmallBodiesAreRetried(t *testing.T) {
	t.Parallel()
	f := func(path, body string, wantCount int) {
		t.Helper()
		t.Run(testutil.CaseName(path, body), func(t *testing.T) {
			t.Helper()
			n, upstream := nodetest.Start(t, `routes: [{path: "/open/*", upstream: "${UPSTREAM}", retry: {attempts: 3, backoff_ms: 0, max_body_bytes: 0}}]`)
			upstream.Handle(func(w http.ResponseWriter, r *http.Request) {
				_, _ = io.Copy(io.Discard, r.Body)
				w.WriteHeader(503)
			})
			resp := harness.RequestRaw(t, n.Addr, "PUT "+path+" HTTP/1.1\r\nHost: a\r\n"+body)
			if resp.Status != 503 || upstream.Count() != wantCount {
				t.Errorf("%.40q: status %d, sent %d times, want %d", body, resp.Status, upstream.Count(), wantCount)
			}
		})
	}
	declared := func(size int) string {
		return fmt.Sprintf("Content-Length: %d\r\n\r\n%s", size, strings.Repeat("x", size))
	}
	chunked := func(size int) string {
		return "Transfer-Encoding: chunked\r\n\r\n" + nodetest.Chunk(size) + nodetest.Chunk(0)
	}
	f("/open/x", declared(maxReplayableBody), 4)
	f("/open/x", chunked(maxReplayableBody-1), 4)
	f("/open/x", declared(maxReplayableBody+1), 1)
	f("/open/x", chunked(maxReplayableBody+1), 1)
}

// Browsers open connections before they need them. They would take a 408 for the response to a request
// that they send at the same moment.
func TestUnusedConnectionIsClosedWithoutResponse(t *testing.T) {
	t.Parallel()
	n, _ := nodetest.Start(t, nodetest.StreamRoutes, "read_timeout_ms: 100")
	_, r := nodetest.Dial(t, n, "")
	if got, err := io.ReadAll(r); err != nil || len(got) > 0 {
		t.Errorf("got %q, %v, want the end of the connection", got, err)
	}
}

func TestEventsAreForwardedAtOnce(t *testing.T) {
	t.Parallel()
	testutil.RequireDisconnectDetection(t)
	n, upstream := nodetest.Start(t, nodetest.StreamRoutes)
	next := make(chan struct{})
	ended := make(chan struct{})
	upstream.Handle(func(w http.ResponseWriter, r *http.Request) {
		defer close(ended)
		for i := 0; ; i++ {
			nodetest.SendEvent(w, fmt.Sprintf("data: %d\n", i))
			select {
			case <-next:
			case <-r.Context().Done():
				return
			}
		}
	})
	conn, r := nodetest.Dial(t, n, "GET /live/x HTTP/1.1\r\nHost: a\r\n\r\n")
	resp, err := http.ReadResponse(r, nil)
	if err != nil {
		t.Fatal(err)
	}
	body := bufio.NewReader(resp.Body)
	for i := range 6 {
		if line, err := body.ReadString('\n'); err != nil || line != fmt.Sprintf("data: %d\n", i) {
			t.Fatalf("event %d: got %q, %v", i, line, err)
		}
		next <- struct{}{}
	}
	_ = conn.Close()
	testutil.Receive(t, "the upstream request is aborted", ended) // the client has gone
	nodetest.WaitForLog(t, n, `"route":"/live/*"`)
}

// A request is logged when its response ends, not when it begins.
func TestRequestIsLoggedWhenItsResponseEnds(t *testing.T) {
	t.Parallel()
	n, upstream := nodetest.Start(t, nodetest.StreamRoutes)
	finish := make(chan struct{})
	upstream.Handle(func(w http.ResponseWriter, _ *http.Request) {
		nodetest.SendEvent(w, "first")
		<-finish
		fmt.Fprint(w, "last")
	})
	_, r := nodetest.Dial(t, n, "GET /open/x HTTP/1.1\r\nHost: a\r\nX-Request-ID: long\r\n\r\n")
	resp, err := http.ReadResponse(r, nil)
	if err != nil {
		t.Fatal(err)
	}
	if n.Log.Line("long") != "" {
		t.Error("the request is logged before its response has ended")
	}
	close(finish)
	if body, err := io.ReadAll(resp.Body); string(body) != "firstlast" || err != nil {
		t.Errorf("got %q, %v", body, err)
	}
	if line := nodetest.WaitForLog(t, n, "long"); !strings.Contains(line, `"bytes_out":9`) || !strings.Contains(line, `"status":200`) {
		t.Errorf("the log line is %s", line)
	}
}

// Otherwise, clients that listen for hours would look like slow requests.
func TestLatencyOfEventStreamEndsWithItsBeginning(t *testing.T) {
	t.Parallel()
	clock := testutil.NewRunningClock()
	upstream := harness.StartUpstream(t)
	n := harness.StartWithClock(t, harness.Config{Routes: []string{`path: "/events", upstream: "` + upstream.URL + `"`}}.YAML(), clock.Now)
	finish := make(chan struct{})
	upstream.Handle(func(w http.ResponseWriter, _ *http.Request) {
		nodetest.SendEvent(w, "first")
		<-finish
	})
	began := clock.Now()
	_, r := nodetest.Dial(t, n, "GET /events HTTP/1.1\r\nHost: a\r\n\r\n")
	resp, err := http.ReadResponse(r, nil)
	if err != nil {
		t.Fatal(err)
	}
	clock.Advance(time.Hour)
	close(finish)
	if _, err := io.ReadAll(resp.Body); err != nil {
		t.Fatal(err)
	}
	_, values := nodetest.ParseLogLine(t, nodetest.WaitForLog(t, n, "/events"))
	logged := time.Duration(values["duration_ms"].(float64)) * time.Millisecond
	if took := clock.Now().Sub(began); logged < time.Hour || logged > took {
		t.Errorf("the log has a duration of %v, want 1h to %v", logged, took)
	}
	if above, all := n.Metrics().Above("http_request_duration_seconds", "10"); above != 0 || all == 0 {
		t.Errorf("%v of %v requests were slow, want none", above, all)
	}
}

// handleUntilAborted lets the upstream wait until the gateway aborts the request.
func handleUntilAborted(upstream *harness.Upstream) (received, aborted chan struct{}) {
	received, aborted = make(chan struct{}), make(chan struct{})
	upstream.Handle(func(_ http.ResponseWriter, r *http.Request) {
		close(received)
		<-r.Context().Done()
		close(aborted)
	})
	return received, aborted
}

func TestClientDisconnectAbortsTheUpstreamRequest(t *testing.T) {
	t.Parallel()
	testutil.RequireDisconnectDetection(t)
	n, upstream := nodetest.Start(t, nodetest.StreamRoutes)
	received, aborted := handleUntilAborted(upstream)
	conn, _ := nodetest.Dial(t, n, "GET /open/x HTTP/1.1\r\nHost: a\r\nX-Request-ID: aborted\r\n\r\n")
	testutil.Receive(t, "the upstream receives the request", received)
	_ = conn.Close()
	testutil.Receive(t, "the upstream request is aborted", aborted)
	if line := nodetest.WaitForLog(t, n, "aborted"); !strings.Contains(line, `"status":499`) {
		t.Errorf("the log line is %s", line)
	}
	var view struct{ Breakers []struct{ State string } }
	n.AdminRequest("GET", "/cluster", "").JSON(t, &view)
	if len(view.Breakers) != 1 || view.Breakers[0].State != "closed" {
		t.Errorf("the circuit breaker counts it as a failure: %+v", view.Breakers)
	}
}

func TestExpectContinue(t *testing.T) {
	t.Parallel()
	n, upstream := nodetest.Start(t, nodetest.BodyLimit(100000)+nodetest.StreamRoutes)
	upstream.Handle(func(w http.ResponseWriter, r *http.Request) {
		got, err := io.ReadAll(r.Body)
		fmt.Fprintf(w, "%d %v %s", len(got), err, r.Header.Get("Expect"))
	})
	f := func(request string, size, wantFirst int, wantBody string) {
		t.Helper()
		t.Run(testutil.CaseName(request, size), func(t *testing.T) {
			t.Helper()
			length := ""
			if size > 0 {
				length = fmt.Sprintf("Content-Length: %d\r\n", size)
			}
			conn, r := nodetest.Dial(t, n.For(t), request+" HTTP/1.1\r\nHost: a\r\nExpect: 100-continue\r\n"+length+"\r\n")
			if first, err := http.ReadResponse(r, nil); err != nil || first.StatusCode != wantFirst {
				t.Fatalf("%s: got %v, %v, want %d", request, first, err, wantFirst)
			}
			if wantFirst != 100 {
				return
			}
			_, _ = io.WriteString(conn, strings.Repeat("x", size))
			resp, err := http.ReadResponse(r, nil)
			if err != nil {
				t.Fatal(err)
			}
			if body, err := io.ReadAll(resp.Body); string(body) != wantBody || err != nil {
				t.Errorf("%s: got %q, %v", request, body, err)
			}
		})
	}
	f("GET /open/x", 0, 100, "0 <nil> ")
	f("POST /open/x", 5, 100, "5 <nil> ")
	f("POST /open/x", 50_000, 100, "50000 <nil> ")
	before := upstream.Count()
	f("POST /open/x", 200_000, 413, "")
	if upstream.Count() != before {
		t.Error("a rejected request reached the upstream")
	}
}

func TestUpstreamRespondsBeforeItHasReadTheBody(t *testing.T) {
	t.Parallel()
	n, upstream := nodetest.Start(t, nodetest.BodyLimit(1000000000)+nodetest.StreamRoutes)
	upstream.Handle(func(w http.ResponseWriter, _ *http.Request) {
		w.Header().Set("Connection", "close")
		w.WriteHeader(http.StatusForbidden)
	})
	conn, r := nodetest.Dial(t, n, "POST /open/x HTTP/1.1\r\nHost: a\r\nContent-Length: 500000000\r\n\r\n")
	go func() { _, _ = io.Copy(conn, &measuredBody{size: 500_000_000, heap: 1}) }() // until the connection is closed
	resp, err := http.ReadResponse(r, nil)
	if err != nil || resp.StatusCode != 403 || !resp.Close {
		t.Errorf("got %v, %v, want the upstream's 403 and a closed connection", resp, err)
	}
	if rest, err := io.ReadAll(r); len(rest) > 0 || err != nil {
		t.Errorf("after the response got %q, %v, want no reset", rest, err)
	}
}

// After an interim response, or the beginning of a successful one, the upstream still expects the rest of the body.
func TestUploadContinuesAfterInterimResponse(t *testing.T) {
	t.Parallel()
	const size = 400_000
	n, upstream := nodetest.Start(t, nodetest.BodyLimit(1000000000)+nodetest.StreamRoutes)
	upstream.Handle(func(w http.ResponseWriter, r *http.Request) {
		if r.URL.Path == "/open/hints" {
			w.WriteHeader(http.StatusEarlyHints)
		} else {
			_ = http.NewResponseController(w).EnableFullDuplex()
			w.WriteHeader(http.StatusOK)
			_ = http.NewResponseController(w).Flush()
		}
		received, err := io.Copy(io.Discard, r.Body)
		fmt.Fprint(w, received, err)
	})
	for _, path := range []string{"/open/hints", "/open/early"} {
		_, r := nodetest.Dial(t, n, fmt.Sprintf("POST %s HTTP/1.1\r\nHost: a\r\nContent-Length: %d\r\n\r\n%s", path, size, strings.Repeat("x", size)))
		resp, err := http.ReadResponse(r, nil)
		if err == nil && resp.StatusCode == http.StatusEarlyHints {
			resp, err = http.ReadResponse(r, nil)
		}
		if err != nil {
			t.Fatal(err)
		}
		if body, err := io.ReadAll(resp.Body); string(body) != fmt.Sprint(size, " <nil>") || err != nil {
			t.Errorf("%s: got status %d, %q, %v", path, resp.StatusCode, body, err)
		}
	}
}

// The client gets the response even if it pauses in the middle of its upload.
func TestUpstreamRespondsDuringPauseOfUpload(t *testing.T) {
	t.Parallel()
	n, upstream := nodetest.Start(t, nodetest.BodyLimit(1000000000)+nodetest.StreamRoutes, "read_timeout_ms: 600000")
	upstream.Handle(func(w http.ResponseWriter, _ *http.Request) {
		w.Header().Set("Connection", "close")
		w.WriteHeader(http.StatusForbidden)
	})
	_, r := nodetest.Dial(t, n, "POST /open/x HTTP/1.1\r\nHost: a\r\nContent-Length: 2000000\r\n\r\n"+strings.Repeat("x", 20_000))
	if resp, err := http.ReadResponse(r, nil); err != nil || resp.StatusCode != 403 {
		t.Errorf("got %v, %v, want the upstream's 403", resp, err)
	}
}

// If the gateway closed the connection while the client still sends, the system would reset it, and
// the client could lose the response.
func TestRejectedUploadDoesNotResetTheConnection(t *testing.T) {
	t.Parallel()
	n, _ := nodetest.Start(t, nodetest.BodyLimit(1000000)+nodetest.StreamRoutes)
	f := func(path string, declared, sent, status int) {
		t.Helper()
		t.Run(testutil.CaseName(path, sent), func(t *testing.T) {
			t.Helper()
			conn, err := net.Dial("tcp", n.Addr)
			if err != nil {
				t.Fatal(err)
			}
			defer conn.Close()
			_ = conn.SetDeadline(time.Now().Add(testutil.Timeout))
			fmt.Fprintf(conn, "POST %s HTTP/1.1\r\nHost: a\r\nContent-Length: %d\r\n\r\n%s", path, declared, strings.Repeat("x", sent))
			if response, err := io.ReadAll(conn); err != nil || !strings.HasPrefix(string(response), fmt.Sprintf("HTTP/1.1 %d ", status)) {
				t.Errorf("%s: got %.50q and %v, want %d and a clean end", path, response, err, status)
			}
		})
	}
	f("/open/x", 2_000_000, 20_000, 413)
	f("/open/x", 2_000_000, 200_000, 413)
	f("/users/x", 900_000, 200_000, 401)
}

// Some clients, such as those of Python and Java, send the whole body before they read. They see why it is refused.
func TestRefusalArrivesAfterLargeUpload(t *testing.T) {
	t.Parallel()
	dir := t.TempDir()
	roots := writeCertificate(t, dir)
	routes := `
routes:
  - {path: "/small", upstream: "${UPSTREAM}", auth_required: false, max_body_bytes: 1000}
  - {path: "/private", upstream: "${UPSTREAM}", auth_required: true}
  - {path: "/limited", upstream: "${UPSTREAM}", auth_required: false, rate_limit: {rate: 1, per: day, key_by: ip}}
  - {path: "/dead", upstream: "http://127.0.0.1:1", auth_required: false}
`
	plain, _ := nodetest.Start(t, nodetest.BodyLimit(50000000)+routes)
	secure, _ := nodetest.Start(t, nodetest.BodyLimit(50000000)+routes, fmt.Sprintf("tls: {cert_file: %q, key_file: %q}", filepath.Join(dir, "node.crt"), filepath.Join(dir, "node.key")))
	body := make([]byte, 20<<20)
	for _, useTLS := range []bool{false, true} {
		for _, c := range []struct {
			path   string
			status int
		}{{"/small", 413}, {"/private", 401}, {"/limited", 200}, {"/limited", 429}, {"/dead", 502}} {
			conn, err := net.Dial("tcp", plain.Addr)
			if useTLS {
				conn, err = dialTLS(t, secure, &tls.Config{RootCAs: roots})
			}
			if err != nil {
				t.Fatal(err)
			}
			_ = conn.SetDeadline(time.Now().Add(testutil.Timeout))
			fmt.Fprintf(conn, "POST %s HTTP/1.1\r\nHost: a\r\nContent-Length: %d\r\n\r\n", c.path, len(body))
			if _, err := conn.Write(body); err != nil {
				t.Fatalf("%s, TLS %v: cannot send the body: %v", c.path, useTLS, err)
			}
			resp, err := http.ReadResponse(bufio.NewReader(conn), nil)
			if err != nil || resp.StatusCode != c.status {
				t.Errorf("%s, TLS %v: got %v and %v, want %d", c.path, useTLS, resp, err, c.status)
			}
			_ = conn.Close()
		}
	}
}

func TestResponseTrailersAreForwarded(t *testing.T) {
	t.Parallel()
	n, upstream := nodetest.Start(t, nodetest.StreamRoutes)
	upstream.Handle(func(w http.ResponseWriter, _ *http.Request) {
		w.Header().Set("Trailer", "X-Sum")
		nodetest.SendEvent(w, strings.Repeat("x", 5000))
		w.Header().Set("X-Sum", "42")
	})
	for _, path := range []string{"/open/x", "/live/x"} {
		_, r := nodetest.Dial(t, n, "GET "+path+" HTTP/1.1\r\nHost: a\r\n\r\n")
		resp, err := http.ReadResponse(r, nil)
		if err != nil {
			t.Fatal(err)
		}
		got, err := io.ReadAll(resp.Body)
		if err != nil || len(got) != 5000 || resp.Trailer.Get("X-Sum") != "42" {
			t.Errorf("%s: got %d bytes, %v, trailer %v", path, len(got), err, resp.Trailer)
		}
	}
}

// The trailer of a large body comes when the upstream has already received most of it. It never receives the end.
func TestTrailerOfStreamedBodyIsRejected(t *testing.T) {
	t.Parallel()
	n, upstream := nodetest.Start(t, nodetest.StreamRoutes)
	upstream.Handle(func(_ http.ResponseWriter, r *http.Request) {
		if _, err := io.Copy(io.Discard, r.Body); err == nil {
			t.Error("the upstream has received the complete request")
		}
	})
	harness.RequestRaw(t, n.Addr, postStart+"Transfer-Encoding: chunked\r\n\r\n"+nodetest.Chunk(100_000)+"0\r\nX-Sum : 42\r\n\r\n").
		CheckProblem(t, 400, "trailers")
}

// HTTP/1.0 has no chunks. The end of the connection is the end of the body.
func TestHTTP10ClientsGetUnchunkedStreams(t *testing.T) {
	t.Parallel()
	n, upstream := nodetest.Start(t, nodetest.StreamRoutes)
	received := make(chan struct{})
	upstream.Handle(func(w http.ResponseWriter, _ *http.Request) {
		nodetest.SendEvent(w, strings.Repeat("x", 1000))
		<-received
		nodetest.SendEvent(w, strings.Repeat("x", 2000))
	})
	_, r := nodetest.Dial(t, n, "GET /open/x HTTP/1.0\r\nHost: a\r\n\r\n")
	resp, err := http.ReadResponse(r, nil)
	if err != nil {
		t.Fatal(err)
	}
	first := make([]byte, 1000)
	_, err = io.ReadFull(resp.Body, first)
	close(received)
	if err != nil {
		t.Fatal(err)
	}
	rest, err := io.ReadAll(resp.Body)
	if err != nil || len(rest) != 2000 || len(resp.TransferEncoding) > 0 || resp.StatusCode != 200 {
		t.Errorf("got %d, %v and %d more bytes, %v", resp.StatusCode, resp.Header, len(rest), err)
	}
}

// After an ordinary close, half a body would look complete. An nginx in front of the gateway could store it for
// everybody.
func TestHTTP10ClientsNoticeStreamsThatBreakOff(t *testing.T) {
	t.Parallel()
	f := func(cause string, end func(n *harness.Node, breakOff func())) {
		t.Helper()
		t.Run(cause, func(t *testing.T) {
			t.Helper()
			n, upstream := nodetest.Start(t, nodetest.StreamRoutes, "drain_timeout_ms: 2000")
			broken, breakOff := context.WithCancel(t.Context())
			defer breakOff()
			upstream.Handle(func(w http.ResponseWriter, _ *http.Request) {
				nodetest.SendEvent(w, "first")
				<-broken.Done()
				panic(http.ErrAbortHandler)
			})
			_, r := nodetest.Dial(t, n, "GET /open/x HTTP/1.0\r\nHost: a\r\n\r\n")
			resp, err := http.ReadResponse(r, nil)
			if err != nil {
				t.Fatal(err)
			}
			end(n, breakOff)
			if body, err := io.ReadAll(resp.Body); !errors.Is(err, syscall.ECONNRESET) {
				t.Errorf("got %q and %v, want a reset", body, err)
			}
		})
	}
	f("the upstream fails", func(_ *harness.Node, breakOff func()) { breakOff() })
	f("the node stops", func(n *harness.Node, _ func()) { n.Stop() })
}

func TestSmallPartOfBodyWithLengthIsSentAtOnce(t *testing.T) {
	t.Parallel()
	n, upstream := nodetest.Start(t, nodetest.StreamRoutes)
	received := make(chan struct{})
	defer close(received)
	upstream.Handle(func(w http.ResponseWriter, _ *http.Request) {
		w.Header().Set("Content-Length", "200000")
		_, _ = io.WriteString(w, "first")
		_ = http.NewResponseController(w).Flush()
		<-received
	})
	_, r := nodetest.Dial(t, n, "GET /open/x HTTP/1.1\r\nHost: a\r\n\r\n")
	resp, err := http.ReadResponse(r, nil)
	if err == nil {
		_, err = io.ReadFull(resp.Body, make([]byte, len("first")))
	}
	if err != nil {
		t.Error(err)
	}
}
