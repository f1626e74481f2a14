package cache

import (
	"context"
	"errors"
	"time"

	"github.com/valyala/fasthttp"
)

// ErrNotStored is the [Result.Err] if the client only accepts a stored response, and there is none. The caller should
// respond with 504.
var ErrNotStored = errors.New("the response is not in the cache, and the request has Cache-Control: only-if-cached")

// maxWaits is how many times a request waits for a cache lock before it asks the upstream itself.
const maxWaits = 2

// plan is what to do with a request that [Cache.Lookup] could not answer.
type plan struct {
	step   step
	entry  *entry // the stored response, fresh or stale, or nil if there is none
	fetch  *fetch // the fetch to start or to wait for, if any
	detail string // for Cache-Status
	now    time.Time
}

// step is the action that a plan has chosen.
type step int

const (
	serveFresh   step = iota + 1 // another request has just filled the cache
	serveStale                   // respond with the entry, and start the fetch in the background if there is one
	reject                       // respond with ErrNotStored
	refuse                       // respond with [Request.Refusal]
	pass                         // the caller forwards the request, which cannot fill the cache
	hitForPass                   // the caller forwards the request, because the response is probably uncacheable
	startFetch                   // become the leader of a fetch
	waitForFetch                 // collapse the request into the fetch that holds the cache lock
)

// miss is the state of a request during [Cache.Fetch].
type miss struct {
	req          *Request
	resp         *fasthttp.Response
	plannedAt    time.Time // when [Cache.plan] last ran for the request
	staleVariant string    // variant key of the stored response that was found, see [Cache.findStale]
	forwarded    string    // the fwd parameter of Cache-Status
	mustNotWait  bool      // the request must not wait for a cache lock again
	failure      error     // the error of an earlier fetch that the request waited for
}

// Fetch responds to a request for which [Cache.Lookup] had no result. The response is a stored one, or comes from the
// upstream, possibly through a collapsed request. Fetch returns as soon as the response header has arrived.
//
// ctx must be canceled when the client disconnects. Otherwise, it must stay active until the response was sent, because
// the body can still be in transit after Fetch returns.
func (c *Cache) Fetch(ctx context.Context, req *Request, resp *fasthttp.Response) Result {
	m := &miss{req: req, resp: resp}
	for waits := 0; ; waits++ {
		p := c.plan(req, m.mustNotWait || waits == maxWaits)
		m.plannedAt = p.now
		m.forwarded = "uri-miss"
		if p.entry != nil {
			m.staleVariant = p.entry.variant
			m.forwarded = "stale"
		}

		switch p.step {
		case serveFresh:
			return c.respondHit(p.entry, req, resp, p.now)
		case serveStale:
			if p.fetch != nil {
				c.start(p.fetch, req)
			}
			c.respond(p.entry, req, resp, p.now)
			return Result{Outcome: Stale, ttl: p.entry.ttlSeconds(p.now), Detail: p.detail}
		case reject:
			return Result{Outcome: Miss, Err: ErrNotStored, forwarded: "request"}
		case refuse:
			return Result{Outcome: Miss, Err: req.Refusal, forwarded: m.forwarded}
		case pass, hitForPass:
			return Result{
				Outcome:     Miss,
				MustForward: true,
				Detail:      p.detail,
				forwarded:   m.forwarded,
				pass: passState{
					plannedAt:    p.now,
					staleVariant: m.staleVariant,
					isHitForPass: p.step == hitForPass,
				},
			}
		case startFetch:
			c.start(p.fetch, req)
			return c.respondLeader(ctx, m, p.fetch)
		case waitForFetch:
			if result, isFinal := c.respondWaiter(ctx, m, p); isFinal {
				return result
			}
		}
	}
}

