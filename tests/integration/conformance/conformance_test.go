package conformance

import (
	"bytes"
	"fmt"
	"io"
	"net/http"
	"strconv"
	"strings"
	"testing"
	"time"

	"github.com/go-api-gateway-pro/gateway/tests/harness"
	"github.com/go-api-gateway-pro/gateway/tests/harness/testutil"
)

func TestMethodsPassUnchanged(t *testing.T) {
	t.Parallel()
	gateway := newComparer(t)

	for _, method := range []string{"GET", "HEAD", "POST", "PUT", "PATCH", "DELETE", "OPTIONS"} {
		gateway.expectUnchanged(request{method: method})
		if method != "HEAD" {
			gateway.expectUnchanged(request{
				method: method,
				header: []string{"Content-Type: text/plain"},
				body:   "with a body",
			})
		}
	}
	gateway.expectUnchanged(request{method: "TRACE"}) // must not have a body (RFC 9110)
}

func TestTargetsPassUnchanged(t *testing.T) {
	t.Parallel()
	gateway := newComparer(t)

	for _, target := range []string{
		"/", "/a", "/a/", "/a/b/c", "/a.b", "/.well-known/x", "/a-b_c~d", "/a:b", "/a@b", "/a!b$c&d'e(f)g*h+i,j=k",
		"/a%20b", "/%E2%82%AC", "/%25", "/a;b=c", "/a;b/c;d", "/...", "/" + strings.Repeat("long/", 400),
		"/?", "/?a", "/?a=", "/?a=1&b=2", "/?a=1&a=2", "/?a=%2F%2e", "/?a+b=c+d", "/?a=http://b/c?d", "/?a=%zz",
		"/?a=[1]", "/?a=1;b=2", "/a?/../b", "/?" + strings.Repeat("a=1&", 1000),
	} {
		gateway.expectUnchanged(request{target: target})
	}
}

func TestRequestHeadersPassUnchanged(t *testing.T) {
	t.Parallel()
	gateway := newComparer(t)

	for _, header := range [][]string{
		{"Accept: text/html, application/json;q=0.9"},
		{"Accept-Encoding: gzip, br"},
		{"Accept-Language: de"},
		{"Authorization: Basic dTpw"},
		{"Authorization: Bearer a.b.c"},
		{"Cache-Control: no-cache"},
		{"Cookie: a=1"},
		{"Cookie: a=1; b=2; c"},
		{`Cookie: j={"a":1}`},
		{"Content-Language: en"},
		{"Expires: 0"},
		{"From: a@b.example"},
		{"If-Match: \"a\", W/\"b\""},
		{"If-None-Match: *"},
		{"Origin: https://app.example"},
		{"Pragma: no-cache"},
		{"Range: bytes=0-4"},
		{"Referer: https://a.example/b?c=d"},
		{"User-Agent: "},
		{"User-Agent: Mozilla/5.0 (X11; Linux x86_64)"},
		{"X-Empty: "},
		{"X-Many: 1", "X-Many: 2", "X-Many: 3"},
		{"X-Long: " + strings.Repeat("x", 8000)},
		{"X-UTF8: grüße"},
		{"X-Quote: \"a\\\"b\""},
		{"X-Comma: a, b,, c"},
		{"X!#$%&'*+.^`|~: token"},
		{"Max-Forwards: 3"},
		{"Sec-Fetch-Mode: cors", "Sec-Fetch-Site: same-origin"},
		{"Priority: u=1"},
		{"Early-Data: 1"},
		{"Via: 1.0 fred"},
	} {
		gateway.expectUnchanged(request{header: header})
	}

	var many []string
	for i := range 100 { // the gateway accepts 200 header lines
		many = append(many, fmt.Sprintf("X-Number-%d: %d", i, i))
	}
	gateway.expectUnchanged(request{header: many})
}

