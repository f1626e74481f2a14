package compress

import (
	"fmt"
	"io"
	"maps"
	"net/netip"
	"runtime"
	"slices"
	"strings"
	"testing"

	"github.com/prometheus/client_golang/prometheus"
	"github.com/valyala/fasthttp"

	"github.com/go-api-gateway-pro/gateway/internal/metric"
	"github.com/go-api-gateway-pro/gateway/tests/harness/testutil"
)

const maxStreams = 128

func TestNegotiate(t *testing.T) {
	t.Parallel()
	cases := map[string]string{
		"":                        "",
		"br, deflate":             "",
		"*":                       "",
		"GZIP":                    "gzip",
		"gzip, deflate, br, zstd": "zstd",
		"zstd, gzip":              "zstd",
		"gzip;q=0":                "",
		"gzip; q=0.0, zstd;q=0":   "",
		"gzip;q=x":                "",
		"zstd;q=0.5, gzip":        "gzip",
		"zstd;q=0, gzip;q=0.1":    "gzip",
		"identity, gzip;q=0.5":    "",
		"gzip;q=0.5, identity":    "",
		"identity, gzip":          "gzip",
		"gzip, identity":          "gzip",
	}
	for _, accepted := range slices.Sorted(maps.Keys(cases)) {
		t.Run(testutil.CaseName(accepted), func(t *testing.T) {
			want := cases[accepted]
			if got := negotiate(accepted); got != want {
				t.Errorf("%q: got %q, want %q", accepted, got, want)
			}
		})
	}
}

func TestTagsAreRestored(t *testing.T) {
	t.Parallel()
	f := func(name, sent, want string) {
		t.Helper()
		t.Run(testutil.CaseName(name, sent), func(t *testing.T) {
			t.Helper()
			var h fasthttp.RequestHeader
			h.Set(name, sent)
			ReadRequest(&h, netip.Addr{})
			if string(h.Peek(name)) != want {
				t.Errorf("got %s, want %s", h.Peek(name), want)
			}
		})
	}
	f("If-Match", `"v1+gzip"`, `"v1"`)
	f("If-None-Match", `W/"a", W/"b,c+zstd", "d+br", "e+gzip+gzip"`, `W/"a", "b,c", "d+br", "e+gzip"`)
	f("If", `([W/"v1+gzip"])`, `(["v1"])`)
	f("If", `</a+gzip> (<urn:uuid:1> ["a"]) (Not ["b+zstd"])`, `</a+gzip> (<urn:uuid:1> ["a"]) (Not ["b"])`)
	f("If-Range", `"v1+gzip"`, `"v1+gzip"`)
}

func TestWhatIsCompressed(t *testing.T) {
	t.Parallel()
	c := New(prometheus.NewRegistry(), maxStreams*encoderBytes)

	type testCase struct {
		want        bool
		status      int
		size        int
		contentType string
		header      []string // a name and a value, or nil
	}
	f := func(tc testCase) {
		t.Helper()
		t.Run(testutil.CaseName(tc.size, tc.contentType, tc.header, tc.status), func(t *testing.T) {
			t.Helper()
			var resp fasthttp.Response
			resp.SetStatusCode(tc.status)
			resp.SetBodyString(strings.Repeat("a", tc.size))
			resp.Header.SetContentType(tc.contentType)
			if len(tc.header) > 0 {
				resp.Header.Set(tc.header[0], tc.header[1])
			}
			c.Compress(Request{coding: codingGzip}, &resp)
			if got := len(resp.Body()) != tc.size; got != tc.want || (len(resp.Header.Peek("Vary")) > 0) != tc.want {
				t.Errorf("%d bytes, got %d:\n%s", tc.size, len(resp.Body()), &resp.Header)
			}
		})
	}

	for _, name := range []string{
		"text/css",
		"Application/JSON ; charset=utf-8",
		"image/svg+xml",
		"application/problem+json",
		"application/wasm",
		"font/ttf",
		"font/otf",
		"application/yaml",
		"application/x-yaml",
		"application/openapi+yaml",
		"application/jsonl",
		"application/x-ndjson",
		"application/x-javascript",
	} {
		f(testCase{want: true, status: 200, size: minSize, contentType: name})
	}
	for _, name := range []string{
		"image/png",
		"font/woff2",
		"application/epub+zip",
		"text/event-stream; charset=utf-8",
		"application/grpc+json",
		"application/grpc-web-text",
	} {
		f(testCase{want: false, status: 200, size: minSize, contentType: name})
	}
	f(testCase{want: true, status: 404, size: minSize, contentType: "text/html"})
	f(testCase{want: false, status: 200, size: minSize - 1, contentType: "text/html"})
	f(testCase{want: false, status: 206, size: minSize, contentType: "text/html"})
	f(testCase{
		want:        false,
		status:      416,
		size:        minSize,
		contentType: "text/html",
		header:      []string{"Content-Range", "bytes */5"},
	})
	f(testCase{
		want:        false,
		status:      200,
		size:        minSize,
		contentType: "text/html",
		header:      []string{"Content-Encoding", "br"},
	})
	f(testCase{
		want:        false,
		status:      200,
		size:        minSize,
		contentType: "text/html",
		header:      []string{"Content-Digest", "sha-256=:AA==:"},
	})
	f(testCase{
		want:        false,
		status:      200,
		size:        minSize,
		contentType: "text/html",
		header:      []string{"Cache-Control", "public, No-Transform"},
	})
}

