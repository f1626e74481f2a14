package protocols

import (
	"bufio"
	"io"
	"net/http"
	"net/http/httptrace"
	"net/textproto"
	"reflect"
	"strings"
	"testing"

	"github.com/go-api-gateway-pro/gateway/tests/harness/nodetest"
	"github.com/go-api-gateway-pro/gateway/tests/harness/testutil"
)

// interimRoutes lead to an upstream over HTTP/1.1 and over HTTP/2, without and with a cache.
const interimRoutes = `
routes:
  - {path: "/http1/*", upstream: "${UPSTREAM}", response_headers: &rules {remove: [X-Internal], set: {X-Mode: a}}}
  - {path: "/http2/*", upstream: "${HTTP2_UPSTREAM}", response_headers: *rules}
  - {path: "/cached/http1/*", upstream: "${UPSTREAM}", response_headers: *rules, cache: {}}
  - {path: "/cached/http2/*", upstream: "${HTTP2_UPSTREAM}", response_headers: *rules, cache: {}}
`

// respondWithHints sends a 100, a 102 and a 103, and then a response that can be cached. Of the headers in the 103,
// only Link may reach a client.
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

// fromBrowser is the header line without which a client gets no 1xx responses over HTTP/1.1.
const fromBrowser = "Sec-Fetch-Mode: navigate\r\n"

// hint is a 1xx response.
type hint struct {
	status int
	header textproto.MIMEHeader
}

// allHints is what a client can get of [respondWithHints].
var allHints = []hint{
	{102, textproto.MIMEHeader{}},
	{103, textproto.MIMEHeader{"Link": {"hint"}}},
}

// expectHints sends a browser's GET request to [respondWithHints], and checks the 1xx responses and the final one.
func expectHints(t *testing.T, client *http.Client, url string, want []hint) {
	t.Helper()
	var got []hint
	trace := &httptrace.ClientTrace{Got1xxResponse: func(status int, header textproto.MIMEHeader) error {
		got = append(got, hint{status, header})
		return nil
	}}
	req, _ := http.NewRequestWithContext(httptrace.WithClientTrace(t.Context(), trace), http.MethodGet, url, nil)
	req.Header.Set("Sec-Fetch-Mode", "navigate")

	resp, err := client.Do(req)
	if err != nil {
		t.Fatal(err)
	}
	defer resp.Body.Close()

	if !reflect.DeepEqual(got, want) {
		t.Errorf("%s: got the 1xx responses %v, want %v", url, got, want)
	}
	if resp.StatusCode != 200 || resp.Header.Get("Link") != "" {
		t.Errorf("%s: got status %d with %v, want 200 without the hints", url, resp.StatusCode, resp.Header)
	}
	expectAll(t, resp.Body, "the page")
}

// http1Client returns a client with connections of its own.
func http1Client(t *testing.T) *http.Client {
	client := &http.Client{Transport: new(http.Transport), Timeout: testutil.Timeout}
	t.Cleanup(client.CloseIdleConnections)
	return client
}

// Clients get 102 and 103, but not the upstream's 100. Of the headers in the 103, they get only Link.
func TestInterimResponsesReachClients(t *testing.T) {
	t.Parallel()
	node, upstream := nodetest.Start(t, interimRoutes)
	upstream.Handle(respondWithHints)
	var noHints []hint

	for name, client := range map[string]*http.Client{"http1": http1Client(t), "http2": h2cClient(t)} {
		t.Run(name, func(t *testing.T) {
			// The second request uses the same connection.
			for _, route := range []string{"/http1/", "/http2/"} {
				expectHints(t, client, node.URL(route+name), allHints)
				expectHints(t, client, node.URL(route+name), allHints)
			}

			// The second request gets a stored response.
			for _, route := range []string{"/cached/http1/", "/cached/http2/"} {
				expectHints(t, client, node.URL(route+name), allHints)
				expectHints(t, client, node.URL(route+name), noHints)
			}
		})
	}
}

// readStatuses reads responses until a final one. It returns the number of 1xx responses, and the final status.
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
func TestInterimResponsesReachProxiesOnlyOverHTTP2(t *testing.T) {
	t.Parallel()
	node, upstream := nodetest.Start(t, interimRoutes, "trusted_proxies: [127.0.0.1]")
	upstream.Handle(respondWithHints)
	overHTTP1 := http1Client(t)
	var noHints []hint

	for _, route := range []string{"/http1/", "/cached/http1/"} {
		expectHints(t, overHTTP1, node.URL(route+"a"), noHints)
		expectHints(t, h2cClient(t), node.URL(route+"b"), allHints)
	}
}

// Many programs that speak HTTP/1.1 take a 1xx response for the final one. So only browsers get them.
func TestInterimResponsesDoNotReachOtherPrograms(t *testing.T) {
	t.Parallel()
	node, upstream := nodetest.Start(t, interimRoutes)
	upstream.Handle(respondWithHints)

	for _, path := range []string{"/http1/x", "/cached/http1/x"} {
		_, r := nodetest.Dial(t, node, "GET "+path+" HTTP/1.1\r\nHost: a\r\n\r\n")

		resp := expectResponse(t, r, 200) // as the first response
		expectAll(t, resp.Body, "the page")
	}
}

