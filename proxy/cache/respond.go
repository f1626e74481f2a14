package cache

import (
	"bytes"
	"strconv"
	"strings"
	"sync"
	"time"

	"github.com/valyala/fasthttp"
)

// respond responds with a stored response, with one range of it, or with a 304. A request for several ranges gets the
// whole body, as RFC 9110 section 14.2 allows.
func (c *Cache) respond(e *entry, req *Request, resp *fasthttp.Response, now time.Time) {
	resp.ResetBody()
	e.header.CopyTo(&resp.Header)
	if age := int64(e.age(now) / time.Second); age > 0 || now.After(e.receivedAt) {
		var text [20]byte
		resp.Header.SetCanonical([]byte("Age"), strconv.AppendInt(text[:0], age, 10))
	}

	h := &req.HTTP.Header
	stored := e.body
	data := stored.data
	from, to, hasRange := parseRange(h.Peek("Range"), len(data))
	switch {
	case e.status != fasthttp.StatusOK: // conditions and ranges only apply to a 200
	case e.isNotModified(h):
		respondNotModified(resp)
		data = nil
	case !hasRange, !h.IsGet(), !e.meetsIfRange(h.Peek("If-Range")): // send the whole body
	case from == to:
		setStatus(resp, fasthttp.StatusRequestedRangeNotSatisfiable)
		resp.Header.Set("Content-Range", "bytes */"+strconv.Itoa(len(data)))
		resp.Header.SetContentLength(0)
		data = nil
	default:
		setStatus(resp, fasthttp.StatusPartialContent)
		resp.Header.SetContentRange(from, to-1, len(data))
		data = data[from:to]
	}

	switch {
	case h.IsHead(): // send no body
	case len(stored.data) <= maxWhole:
		resp.SetBodyRaw(data)
	case len(data) <= maxWhole:
		resp.SetBody(data) // copy it, or a small range would keep the whole body in memory
	default:
		c.pin(stored)
		body := &largeBody{rest: data, onClose: sync.OnceFunc(func() { c.unpin(stored) })}
		req.setBodyStream(resp, body, len(data))
	}
}

// respondNotModified turns a response into a 304.
func respondNotModified(resp *fasthttp.Response) {
	setStatus(resp, fasthttp.StatusNotModified)
	resp.Header.Del("Content-Length")
	resp.Header.Del("Transfer-Encoding")
}

// isNotModified reports whether the request's conditions call for a 304 (RFC 9110 section 13.2.2).
func (e *entry) isNotModified(h *fasthttp.RequestHeader) bool {
	if lines := h.PeekAll("If-None-Match"); len(lines) > 0 {
		for _, line := range lines {
			for tag := range bytes.SplitSeq(line, []byte(",")) {
				tag = bytes.TrimSpace(tag)
				if string(tag) == "*" || (len(e.etag) > 0 && bytes.Equal(withoutWeak(tag), withoutWeak(e.etag))) {
					return true
				}
			}
		}
		return false
	}

	since, isValid := parseDate(h.Peek("If-Modified-Since"))
	return isValid && !e.modifiedAt.IsZero() && !e.modifiedAt.After(since)
}

// withoutWeak strips the W/ prefix from an entity tag, for the weak comparison of RFC 9110 section 8.8.3.2.
func withoutWeak(tag []byte) []byte { return bytes.TrimPrefix(tag, []byte("W/")) }

// answerWholeRange turns a 200 into the 206 that answers "Range: bytes=0-". A browser takes a 206 as a sign that it can
// seek in audio and video, so call this only if the cache or the upstream can answer further range requests.
func answerWholeRange(resp *fasthttp.Response) {
	if size := resp.Header.ContentLength(); size > 0 && resp.StatusCode() == fasthttp.StatusOK {
		setStatus(resp, fasthttp.StatusPartialContent)
		resp.Header.SetContentRange(0, size-1, size)
	}
}

