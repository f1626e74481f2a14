package proxy

import (
	"bufio"
	"bytes"
	"net/http"
	"strings"
	"testing"
	"time"

	"github.com/go-api-gateway-pro/gateway/proxy/pool"
)

// Caches calculate the age of a response from its Date. If the gateway replaced it, old responses would look new.
func TestDateOfTheUpstreamIsKept(t *testing.T) {
	t.Parallel()
	const old = "Sun, 06 Nov 1994 08:49:37 GMT"
	now := time.Date(2026, 12, 24, 18, 0, 0, 0, time.UTC)
	handler := func(w http.ResponseWriter, r *http.Request) {
		w.Header()["Date"] = nil
		if r.URL.Path == "/old" {
			w.Header().Set("Date", old)
		}
		w.Header().Add("Vary", "A")
		w.Header().Add("Vary", "B")
		http.SetCookie(w, &http.Cookie{Name: "a", Value: "b"})
		w.WriteHeader(http.StatusNotFound)
		_, _ = w.Write([]byte("body"))
	}
	http1 := startTestServer(t, func(_ int, head string) string {
		date := ""
		if strings.Contains(head, "/old") {
			date = "Date: " + old + "\r\n"
		}
		return "HTTP/1.1 404 Not Found\r\n" + date +
			"Vary: A\r\nVary: B\r\nSet-Cookie: a=b\r\nTransfer-Encoding: chunked\r\nTrailer: X-T\r\n\r\n" +
			"4\r\nbody\r\n0\r\nX-T: 1\r\n\r\n"
	})
	http2, _ := http2Upstream(t, false, handler)
	for name, url := range map[string]string{"HTTP1": http1.url, "HTTP2": http2} {
		t.Run(name, func(t *testing.T) {
			u := newTestProxy(t, pool.Options{Now: func() time.Time { return now }}).Forwarder("", configFor(url))
			for _, path := range []string{"/old", "/new"} {
				ex := newExchange(t, get(path))
				forward(t, u, ex)
				var sent bytes.Buffer
				if _, err := ex.Response.WriteTo(&sent); err != nil {
					t.Fatal(err)
				}
				got, err := http.ReadResponse(bufio.NewReader(&sent), nil)
				if err != nil {
					t.Fatal(err)
				}
				dates := got.Header.Values("Date")
				if len(dates) != 1 || (dates[0] == old) != (path == "/old") {
					t.Errorf("%s%s: the client gets the dates %q", url, path, dates)
				}
				if got.StatusCode != 404 || len(got.Header.Values("Vary")) != 2 || len(got.Cookies()) != 1 ||
					string(ex.Response.Body()) != "body" {
					t.Errorf("%s%s: the response has changed: %v", url, path, got)
				}
				if trailer := ex.Response.Header.Peek("X-T"); url == http1.url && string(trailer) != "1" {
					t.Errorf("%s%s: the trailer is %q", url, path, trailer)
				}
			}
		})
	}
}

// A response of the gateway itself has the current time.
func TestErrorsHaveTheCurrentDate(t *testing.T) {
	t.Parallel()
	up := startTestServer(t, func(int, string) string { return "" })
	u := newTestProxy(t, pool.Options{}).Forwarder("", configFor(up.url))
	ex := newExchange(t, get("/"))
	if _, err := u.Forward(t.Context(), ex); err == nil {
		t.Fatal("want an error")
	}
	if sent := ex.Response.Header.String(); !strings.Contains(sent, "\r\nDate: ") {
		t.Errorf("the client gets no date: %q", sent)
	}
}