// HTTP/1.0 has no 1xx responses (RFC 9110 section 15.2).
func TestInterimResponsesDoNotReachHTTP10(t *testing.T) {
	t.Parallel()
	node, upstream := nodetest.Start(t, interimRoutes)
	upstream.Handle(respondWithHints)

	for _, path := range []string{"/http1/x", "/cached/http1/x"} {
		_, r := nodetest.Dial(t, node, "GET "+path+" HTTP/1.0\r\nHost: a\r\n"+fromBrowser+"\r\n")

		resp := expectResponse(t, r, 200) // as the first response
		expectAll(t, resp.Body, "the page")
	}
}

// The end of a response waits in a buffer. If a 1xx response to a pipelined request overtook it, it would be a part of
// that response.
func TestInterimResponsesAreNotSentInsideOthers(t *testing.T) {
	t.Parallel()
	node, upstream := nodetest.Start(t, interimRoutes)
	upstream.Handle(func(w http.ResponseWriter, r *http.Request) {
		if r.URL.Path == "/http1/hints" {
			respondWithHints(w, r)
			return
		}
		// This fits into the server's write buffer of 20 KiB.
		_, _ = io.WriteString(w, strings.Repeat("x", 10_000))
	})
	const (
		getLong  = "GET /http1/long HTTP/1.1\r\nHost: a\r\n" + fromBrowser + "\r\n"
		getHints = "GET /http1/hints HTTP/1.1\r\nHost: a\r\n" + fromBrowser + "\r\n"
	)

	_, r := nodetest.Dial(t, node, getLong+getHints)

	expectAll(t, expectResponse(t, r, 200).Body, strings.Repeat("x", 10_000))
	expectResponse(t, r, 102)
	expectResponse(t, r, 103)
	expectAll(t, expectResponse(t, r, 200).Body, "the page")
}

// A client can need the 1xx response for the rest of its upload.
func TestInterimResponseDuringUpload(t *testing.T) {
	t.Parallel()
	node, upstream := nodetest.Start(t, interimRoutes)
	upstream.Handle(func(w http.ResponseWriter, r *http.Request) {
		w.WriteHeader(http.StatusEarlyHints)
		_, _ = io.Copy(io.Discard, r.Body)
	})
	half := strings.Repeat("x", 50_000) // more than the 8 KiB that the gateway reads before it forwards a request

	for _, path := range []string{"/http1/x", "/http2/x", "/cached/http1/x"} {
		t.Run(testutil.CaseName(path), func(t *testing.T) {
			header := "POST " + path + " HTTP/1.1\r\nHost: a\r\n" + fromBrowser + "Content-Length: 100000\r\n\r\n"
			conn, r := nodetest.Dial(t, node, header+half)
			expectResponse(t, r, http.StatusEarlyHints)

			_, _ = io.WriteString(conn, half)
			expectAll(t, expectResponse(t, r, http.StatusOK).Body, "")
		})
	}
}

// An upstream that never stops sending 1xx responses is broken. The gateway gives up after 1,000.
func TestInterimResponsesAreBounded(t *testing.T) {
	t.Parallel()
	node, upstream := nodetest.Start(t, interimRoutes)
	upstream.Handle(func(w http.ResponseWriter, r *http.Request) {
		for r.Context().Err() == nil {
			w.WriteHeader(http.StatusProcessing)
		}
	})

	for _, path := range []string{"/http1/x", "/http2/x"} {
		_, r := nodetest.Dial(t, node, "POST "+path+" HTTP/1.1\r\nHost: a\r\n"+fromBrowser+"\r\n")

		if interim, final := readStatuses(t, r); interim > 1000 || final != 502 {
			t.Errorf("%s: got %d 1xx responses and status %d, want at most 1000 and 502", path, interim, final)
		}
	}
}

// The request to the upstream ends when its client disconnects between 1xx responses.
func TestInterimResponsesEndWithTheClient(t *testing.T) {
	t.Parallel()
	testutil.RequireDisconnectDetection(t)
	node, upstream := nodetest.Start(t, interimRoutes)
	aborted := make(chan struct{})
	upstream.Handle(func(w http.ResponseWriter, r *http.Request) {
		w.WriteHeader(http.StatusProcessing)
		<-r.Context().Done()
		aborted <- struct{}{}
	})

	for _, path := range []string{"/http1/x", "/http2/x", "/cached/http1/x", "/cached/http2/x"} {
		conn, r := nodetest.Dial(t, node, "GET "+path+" HTTP/1.1\r\nHost: a\r\n"+fromBrowser+"\r\n")
		expectResponse(t, r, http.StatusProcessing)

		_ = conn.Close()
		testutil.Receive(t, "the upstream request for "+path+" is aborted", aborted)
	}

	// The route still works.
	upstream.Handle(nil)
	nodetest.Received(t, node.Get("/http1/x"))
}
