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

// maxStreams is how many streams the compressors of these tests have memory for.
const maxStreams = 128

// The cases map an Accept-Encoding to the chosen coding, or to "" for none. The highest q wins. At a tie, zstd beats
// gzip, which beats identity.
func TestNegotiate(t *testing.T) {
	t.Parallel()
	// Only gzip and zstd are supported, and must be named: "*" selects neither. An invalid q counts as 0.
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

// The gateway adds +gzip or +zstd to the ETag of a response that it compresses. The upstream does not know that suffix,
// so it is removed from conditional requests. If-Range keeps it, because ranges of the two forms do not fit together.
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

	// The gateway has also made its tags weak, so the W/ goes with the suffix. Only one suffix is removed, and +br is
	// not the gateway's.
	f("If-Match", `"v1+gzip"`, `"v1"`)
	f("If-None-Match", `W/"a", W/"b,c+zstd", "d+br", "e+gzip+gzip"`, `W/"a", "b,c", "d+br", "e+gzip"`)
	f("If", `([W/"v1+gzip"])`, `(["v1"])`)
	f("If", `</a+gzip> (<urn:uuid:1> ["a"]) (Not ["b+zstd"])`, `</a+gzip> (<urn:uuid:1> ["a"]) (Not ["b"])`)
	f("If-Range", `"v1+gzip"`, `"v1+gzip"`)
}

// A body is compressed if it has a compressible type and at least minSize bytes (1 KiB), is no range, and no header
// depends on its exact bytes.
func TestWhatIsCompressed(t *testing.T) {
	t.Parallel()
	compressor := New(prometheus.NewRegistry(), maxStreams*encoderBytes)

	type testCase struct {
		status      int
		size        int
		contentType string
		header      string
		want        bool // it is compressed, and gets a Vary header
	}
	f := func(test testCase) {
		t.Helper()
		t.Run(testutil.CaseName(test.size, test.contentType, test.header, test.status), func(t *testing.T) {
			t.Helper()
			var resp fasthttp.Response
			resp.SetStatusCode(test.status)
			resp.SetBodyString(strings.Repeat("a", test.size))
			resp.Header.SetContentType(test.contentType)
			if name, value, ok := strings.Cut(test.header, ": "); ok {
				resp.Header.Set(name, value)
			}

			compressor.Compress(Request{coding: codingGzip}, &resp)

			isCompressed := len(resp.Body()) != test.size
			hasVary := len(resp.Header.Peek("Vary")) > 0
			if isCompressed != test.want || hasVary != test.want {
				t.Errorf("compressed: %t, Vary: %t, want both %t", isCompressed, hasVary, test.want)
			}
		})
	}

	for _, compressible := range []string{
		"text/css", "Application/JSON ; charset=utf-8", "image/svg+xml", "application/problem+json",
		"application/wasm", "font/ttf", "font/otf",
		"application/yaml", "application/x-yaml", "application/openapi+yaml",
		"application/jsonl", "application/x-ndjson", "application/x-javascript",
	} {
		f(testCase{status: 200, size: minSize, contentType: compressible, want: true})
	}
	// The first three are compressed already. Event streams and gRPC are exempt, although they can be text.
	for _, other := range []string{
		"image/png", "font/woff2", "application/epub+zip",
		"text/event-stream; charset=utf-8", "application/grpc+json", "application/grpc-web-text",
	} {
		f(testCase{status: 200, size: minSize, contentType: other, want: false})
	}

	f(testCase{status: 404, size: minSize, contentType: "text/html", want: true})
	f(testCase{status: 200, size: minSize - 1, contentType: "text/html", want: false})
	f(testCase{status: 206, size: minSize, contentType: "text/html", want: false})
	f(testCase{status: 416, size: minSize, contentType: "text/html", header: "Content-Range: bytes */5", want: false})
	for _, header := range []string{
		"Content-Encoding: br",
		"Content-Digest: sha-256=:AA==:",
		"Cache-Control: public, No-Transform",
	} {
		f(testCase{status: 200, size: minSize, contentType: "text/html", header: header, want: false})
	}
}

// streamed returns a response that has announced size bytes, after Compress.
func streamed(c *Compressor, r Request, body string, size int) *fasthttp.Response {
	resp := new(fasthttp.Response)
	resp.Header.SetContentType("text/plain")
	resp.SetBodyStream(strings.NewReader(body), size)
	c.Compress(r, resp)
	return resp
}

// The upstream announces minSize bytes and sends five. Compression removes the length, so only an error can tell.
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

// Each part of a stream is flushed at once. That overhead must not make a body of small parts larger than it was.
func TestRowsThatArriveOneByOneShrink(t *testing.T) {
	t.Parallel()
	var rows []string
	for i := range 5000 {
		// The values are arbitrary. The prime 7919 only scatters the third column.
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

// An open stream holds an encoder. There are 128, and a client gets a quarter of them. Other streams are sent without
// compression. The test is not parallel, because it measures the heap.
func TestStreamsHaveBoundedMemory(t *testing.T) {
	liveHeap := func() int64 {
		var stats runtime.MemStats
		runtime.GC()
		runtime.GC() // empties the pools
		runtime.ReadMemStats(&stats)
		return int64(stats.HeapAlloc)
	}
	body := strings.Repeat("some text ", 50_000)
	const unknownLength = -1

	for _, coding := range []string{codingGzip, codingZstd} {
		t.Run(coding, func(t *testing.T) {
			compressor := New(prometheus.NewRegistry(), maxStreams*encoderBytes)
			before := liveHeap()

			var open []*fasthttp.Response
			openStreams := func(client, streams int) (compressed int) {
				for range streams {
					request := Request{coding: coding, client: netip.AddrFrom4([4]byte{10, 0, 0, byte(client)})}
					resp := streamed(compressor, request, body, unknownLength)
					_, _ = io.Copy(io.Discard, resp.BodyStream())
					open = append(open, resp)
					if len(resp.Header.ContentEncoding()) > 0 {
						compressed++
					}
				}
				return compressed
			}

			// Five clients open 33 streams each. The first four take all encoders.
			for client, want := range []int{32, 32, 32, 32, 0} {
				if got := openStreams(client, 33); got != want {
					t.Errorf("client %d got %d compressed streams, want %d", client, got, want)
				}
			}
			if got := metric.Value(compressor.skipped); got != 5*33-maxStreams {
				t.Errorf("%d streams were counted as skipped, want %d", got, 5*33-maxStreams)
			}
			// The limit on streams assumes that an encoder needs encoderBytes, which is 1 MiB. Allow half as much
			// again.
			if each := (liveHeap() - before) / maxStreams; each > encoderBytes*3/2 {
				t.Errorf("each stream needs %d KiB, want at most 1.5 MiB", each>>10)
			}

			// Closing one stream of client 0 frees exactly one encoder.
			_ = open[0].CloseBodyStream()
			if got := openStreams(0, 2); got != 1 {
				t.Errorf("%d of 2 new streams were compressed, want 1", got)
			}
		})
	}
}
