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
	// encoderBytes is roughly the memory that a compressed stream holds until its client has read everything.
	encoderBytes = 1 << 20
)

// The content codings.
const (
	codingGzip = "gzip"
	codingZstd = "zstd"
)

// gzipInParts is the kind of encoder for gzip streams of unknown length, which can arrive row by row. The other kinds
// are named after their coding.
const gzipInParts = "gzip in parts"

// Compressor has the encoders of a node. It is safe for concurrent use.
type Compressor struct {
	encoders map[string]*sync.Pool // by kind: a coding or gzipInParts
	streams  budget.Budget         // limits the streams that are being compressed
	skipped  prometheus.Counter
}

// New returns a Compressor that registers its metric with r. It allocates encoders when they are first needed. The
// encoders for streams use at most about maxBytes.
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
	coding      string // the client's preferred coding, or "" for no compression
	ifNoneMatch string // the If-None-Match header as the client sent it
	isHead      bool
	client      netip.Addr
}

// ReadRequest returns what [Compressor.Compress] needs to know about a request. The client is the address under which
// encoders are counted, see package budget.
//
// ReadRequest also modifies h: it replaces the entity tags of compressed responses with the upstream's original tags.
// It must therefore be called before the cache or the upstream sees the request.
func ReadRequest(h *fasthttp.RequestHeader, client netip.Addr) Request {
	r := Request{
		coding: negotiate(joinLines(h, fasthttp.HeaderAcceptEncoding)),
		isHead: h.IsHead(),
		client: client,
	}

	// If-Range is left out on purpose. If it matched, the client would append uncompressed bytes to compressed ones.
	r.ifNoneMatch = restoreTags(h, fasthttp.HeaderIfNoneMatch)
	restoreTags(h, fasthttp.HeaderIfMatch)
	restoreTags(h, "If") // WebDAV, RFC 4918 section 10.4

	return r
}

// Compress compresses a finished response, if the response is suitable and the client accepts compression.
func (c *Compressor) Compress(r Request, resp *fasthttp.Response) {
	h := &resp.Header
	if h.StatusCode() == fasthttp.StatusNotModified {
		addVary(h)
		r.tagNotModified(h)
		return
	}

	size := h.ContentLength() // negative if unknown
	if !resp.IsBodyStream() && !r.isHead {
		size = len(resp.Body())
	}
	isTooSmall := 0 <= size && size < minSize
	if isTooSmall || !isSuitable(h) {
		return
	}

	// The response depends on Accept-Encoding, even if this client gets it uncompressed.
	addVary(h)
	if r.coding == "" || r.isHead {
		return
	}

	if resp.IsBodyStream() {
		if err := c.streams.Acquire(r.client, 1); err != nil {
			c.skipped.Inc()
			return
		}
		c.wrapStream(r, resp, size)
	} else {
		// A buffered body needs no budget, because its encoder never waits for a client.
		e := c.encoders[r.coding].Get().(*encoder)
		e.write(resp.Body(), true)
		resp.SetBody(e.out.Bytes())
		h.SetContentLength(e.out.Len())
		c.release(r.coding, e)
	}

	h.SetContentEncoding(r.coding)
	h.Del(fasthttp.HeaderAcceptRanges) // ranges count the bytes of the uncompressed body
	if tag := weakTag(h, r.coding); tag != "" {
		h.Set(fasthttp.HeaderETag, tag)
	}
}

// tagNotModified makes the entity tag of a 304 name the response that the client has. If the client has asked about a
// compressed response, the upstream's tag is replaced with the tag of that response.
func (r Request) tagNotModified(h *fasthttp.ResponseHeader) {
	for _, coding := range [...]string{r.coding, codingZstd, codingGzip} {
		tag := weakTag(h, coding)
		if tag != "" && strings.Contains(r.ifNoneMatch, tag[len("W/"):]) {
			h.Set(fasthttp.HeaderETag, tag)
		}
	}
}