// parseRange returns the part body[from:to] that a Range header selects in a body of this size. For example, "bytes=-3"
// selects body[7:10] of 10 bytes. The part is empty if the range begins beyond the body. isValid is false if the header
// must be ignored.
func parseRange(value []byte, size int) (from, to int, isValid bool) {
	spec, isBytes := bytes.CutPrefix(value, []byte("bytes="))
	if !isBytes {
		return 0, 0, false
	}

	first, last, hasDash := strings.Cut(string(spec), "-")
	start, hasStart := parseNumber(first)
	end, hasEnd := parseNumber(last)

	isMalformed := !hasDash || (!hasStart && first != "") || (!hasEnd && last != "") || (!hasStart && !hasEnd)
	isReversed := hasStart && hasEnd && end < start
	switch {
	case isMalformed, isReversed:
		return 0, 0, false
	case !hasStart: // a suffix range, in which end is the number of bytes
		return max(size-int(end), 0), size, true
	case !hasEnd:
		end = maxNumber
	}
	return min(int(start), size), min(int(end)+1, size), true
}

// meetsIfRange reports whether a range may be sent, given the request's If-Range value. That is so if the value is
// empty, or if it equals the stored ETag or Last-Modified date. A weak ETag never matches.
func (e *entry) meetsIfRange(condition []byte) bool {
	if len(condition) == 0 {
		return true
	}
	if condition[0] == '"' {
		return bytes.Equal(condition, e.etag)
	}
	date, isValid := parseDate(condition)
	return isValid && len(e.lastModified) > 0 && date.Equal(e.modifiedAt)
}

// setStatus sets the status, and clears the stored reason phrase. Otherwise, clients would get "206 OK".
func setStatus(resp *fasthttp.Response, status int) {
	resp.SetStatusCode(status)
	resp.Header.SetStatusMessage(nil)
}

// Outcome says where a response comes from. It is a value for logs and metrics.
type Outcome string

// The outcomes.
const (
	Hit       Outcome = "hit"       // from memory
	Stale     Outcome = "stale"     // from memory, although its lifetime is over
	Miss      Outcome = "miss"      // from the upstream
	Collapsed Outcome = "collapsed" // from the upstream, through the request of another client
	Bypass    Outcome = "bypass"    // from the upstream, because the cache ignores such requests
)

// Result says what the cache has done with a request.
type Result struct {
	// Outcome is empty if [Cache.Lookup] had no result. The caller must then call [Cache.Fetch].
	Outcome Outcome
	// MustForward means that the caller must forward the request itself, and call [Cache.AfterForward].
	MustForward bool
	// Err is why there is no response.
	Err error
	// Detail explains the outcome in Cache-Status. The caller can replace it.
	Detail string

	forwarded string // fwd in Cache-Status (RFC 9211): why the upstream was asked
	status    int    // the upstream's status
	isStored  bool
	ttl       int64     // seconds; negative if the response is stale
	pass      passState // if MustForward is set
}

// These are the values of [Result.Detail] for stale responses. For other outcomes, Detail says why the request was
// forwarded, or why the response was not stored.
const (
	detailRevalidating = "revalidating"
	detailStaleIfError = "stale-if-error"
)

// ReplacesFailure reports whether the client got a stale response because the upstream is failing (stale-if-error). It
// returns false for stale-while-revalidate.
func (r *Result) ReplacesFailure() bool { return r.Outcome == Stale && r.Detail != detailRevalidating }

// AddStatus adds the Cache-Status header (RFC 9211), such as "gateway; hit; ttl=55". It keeps the entries of caches
// behind the gateway.
func (r *Result) AddStatus(h *fasthttp.ResponseHeader) {
	var stack [128]byte
	b := append(stack[:0], "gateway"...)
	if r.forwarded == "" {
		b = append(b, "; hit; ttl="...)
		b = strconv.AppendInt(b, r.ttl, 10)
	} else {
		b = append(b, "; fwd="...)
		b = append(b, r.forwarded...)
	}

	if r.status != 0 {
		b = append(b, "; fwd-status="...)
		b = strconv.AppendInt(b, int64(r.status), 10)
	}
	if r.isStored {
		b = append(b, "; stored"...)
	}
	if r.Outcome == Collapsed {
		b = append(b, "; collapsed"...)
	}
	if r.Detail != "" {
		b = append(b, "; detail="...)
		b = append(b, r.Detail...)
	}

	h.AddBytesV("Cache-Status", b)
}
