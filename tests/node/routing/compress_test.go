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

// startCompressing starts a node with a route for each part that can produce the body of a response. paths are
// those of the routes that compress; /off/ does not.
func startCompressing(t *testing.T) (node *harness.Node, upstream *harness.Upstream, paths []string) {
	t.Helper()
	upstream = harness.StartUpstream(t)
	node = harness.StartWithMiddleware(t, nodetest.ConfigFile(`routes:
  - {path: "/plain/*", upstream: "${UPSTREAM}", compress: true}
  - {path: "/h2/*", upstream: "${HTTP2_UPSTREAM}", compress: true}
  - {path: "/cache/*", upstream: "${UPSTREAM}", compress: true, cache: {ttl_s: 600}}
  - {path: "/middleware/*", upstream: "${UPSTREAM}", compress: true, middleware: [next]}
  - {path: "/off/*", upstream: "${UPSTREAM}"}`),
		middleware.Handlers{"next": func(c fiber.Ctx) error { return c.Next() }},
		"UPSTREAM="+upstream.URL, "HTTP2_UPSTREAM=h2c://"+upstream.Addr)
	return node, upstream, []string{"/plain/", "/h2/", "/cache/", "/middleware/"}
}

// decoder decompresses r. For the coding "identity", it returns r itself.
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

func TestResponsesAreCompressedAsTheClientAsks(t *testing.T) {
	t.Parallel()
	node, upstream, paths := startCompressing(t)
	upstream.Handle(func(w http.ResponseWriter, r *http.Request) {
		size, _ := strconv.Atoi(r.FormValue("size"))
		w.Header().Set("Content-Type", "text/plain")
		w.Header().Set("Accept-Ranges", "bytes")
		w.Header().Set("Content-Length", r.FormValue("size"))
		_, _ = io.WriteString(w, numberedLines(size))
	})

	check := func(resp harness.Response, what, coding string, size int) {
		t.Helper()
		decoded, err := io.ReadAll(decoder(t, coding, strings.NewReader(resp.Body)))
		if err != nil || string(decoded) != numberedLines(size) {
			t.Errorf("%s: decoded %d bytes with error %v, want the original text", what, len(decoded), err)
		}

		if coding == "identity" {
			nodetest.CheckHeaders(t, what, resp.Header, headerValues{
				"Vary":          "Accept-Encoding",
				"Accept-Ranges": "bytes",
			})
			return
		}
		// The upstream's ranges do not apply to the compressed body.
		want := headerValues{"Vary": "Accept-Encoding", "Accept-Ranges": "", "Content-Encoding": coding}
		nodetest.CheckHeaders(t, what, resp.Header, want)
		// A third is a loose bound, which only shows that the body is really compressed.
		if len(resp.Body) > size/3 {
			t.Errorf("%s: got %d bytes, want at most a third of %d", what, len(resp.Body), size)
		}
	}

	http2Client := nodetest.HTTP2Client(t, nil)
	for _, path := range paths {
		// Both sizes are above the 1 KiB that compression needs. The first is buffered. The second is above 64 KiB, and
		// so streamed.
		for _, size := range []int{2000, 300_000} {
			url := node.URL(fmt.Sprint(path, "?size=", size))
			for _, coding := range []string{"gzip", "zstd", "identity"} { // the last ones are hits in the cache
				resp := harness.Request(t, "GET", url, "", "Accept-Encoding", coding)
				check(resp, url+" over HTTP/1.1 as "+coding, coding, size)

				resp = nodetest.SendHTTP2(t, http2Client, "GET", url, nil, "Accept-Encoding", coding)
				check(resp, url+" over HTTP/2 as "+coding, coding, size)
			}
		}
	}

	// The 2000 bytes are those of an uncompressed response. No request has logged an error.
	nodetest.WaitForLog(t, node, `"path":"/plain/"`, `"bytes_out":2000`)
	if line := node.Log.Line(`"error"`); line != "" {
		t.Errorf("the log has an error: %s", line)
	}

	resp := node.Get("/off/?size=2000", "Accept-Encoding", "gzip")
	nodetest.CheckHeaders(t, "a route without compress", resp.Header, headerValues{"Content-Encoding": "", "Vary": ""})

	// HEAD has no body to compress, so it describes the original.
	resp = harness.Request(t, "HEAD", node.URL("/plain/?size=2000"), "", "Accept-Encoding", "gzip")
	nodetest.CheckHeaders(t, "HEAD", resp.Header, headerValues{
		"Content-Length":   "2000",
		"Content-Encoding": "",
		"Vary":             "Accept-Encoding",
	})

	// HTTP/1.0 has no chunks for a body of unknown length.
	resp = harness.RequestRaw(t, node.Addr, "GET /plain/?size=300000 HTTP/1.0\r\nAccept-Encoding: gzip\r\n\r\n")
	check(resp, "HTTP/1.0", "gzip", 300_000)
}