func TestRequestBodiesPassUnchanged(t *testing.T) {
	t.Parallel()
	gateway := newComparer(t)

	// The server reads a body of up to 8192 bytes at once (server.MaxBufferedBody), and streams a larger one.
	// The sizes that are not next to that limit are arbitrary.
	for _, size := range []int{1, 100, 4096, 8191, 8192, 8193, 65_536, 1_000_000} {
		body := strings.Repeat("0123456789abcdef", size/16+1)[:size]
		for _, method := range []string{"POST", "PUT"} {
			gateway.expectUnchanged(request{method: method, body: body})
			gateway.expectUnchanged(request{method: method, body: body, chunked: true})
		}
	}

	for _, method := range []string{"POST", "GET", "DELETE"} {
		gateway.expectUnchanged(request{method: method, chunked: true}) // an empty body
	}
	gateway.expectUnchanged(request{method: "GET", chunked: true, body: "a body with GET"})
	gateway.expectUnchanged(request{method: "DELETE", chunked: true, body: "a body with DELETE"})

	// The gateway does not parse forms, whatever the type is.
	for _, kind := range []string{
		"application/json",
		"application/x-www-form-urlencoded",
		"multipart/form-data; boundary=b",
		"application/octet-stream",
		"text/plain; charset=utf-8",
	} {
		gateway.expectUnchanged(request{
			method: "POST",
			header: []string{"Content-Type: " + kind},
			body:   "--b\r\nX-Part: 1\r\nContent-Disposition: form-data; name=a\r\n\r\nv\r\n--b--\r\n",
		})
	}

	gateway.expectUnchanged(request{
		method: "POST",
		header: []string{"Content-Encoding: gzip"},
		body:   "\x1f\x8bnot really", // invalid, so the gateway must not try to decompress it
	})
	gateway.expectUnchanged(request{method: "POST", header: []string{"Expect: 100-continue"}, body: "asked for"})
	gateway.expectUnchanged(request{
		method: "POST",
		header: []string{"Digest: sha-256=x"},
		body:   "\x00\x01\xff\r\n\r\n", // binary, with what looks like the end of a header
	})
}

func TestStatusesPassUnchanged(t *testing.T) {
	t.Parallel()
	gateway := newComparer(t)

	for _, status := range []int{
		200, 201, 202, 203, 204, 205, 206, 207, 208, 226, 300, 301, 302, 303, 304, 305, 307, 308,
		400, 401, 402, 403, 404, 405, 406, 407, 408, 409, 410, 411, 412, 413, 414, 415, 416, 417, 418,
		421, 422, 423, 424, 425, 426, 428, 429, 431, 451, 499,
		500, 501, 502, 503, 504, 505, 506, 507, 508, 510, 511, 599, 799,
	} {
		gateway.expectUnchanged(request{
			label: fmt.Sprint(status),
			respond: func(w http.ResponseWriter, _ *http.Request) {
				w.Header().Set("X-Status", fmt.Sprint(status))
				w.WriteHeader(status)
				if status != 204 && status != 304 { // these cannot have a body
					_, _ = fmt.Fprint(w, "status ", status)
				}
			},
		})
	}

	for _, status := range []int{200, 204, 304, 404} {
		gateway.expectUnchanged(request{
			method:  "HEAD",
			label:   fmt.Sprint(status),
			respond: func(w http.ResponseWriter, _ *http.Request) { w.WriteHeader(status) },
		})
	}
}

func TestResponseHeadersPassUnchanged(t *testing.T) {
	t.Parallel()
	gateway := newComparer(t)

	for _, header := range [][]string{
		{"Set-Cookie: a=1; Path=/; HttpOnly", "Set-Cookie: b=2; Secure", "Set-Cookie: a=3; Path=/x"},
		{"Set-Cookie: odd"},
		{"Vary: Accept", "Vary: Accept-Encoding"},
		{"Www-Authenticate: Basic realm=\"a\"", "Www-Authenticate: Bearer"},
		{"Link: </a>; rel=next", "Link: </b>; rel=prev"},
		{"Etag: W/\"weak\""},
		{"Location: /relative?a=b#c"},
		{"Location: https://other.example/x"},
		{"Content-Encoding: gzip"},
		{"Content-Type: application/problem+json"},
		{"Content-Type: "},
		{"Content-Disposition: attachment; filename*=UTF-8''%e2%82%ac"},
		{"Cache-Control: private", "Cache-Control: max-age=1"},
		{"Server: another/1.0"},
		{"Accept-Ranges: bytes"},
		{"Access-Control-Allow-Origin: *"},
		{"Strict-Transport-Security: max-age=1"},
		{"X-Empty: "},
		{"X-Many: 1", "X-Many: 2"},
		{"X-UTF8: grüße"},
		{"X-Long: " + strings.Repeat("x", 10_000)},
		{"Retry-After: 3"},
		{"Age: 10"},
		{"Last-Modified: Tue, 15 Nov 1994 12:45:26 GMT"},
		{"Alt-Svc: h3=\":443\""},
		{"Refresh: 5"},
		{"Server-Timing: db;dur=53"},
		{"Content-Language: de, en"},
	} {
		gateway.expectUnchanged(request{
			label: fmt.Sprint(header),
			respond: func(w http.ResponseWriter, _ *http.Request) {
				addHeaderLines(w.Header(), header)
				_, _ = io.WriteString(w, "hello")
			},
		})
	}
}

