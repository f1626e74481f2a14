package routing

import (
	"compress/gzip"
	"fmt"
	"io"
	"net/http"
	"strconv"
	"strings"
	"testing"

	"github.com/gofiber/fiber/v3"
	"github.com/klauspost/compress/zstd"

	"github.com/go-api-gateway-pro/gateway/node/pipeline/middleware"
	"github.com/go-api-gateway-pro/gateway/tests/harness"
	"github.com/go-api-gateway-pro/gateway/tests/harness/nodetest"
	"github.com/go-api-gateway-pro/gateway/tests/harness/testutil"
)

// startCompressing starts a node with a route for each part that can produce the body of a response.
func startCompressing(t *testing.T) (n *harness.Node, upstream *harness.Upstream, paths []string) {
	t.Helper()
	upstream = harness.StartUpstream(t)
	n = harness.StartWithMiddleware(t, nodetest.ConfigFile(`routes:
  - {path: "/plain/*", upstream: "${UPSTREAM}", compress: true}
  - {path: "/h2/*", upstream: "${HTTP2_UPSTREAM}", compress: true}
  - {path: "/cache/*", upstream: "${UPSTREAM}", compress: true, cache: {ttl_s: 600}}
  - {path: "/middleware/*", upstream: "${UPSTREAM}", compress: true, middleware: [next]}
  - {path: "/off/*", upstream: "${UPSTREAM}"}`),
		middleware.Handlers{"next": func(c fiber.Ctx) error { return c.Next() }},
		"UPSTREAM="+upstream.URL, "HTTP2_UPSTREAM=h2c://"+upstream.Addr)
	return n, upstream, []string{"/plain/", "/h2/", "/cache/", "/middleware/"}
}

func decoder(t *testing.T, coding string, r io.Reader) io.Reader {
	t.Helper()
	var err error
	switch coding {
	case "gzip":
		r, err = gzip.NewReader(r)
	case "zstd":
		r, err = zstd.NewReader(r, zstd.WithDecoderConcurrency(1))
	}
	if err != nil {
		t.Fatal(err)
	}
	return r
}

func numberedLines(size int) string {
	var b strings.Builder
	for i := 0; b.Len() < size; i++ {
		fmt.Fprintf(&b, "this is line %d\n", i)
	}
	return b.String()[:size]
}

func TestCompression(t *testing.T) {
	t.Parallel()
	n, upstream, paths := startCompressing(t)
	upstream.Handle(func(w http.ResponseWriter, r *http.Request) {
		size, _ := strconv.Atoi(r.FormValue("size"))
		w.Header().Set("Content-Type", "text/plain")
		w.Header().Set("Accept-Ranges", "bytes")
		w.Header().Set("Content-Length", r.FormValue("size"))
		_, _ = io.WriteString(w, numberedLines(size))
	})
	client := nodetest.HTTP2Client(t, nil)
	for _, path := range paths {
		for _, size := range []int{2000, 300_000} {
			url := n.URL(fmt.Sprint(path, "?size=", size))
			want := numberedLines(size)
			for _, coding := range []string{"gzip", "zstd", "identity"} { // the last ones are hits in the cache
				for _, resp := range []harness.Response{
					harness.Request(t, "GET", url, "", "Accept-Encoding", coding), nodetest.SendHTTP2(t, client, "GET", url, nil, "Accept-Encoding", coding),
				} {
					h := resp.Header
					isPlain := coding == "identity"
					got, err := io.ReadAll(decoder(t, coding, strings.NewReader(resp.Body)))
					if err != nil || string(got) != want || (!isPlain && (len(resp.Body) > size/3 || h.Get("Content-Encoding") != coding)) ||
						h.Get("Vary") != "Accept-Encoding" || (h.Get("Accept-Ranges") != "") != isPlain {
						t.Errorf("%s as %s: got %d bytes, %d decoded, %v, %v", url, coding, len(resp.Body), len(got), err, h)
					}
				}
			}
		}
	}
	nodetest.WaitForLog(t, n, `"path":"/plain/"`, `"bytes_out":2000`)
	if line := n.Log.Line(`"error"`); line != "" {
		t.Errorf("the log has an error: %s", line)
	}
	if h := n.Get("/off/?size=2000", "Accept-Encoding", "gzip").Header; h.Get("Content-Encoding")+h.Get("Vary") != "" {
		t.Errorf("without compress: got %v", h)
	}
	head := harness.Request(t, "HEAD", n.URL("/plain/?size=2000"), "", "Accept-Encoding", "gzip").Header
	if head.Get("Content-Length") != "2000" || head.Get("Content-Encoding") != "" || head.Get("Vary") != "Accept-Encoding" {
		t.Errorf("HEAD: got %v", head)
	}
	old := harness.RequestRaw(t, n.Addr, "GET /plain/?size=300000 HTTP/1.0\r\nAccept-Encoding: gzip\r\n\r\n")
	if got, err := io.ReadAll(decoder(t, "gzip", strings.NewReader(old.Body))); err != nil || len(got) != 300_000 {
		t.Errorf("HTTP/1.0: got %d bytes, %v", len(got), err)
	}
}