// plan decides how to answer a request that was not a hit, and registers the fetch that this takes, if any. The first
// case of the switch that applies wins. So a request is collapsed only if no stored response can be served, the
// response is expected to be cacheable, and a fetch holds the cache lock.
//
// It looks at the stored responses and at the cache locks under one mutex, so a request that arrives just as a fetch
// finishes finds either the fetch or its response.
func (c *Cache) plan(req *Request, mustNotWait bool) plan {
	// Long headers take time to parse, so do that before taking the mutex that all requests need.
	client := parseDirectives(req.HTTP.Header.PeekAll("Cache-Control"))
	stored := c.responses.peek(req.info.id)
	e, lockKey := req.selectVariant(stored)

	c.mu.Lock()
	defer c.mu.Unlock()
	// If the URL's responses changed before the mutex was taken, select again.
	if current := c.responses.peek(req.info.id); current != stored {
		e, lockKey = req.selectVariant(current)
	}

	var markers markers
	if r := c.responses.get(req.info.markerID()); r != nil {
		markers = r.markers
	}
	now := time.Now()
	lockHolder := c.locks[lockKey]
	passReason := req.passReason(e, &client)
	isProbingOrStalled := lockHolder != nil && (lockHolder.purpose == probe || now.Sub(lockHolder.sentAt) > req.MaxWait)
	isKnownToFail := req.IsUpstreamFailing || req.Refusal != nil
	isFailing := isKnownToFail || now.Before(markers.failingUntil) || isProbingOrStalled

	p := plan{now: now, entry: e}
	switch {
	case e != nil && !c.canSend(e.body):
		p.step = pass
		p.detail = reasonMemory

	// A stored response can be served. One fetch at a time revalidates a stale one in the background.
	case e != nil && e.isFresh(now):
		p.step = serveFresh
	case e != nil && isFailing && (e.canServeWhileRevalidating(now) || e.canServeOnError(now)):
		p.step = serveStale
		p.detail = detailStaleIfError
		if lockHolder == nil {
			p.fetch = c.newBackgroundFetch(probe, req, p, lockKey)
		}
	case e != nil && e.canServeWhileRevalidating(now) && !markers.isOutdated:
		p.step = serveStale
		p.detail = detailRevalidating
		if lockHolder == nil {
			p.fetch = c.newBackgroundFetch(revalidate, req, p, lockKey)
		}

	// The request is not collapsed, because it cannot fill the cache, or because it needs a response of its own.
	case passReason != "":
		p.step = pass
		p.detail = passReason
	case req.Refusal != nil:
		p.step = refuse
	case now.Before(markers.hitForPassUntil) && !now.Before(markers.cacheableUntil):
		p.step = hitForPass
		p.detail = markers.hitForPassReason
	case e.isRecentFallback(now) && !now.Before(markers.cacheableUntil):
		p.step = hitForPass
		p.detail = reasonNoLifetime
	// Fetch without a cache lock, because the response probably cannot be shared, or the request must not wait.
	case markers.hitForMiss, e != nil && e.lifetime == 0, mustNotWait:
		p.step = startFetch
		p.fetch = c.newFetch(fill, req, p, noLock)

	// Request collapsing: the first request takes the cache lock, and the others wait for its response.
	case lockHolder == nil:
		p.step = startFetch
		p.fetch = c.newFetch(fill, req, p, lockKey)
	default:
		p.step = waitForFetch
		p.fetch = lockHolder
		lockHolder.clients++
	}

	if p.step == pass && client.onlyIfCached {
		p.step = reject
	}
	return p
}

// selectVariant returns the stored response for a request, or nil, and the key of the request's cache lock. Requests
// with equal keys can be collapsed. A key consists of the URL, whether there are credentials, and the values of the
// headers that the response is expected to list in Vary.
func (r *Request) selectVariant(stored *resource) (e *entry, lockKey string) {
	e = stored.find(&r.info, &r.HTTP.Header)

	vary := r.Policy.Vary
	if stored != nil && len(stored.variants) > 0 {
		vary = stored.expectedVary(e)
	}

	id := r.info.markerID()
	return e, string(r.info.appendVariant(id[:], vary, &r.HTTP.Header))
}

// respondLeader responds to the request that has started a fetch.
func (c *Cache) respondLeader(ctx context.Context, m *miss, f *fetch) Result {
	req := m.req
	resp := m.resp

	if !f.interim.passTo(ctx, req.Interim, f.ready) {
		c.markDisconnect(m) // first, because the time that abandon takes is not the client's wait
		c.abandon(f)
		return Result{Outcome: Miss, Err: context.Cause(ctx), forwarded: m.forwarded}
	}

	if c.hasFailed(f) {
		if result, ok := c.serveStaleOnError(m, f.status); ok {
			c.abandon(f)
			return result
		}
	}

	isStored := f.err == nil && f.reason == ""
	isStreamed := f.body != nil
	isConditional := hasHeader(req.HTTP, "Range") || hasHeader(req.HTTP, conditions()...)
	switch {
	case f.err != nil:
		c.leave(f)

	// The whole body is in the entry, so respond as for a hit, which evaluates the leader's conditional headers and
	// Range.
	case f.entry != nil && !isStreamed && (f.status == fasthttp.StatusNotModified || isConditional):
		c.respond(f.entry, req, resp, time.Now())
		c.leave(f)

	// The body is still arriving, but the leader's conditional headers show that it already has this version.
	case f.entry != nil && isStreamed && f.entry.status == fasthttp.StatusOK && f.entry.isNotModified(&req.HTTP.Header):
		f.header.CopyTo(&resp.Header)
		respondNotModified(resp)

		// Delay the 304 until the cache has received the body. The leader's request thus stays active, and the download
		// that it caused still counts against the client's limits. Do not wait for a body without a length, which may
		// be endless.
		if f.body.size > 0 {
			f.body.waitUntilReceived(ctx)
		}
		c.abandon(f)

	// Pass on the upstream's response.
	default:
		f.header.CopyTo(&resp.Header)
		if isStreamed {
			f.body.sendTo(ctx, req, resp) // the body calls c.leave when it is closed
		} else {
			resp.SetBodyRaw(f.response.Body())
			c.leave(f)
		}
		if f.hasRange && (isStored || f.status == fasthttp.StatusPartialContent) {
			answerWholeRange(resp)
		}
	}

	return Result{
		Outcome:   Miss,
		Err:       f.err,
		Detail:    f.reason,
		forwarded: m.forwarded,
		status:    f.status,
		isStored:  isStored,
	}
}