// negotiate returns the supported coding with the highest weight in an Accept-Encoding header, or "" for no
// compression. In a tie, zstd wins over gzip, and both win over identity.
func negotiate(accepted string) (best string) {
	bestWeight := 0.0
	for element := range strings.SplitSeq(strings.ToLower(accepted), ",") {
		coding, parameter, hasWeight := strings.Cut(element, ";")

		weight := 1.0
		if hasWeight {
			number := strings.TrimPrefix(strings.TrimSpace(parameter), "q=")
			weight, _ = strconv.ParseFloat(number, 64) // an invalid weight counts as 0
		}

		coding = strings.TrimSpace(coding)
		switch coding {
		case "identity":
			if weight > bestWeight {
				best = ""
				bestWeight = weight
			}
		case codingGzip, codingZstd:
			winsTie := weight > 0 && weight == bestWeight && best != codingZstd
			if weight > bestWeight || winsTie {
				best = coding
				bestWeight = weight
			}
		}
	}
	return best
}

// isSuitable reports whether a response has a whole body that is likely to shrink, and that a proxy may change.
func isSuitable(h *fasthttp.ResponseHeader) bool {
	status := h.StatusCode()
	if status < fasthttp.StatusOK || status == fasthttp.StatusNoContent || status == fasthttp.StatusPartialContent {
		return false
	}
	if !isCompressible(string(h.ContentType())) {
		return false
	}

	// These headers describe the exact bytes of the body, so compression would make them wrong.
	describesBytes := []string{
		"Content-Encoding", "Content-Range", "Content-Digest", "Repr-Digest", "Digest", "Content-Md5",
	}
	isPresent := func(name string) bool { return len(h.Peek(name)) > 0 }
	if slices.ContainsFunc(describesBytes, isPresent) {
		return false
	}

	return !strings.Contains(strings.ToLower(joinLines(h, "Cache-Control")), "no-transform")
}

// isCompressible reports whether bodies of a content type should be compressed.
func isCompressible(contentType string) bool {
	mediaType, _, _ := strings.Cut(strings.ToLower(contentType), ";")
	mediaType = strings.TrimSpace(mediaType)

	switch mediaType {
	case "text/event-stream":
		return false
	case "font/ttf", "font/otf", "font/sfnt", "font/collection", "application/vnd.ms-fontobject":
		return true // unlike WOFF, these font formats are not compressed already
	}

	// The format is the subtype or its suffix (RFC 6838 section 4.2.8), as in application/x-yaml and image/svg+xml.
	format := mediaType[strings.LastIndexAny(mediaType, "/+")+1:]
	switch strings.TrimPrefix(format, "x-") {
	case "json", "ndjson", "jsonl", "jsonlines", "json-seq", "xml", "yaml", "toml", "javascript", "wasm", "font-ttf":
		return !strings.HasPrefix(mediaType, "application/grpc")
	}

	return strings.HasPrefix(mediaType, "text/")
}

// addVary adds Accept-Encoding to the Vary header, unless that already covers it.
func addVary(h *fasthttp.ResponseHeader) {
	for name := range strings.SplitSeq(joinLines(h, fasthttp.HeaderVary), ",") {
		name = strings.TrimSpace(name)
		if name == "*" || strings.EqualFold(name, fasthttp.HeaderAcceptEncoding) {
			return
		}
	}
	h.Add(fasthttp.HeaderVary, fasthttp.HeaderAcceptEncoding)
}

// weakTag returns the entity tag for the compressed response, such as W/"a+gzip" for "a". It returns "" unless the
// response has a strong tag, because a weak one is already right for all codings.
//
// The suffix lets restoreTags tell this tag from an upstream's own weak tag. Many upstreams compare tags as strings,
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

// restoreTags reverses weakTag for all tags in a request header. It returns the header's original value.
func restoreTags(h *fasthttp.RequestHeader, name string) string {
	sent := joinLines(h, name)
	if strings.Contains(sent, "+") {
		h.Del(name)
		h.Set(name, ownTag.ReplaceAllString(sent, `$1"`))
	}
	return sent
}

// joinLines returns all values of a header, separated by commas.
func joinLines(h interface{ PeekAll(name string) [][]byte }, name string) string {
	return string(bytes.Join(h.PeekAll(name), []byte(",")))
}
