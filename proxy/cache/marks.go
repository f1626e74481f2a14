package cache

import (
	"errors"
	"net/netip"
	"slices"
	"time"

	"github.com/valyala/fasthttp"
)

const (
	// forwardTime is how long requests for a URL are forwarded after a response that cannot be shared.
	forwardTime = time.Minute
	// minFailureTime is how long a failure must have taken so that the next requests get a stale response at once.
	minFailureTime = time.Second
	// minDisconnectTime is the same for clients that give up. It is longer, because people also leave pages that are only slow.
	minDisconnectTime = 5 * time.Second
)

// marks are what the latest responses have shown about a URL.
type marks struct {
	sharing

	// storableUntil overrules forwardUntil, because a forwarded response could have been stored. Otherwise, a client whose own responses
	// cannot be stored would keep those of all others out.
	storableUntil time.Time
	failingUntil  time.Time // until then, requests get a stale response at once
	// changedFor is the first client that has got another response instead of a stored page. After the second one, isChanged is set. Then
	// stored pages are only used while the upstream fails.
	changedFor netip.Addr
	isChanged  bool
	hangsFor   netip.Addr // the client of the last fetch that has failed slowly; others do not join the fetches that it waits for
}

func (m *marks) isChangedFor(client netip.Addr) bool {
	return m.isChanged || client.IsValid() && m.changedFor == client
}

// sharing says what to do because responses cannot be shared. It is zero while they can.
type sharing struct {
	isUnshared   bool       // the last one was of no use to others, so requests do not wait for each other
	forwardUntil time.Time  // until then, requests are forwarded, which is cheaper than a fetch that stores nothing
	onlyFor      netip.Addr // the one client for which all this holds, see [Cache.markUnshared]; invalid: it holds for all
}

// marksFor returns the marks that hold for a request.
func (c *Cache) marksFor(req *requestInfo) (m marks) {
	if r := c.responses.get(req.markID(), req.client); r != nil { // with peek, invented URLs would displace the marks for users
		m = r.marks
	}
	if m.onlyFor.IsValid() && m.onlyFor != req.client {
		m.sharing = sharing{}
	}
	return m
}

// mark changes what the cache knows about a URL besides the responses. change can also remove responses.
func (c *Cache) mark(req *requestInfo, change func(*resource)) {
	c.mu.Lock()
	defer c.mu.Unlock()
	old := c.responses.peek(req.markID())
	if old == nil {
		old = &resource{path: req.path}
	}
	next := *old
	if change(&next); next.marks != old.marks || len(next.variants) != len(old.variants) {
		c.responses.set(req.markID(), &next, req.client)
	}
}

// markStored is called after the response of a fetch was stored.
func (c *Cache) markStored(f *fetch, e *entry) {
	c.mark(&f.request, func(r *resource) {
		r.marks.sharing, r.marks.changedFor, r.marks.isChanged = sharing{isUnshared: e.lifetime == 0}, netip.Addr{}, false
		if !isError(e.status) { // a web server can send errors while its application hangs
			r.marks.failingUntil = time.Time{}
		}
	})
}

// forwardOthers sets until when other requests for the URL are forwarded.
func (c *Cache) forwardOthers(f *fetch, until time.Time) {
	c.mark(&f.request, func(r *resource) { r.marks.sharing = sharing{isUnshared: true, forwardUntil: until} })
}

// markUnshared remembers that the response cannot be shared, and removes the older one.
//
// One client can cause such a response, for example a redirect with an odd header. So if others use the page, the mark only holds for that
// client, and the page stays until a second client gets such a response too. A user with a private page removes nothing, because
// [requestInfo.markID] is another one.
func (c *Cache) markUnshared(f *fetch, now time.Time) {
	isUsedByOthers := c.hasPage(&f.request, func(e *entry) bool { return e.client != f.request.client || e.isPopular.Load() })
	if isError(f.status) {
		if !isUsedByOthers {
			c.mark(&f.request, func(r *resource) { r.marks.failingUntil = time.Time{} }) // the upstream responds again
		}
		c.stopWaitingAfterError(f)
		return
	}
	client := f.request.client
	oneIsEnough := !isUsedByOthers || !client.IsValid() // an invalid address stands for many clients
	c.mark(&f.request, func(r *resource) {
		// forwardUntil stays set until a response is stored, so it shows that such a response has come before this one.
		isSecond := !r.marks.forwardUntil.IsZero() && r.marks.onlyFor != client
		if r.marks.sharing = (sharing{isUnshared: true, forwardUntil: now.Add(forwardTime)}); oneIsEnough || isSecond {
			r.marks.failingUntil = time.Time{}
		} else {
			r.marks.onlyFor = client
		}
	})
	if old := c.responses.peek(f.request.id).find(&f.request, &f.selecting); old != nil && f.outdates(old) {
		c.markChanged(&f.request, old, oneIsEnough)
	}
}