// streamed returns a response that has announced size bytes, after Compress.
func streamed(c *Compressor, r Request, body string, size int) *fasthttp.Response {
	resp := new(fasthttp.Response)
	resp.Header.SetContentType("text/plain")
	resp.SetBodyStream(strings.NewReader(body), size)
	c.Compress(r, resp)
	return resp
}

func TestShortStreamDoesNotLookComplete(t *testing.T) {
	t.Parallel()
	c := New(prometheus.NewRegistry(), maxStreams*encoderBytes)
	resp := streamed(c, Request{coding: codingGzip}, "short", minSize)
	if _, err := io.ReadAll(resp.BodyStream()); err == nil {
		t.Error("the stream ended without an error")
	}
}

// rowReader returns one row for each read.
type rowReader struct{ rows []string }

func (r *rowReader) Read(p []byte) (int, error) {
	if len(r.rows) == 0 {
		return 0, io.EOF
	}
	n := copy(p, r.rows[0])
	r.rows = r.rows[1:]
	return n, nil
}

func TestRowsThatArriveOneByOneShrink(t *testing.T) {
	t.Parallel()
	var rows []string
	for i := range 5000 {
		rows = append(rows, fmt.Sprintf("%d,user%d@example.com,%d,2026-01-%02d\n", i, i, i*7919%1000, 1+i%28))
	}
	for _, coding := range []string{codingGzip, codingZstd} {
		t.Run(coding, func(t *testing.T) {
			var resp fasthttp.Response
			resp.Header.SetContentType("text/csv")
			resp.SetBodyStream(&rowReader{rows}, -1)
			New(prometheus.NewRegistry(), maxStreams*encoderBytes).Compress(Request{coding: coding}, &resp)
			if got, plain := len(resp.Body()), len(strings.Join(rows, "")); got >= plain {
				t.Errorf("%d bytes became %d", plain, got)
			}
		})
	}
}

// It is not parallel, because it measures the heap.
func TestStreamsHaveBoundedMemory(t *testing.T) {
	heap := func() int64 {
		var stats runtime.MemStats
		runtime.GC()
		runtime.GC() // empties the pools
		runtime.ReadMemStats(&stats)
		return int64(stats.HeapAlloc)
	}
	body := strings.Repeat("some text ", 50_000)
	for _, coding := range []string{codingGzip, codingZstd} {
		t.Run(coding, func(t *testing.T) {
			c := New(prometheus.NewRegistry(), maxStreams*encoderBytes)
			before := heap()

			var open []*fasthttp.Response
			begin := func(client byte, streams int) (compressed int) {
				for range streams {
					r := Request{coding: coding, client: netip.AddrFrom4([4]byte{10, 0, 0, client})}
					resp := streamed(c, r, body, -1)
					_, _ = io.Copy(io.Discard, resp.BodyStream())
					open = append(open, resp)
					if len(resp.Header.ContentEncoding()) > 0 {
						compressed++
					}
				}
				return compressed
			}
			for client, want := range []int{32, 32, 32, 32, 0} {
				if got := begin(byte(client), 33); got != want {
					t.Errorf("%s: client %d got %d compressed streams, want %d", coding, client, got, want)
				}
			}
			each := (heap() - before) / maxStreams
			t.Logf("%s: %d KiB for each stream", coding, each>>10)
			if skipped := metric.Value(c.skipped); each > 3<<19 || skipped != 37 {
				t.Errorf("%s: each stream needs %d bytes, and %d were skipped", coding, each, skipped)
			}
			_ = open[0].CloseBodyStream()
			if begin(0, 2) != 1 {
				t.Errorf("%s: a closed stream must release one encoder", coding)
			}
		})
	}
}
