// Package compress compresses responses with gzip or zstd (RFC 9110 section 8.4).
//
// A body in memory is compressed at once. A stream is flushed after each read, so the client gets every part as soon as
// it would without compression. The price is that a stream of very small parts hardly shrinks.
//
// Do not use it for pages that show a secret beside text that an attacker can choose: their size reveals the secret
// (BREACH).
package compress

import (
	"bytes"
	"net/netip"
	"regexp"
	"slices"
	"strconv"
	"strings"
	"sync"

	"github.com/prometheus/client_golang/prometheus"
	"github.com/valyala/fasthttp"

	"github.com/go-api-gateway-pro/gateway/internal/budget"
	"github.com/go-api-gateway-pro/gateway/internal/metric"
)

const (
	// minSize is the size in bytes below which a body fits into one packet anyway.
	minSize = 1 << 10
	// encoderBytes is about what a stream keeps until its client has read everything.
	encoderBytes = 1 << 20
)

// The content codings.
const (
	codingGzip = "gzip"
	codingZstd = "zstd"
)

// gzipInParts names the encoders for gzip streams of unknown length, which can arrive row by row.
const gzipInParts = "gzip in parts"

// Compressor has the encoders of a node. It is safe for concurrent use.
type Compressor struct {
	encoders map[string]*sync.Pool // by coding, and for gzipInParts
	streams  budget.Budget
	skipped  prometheus.Counter
}

// New returns a Compressor. It allocates encoders when they are first needed, and at most maxBytes for streams.
func New(r prometheus.Registerer, maxBytes int) *Compressor {
	c := &Compressor{
		encoders: map[string]*sync.Pool{
			codingGzip:  {New: newGzipEncoder},
			gzipInParts: {New: newGzipInPartsEncoder},
			codingZstd:  {New: newZstdEncoder},
		},
		skipped: metric.Counter(r, "gateway_compression_skipped_total",
			"Streamed responses that were sent uncompressed because too many encoders were in use."),
	}
	c.streams.SetLimit(budget.Quarter(max(maxBytes/encoderBytes, 1)))
	return c
}

// Request is what compression needs to know about a request.
type Request struct {
	coding      string // the client's preferred coding; empty: none
	ifNoneMatch string // as the client has sent it
	isHead      bool
	client      netip.Addr
}

// ReadRequest must be called before the cache or the upstream sees a request. It replaces the entity tags of compressed
// responses in h with the upstream's tags. client is the address under which encoders are counted, see package budget.
func ReadRequest(h *fasthttp.RequestHeader, client netip.Addr) Request {
	r := Request{coding: negotiate(joinLines(h, fasthttp.HeaderAcceptEncoding)), isHead: h.IsHead(), client: client}
	r.ifNoneMatch = restoreTags(h, fasthttp.HeaderIfNoneMatch)
	restoreTags(h, fasthttp.HeaderIfMatch)
	restoreTags(h, "If") // WebDAV, RFC 4918 section 10.4
	// If-Range must not match: the client would append uncompressed bytes to compressed ones.
	return r
}

// Compress compresses a complete response, if it is suitable and the client accepts that.
func (c *Compressor) Compress(r Request, resp *fasthttp.Response) {
	h := &resp.Header
	if h.StatusCode() == fasthttp.StatusNotModified {
		addVary(h)
		for _, coding := range [...]string{r.coding, codingZstd, codingGzip} {
			if tag := weakTag(h, coding); tag != "" && strings.Contains(r.ifNoneMatch, tag[len("W/"):]) {
				h.Set(fasthttp.HeaderETag, tag) // it must name the response that the client has
			}
		}
		return
	}
	size := h.ContentLength() // negative: unknown
	if !resp.IsBodyStream() && !r.isHead {
		size = len(resp.Body())
	}
	if (0 <= size && size < minSize) || !isSuitable(h) {
		return
	}
	addVary(h)
	switch {
	case r.coding == "" || r.isHead:
		return
	case !resp.IsBodyStream():
		// No budget is needed, because this never waits for a client.
		e := c.encoders[r.coding].Get().(*encoder)
		e.write(resp.Body(), true)
		resp.SetBody(e.out.Bytes())
		h.SetContentLength(e.out.Len())
		c.release(r.coding, e)
	case c.streams.Acquire(r.client, 1) == nil:
		c.wrapStream(r, resp, size)
	default:
		c.skipped.Inc()
		return
	}
	h.SetContentEncoding(r.coding)
	h.Del(fasthttp.HeaderAcceptRanges) // ranges count the bytes of the uncompressed body
	if tag := weakTag(h, r.coding); tag != "" {
		h.Set(fasthttp.HeaderETag, tag)
	}
}

