package echoserver

import (
	"bytes"
	"context"
	"encoding/json"
	"errors"
	"io"
	"net"
	"net/http"
	"net/http/httptest"
	"slices"
	"strings"
	"syscall"
	"testing"

	"github.com/google/go-cmp/cmp"

	"github.com/go-api-gateway-pro/gateway/tests/harness/testutil"
)

// startEcho starts an echo server with the name "one".
func startEcho(t *testing.T) (*Server, *httptest.Server) {
	t.Helper()
	s := New("one")
	web := httptest.NewServer(s)
	t.Cleanup(web.Close)
	return s, web
}

// send makes a request, and returns the response and its whole body. headers are pairs of name and value.
func send(t *testing.T, method, url, body string, headers ...string) (*http.Response, []byte) {
	t.Helper()
	req, err := http.NewRequestWithContext(t.Context(), method, url, strings.NewReader(body))
	if err != nil {
		t.Fatal(err)
	}
	for pair := range slices.Chunk(headers, 2) {
		req.Header.Add(pair[0], pair[1])
	}

	resp, err := testutil.Client.Do(req)
	if err != nil {
		t.Fatalf("cannot %s %s: %v", method, url, err)
	}
	defer resp.Body.Close()

	data, err := io.ReadAll(resp.Body)
	if err != nil {
		t.Fatalf("cannot read the response to %s %s: %v", method, url, err)
	}
	return resp, data
}

func TestAnswerDescribesTheRequest(t *testing.T) {
	t.Parallel()
	_, web := startEcho(t)

	resp, data := send(t, "PUT", web.URL+"/a%2Fb/../c?x=1&x=2", "hello", "X-Two", "1", "X-Two", "2")

	var got Answer
	if err := json.Unmarshal(data, &got); err != nil {
		t.Fatalf("cannot decode %q: %v", data, err)
	}
	want := Answer{
		Name:   "one",
		Method: "PUT",
		Path:   "/a/b/../c",
		URI:    "/a%2Fb/../c?x=1&x=2",
		Proto:  "HTTP/1.1",
		Host:   strings.TrimPrefix(web.URL, "http://"),
		Remote: got.Remote, // has a random port; checked below
		Query:  map[string][]string{"x": {"1", "2"}},
		Headers: map[string][]string{
			"X-Two":          {"1", "2"},
			"Content-Length": {"5"},
			// Go's client adds these two.
			"User-Agent":      {"Go-http-client/1.1"},
			"Accept-Encoding": {"gzip"},
		},
		Body:      "hello",
		BodyBytes: 5,
	}
	if diff := cmp.Diff(want, got); diff != "" {
		t.Errorf("the response differs (-want +got):\n%s", diff)
	}
	if resp.StatusCode != 200 || got.Remote == "" || resp.Header.Get("Content-Type") != "application/json" {
		t.Errorf("got status %d, remote %q and type %q, want 200, an address and JSON",
			resp.StatusCode, got.Remote, resp.Header.Get("Content-Type"))
	}
}

func TestBodyIsEchoedAsTextOrBase64(t *testing.T) {
	t.Parallel()
	_, web := startEcho(t)

	tests := []struct {
		name         string
		body         string
		wantBody     string
		wantEncoding string
		wantBytes    int64
	}{
		{name: "empty"},
		{name: "UTF-8", body: "grüße", wantBody: "grüße", wantBytes: 7}, // ü and ß have two bytes each
		{name: "binary", body: "\xff\x00", wantBody: "/wA=", wantEncoding: "base64", wantBytes: 2},
		{
			name:      "a long body is truncated, but counted in full",
			body:      strings.Repeat("x", maxBody+3),
			wantBody:  strings.Repeat("x", maxBody),
			wantBytes: maxBody + 3,
		},
	}
	for _, test := range tests {
		t.Run(test.name, func(t *testing.T) {
			_, data := send(t, "POST", web.URL, test.body)

			var got Answer
			if err := json.Unmarshal(data, &got); err != nil {
				t.Fatal(err)
			}
			if got.Body != test.wantBody || got.BodyEncoding != test.wantEncoding {
				t.Errorf("got %.20q (%d bytes) as %q, want %.20q (%d bytes) as %q",
					got.Body, len(got.Body), got.BodyEncoding, test.wantBody, len(test.wantBody), test.wantEncoding)
			}
			if got.BodyBytes != test.wantBytes {
				t.Errorf("got a count of %d bytes, want %d", got.BodyBytes, test.wantBytes)
			}
		})
	}
}

