package protocols

import (
	"bufio"
	"fmt"
	"io"
	"net/http"
	"net/http/httptrace"
	"net/textproto"
	"slices"
	"strings"
	"testing"

	"github.com/go-api-gateway-pro/gateway/tests/harness"
	"github.com/go-api-gateway-pro/gateway/tests/harness/nodetest"
	"github.com/go-api-gateway-pro/gateway/tests/harness/testutil"
)

const interimRoutes = `
routes:
  - {path: "/1/*", upstream: "${UPSTREAM}", response_headers: &rules {remove: [X-Internal], set: {X-Mode: a}}}
  - {path: "/2/*", upstream: "${HTTP2_UPSTREAM}", response_headers: *rules}
  - {path: "/cached/1/*", upstream: "${UPSTREAM}", response_headers: *rules, cache: {}}
  - {path: "/cached/2/*", upstream: "${HTTP2_UPSTREAM}", response_headers: *rules, cache: {}}
`

// respondWithHints sends three 1xx responses before the final one.
func respondWithHints(w http.ResponseWriter, r *http.Request) {
	w.WriteHeader(http.StatusContinue)
	w.WriteHeader(http.StatusProcessing)
	h := w.Header()
	for _, name := range []string{"Link", "X-Internal", "X-Mode", "X-Request-Id"} {
		h.Set(name, "hint")
	}
	if r.ProtoMajor == 1 {
		h.Set("Connection", "X-Hop")
		h.Set("X-Hop", "1")
	}
	w.WriteHeader(http.StatusEarlyHints)
	clear(h)
	h.Set("Cache-Control", "max-age=60")
	_, _ = io.WriteString(w, "the page")
}

// hintsFor sends a GET request. It returns the 1xx responses, each with its headers.
func hintsFor(t *testing.T, c *http.Client, url string) []string {
	t.Helper()
	var hints []string
	trace := &httptrace.ClientTrace{Got1xxResponse: func(status int, header textproto.MIMEHeader) error {
		hints = append(hints, fmt.Sprint(status, " ", header))
		return nil
	}}
	req, err := http.NewRequestWithContext(httptrace.WithClientTrace(t.Context(), trace), http.MethodGet, url, nil)
	if err != nil {
		t.Fatal(err)
	}
	req.Header.Set("Sec-Fetch-Mode", "navigate")
	resp, err := c.Do(req)
	if err != nil {
		t.Fatal(err)
	}
	defer resp.Body.Close()
	if body, err := io.ReadAll(resp.Body); resp.StatusCode != 200 || string(body) != "the page" || resp.Header.Get("Link") != "" || err != nil {
		t.Errorf("%s: got status %d, %q, %v and the headers %v", url, resp.StatusCode, body, err, resp.Header)
	}
	return hints
}

// Clients get 102 and 103, without hop-by-hop headers and the headers that the route removes.
func TestInterimResponsesReachClients(t *testing.T) {
	t.Parallel()
	n, upstream := nodetest.Start(t, interimRoutes)
	upstream.Handle(respondWithHints)
	want := []string{"102 map[]", "103 map[Link:[hint]]"}
	for name, c := range map[string]*http.Client{"http1": {Transport: new(http.Transport), Timeout: testutil.Timeout}, "http2": nodetest.HTTP2Client(t, nil)} {
		t.Run(name, func(t *testing.T) {
			t.Cleanup(c.CloseIdleConnections)
			for _, path := range []string{"/1/", "/2/", "/cached/1/", "/cached/2/"} {
				for i := range 2 { // the second request uses the same connection
					got := hintsFor(t, c, n.URL(path+name))
					if isStored := i == 1 && strings.HasPrefix(path, "/cached"); (isStored && len(got) > 0) || (!isStored && !slices.Equal(got, want)) {
						t.Errorf("%s, %s, request %d: got %q", name, path, i, got)
					}
				}
			}
		})
	}
}

// readStatuses reads responses until a final one.
func readStatuses(t *testing.T, r *bufio.Reader) (interim, final int) {
	t.Helper()
	for {
		resp, err := http.ReadResponse(r, nil)
		if err != nil {
			t.Fatal(err)
		}
		if resp.StatusCode >= 200 {
			if _, err := io.Copy(io.Discard, resp.Body); err != nil {
				t.Error(err)
			}
			return interim, resp.StatusCode
		}
		interim++
	}
}

// A load balancer that speaks HTTP/1.1 may not understand 1xx responses, see tests/integration.
func TestInterimResponsesReachProxiesOverHTTP2(t *testing.T) {
	t.Parallel()
	n, upstream := nodetest.Start(t, interimRoutes, "trusted_proxies: [127.0.0.1]")
	upstream.Handle(respondWithHints)
	http1 := &http.Client{Transport: new(http.Transport), Timeout: testutil.Timeout}
	t.Cleanup(http1.CloseIdleConnections)
	for _, path := range []string{"/1/", "/cached/1/"} {
		if got := hintsFor(t, http1, n.URL(path+"1")); len(got) > 0 {
			t.Errorf("%s: got %q over HTTP/1.1", path, got)
		}
		if got := hintsFor(t, nodetest.HTTP2Client(t, nil), n.URL(path+"2")); len(got) != 2 {
			t.Errorf("%s: got %q over HTTP/2", path, got)
		}
	}
}