// negotiate returns the coding with the highest weight in an Accept-Encoding header, or "". In a tie, zstd wins.
func negotiate(accepted string) (best string) {
	bestWeight := 0.0
	for element := range strings.SplitSeq(strings.ToLower(accepted), ",") {
		coding, parameter, hasWeight := strings.Cut(element, ";")
		weight := 1.0
		if hasWeight {
			weight, _ = strconv.ParseFloat(strings.TrimPrefix(strings.TrimSpace(parameter), "q="), 64) // invalid: 0
		}
		switch coding = strings.TrimSpace(coding); {
		case coding == "identity" && weight > bestWeight:
			best = ""
			bestWeight = weight
		case coding != codingGzip && coding != codingZstd:
		case weight > bestWeight, weight > 0 && weight == bestWeight && best != codingZstd:
			best = coding
			bestWeight = weight
		}
	}
	return best
}

// isSuitable reports whether a response has a whole body that shrinks and may be changed.
func isSuitable(h *fasthttp.ResponseHeader) bool {
	status := h.StatusCode()
	if status < fasthttp.StatusOK || status == fasthttp.StatusNoContent || status == fasthttp.StatusPartialContent {
		return false
	}
	describesBytes := []string{"Content-Encoding", "Content-Range", "Content-Digest", "Repr-Digest", "Digest", "Content-Md5"}
	return isCompressible(string(h.ContentType())) &&
		!slices.ContainsFunc(describesBytes, func(name string) bool { return len(h.Peek(name)) > 0 }) &&
		!strings.Contains(strings.ToLower(joinLines(h, "Cache-Control")), "no-transform")
}

func isCompressible(contentType string) bool {
	name, _, _ := strings.Cut(strings.ToLower(contentType), ";")
	switch name = strings.TrimSpace(name); name {
	case "text/event-stream":
		return false
	case "font/ttf", "font/otf", "font/sfnt", "font/collection", "application/vnd.ms-fontobject": // WOFF is compressed
		return true
	}
	// The format is the subtype or its suffix (RFC 6838 section 4.2.8), as in application/x-yaml and image/svg+xml.
	switch strings.TrimPrefix(name[strings.LastIndexAny(name, "/+")+1:], "x-") {
	case "json", "ndjson", "jsonl", "jsonlines", "json-seq", "xml", "yaml", "toml", "javascript", "wasm", "font-ttf":
		return !strings.HasPrefix(name, "application/grpc")
	}
	return strings.HasPrefix(name, "text/")
}

func addVary(h *fasthttp.ResponseHeader) {
	for name := range strings.SplitSeq(joinLines(h, fasthttp.HeaderVary), ",") {
		if name = strings.TrimSpace(name); name == "*" || strings.EqualFold(name, fasthttp.HeaderAcceptEncoding) {
			return
		}
	}
	h.Add(fasthttp.HeaderVary, fasthttp.HeaderAcceptEncoding)
}

// weakTag returns the entity tag of the compressed response: W/"a+gzip" for "a". It is empty unless the response has
// a strong tag, because a weak one is already right for all codings.
//
// The suffix lets restoreTags tell this tag from a weak one of the upstream. Many upstreams compare tags as strings,
// and would never respond with 304 to W/"a".
func weakTag(h *fasthttp.ResponseHeader, coding string) string {
	tag, isQuoted := bytes.CutSuffix(h.Peek(fasthttp.HeaderETag), []byte(`"`))
	if !isQuoted || !bytes.HasPrefix(tag, []byte(`"`)) {
		return ""
	}
	return "W/" + string(tag) + "+" + coding + `"`
}

// ownTag matches a result of weakTag. Some clients remove its W/, because a weak tag never matches in If-Match.
var ownTag = regexp.MustCompile(`(?:W/)?("[^"]*)\+(?:gzip|zstd)"`)

// restoreTags reverses weakTag in a header. It returns the value as it was.
func restoreTags(h *fasthttp.RequestHeader, name string) string {
	sent := joinLines(h, name)
	if strings.Contains(sent, "+") {
		h.Del(name)
		h.Set(name, ownTag.ReplaceAllString(sent, `$1"`))
	}
	return sent
}

func joinLines(h interface{ PeekAll(name string) [][]byte }, name string) string {
	return string(bytes.Join(h.PeekAll(name), []byte(",")))
}
