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
	// minFailureTime is how long a failed request must have taken before later requests stop waiting for the upstream,
	// and get a stale response at once. See [Cache.markFailing].
	minFailureTime = time.Second
	// minDisconnectTime is how long a client must have waited for its disconnect to count as an upstream failure. It is
	// longer than minFailureTime, because users also give up when the upstream is only slow.
	minDisconnectTime = 5 * time.Second
)

// markers record what the latest responses for a URL showed: whether it is cacheable, and whether its upstream is
// failing. [Cache.plan] uses them to handle the next requests. Hit-for-miss and hit-for-pass are as in Varnish.
type markers struct {
	// hitForMiss means that the last response could not be shared. Requests then take no cache lock, so they are not
	// collapsed, but their responses can still be stored.
	hitForMiss bool
	// Until hitForPassUntil, the caller forwards requests itself, which is cheaper than a fetch that stores nothing.
	hitForPassUntil  time.Time
	hitForPassReason string // why the response that started hit-for-pass was not stored
	// Until cacheableUntil, hit-for-pass is ignored, so that the next request fills the cache. It is set when a
	// forwarded request gets a cacheable response.
	cacheableUntil time.Time
	// Until failingUntil, requests get a stale response without waiting for the upstream.
	failingUntil time.Time
	// isOutdated means that an uncacheable response has superseded a stored one. It disables stale-while-revalidate.
	isOutdated bool
}

// mark updates the markers for req's URL. Resources are immutable, so it calls change with a copy of the resource, and
// stores the copy if it was modified. change can set markers and remove stored responses.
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

// markUncacheable records that f's response cannot be stored. Unless the status is an error, it starts hit-for-miss and
// hit-for-pass, which stop request collapsing, and removes the stored response that the new one supersedes. An error
// status (see isError) starts at most hit-for-miss.
func (c *Cache) markUncacheable(f *fetch, reason string) {
	old := c.responses.peek(f.request.id).find(&f.request, &f.selecting)
	c.mark(&f.request, func(r *resource) {
		// The upstream has responded, so stop treating it as failing. The exception is an error status for a request
		// that revalidated nothing: a web server can reject such a request while the application behind it stalls.
		if !isError(f.status) || f.old != nil {
			r.markers.failingUntil = time.Time{}
		}
		// An error during revalidation may be specific to this request, so it does not stop request collapsing.
		r.markers.hitForMiss = !isError(f.status) || f.old == nil
		if isError(f.status) {
			return
		}

		r.markers.hitForPassUntil = time.Now().Add(hitForPassTime)
		r.markers.hitForPassReason = reason

		hasOtherStatus := old != nil && f.status != fasthttp.StatusNotModified && f.header.StatusCode() != old.status
		// With these reasons, the stored response may still be current, so it is kept unless the status has changed.
		// For example, many applications add Set-Cookie to the same content for each visitor who has no session.
		mayBeUnchanged := reason == reasonVary || reason == reasonStream || reason == reasonSetCookie
		if old != nil && (hasOtherStatus || !mayBeUnchanged) {
			r.markers.isOutdated = true
			r.variants = slices.DeleteFunc(slices.Clone(r.variants), func(e *entry) bool { return e == old })
		}
	})
}

// markIfCacheable checks the response to a request that was forwarded because of hit-for-pass. If the response is worth
// storing, it suspends hit-for-pass, so that the next request fills the cache, and returns "". Otherwise, it returns
// the reason why the response would not be stored.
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

// markFailing records that an upstream request, sent at sentAt, has failed. If it took at least minFailureTime, the
// next requests get a stale response at once instead of waiting for a stalled upstream. That lasts for as long as the
// failed request took, or until the upstream responds again.
func (c *Cache) markFailing(req *requestInfo, sentAt time.Time) {
	if took := time.Since(sentAt); took >= minFailureTime {
		c.mark(req, func(r *resource) { r.markers.failingUntil = time.Now().Add(took) })
	}
}

// markFailedFetch adjusts how the next requests for a URL are handled, after a fetch got an error or a 5xx status. If
// there is a stale response, they may get it at once (see [Cache.markFailing]). If there is none and the request had
// credentials, requests with credentials are no longer collapsed.
func (c *Cache) markFailedFetch(f *fetch) {
	if c.isAborted(f) || !c.isFailure(f.err, f.status) {
		return // the clients left or caused the error, so it says nothing about the upstream
	}

	if f.old != nil {
		c.markFailing(&f.request, f.sentAt)
		return
	}

	// The failure may be specific to this user, so other users should not wait for such a fetch.
	if f.request.hasCredentials {
		c.mark(&f.request, func(r *resource) { r.markers.hitForMiss = true })
	}
}

// markIncompleteBody records that the cache has not received the whole body of a cacheable response. If the upstream is
// the cause and there is a stale response, requests get that response at once for the next hitForPassTime.
func (c *Cache) markIncompleteBody(f *fetch, err error) {
	// Undo the hit-for-pass that receiveBody starts for a response without a lifetime. Otherwise, a client could keep
	// that response out of the cache by disconnecting in the middle of the body.
	if f.entry.lifetime == 0 {
		c.mark(&f.request, func(r *resource) { r.markers.hitForPassUntil = time.Time{} })
	}

	if f.old != nil && !errors.Is(err, errTooLarge) && !c.isAborted(f) && c.isFailure(err, 0) {
		c.mark(&f.request, func(r *resource) { r.markers.failingUntil = time.Now().Add(hitForPassTime) })
	}
}

// isAborted reports whether f was canceled because all its clients left.
func (c *Cache) isAborted(f *fetch) bool {
	c.mu.Lock()
	defer c.mu.Unlock()
	return f.phase == aborted
}

// markDisconnect treats a client that disconnects after a long wait as an upstream failure, if there is a stale
// response to serve instead. Most clients give up before the route's timeout, so requests to a stalled upstream would
// rarely fail with an error.
func (c *Cache) markDisconnect(m *miss) {
	if m.staleVariant != "" && time.Since(m.plannedAt) >= minDisconnectTime {
		c.markFailing(&m.req.info, m.plannedAt)
	}
}
