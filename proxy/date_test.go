package proxy

import (
	"bufio"
	"bytes"
	"io"
	"net/http"
	"strings"
	"testing"
	"time"

	"github.com/go-api-gateway-pro/gateway/proxy/pool"
	"github.com/go-api-gateway-pro/gateway/tests/harness/testutil"
)

// Caches calculate the age of a response from its Date. If the gateway replaced it, old responses would look new. It
// adds a Date only if there is none, and in both cases the rest of the response stays as it is.
func TestDateOfTheUpstreamIsKept(t *testing.T) {
	t.Parallel()
	const oldDate = "Sun, 06 Nov 1994 08:49:37 GMT"
	now := func() time.Time { return time.Date(2026, 12, 24, 18, 0, 0, 0, time.UTC) } // any time but oldDate

	// Both upstreams send oldDate for /dated, and no Date for other paths.
	http1 := startUpstream(t, func(_ int, request string) string {
		date := ""
		if strings.HasPrefix(request, "GET /dated") {
			date = "Date: " + oldDate + "\r\n"
		}
		return "HTTP/1.1 404 Not Found\r\n" + date +
			"Vary: A\r\nVary: B\r\nSet-Cookie: a=b\r\nTransfer-Encoding: chunked\r\nTrailer: X-T\r\n\r\n" +
			"4\r\nbody\r\n0\r\nX-T: 1\r\n\r\n"
	})
	http2URL, _ := startH2CUpstream(t, func(w http.ResponseWriter, r *http.Request) {
		w.Header()["Date"] = nil // or net/http would add one
		if r.URL.Path == "/dated" {
			w.Header().Set("Date", oldDate)
		}
		w.Header()["Vary"] = []string{"A", "B"}
		w.Header().Set("Set-Cookie", "a=b")
		w.WriteHeader(http.StatusNotFound)
		_, _ = io.WriteString(w, "body")
	})
	proxy := newTestProxy(t, pool.Options{Now: now})

	tests := []struct {
		name string
		url  string
		path string

		wantOldDate bool
		wantTrailer string // only the HTTP/1.1 upstream sends one
	}{
		{name: "HTTP1 with a date", url: http1.url, path: "/dated", wantOldDate: true, wantTrailer: "1"},
		{name: "HTTP1 without a date", url: http1.url, path: "/undated", wantTrailer: "1"},
		{name: "HTTP2 with a date", url: http2URL, path: "/dated", wantOldDate: true},
		{name: "HTTP2 without a date", url: http2URL, path: "/undated"},
	}
	for _, test := range tests {
		t.Run(test.name, func(t *testing.T) {
			exchange := newExchange(t, get(test.path))
			forward(t, newRoute(proxy, test.url), exchange)

			// fasthttp can add a Date of its own while it writes a response, so look at what it writes.
			var wire bytes.Buffer
			testutil.Must(exchange.Response.WriteTo(&wire))
			got := testutil.Must(http.ReadResponse(bufio.NewReader(&wire), nil))
			if dates := got.Header.Values("Date"); len(dates) != 1 || (dates[0] == oldDate) != test.wantOldDate {
				t.Errorf("the client gets the dates %q; want one, which is the old one: %t", dates, test.wantOldDate)
			}

			if got.StatusCode != 404 || len(got.Header.Values("Vary")) != 2 || len(got.Cookies()) != 1 {
				t.Errorf("got %d with %v, want 404 with two Vary and one cookie", got.StatusCode, got.Header)
			}
			if body := string(exchange.Response.Body()); body != "body" {
				t.Errorf("got the body %q, want %q", body, "body")
			}
			if trailer := string(exchange.Response.Header.Peek("X-T")); trailer != test.wantTrailer {
				t.Errorf("got the trailer %q, want %q", trailer, test.wantTrailer)
			}
		})
	}
}

// After a failure, the gateway writes its own error into the response, which has no upstream to take a Date from.
func TestResponseHasADateAfterAFailure(t *testing.T) {
	t.Parallel()
	upstream := startUpstream(t, always(hangUp))
	exchange := newExchange(t, get("/"))

	_, err := newTestRoute(t, upstream.url).Forward(t.Context(), exchange)

	if err == nil {
		t.Fatal("got a response, want an error")
	}
	if head := exchange.Response.Header.String(); !strings.Contains(head, "\r\nDate: ") {
		t.Errorf("the client gets no date: %q", head)
	}
}