func TestResponseBodiesPassUnchanged(t *testing.T) {
	t.Parallel()
	gateway := newComparer(t)

	// The smallest copy buffer has 2048 bytes. The gateway reads a body of up to 65,536 bytes at once
	// (transport.MaxBufferedBody), and streams a larger one.
	for _, size := range []int{0, 1, 2047, 2048, 4096, 65_535, 65_536, 65_537, 1_000_000} {
		body := bytes.Repeat([]byte("0123456789abcdef"), size/16+1)[:size]
		for _, method := range []string{"GET", "HEAD"} {
			gateway.expectUnchanged(request{
				method: method,
				label:  fmt.Sprint("length ", size),
				respond: func(w http.ResponseWriter, _ *http.Request) {
					w.Header().Set("Content-Length", fmt.Sprint(size))
					_, _ = w.Write(body)
				},
			})
			gateway.expectUnchanged(request{
				method: method,
				label:  fmt.Sprint("chunked ", size),
				respond: func(w http.ResponseWriter, _ *http.Request) {
					w.(http.Flusher).Flush() // before the body, so that the response has no length
					_, _ = w.Write(body)
				},
			})
		}
		gateway.expectUnchanged(request{
			label: fmt.Sprint("close ", size),
			respond: func(w http.ResponseWriter, _ *http.Request) {
				w.Header().Set("Connection", "close")
				w.Header().Set("Content-Length", fmt.Sprint(size))
				_, _ = w.Write(body)
			},
		})
	}

	// Trailers follow a small body, and one above 64 KiB, which is streamed.
	for _, size := range []int{10, 100_000} {
		gateway.expectUnchanged(request{
			header: []string{"Te: trailers"},
			label:  fmt.Sprint("announced ", size),
			respond: func(w http.ResponseWriter, _ *http.Request) {
				w.Header().Set("Trailer", "X-Sum, X-Late")
				_, _ = io.WriteString(w, strings.Repeat("x", size))
				w.(http.Flusher).Flush()
				w.Header().Set("X-Sum", "1")
				w.Header().Set("X-Late", "2")
			},
		})
		gateway.expectUnchanged(request{
			label: fmt.Sprint("unannounced trailer ", size),
			respond: func(w http.ResponseWriter, _ *http.Request) {
				_, _ = io.WriteString(w, strings.Repeat("x", size))
				w.(http.Flusher).Flush()
				w.Header().Set(http.TrailerPrefix+"X-Unannounced", "1")
			},
		})
	}

	// A stream of events, each of which is flushed. The numbers are arbitrary.
	for _, pieces := range []int{1, 3, 50} {
		gateway.expectUnchanged(request{
			label: fmt.Sprint("pieces ", pieces),
			respond: func(w http.ResponseWriter, _ *http.Request) {
				for i := range pieces {
					fmt.Fprintf(w, "data: %d\n\n", i)
					w.(http.Flusher).Flush()
				}
			},
		})
	}

	// An incomplete body from the upstream must be incomplete for the client, too.
	for _, length := range []string{"100000", ""} { // more than is sent, and chunked
		gateway.expectUnchanged(request{
			label: "incomplete " + length,
			respond: func(w http.ResponseWriter, _ *http.Request) {
				if length != "" {
					w.Header().Set("Content-Length", length)
				}
				_, _ = io.WriteString(w, "the beginning")
				w.(http.Flusher).Flush()
				panic(http.ErrAbortHandler)
			},
		})
	}

	gateway.expectUnchanged(request{
		label: "early hints",
		respond: func(w http.ResponseWriter, _ *http.Request) {
			w.Header().Set("Link", "</style.css>")
			w.WriteHeader(http.StatusEarlyHints)
			_, _ = io.WriteString(w, "after an interim response")
		},
	})
}

func TestRangesAndConditionsPassUnchanged(t *testing.T) {
	t.Parallel()
	gateway := newComparer(t)

	content := strings.Repeat("0123456789", 20_000) // 200,000 bytes
	modified := time.Date(2024, 5, 6, 7, 8, 9, 0, time.UTC)
	serve := func(w http.ResponseWriter, r *http.Request) {
		w.Header().Set("Etag", `"v1"`)
		w.Header().Set("Content-Type", "text/plain")
		http.ServeContent(w, r, "", modified, strings.NewReader(content))
	}

	for _, header := range [][]string{
		nil,
		{"Range: bytes=0-9"},
		{"Range: bytes=10-"},
		{"Range: bytes=-5"},
		{"Range: bytes=0-199999"},
		{"Range: bytes=300000-"}, // beyond the end
		{"Range: bytes=5-1"},     // invalid
		{"Range: lines=1-2"},     // an unknown unit
		{"Range: bytes=0-9", `If-Range: "v1"`},
		{"Range: bytes=0-9", `If-Range: "v0"`},
		{`If-None-Match: "v1"`},
		{`If-None-Match: "v0"`},
		{`If-Match: "v0"`},
		{"If-Modified-Since: Mon, 06 May 2024 07:08:09 GMT"},
		{"If-Unmodified-Since: Mon, 01 Jan 2024 00:00:00 GMT"},
	} {
		gateway.expectUnchanged(request{header: header, respond: serve})
		gateway.expectUnchanged(request{method: "HEAD", header: header, respond: serve})
	}
}

