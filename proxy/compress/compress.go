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
	// minSize is the size in bytes below which a body is not compressed, because it fits into one packet anyway.
	minSize = 1 << 10
	// encoderBytes is roughly the memory of one encoder. A compressed stream holds its encoder until the client has
	// read everything, so New uses this size to limit the number of streams.
	encoderBytes = 1 << 20
)

// The content codings.
const (
	codingGzip = "gzip"
	codingZstd = "zstd"
)

// gzipInParts is the key in Compressor.encoders for gzip streams of unknown length. They can arrive in very small
// parts, which need a different compression level, see newGzipInPartsEncoder. The other keys are the codings.
const gzipInParts = "gzip in parts"

// Compressor compresses the responses of a node, and pools the encoders for them. It is safe for concurrent use.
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

// ReadRequest returns what [Compressor.Compress] needs to know about a request. client is the client's address, which
// is used to limit the encoders that one client can hold, see package budget.
//
// ReadRequest also modifies h. Compress gives a compressed response an ETag of its own, which the upstream does not
// know. ReadRequest changes such tags in the conditional headers back to the upstream's original tags. It must
// therefore be called before the cache or the upstream sees the request.
func ReadRequest(h *fasthttp.RequestHeader, client netip.Addr) Request {
	r := Request{
		coding: negotiate(joinLines(h, fasthttp.HeaderAcceptEncoding)),
		isHead: h.IsHead(),
		client: client,
	}

	// Do not restore the tag in If-Range. If it matched, the upstream would send a range of the uncompressed body, and
	// the client would append that to the compressed bytes that it already has.
	r.ifNoneMatch = restoreTags(h, fasthttp.HeaderIfNoneMatch)
	restoreTags(h, fasthttp.HeaderIfMatch)
	restoreTags(h, "If") // WebDAV, RFC 4918 section 10.4

	return r
}

// Compress replaces the body of resp with a compressed one and updates its header, if the response is suitable and the
// client accepts compression. Other changes to the response must be made before.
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
		// A buffered body does not count toward the limit for streams. Its encoder is released right here, so a slow
		// client cannot hold on to it.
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

// tagNotModified sets the ETag of a 304 to the tag under which the client has cached the response. The upstream sends
// its own tag, such as "a". If the client's If-None-Match had the tag of a compressed version, such as W/"a+gzip", the
// 304 gets that tag instead.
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
// The suffix lets restoreTags recognize the tag in a later request, and change it back to "a". A plain W/"a" could not
// be told from an upstream's own weak tag, so it would have to be forwarded as it is. Many upstreams compare tags as
// strings, and would then never respond with 304.
func weakTag(h *fasthttp.ResponseHeader, coding string) string {
	tag, isQuoted := bytes.CutSuffix(h.Peek(fasthttp.HeaderETag), []byte(`"`))
	if !isQuoted || !bytes.HasPrefix(tag, []byte(`"`)) {
		return ""
	}
	return "W/" + string(tag) + "+" + coding + `"`
}

// ownTag matches an entity tag that weakTag has created, such as W/"a+gzip". The W/ is optional, because some clients
// remove it to use the tag in If-Match, where a weak tag never matches.
var ownTag = regexp.MustCompile(`(?:W/)?("[^"]*)\+(?:gzip|zstd)"`)

// restoreTags changes the entity tags of compressed responses in a request header back to the upstream's tags, for
// example W/"a+gzip" to "a". It returns the header's value as the client sent it.
func restoreTags(h *fasthttp.RequestHeader, name string) string {
	sent := joinLines(h, name)
	if strings.Contains(sent, "+") {
		h.Set(name, ownTag.ReplaceAllString(sent, `$1"`))
	}
	return sent
}

// joinLines returns all values of a header, separated by commas.
func joinLines(h interface{ PeekAll(name string) [][]byte }, name string) string {
	return string(bytes.Join(h.PeekAll(name), []byte(",")))
}
