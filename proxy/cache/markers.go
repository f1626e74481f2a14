package cache

import (
	"errors"
	"slices"
	"time"

	"github.com/valyala/fasthttp"
)

const (
	// hitForPassTime is how long requests for a URL are forwarded after a response that is not cacheable.
	hitForPassTime = time.Minute
	// minFailureTime is how long a failure must have taken so that the next requests get a stale response at once.
	minFailureTime = time.Second
	// minDisconnectTime is the same for clients that give up. It is longer, because people also leave pages that are only slow.
	minDisconnectTime = 5 * time.Second
)

// markers are what the latest responses have shown about a URL. Hit-for-miss and hit-for-pass are those of Varnish.
type markers struct {
	// hitForMiss means that the last response was of no use to others. Requests take no cache lock, but each can still fill the cache.
	hitForMiss bool
	// Until hitForPassUntil, the caller forwards requests itself, which is cheaper than a fetch that stores nothing.
	hitForPassUntil time.Time
	// A forwarded request got a cacheable response. Until storableUntil, hit-for-pass is ignored, so that the next request fills the cache.
	storableUntil time.Time
	failingUntil  time.Time // until then, requests get a stale response without waiting for the upstream
	isChanged     bool      // the last response has outdated a stored one, so stale-while-revalidate does not apply
}

// markersFor returns the markers that hold for a request.
func (c *Cache) markersFor(req *requestInfo) markers {
	if r := c.responses.get(req.markerID()); r != nil {
		return r.markers
	}
	return markers{}
}

// mark changes what the cache knows about a URL besides the responses. change can also remove responses.
func (c *Cache) mark(req *requestInfo, change func(*resource)) {
	c.mu.Lock()
	defer c.mu.Unlock()
	old := c.responses.peek(req.markerID())
	if old == nil {
		old = &resource{path: req.path}
	}
	next := *old
	if change(&next); next.markers != old.markers || len(next.variants) != len(old.variants) {
		c.responses.set(req.markerID(), &next)
	}
}

// markStored is called after the response of a fetch was stored.
func (c *Cache) markStored(f *fetch, e *entry) {
	c.mark(&f.request, func(r *resource) {
		r.markers.hitForMiss, r.markers.isChanged, r.markers.hitForPassUntil = e.lifetime == 0, false, time.Time{}
		if !isError(e.status) { // a web server can send errors while its application hangs
			r.markers.failingUntil = time.Time{}
		}
	})
}

// markUncacheable stops request collapsing until a response is stored, and removes the response that this one outdates.
func (c *Cache) markUncacheable(f *fetch) {
	old := c.responses.peek(f.request.id).find(&f.request, &f.selecting)
	c.mark(&f.request, func(r *resource) {
		if !isError(f.status) || f.old != nil { // a web server can refuse other requests while its application hangs
			r.markers.failingUntil = time.Time{}
		}
		r.markers.hitForMiss = !isError(f.status) || f.old == nil // one request can cause an error
		if isError(f.status) {
			return
		}
		r.markers.hitForPassUntil = time.Now().Add(hitForPassTime)
		if old != nil && f.outdates(old) {
			r.markers.isChanged = true
			r.variants = slices.DeleteFunc(slices.Clone(r.variants), func(e *entry) bool { return e == old })
		}
	})
}

// outdates reports whether a response that is not stored shows that a stored one has changed. A cookie alone does not: many applications start a
// session for each visitor who has none.
func (f *fetch) outdates(stored *entry) bool {
	hasOtherStatus := f.status != stored.status && f.status != fasthttp.StatusNotModified
	return hasOtherStatus || f.reason != reasonVary && f.reason != reasonStream && f.reason != reasonSetCookie
}

// markFailing lets the next requests use a stale response at once, so that they do not wait for an upstream that hangs. That lasts as long as
// the request has taken, or until the next response.
func (c *Cache) markFailing(req *requestInfo, sentAt, now time.Time) {
	if took := now.Sub(sentAt); took >= minFailureTime {
		c.mark(req, func(r *resource) { r.markers.failingUntil = now.Add(took) })
	}
}

// noteFailure marks the URL after a fetch without a response, or with a status from 500, unless the clients are the reason.
func (c *Cache) noteFailure(f *fetch, now time.Time) {
	switch {
	case c.isAborted(f) || !c.isFailure(f.err, f.status):
	case f.old != nil:
		c.markFailing(&f.request, f.sentAt, now)
	case f.request.hasCredentials: // the response may be private, and fail for this user only
		c.mark(&f.request, func(r *resource) { r.markers.hitForMiss = true })
	}
}

// noteBrokenBody marks the URL after the cache has not received a whole body. The next clients get a stale response at once.
func (c *Cache) noteBrokenBody(f *fetch, e *entry, err error) {
	if e.lifetime == 0 {
		c.mark(&f.request, func(r *resource) { r.markers.hitForPassUntil = time.Time{} }) // or a client could keep it out by disconnecting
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

// noteDisconnect counts it as a failure if a client has waited long for a response that is stored. Few wait for the whole timeout of a route, so a
// hanging upstream would not be noticed otherwise.
func (c *Cache) noteDisconnect(req *Request, waitingSince time.Time) {
	if now := time.Now(); req.staleVariant != "" && now.Sub(waitingSince) >= minDisconnectTime {
		c.markFailing(&req.requestInfo, waitingSince, now)
	}
}