// Each parameter can also be a header, such as X-Echo-Status. The query wins over the header.
func TestRequestChoosesStatusAndSize(t *testing.T) {
	t.Parallel()
	_, web := startEcho(t)

	tests := []struct {
		query      string
		headers    []string
		wantStatus int
		wantSize   *int // of the body; nil: any
	}{
		{query: "status=503", wantStatus: 503},
		{query: "status=204", wantStatus: 204, wantSize: new(0)},
		{query: "size=0", wantStatus: 200, wantSize: new(0)},
		{query: "size=100000", wantStatus: 200, wantSize: new(100000)},
		{query: "size=7&status=500", wantStatus: 500, wantSize: new(7)},
		{query: "delay_ms=1", wantStatus: 200}, // only accepted here; the delay is not measured
		{headers: []string{"X-Echo-Status", "418"}, wantStatus: 418},
		{query: "status=502", headers: []string{"X-Echo-Status", "418"}, wantStatus: 502},
	}
	for _, test := range tests {
		t.Run(testutil.CaseName(test.query, test.headers), func(t *testing.T) {
			resp, data := send(t, "GET", web.URL+"/?"+test.query, "", test.headers...)

			if resp.StatusCode != test.wantStatus {
				t.Errorf("got status %d, want %d", resp.StatusCode, test.wantStatus)
			}
			if test.wantSize != nil && len(data) != *test.wantSize {
				t.Errorf("got %d bytes, want %d", len(data), *test.wantSize)
			}
		})
	}
}

func TestInvalidParametersGet400(t *testing.T) {
	t.Parallel()
	_, web := startEcho(t)
	f := func(query, want string) {
		t.Helper()
		t.Run(testutil.CaseName(query), func(t *testing.T) {
			t.Helper()
			resp, data := send(t, "GET", web.URL+"/?"+query, "")

			var got struct{ Error string }
			if err := json.Unmarshal(data, &got); err != nil {
				t.Fatal(err)
			}
			if resp.StatusCode != 400 || got.Error != want {
				t.Errorf("%s: got %d %q, want 400 %q", query, resp.StatusCode, got.Error, want)
			}
		})
	}

	f("delay_ms=-1", `delay_ms: must be a whole number from 0 to 600000, got "-1"`)
	f("status=101", `status: must be a whole number from 200 to 599, got "101"`)
	f("fail=many", `fail: must be a whole number from 0 to 1000000, got "many"`)
	f("reset=yes", `reset: must be one of 1, mid, got "yes"`)
	f("size=9999999999", `size: must be a whole number from 0 to 268435456, got "9999999999"`)
	f("sse=x", `sse: must be a whole number from 0 to 1000000, got "x"`)
	f("sse=1&every_ms=1.5", `every_ms: must be a whole number from 0 to 600000, got "1.5"`)
	f("close=0", `close: must be one of 1, got "0"`)
	f("trailers=0", `trailers: must be one of 1, got "0"`)
}

func TestResetBreaksTheConnectionBeforeOrInTheResponse(t *testing.T) {
	t.Parallel()
	_, web := startEcho(t)
	client := &http.Client{Transport: &http.Transport{DisableKeepAlives: true}}

	// Before the response. The client may see the broken connection as a reset or as its end.
	_, err := client.Post(web.URL+"/?reset=1", "", nil)
	if !errors.Is(err, syscall.ECONNRESET) && !errors.Is(err, io.EOF) {
		t.Errorf("reset=1: got error %v, want a reset connection", err)
	}

	resp, err := client.Post(web.URL+"/?reset=mid", "", nil)
	if err != nil {
		t.Fatalf("reset=mid: got error %v, want the beginning of a response", err)
	}
	defer resp.Body.Close()
	data, err := io.ReadAll(resp.Body)
	if err == nil || resp.ContentLength <= int64(len(data)) {
		t.Errorf("reset=mid: got %d bytes of %d and error %v, want less than all and an error",
			len(data), resp.ContentLength, err)
	}
}

// These parameters make the server misbehave on the raw connection, so that tests of the gateway can face that.
func TestMalformedAndHalfClosed(t *testing.T) {
	_, web := startEcho(t)
	f := func(query, wantEnd string) {
		t.Helper()
		t.Run(testutil.CaseName(query), func(t *testing.T) {
			t.Helper()
			conn, err := net.Dial("tcp", strings.TrimPrefix(web.URL, "http://"))
			if err != nil {
				t.Fatal(err)
			}
			defer conn.Close()

			_, _ = io.WriteString(conn, "POST /?"+query+" HTTP/1.1\r\n"+
				"Host: x\r\n"+
				"X-Request-Id: id-7\r\n"+
				"Content-Length: 4\r\n"+
				"\r\n"+
				"body")
			got, err := io.ReadAll(conn) // returns when the server closes its direction
			if err != nil {
				t.Fatalf("%s: got %q and %v", query, got, err)
			}

			if !strings.HasSuffix(string(got), wantEnd) || (wantEnd == "" && len(got) > 0) {
				t.Errorf("%s: got %q, want it to end with %q", query, got, wantEnd)
			}
		})
	}

	f("malformed=1", "this is not HTTP\r\n\r\n")
	f("half_close=1", "")                 // no response at all
	f("half_close=after", "\r\n\r\nid-7") // a response whose body is the request ID
}