// Many programs that speak HTTP/1.1 take a 1xx response for the final one.
func TestInterimResponsesDoNotReachOtherPrograms(t *testing.T) {
	t.Parallel()
	n, upstream := nodetest.Start(t, interimRoutes)
	upstream.Handle(respondWithHints)
	for _, path := range []string{"/1/x", "/cached/1/x"} {
		_, r := nodetest.Dial(t, n, "GET "+path+" HTTP/1.1\r\nHost: a\r\n\r\n")
		if interim, final := readStatuses(t, r); interim != 0 || final != 200 {
			t.Errorf("%s: got %d 1xx responses and status %d", path, interim, final)
		}
	}
}

// HTTP/1.0 has no 1xx responses (RFC 9110 section 15.2).
func TestInterimResponsesDoNotReachHTTP10(t *testing.T) {
	t.Parallel()
	n, upstream := nodetest.Start(t, interimRoutes)
	upstream.Handle(respondWithHints)
	for _, path := range []string{"/1/x", "/cached/1/x"} {
		_, r := nodetest.Dial(t, n, "GET "+path+" HTTP/1.0\r\nHost: a\r\nSec-Fetch-Mode: navigate\r\n\r\n")
		if interim, final := readStatuses(t, r); interim != 0 || final != 200 {
			t.Errorf("%s: got %d 1xx responses and status %d", path, interim, final)
		}
	}
}

// The end of the first response is sent with the second one. A 1xx response in between would be a part of the first.
func TestInterimResponsesAreNotSentInsideOthers(t *testing.T) {
	t.Parallel()
	n, upstream := nodetest.Start(t, interimRoutes)
	upstream.Handle(func(w http.ResponseWriter, r *http.Request) {
		if r.URL.Path == "/1/hints" {
			respondWithHints(w, r)
			return
		}
		_, _ = io.WriteString(w, strings.Repeat("x", 10_000))
	})
	get := func(path string) string {
		return "GET " + path + " HTTP/1.1\r\nHost: a\r\nSec-Fetch-Mode: navigate\r\n\r\n"
	}
	conn, r := nodetest.Dial(t, n, get("/1/long")+get("/1/hints"))
	for i, want := range []int{0, 0, 2} {
		if i == 2 {
			_, _ = io.WriteString(conn, get("/1/hints"))
		}
		if interim, final := readStatuses(t, r); interim != want || final != 200 {
			t.Errorf("request %d: got %d 1xx responses and status %d, want %d and 200", i, interim, final, want)
		}
	}
}

// A client can need the 1xx response for the rest of its upload.
func TestInterimResponseDuringUpload(t *testing.T) {
	t.Parallel()
	n, upstream := nodetest.Start(t, interimRoutes)
	upstream.Handle(func(w http.ResponseWriter, r *http.Request) {
		w.WriteHeader(http.StatusEarlyHints)
		_, _ = io.Copy(io.Discard, r.Body)
	})
	half := strings.Repeat("x", 50_000)
	for _, path := range []string{"/1/x", "/2/x", "/cached/1/x"} {
		conn, r := nodetest.Dial(t, n, "POST "+path+" HTTP/1.1\r\nHost: a\r\nSec-Fetch-Mode: navigate\r\nContent-Length: 100000\r\n\r\n"+half)
		if resp, err := http.ReadResponse(r, nil); err != nil || resp.StatusCode != http.StatusEarlyHints {
			t.Fatalf("%s: got %v, %v, want status 103", path, resp, err)
		}
		_, _ = io.WriteString(conn, half)
		if interim, final := readStatuses(t, r); interim != 0 || final != 200 {
			t.Errorf("%s: got %d more 1xx responses and status %d", path, interim, final)
		}
	}
}

// An upstream that never stops sending 1xx responses is broken.
func TestInterimResponsesAreBounded(t *testing.T) {
	t.Parallel()
	n, upstream := nodetest.Start(t, interimRoutes)
	upstream.Handle(func(w http.ResponseWriter, r *http.Request) {
		for r.Context().Err() == nil {
			w.WriteHeader(http.StatusProcessing)
		}
	})
	for _, path := range []string{"/1/x", "/2/x"} {
		_, r := nodetest.Dial(t, n, "POST "+path+" HTTP/1.1\r\nHost: a\r\nSec-Fetch-Mode: navigate\r\n\r\n")
		if interim, final := readStatuses(t, r); interim > 1000 || final != 502 {
			t.Errorf("%s: got %d 1xx responses and status %d, want 502", path, interim, final)
		}
	}
}

// The request to the upstream ends when its client disconnects between 1xx responses.
func TestInterimResponsesEndWithTheClient(t *testing.T) {
	t.Parallel()
	testutil.RequireDisconnectDetection(t)
	n, upstream := nodetest.Start(t, interimRoutes)
	ended := make(chan struct{})
	upstream.Handle(func(w http.ResponseWriter, r *http.Request) {
		w.WriteHeader(http.StatusProcessing)
		<-r.Context().Done()
		ended <- struct{}{}
	})
	for _, path := range []string{"/1/x", "/2/x", "/cached/1/x", "/cached/2/x"} {
		conn, r := nodetest.Dial(t, n, "GET "+path+" HTTP/1.1\r\nHost: a\r\nSec-Fetch-Mode: navigate\r\n\r\n")
		if resp, err := http.ReadResponse(r, nil); err != nil || resp.StatusCode != http.StatusProcessing {
			t.Fatalf("%s: got %v, %v, want status 102", path, resp, err)
		}
		_ = conn.Close()
		testutil.Receive(t, "the upstream request is aborted", ended)
	}
	upstream.Handle(nil)
	nodetest.Received(t, harness.Request(t, "GET", n.URL("/1/x"), ""))
}
