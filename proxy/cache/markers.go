package cache

import (
	"bytes"
	"cmp"
	"errors"
	"slices"
	"time"

	"github.com/valyala/fasthttp"
)

const (
	// hitForPassTime is how long requests for a URL are forwarded after an uncacheable response.
	hitForPassTime = time.Minute
	// minFailureTime is how long a failed request must have taken for the next ones to get a stale response at once.
	minFailureTime = time.Second
	// minDisconnectTime is how long a client must have waited for its disconnect to count as a failure. It is longer,
	// because people also give up when the upstream is only slow.
	minDisconnectTime = 5 * time.Second
)

// markers predict from the latest responses whether a URL is cacheable. Hit-for-miss and hit-for-pass are as in
// Varnish.
type markers struct {
	// hitForMiss means that the last response could not be shared. Requests take no cache lock, but can fill the cache.
	hitForMiss bool
	// Until hitForPassUntil, the caller forwards requests itself, which is cheaper than a fetch that stores nothing.
	hitForPassUntil  time.Time
	hitForPassReason string // why the response that started hit-for-pass was not stored
	// cacheableUntil is set when a forwarded request gets a cacheable response. Until then, hit-for-pass is ignored, so
	// that the next request fills the cache.
	cacheableUntil time.Time
	// Until failingUntil, requests get a stale response without waiting for the upstream.
	failingUntil time.Time
	// isOutdated means that an uncacheable response has superseded a stored one. It disables stale-while-revalidate.
	isOutdated bool
}

// mark calls change with a copy of the resource that holds a URL's markers, and stores the copy if it was modified.
// change can set markers and remove stored responses.
func (c *Cache) mark(req *requestInfo, change func(*resource)) {
	c.mu.Lock()
	defer c.mu.Unlock()

	old := cmp.Or(c.responses.peek(req.markerID()), &resource{path: req.path})
	next := *old
	change(&next)

	if next.markers != old.markers || len(next.variants) != len(old.variants) {
		c.responses.set(req.markerID(), &next)
	}
}

// markUncacheable records an uncacheable response. It stops request collapsing until a response is stored, and removes
// the stored response that the new one supersedes.
func (c *Cache) markUncacheable(f *fetch, reason string) {
	old := c.responses.peek(f.request.id).find(&f.request, &f.selecting)
	c.mark(&f.request, func(r *resource) {
		// A web server can reject requests while the application behind it stalls.
		if !isError(f.status) || f.old != nil {
			r.markers.failingUntil = time.Time{}
		}
		r.markers.hitForMiss = !isError(f.status) || f.old == nil // one request can cause an error
		if isError(f.status) {
			return
		}

		r.markers.hitForPassUntil = time.Now().Add(hitForPassTime)
		r.markers.hitForPassReason = reason

		hasOtherStatus := old != nil && f.status != fasthttp.StatusNotModified && f.header.StatusCode() != old.status
		// These reasons do not show that the content has changed. For example, many applications set a session cookie
		// for each visitor who has none.
		mayBeUnchanged := reason == reasonVary || reason == reasonStream || reason == reasonSetCookie
		if old != nil && (hasOtherStatus || !mayBeUnchanged) {
			r.markers.isOutdated = true
			r.variants = slices.DeleteFunc(slices.Clone(r.variants), func(e *entry) bool { return e == old })
		}
	})
}

// markIfCacheable suspends hit-for-pass if the forwarded response is worth storing. Otherwise, it returns the reason
// why it is not.
func (c *Cache) markIfCacheable(m *miss) (reason string) {
	req := m.req
	h := &m.resp.Header
	now := time.Now()

	// Without a length, even JSON can be an endless stream, such as a Kubernetes watch.
	mayBeEndless := h.ContentLength() < 0 && !bytes.HasPrefix(h.ContentType(), []byte("text/html"))
	e, reason := newEntry(&req.info, &req.HTTP.Header, h, now, now)
	switch {
	case e == nil:
		return reason
	case h.ContentLength() > c.maxBody(req.Policy):
		return reasonSize
	case !e.isFresh(now) && (mayBeEndless || c.findStale(m).isRecentFallback(now)):
		return reasonNoLifetime
	}

	c.mark(&req.info, func(r *resource) { r.markers.cacheableUntil = now.Add(hitForPassTime) })
	return ""
}

// markFailing lets the next requests get a stale response at once, so that they do not wait for a stalled upstream.
// The marker lasts as long as the failed request took, or until the next response.
func (c *Cache) markFailing(req *requestInfo, sentAt time.Time) {
	if took := time.Since(sentAt); took >= minFailureTime {
		c.mark(req, func(r *resource) { r.markers.failingUntil = time.Now().Add(took) })
	}
}

// markFailedFetch updates the markers after an error or a 5xx status. It does nothing if the clients are the cause.
func (c *Cache) markFailedFetch(f *fetch) {
	switch {
	case c.isAborted(f) || !c.isFailure(f.err, f.status):
	case f.old != nil:
		c.markFailing(&f.request, f.sentAt)
	case f.request.hasCredentials: // the response may be private, and fail for this user only
		c.mark(&f.request, func(r *resource) { r.markers.hitForMiss = true })
	}
}

// markIncompleteBody updates the markers if the cache has not received the whole body. If the upstream is the cause,
// the next requests get a stale response at once.
func (c *Cache) markIncompleteBody(f *fetch, err error) {
	if f.entry.lifetime == 0 { // otherwise a client could keep the response out of the cache by disconnecting
		c.mark(&f.request, func(r *resource) { r.markers.hitForPassUntil = time.Time{} })
	}

	if f.old != nil && !errors.Is(err, errTooLarge) && !c.isAborted(f) && c.isFailure(err, 0) {
		c.mark(&f.request, func(r *resource) { r.markers.failingUntil = time.Now().Add(hitForPassTime) })
	}
}

func (c *Cache) isAborted(f *fetch) bool {
	c.mu.Lock()
	defer c.mu.Unlock()
	return f.phase == aborted
}

// markDisconnect counts a disconnect after a long wait as a failure, if there is a stale response. Few clients wait for
// the whole timeout of a route, so a stalled upstream would not be noticed otherwise.
func (c *Cache) markDisconnect(m *miss) {
	if m.staleVariant != "" && time.Since(m.plannedAt) >= minDisconnectTime {
		c.markFailing(&m.req.info, m.plannedAt)
	}
}