// With fail=N, the first N requests for a path fail, with 503 unless they name another status. The server counts all
// requests, failed or not, by path and by request ID. All requests here have the ID "same".
func TestFailThenSucceed(t *testing.T) {
	t.Parallel()
	server, web := startEcho(t)

	f := func(uri string, want int) {
		t.Helper()
		if resp, _ := send(t, "GET", web.URL+uri, "", "X-Request-Id", "same"); resp.StatusCode != want {
			t.Errorf("%s: got status %d, want %d", uri, resp.StatusCode, want)
		}
	}
	f("/a?fail=2", 503)
	f("/a?fail=2", 503)
	f("/b?fail=1&status=500", 500)
	f("/a?fail=2", 200)
	f("/b?fail=1&status=500", 200)

	expectCount := func(what string, got, want int) {
		t.Helper()
		if got != want {
			t.Errorf("%s: counted %d requests, want %d", what, got, want)
		}
	}
	expectCount("in all", server.Count(), 5)
	expectCount("for /a", server.CountPath("/a"), 3)
	expectCount("for /b", server.CountPath("/b"), 2)
	expectCount("with their ID", server.CountID("same"), 5)
	expectCount("with another ID", server.CountID("other"), 0)
}

func TestFailSwitchFailsAllRequestsUntilHealed(t *testing.T) {
	t.Parallel()
	server, web := startEcho(t)
	expect := func(method, path string, want int) {
		t.Helper()
		if resp, data := send(t, method, web.URL+path, ""); resp.StatusCode != want {
			t.Errorf("%s %s: got status %d (%s), want %d", method, path, resp.StatusCode, data, want)
		}
	}

	expect("GET", "/x", 200)

	// Invalid requests do not flip the switch: one without a failure, one with an impossible status, and a GET.
	expect("POST", "/_fail", 400)
	expect("POST", "/_fail?status=9", 400)
	expect("GET", "/_fail?status=503", 405)
	expect("GET", "/x", 200)

	// The switch wins over a request's own status, but spares the health check.
	expect("POST", "/_fail?status=503", 200)
	expect("GET", "/x", 503)
	expect("GET", "/x?status=201", 503)
	expect("GET", "/health", 200)

	expect("POST", "/_heal", 200)
	expect("GET", "/x", 200)

	if got := server.Count(); got != 5 {
		t.Errorf("got count %d, want 5: only the requests for /x count", got)
	}
}

func TestSSEParameterStreamsEvents(t *testing.T) {
	t.Parallel()
	_, web := startEcho(t)

	resp, data := send(t, "GET", web.URL+"/?sse=3&every_ms=1", "")

	const want = `id: 1
data: {"name":"one","n":1}

id: 2
data: {"name":"one","n":2}

id: 3
data: {"name":"one","n":3}

`
	if diff := cmp.Diff(want, string(data)); diff != "" {
		t.Errorf("events differ (-want +got):\n%s", diff)
	}
	if got := resp.Header.Get("Content-Type"); got != "text/event-stream" {
		t.Errorf("got type %q, want text/event-stream", got)
	}
}

// The client receives the first event at once. The second comes ten minutes later.
func TestStreamFlushesEachEvent(t *testing.T) {
	t.Parallel()
	_, web := startEcho(t)

	resp, err := testutil.Client.Get(web.URL + "/?sse=2&every_ms=600000")
	if err != nil {
		t.Fatal(err)
	}
	defer resp.Body.Close()

	first := make([]byte, len("id: 1\n"))
	if _, err := io.ReadFull(resp.Body, first); err != nil || string(first) != "id: 1\n" {
		t.Errorf("got %q, %v, want the first event", first, err)
	}
}

func TestCloseAndTrailers(t *testing.T) {
	t.Parallel()
	_, web := startEcho(t)

	resp, _ := send(t, "GET", web.URL+"/?close=1", "")
	if !resp.Close {
		t.Error("close=1: got a connection to keep, want Connection: close")
	}

	resp, _ = send(t, "POST", web.URL+"/?trailers=1", "four")
	want := http.Header{"X-Echo-Name": {"one"}, "X-Echo-Body-Bytes": {"4"}}
	if diff := cmp.Diff(want, resp.Trailer); diff != "" {
		t.Errorf("trailers differ (-want +got):\n%s", diff)
	}
}

func TestDelayEndsWhenClientDisconnects(t *testing.T) {
	t.Parallel()
	server := New("one")
	ctx, disconnect := context.WithCancel(t.Context())
	ended := make(chan struct{})

	// The client disconnects as soon as its request has arrived.
	web := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		disconnect()
		server.ServeHTTP(w, r)
		close(ended)
	}))
	defer web.Close()

	req, err := http.NewRequestWithContext(ctx, http.MethodGet, web.URL+"/?delay_ms=600000", nil)
	if err != nil {
		t.Fatal(err)
	}
	if _, err := testutil.Client.Do(req); err == nil {
		t.Fatal("got a response, want an error")
	}

	<-ended // long before the ten minutes are over
}

func BenchmarkEcho(b *testing.B) {
	s := New("one")
	body := bytes.Repeat([]byte("x"), 256)
	b.ReportAllocs()
	for b.Loop() {
		s.ServeHTTP(httptest.NewRecorder(), httptest.NewRequest("POST", "/api/users?x=1", bytes.NewReader(body)))
	}
}