func TestCompressedResponsesCanBeRevalidated(t *testing.T) {
	t.Parallel()
	n, upstream, paths := startCompressing(t)
	upstream.Handle(func(w http.ResponseWriter, r *http.Request) { // compares strings, as many applications do
		tag := r.FormValue("weak") + `"v1"`
		w.Header().Set("Etag", tag)
		switch {
		case r.Method == http.MethodPut && r.Header.Get("If-Match") != tag:
			w.WriteHeader(http.StatusPreconditionFailed)
		case r.Header.Get("If-None-Match") == tag:
			w.WriteHeader(http.StatusNotModified)
		default:
			_, _ = io.WriteString(w, numberedLines(2000))
		}
	})
	f := func(url, coding, want string) {
		t.Helper()
		t.Run(testutil.CaseName(coding, want), func(t *testing.T) {
			t.Helper()
			first := n.For(t).Get(url, "Accept-Encoding", coding)
			second := n.For(t).Get(url, "Accept-Encoding", coding, "If-None-Match", want)
			if h := second.Header; first.Header.Get("Etag") != want || second.Status != 304 || h.Get("Etag") != want || h.Get("Vary") != "Accept-Encoding" {
				t.Errorf("%s as %s: got the tag %s, then %d with %v", url, coding, first.Header.Get("Etag"), second.Status, h)
			}
			if resp := harness.Request(t, "PUT", n.URL(url), "", "If-Match", want); resp.Status != 200 {
				t.Errorf("%s: If-Match %s got status %d", url, want, resp.Status)
			}
		})
	}
	for _, path := range paths {
		f(path, "gzip", `W/"v1+gzip"`)
		f(path, "zstd", `W/"v1+zstd"`)
		f(path, "identity", `"v1"`)
		f(path+"?weak=W/", "gzip", `W/"v1"`)
	}
	for _, path := range append(paths, "/off/") { // a route for changes often has other settings
		if got := harness.Request(t, "PUT", n.URL(path), "", "If-Match", `"v1+gzip"`).Status; got != 200 {
			t.Errorf("%s: a tag without W/ got status %d", path, got)
		}
	}
	if got := n.Get("/plain/", "If-None-Match", `"v1+gzip"`); got.Status != 304 || got.Header.Get("Etag") != `W/"v1+gzip"` {
		t.Errorf("a tag without W/ got %d with %v", got.Status, got.Header)
	}
}

// Each part arrives before the upstream sends the next. Then the upstream either ends with a trailer, or fails.
func TestCompressedStreams(t *testing.T) {
	t.Parallel()
	n, upstream, paths := startCompressing(t)
	next := make(chan struct{})
	upstream.Handle(func(w http.ResponseWriter, r *http.Request) {
		w.Header().Set("Content-Type", "application/x-ndjson")
		w.Header().Set("Trailer", "X-Sum")
		for range 2 {
			_, _ = io.WriteString(w, "{}\n")
			w.(http.Flusher).Flush()
			select {
			case <-next:
			case <-r.Context().Done():
			}
		}
		if r.FormValue("fail") == "true" {
			panic(http.ErrAbortHandler)
		}
		w.Header().Set("X-Sum", "2")
	})
	f := func(client *http.Client, path, coding string, fails bool) {
		t.Helper()
		t.Run(testutil.CaseName(coding, fails), func(t *testing.T) {
			t.Helper()
			url := n.URL(fmt.Sprintf("%s%s/%p?fail=%t", path, coding, client, fails))
			req, _ := http.NewRequestWithContext(t.Context(), "GET", url, nil)
			req.Header.Set("Accept-Encoding", coding)
			resp, err := client.Do(req)
			if err != nil {
				t.Fatal(err)
			}
			defer resp.Body.Close()
			body := decoder(t, coding, resp.Body)
			part := make([]byte, 3)
			for range 2 {
				if _, err := io.ReadFull(body, part); err != nil || string(part) != "{}\n" {
					t.Fatalf("%s: got %q, %v", url, part, err)
				}
				next <- struct{}{}
			}
			if _, err := io.ReadAll(body); (err != nil) != fails || (!fails && resp.Trailer.Get("X-Sum") != "2") {
				t.Errorf("%s: the body ended with %v and the trailers %v", url, err, resp.Trailer)
			}
		})
	}
	for _, client := range []*http.Client{{Transport: &http.Transport{DisableKeepAlives: true}, Timeout: testutil.Timeout}, nodetest.HTTP2Client(t, nil)} {
		for _, path := range paths {
			for _, coding := range []string{"gzip", "zstd"} {
				f(client, path, coding, false)
				f(client, path, coding, true)
			}
		}
	}
}