// The gateway adds the coding to a strong ETag. It must remove it from conditions, or the upstream would not know the
// tag.
func TestCompressedResponsesCanBeRevalidated(t *testing.T) {
	t.Parallel()
	node, upstream, paths := startCompressing(t)
	upstream.Handle(func(w http.ResponseWriter, r *http.Request) { // compares strings, as many applications do
		tag := r.FormValue("weak") + `"v1"`
		w.Header().Set("Etag", tag)
		switch {
		case r.Method == http.MethodPut && r.Header.Get("If-Match") != tag:
			w.WriteHeader(http.StatusPreconditionFailed)
		case r.Header.Get("If-None-Match") == tag:
			w.WriteHeader(http.StatusNotModified)
		default:
			_, _ = io.WriteString(w, numberedLines(2000)) // above the 1 KiB that compression needs
		}
	})

	f := func(url, coding, wantTag string) {
		t.Helper()
		t.Run(testutil.CaseName(url, coding), func(t *testing.T) {
			t.Helper()
			resp := node.For(t).Get(url, "Accept-Encoding", coding)
			nodetest.CheckHeaders(t, "the first response", resp.Header, headerValues{"Etag": wantTag})

			resp = node.For(t).Get(url, "Accept-Encoding", coding, "If-None-Match", wantTag)
			resp.CheckStatus(t, "If-None-Match", 304)
			nodetest.CheckHeaders(t, "the 304", resp.Header, headerValues{"Etag": wantTag, "Vary": "Accept-Encoding"})

			harness.Request(t, "PUT", node.URL(url), "", "If-Match", wantTag).CheckStatus(t, "If-Match", 200)
		})
	}

	for _, path := range paths {
		f(path, "gzip", `W/"v1+gzip"`)
		f(path, "zstd", `W/"v1+zstd"`)
		f(path, "identity", `"v1"`)
		f(path+"?weak=W/", "gzip", `W/"v1"`) // a weak tag already covers all codings
	}

	// Some clients drop the W/.
	for _, path := range append(paths, "/off/") { // a route for changes often has other settings
		if got := harness.Request(t, "PUT", node.URL(path), "", "If-Match", `"v1+gzip"`).Status; got != 200 {
			t.Errorf("%s: a tag without W/ got status %d", path, got)
		}
	}
	// The 304 has the tag in the form that the gateway has issued.
	resp := node.Get("/plain/", "If-None-Match", `"v1+gzip"`)
	resp.CheckStatus(t, "If-None-Match without W/", 304)
	nodetest.CheckHeaders(t, "the 304", resp.Header, headerValues{"Etag": `W/"v1+gzip"`})
}

// Each part arrives before the upstream sends the next. Then the upstream either ends with a trailer, or aborts, which
// must not look like the end of the body.
func TestCompressedStreamsAreNotBuffered(t *testing.T) {
	t.Parallel()
	node, upstream, paths := startCompressing(t)
	const part = "{}\n"
	next := make(chan struct{})
	upstream.Handle(func(w http.ResponseWriter, r *http.Request) {
		w.Header().Set("Content-Type", "application/x-ndjson")
		w.Header().Set("Trailer", "X-Sum")
		for range 2 {
			_, _ = io.WriteString(w, part)
			w.(http.Flusher).Flush()
			select {
			case <-next:
			case <-r.Context().Done():
			}
		}

		if r.FormValue("end") == "abort" {
			panic(http.ErrAbortHandler)
		}
		w.Header().Set("X-Sum", "2")
	})

	// read receives both parts, and returns how the body has ended.
	read := func(t *testing.T, client *http.Client, path, coding string) (trailers http.Header, err error) {
		resp, err := (*harness.Client)(client).Open(t.Context(), "GET", node.URL(path), "", "Accept-Encoding", coding)
		if err != nil {
			t.Fatal(err)
		}
		defer resp.Body.Close()

		body := decoder(t, coding, resp.Body)
		got := make([]byte, len(part))
		for range 2 {
			if _, err := io.ReadFull(body, got); err != nil || string(got) != part {
				t.Fatalf("got %q and error %v, want %q", got, err, part)
			}
			next <- struct{}{}
		}
		_, err = io.ReadAll(body)
		return resp.Trailer, err
	}

	clients := map[string]*http.Client{
		"http1": {Transport: &http.Transport{DisableKeepAlives: true}, Timeout: testutil.Timeout},
		"http2": nodetest.HTTP2Client(t, nil),
	}
	for protocol, client := range clients {
		for _, route := range paths {
			for _, coding := range []string{"gzip", "zstd"} {
				path := route + coding + "/" + protocol // new to the cache
				t.Run(testutil.CaseName(path), func(t *testing.T) {
					trailers, err := read(t, client, path+"?end=trailer", coding)
					if err != nil || trailers.Get("X-Sum") != "2" {
						t.Errorf("the body ended with %v and the trailers %v, want X-Sum: 2", err, trailers)
					}

					if _, err := read(t, client, path+"?end=abort", coding); err == nil {
						t.Error("an aborted body ended without an error")
					}
				})
			}
		}
	}
}