// respondWaiter waits for the fetch into which a request was collapsed, and responds with its result. If that result is
// of no use to this request, isFinal is false, and the caller must call [Cache.plan] again.
func (c *Cache) respondWaiter(ctx context.Context, m *miss, p plan) (result Result, isFinal bool) {
	req := m.req
	f := p.fetch
	defer c.leave(f)

	select {
	case <-f.done:
	case <-ctx.Done():
		c.markDisconnect(m)
		return Result{Outcome: Miss, Err: context.Cause(ctx), forwarded: m.forwarded}, true
	case <-time.After(req.MaxWait):
		if result, ok := c.serveStaleOnError(m, 0); ok {
			return result, true
		}
		// The wait has timed out. If an earlier fetch failed, and this one has no response either, return the earlier
		// error. Otherwise, the request asks the upstream itself.
		m.mustNotWait = true
		hasFailedTwice := m.failure != nil && (!isClosed(f.ready) || f.err != nil)
		return Result{Outcome: Collapsed, Err: m.failure, forwarded: m.forwarded}, hasFailedTwice
	}

	if c.hasFailed(f) {
		if result, ok := c.serveStaleOnError(m, f.status); ok {
			return result, true
		}
	}

	now := time.Now()
	switch {
	case f.stored != nil && f.stored.isFresh(now):
		if f.stored.fits(&req.info, &req.HTTP.Header) && c.canSend(f.stored.body) {
			c.respond(f.stored, req, m.resp, now)
			return Result{Outcome: Collapsed, forwarded: m.forwarded, status: f.status}, true
		}
	case f.err != nil && c.hasFailed(f):
		switch {
		case m.failure != nil: // two fetches in a row have failed, so give up and return the error
			return Result{Outcome: Collapsed, Err: f.err, forwarded: m.forwarded}, true
		case req.info.hasCredentials: // the error may be specific to the leader's user, so ask separately
			m.mustNotWait = true
		default:
			m.failure = f.err // try once more, collapsed with the other waiters
		}
	case f.reason == reasonMemory,
		f.reason == reasonRange && !req.wantsWholeRange(),
		isError(f.status) && p.entry != nil:
		// The response was not stored, but the cause may be specific to the leader's request. Leave mustNotWait unset,
		// so that the waiters are collapsed into a new fetch.
	case f.stored != nil, f.reason != "":
		m.mustNotWait = true // the response is stale or uncacheable, so waiting again would not help
	}
	return Result{}, false
}

// hasFailed reports whether a fetch ended in an upstream failure, for which stale-if-error applies: an error, or a 5xx
// response that was not stored. A 5xx response that the upstream made cacheable does not count.
func (c *Cache) hasFailed(f *fetch) bool {
	return (f.err != nil || f.reason != "") && c.isFailure(f.err, f.status)
}

// serveStaleOnError responds with the stale response, if it may be served on errors (RFC 5861 section 4), and reports
// whether it did. status is the upstream's status, or 0 if the upstream has not responded.
func (c *Cache) serveStaleOnError(m *miss, status int) (Result, bool) {
	stale := c.findStale(m)
	now := time.Now()
	if stale == nil || !stale.canServeOnError(now) {
		return Result{}, false
	}

	c.respond(stale, m.req, m.resp, now)
	result := Result{Outcome: Stale, Detail: detailStaleIfError, status: status, ttl: stale.ttlSeconds(now)}
	if status != 0 {
		result.forwarded = "stale"
	}
	return result, true
}

// findStale returns the stale response that the request found before the upstream was asked. It looks the response up
// again, and returns nil if it was purged in the meantime, or if there is no memory to send it.
func (c *Cache) findStale(m *miss) *entry {
	e := c.responses.peek(m.req.info.id).variant(m.staleVariant)
	if e == nil || (m.req.info.hasCredentials && !e.isPublic) || !c.canSend(e.body) {
		return nil
	}
	return e
}