// Clients do not notice an upstream that speaks HTTP/1.0, closes its connections or sends too much.
// They receive a 502 for a response that is malformed.
func TestUnusualUpstreamResponses(t *testing.T) {
	t.Parallel()
	tests := []struct {
		response   string // all that the upstream sends before it closes the connection
		wantStatus int
		wantBody   string
	}{
		{response: "HTTP/1.0 200 OK\r\n\r\nold", wantStatus: 200, wantBody: "old"},
		{response: "HTTP/1.0 200 OK\r\nContent-Length: 3\r\n\r\nold", wantStatus: 200, wantBody: "old"},
		{response: "HTTP/1.1 200 OK\r\n\r\nuntil the end", wantStatus: 200, wantBody: "until the end"},
		{
			response:   "HTTP/1.1 200 OK\r\nConnection: close\r\nContent-Length: 2\r\n\r\nok",
			wantStatus: 200,
			wantBody:   "ok",
		},
		{response: "HTTP/1.1 200 OK\r\nContent-Length: 2\r\n\r\nok and more", wantStatus: 200, wantBody: "ok"},
		{
			response: "HTTP/1.1 100 Continue\r\n\r\nHTTP/1.1 103 Early Hints\r\nLink: </a>\r\n\r\n" +
				"HTTP/1.1 200 OK\r\nContent-Length: 2\r\n\r\nok",
			wantStatus: 200,
			wantBody:   "ok",
		},
		{response: "HTTP/1.1 200\r\nContent-Length: 2\r\n\r\nok", wantStatus: 200, wantBody: "ok"}, // no reason phrase
		{
			// With both headers, the chunks count.
			response: "HTTP/1.1 200 OK\r\nContent-Length: 2\r\nTransfer-Encoding: chunked\r\n\r\n" +
				"2\r\nok\r\n0\r\n\r\n",
			wantStatus: 200,
			wantBody:   "ok",
		},

		// Two lengths, an unsupported coding, a short body, an invalid chunk, an upgrade that nobody has asked for,
		// another protocol, and no response.
		{response: "HTTP/1.1 200 OK\r\nContent-Length: 2\r\nContent-Length: 3\r\n\r\nok", wantStatus: 502},
		{response: "HTTP/1.1 200 OK\r\nTransfer-Encoding: gzip, chunked\r\n\r\n0\r\n\r\n", wantStatus: 502},
		{response: "HTTP/1.1 200 OK\r\nContent-Length: 10\r\n\r\nshort", wantStatus: 502},
		{response: "HTTP/1.1 200 OK\r\nTransfer-Encoding: chunked\r\n\r\nzz\r\n", wantStatus: 502},
		{response: "HTTP/1.1 101 Switching Protocols\r\n\r\n", wantStatus: 502},
		{response: "SSH-2.0-OpenSSH\r\n\r\n", wantStatus: 502},
		{response: "", wantStatus: 502},
	}

	// The path of a request is the index of its case.
	upstream := harness.StartUpstream(t)
	upstream.Handle(func(w http.ResponseWriter, r *http.Request) {
		i, _ := strconv.Atoi(r.URL.Path[1:])
		conn, _, err := http.NewResponseController(w).Hijack()
		if err != nil {
			t.Errorf("cannot take over the connection: %v", err)
			return
		}
		_, _ = io.WriteString(conn, tests[i].response)
		_ = conn.Close()
	})

	gateway := startGateway(t, upstream.URL)
	client := &http.Transport{}
	defer client.CloseIdleConnections()

	for i, tt := range tests {
		t.Run(testutil.CaseName(tt.response), func(t *testing.T) {
			for range 2 { // twice: the first response must not spoil the connections for the next request
				req, _ := http.NewRequestWithContext(t.Context(), "GET", gateway.URL(fmt.Sprint("/", i)), nil)
				resp, err := client.RoundTrip(req)
				if err != nil {
					t.Fatalf("%q: %v", tt.response, err)
				}
				body, failure := readBody(resp.Body)
				_ = resp.Body.Close()

				if resp.StatusCode != tt.wantStatus {
					t.Errorf("%q: got status %d, want %d", tt.response, resp.StatusCode, tt.wantStatus)
				}
				if tt.wantStatus == http.StatusOK && body != tt.wantBody {
					t.Errorf("%q: got the body %q, want %q", tt.response, body, tt.wantBody)
				}
				if failure != "" {
					t.Errorf("%q: cannot read the body: %s", tt.response, failure)
				}
				if resp.Proto != "HTTP/1.1" || resp.Close {
					t.Errorf("%q: got %s and close %t, want HTTP/1.1 and keep-alive",
						tt.response, resp.Proto, resp.Close)
				}
			}
		})
	}
}