// markChanged removes a page that has changed. Unless oneIsEnough, a second client must confirm that first.
func (c *Cache) markChanged(req *requestInfo, page *entry, oneIsEnough bool) {
	c.mark(req, func(r *resource) {
		if m := &r.marks; !oneIsEnough && !m.isChanged && (!m.changedFor.IsValid() || m.changedFor == req.client) {
			m.changedFor = req.client
			return
		}
		r.marks.isChanged = true
		r.variants = slices.DeleteFunc(slices.Clone(r.variants), func(e *entry) bool { return e == page })
	})
}

// outdates reports whether a response that is not stored shows that a page has changed. A cookie alone does not: many applications start a
// session for each visitor who has none.
func (f *fetch) outdates(page *entry) bool {
	hasOtherStatus := f.status != page.status && f.status != fasthttp.StatusNotModified
	return hasOtherStatus || f.reason != reasonVary && f.reason != reasonStream && f.reason != reasonSetCookie
}

// hasPage reports whether the URL has a matching response that requests like this one can get, with any headers.
func (c *Cache) hasPage(req *requestInfo, match func(*entry) bool) bool {
	r := c.responses.peek(req.id)
	return r != nil && slices.ContainsFunc(r.variants, func(e *entry) bool { return (e.isShared || !req.hasCredentials) && match(e) })
}

// stopWaitingAfterError lets requests not wait for each other, unless the URL has had a response that they can share. Then one client may have
// caused the error.
func (c *Cache) stopWaitingAfterError(f *fetch) {
	if !c.hasPage(&f.request, func(e *entry) bool { return e.lifetime > 0 }) {
		c.mark(&f.request, func(r *resource) { r.marks.isUnshared = true })
	}
}

// markFailing lets the next requests use a stale response at once, so that they do not wait for an upstream that hangs. That lasts as long as
// the request has taken, or until the next response. After a quick error, they ask the upstream themselves: one client may have caused it.
func (c *Cache) markFailing(req *requestInfo, sentAt, now time.Time) {
	if took := now.Sub(sentAt); took >= minFailureTime {
		c.mark(req, func(r *resource) { r.marks.failingUntil = now.Add(took) })
	}
}

// noteFailure marks the URL after a fetch without a response, or with a status from 500, unless the clients are the reason.
func (c *Cache) noteFailure(f *fetch, now time.Time) {
	if c.isAborted(f) || !c.isFailure(f.err, f.status) {
		return
	}
	if now.Sub(f.sentAt) >= minFailureTime {
		c.mark(&f.request, func(r *resource) { r.marks.hangsFor = f.request.client })
	}
	switch {
	case f.old != nil:
		c.markFailing(&f.request, f.sentAt, now)
	case f.request.hasCredentials: // the page may be private, and fail for this user only
		c.stopWaitingAfterError(f)
	}
}

// noteBrokenBody marks the URL after the cache has not received the whole body for e. The header was already sent to the first client, so a stale
// response comes too late for it. The next clients get one at once, also after a quick failure.
func (c *Cache) noteBrokenBody(f *fetch, e *entry, err error) {
	if e.lifetime == 0 {
		c.forwardOthers(f, time.Time{}) // ends the forwarding, or a client could keep the page out by disconnecting
	}
	if f.old != nil && !errors.Is(err, errTooLarge) && !c.isAborted(f) && c.isFailure(err, 0) {
		c.mark(&f.request, func(r *resource) { r.marks.failingUntil = time.Now().Add(forwardTime) })
	}
}

func (c *Cache) isAborted(f *fetch) bool {
	c.mu.Lock()
	defer c.mu.Unlock()
	return f.isAborted
}

// noteDisconnect counts it as a failure if a client has waited long for a page that is stored. Few wait for the whole timeout of a route, so a
// hanging upstream would not be noticed otherwise.
func (c *Cache) noteDisconnect(req *Request, waitingSince time.Time) {
	if now := time.Now(); req.staleVariant != "" && now.Sub(waitingSince) >= minDisconnectTime {
		c.markFailing(&req.requestInfo, waitingSince, now)
	}
}
