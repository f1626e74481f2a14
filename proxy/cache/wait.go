package cache

import (
	"context"
	"errors"
	"net/netip"
	"time"

	"github.com/valyala/fasthttp"
)

// ErrNotStored means that the client only wants a stored response, and there is none. The status is 504.
var ErrNotStored = errors.New("the response is not in the cache, and the request has Cache-Control: only-if-cached")

// maxWaits is how often a request waits for the response to another one, at most. Then it asks the upstream itself.
const maxWaits = 2

// plan is what to do with a request that [Cache.Lookup] could not answer.
type plan struct {
	step   step
	entry  *entry // the stored response, fresh or not; nil: none
	fetch  *fetch // to start or to wait for; nil: none
	detail string // for Cache-Status
	now    time.Time

	onlyIfCached bool // the client does not want to wait for the upstream
}

type step int

const (
	respondFresh  step = iota + 1 // somebody else has just filled the cache
	renewLater                    // respond with the stale entry; start fetch if there is one
	forwardItself                 // the caller forwards the request
	startFetch                    // and respond with its response
	waitForFetch
)

// Fetch responds to a request after [Cache.Lookup] had no result. The response comes from the upstream, or from another client that has asked it,
// or is stale. It returns when the header of the response has arrived.
//
// ctx ends when the client disconnects. It must not end before the response was sent, because its body can still be on the way.
func (c *Cache) Fetch(ctx context.Context, req *Request, resp *fasthttp.Response) Result {
	for waits := 0; ; waits++ {
		req.mustNotWait = req.mustNotWait || waits == maxWaits
		p := c.plan(req)
		if p.entry != nil {
			req.staleVariant = p.entry.variant
		}
		switch p.step {
		case respondFresh:
			return c.respondHit(p.entry, req, resp, p.now)
		case renewLater:
			if p.fetch != nil {
				c.start(p.fetch, req)
			}
			return c.respondStale(p.entry, req, resp, p.now, p.detail)
		case forwardItself:
			return c.forward(req, p)
		case startFetch:
			c.start(p.fetch, req)
			return c.respondFirst(ctx, req, resp, p)
		case waitForFetch:
			if result, isFinal := c.respondOther(ctx, req, resp, p); isFinal {
				return result
			}
		}
	}
}

// forward lets the caller forward the request.
func (c *Cache) forward(req *Request, p plan) Result {
	if p.onlyIfCached {
		return Result{Outcome: Miss, Err: ErrNotStored, forwarded: "request"}
	}
	req.forwardedAt = time.Now()
	return Result{Outcome: Miss, MustForward: true, Detail: p.detail, forwarded: whyForwarded(p.entry)}
}

func whyForwarded(e *entry) string {
	if e != nil {
		return "stale"
	}
	return "uri-miss"
}

// selection is what the headers of a request select in a resource.
type selection struct {
	of      *resource
	entry   *entry
	waitKey string
}

func (r *Request) selectIn(stored *resource) selection {
	e := stored.find(&r.requestInfo, &r.HTTP.Header)
	return selection{stored, e, r.waitKey(stored, e)}
}

// plan decides what to do. It looks at the stored responses and at the fetches in one step, so that one of them has the response of a fetch that
// ends at this moment.
func (c *Cache) plan(req *Request) plan {
	h := &req.HTTP.Header
	// Long headers take time, so they are read before the lock that all requests need.
	client, selected := parseDirectives(h.PeekAll("Cache-Control")), req.selectIn(c.responses.peek(req.id))
	c.mu.Lock()
	defer c.mu.Unlock()
	if stored := c.responses.peek(req.id); stored != selected.of {
		selected = req.selectIn(stored)
	}
	e, waitKey, marks := selected.entry, selected.waitKey, c.marksFor(&req.requestInfo)
	p, running := plan{now: time.Now(), entry: e, onlyIfCached: client.onlyIfCached}, c.shared[waitKey]
	isFailing := req.IsUpstreamFailing || p.now.Before(marks.failingUntil) || running.isFailing(p.now, req.MaxWait)
	switch {
	case e != nil && !c.canSend(e.body, req.Client):
		p.step, p.detail = forwardItself, reasonMemory
	case e != nil && e.isFresh(p.now):
		p.step = respondFresh
	case e != nil && isFailing && (e.canRevalidateLater(p.now) || e.canReplaceError(p.now)):
		p.step, p.detail = renewLater, detailStaleIfError
		if key := c.retryKey(waitKey, req.Client); key != "" {
			p.fetch = c.newFetch(req, e, key, p.now)
			p.fetch.isRetry, p.fetch.isAbandoned = true, true // no client reads its body
		}
	case e != nil && e.canRevalidateLater(p.now) && !marks.isChangedFor(req.Client):
		p.step, p.detail = renewLater, detailRevalidating
		if running == nil {
			p.fetch = c.newFetch(req, e, waitKey, p.now)
			p.fetch.isAbandoned = true
		}
	case h.IsHead(), e == nil && req.mustForward(), client.noStore, client.onlyIfCached:
		p.step = forwardItself
	case (p.now.Before(marks.forwardUntil) || e.isRecentFallback(p.now)) && !p.now.Before(marks.storableUntil):
		p.step, req.isNotWorthStoring = forwardItself, true
	case marks.isUnshared, e != nil && e.lifetime == 0, req.mustNotWait: // the client needs an answer of its own
		p.step, p.fetch = startFetch, c.newFetch(req, e, "", p.now)
	default:
		if running == nil && marks.hangsFor.IsValid() && marks.hangsFor == req.Client {
			waitKey += "hangs" // others have the usual key, so they do not join this fetch
		}
		c.joinOrStart(&p, req, waitKey)
	}
	return p
}

// isFailing reports whether a fetch follows a failure, or should have ended already. The upstream can also hang in the middle of a body. f can be nil.
func (f *fetch) isFailing(now time.Time, timeout time.Duration) bool {
	return f != nil && (f.isRetry || now.Sub(f.sentAt) > timeout)
}

// joinOrStart plans to wait for a fetch, or to start one for which others can wait.
func (c *Cache) joinOrStart(p *plan, req *Request, waitKey string) {
	switch running := c.shared[waitKey]; {
	case running == nil:
		p.step, p.fetch = startFetch, c.newFetch(req, p.entry, waitKey, p.now)
	case c.open.hasTooMany(req.Client):
		p.step, p.detail = forwardItself, reasonMemory
	default:
		p.step, p.fetch = waitForFetch, running
		running.clients++
		c.open.add(req.Client, 1)
	}
}

// retryKey returns the waitKey for the next request to a failing upstream, or "" if enough are running. Two clients can have one each. With a
// single one, a client whose own requests hang would keep the stale response in place for all others.
func (c *Cache) retryKey(waitKey string, client netip.Addr) (free string) {
	secondKey := waitKey + "second" // for the second client
	for _, key := range []string{secondKey, waitKey} {
		switch running := c.shared[key]; {
		case running == nil:
			free = key
		case running.request.client == client:
			return ""
		}
	}
	return free
}

// newFetch returns a fetch with one client. Others can wait for it if it has a waitKey.
func (c *Cache) newFetch(req *Request, old *entry, waitKey string, now time.Time) *fetch {
	f := &fetch{
		request: req.requestInfo, old: old, waitKey: waitKey, sentAt: now, clients: 1,
		interim: make(interimQueue, maxUnreadInterim), ready: make(chan struct{}), done: make(chan struct{}),
	}
	f.holdsOld = old != nil && c.sending.hold(old.body, req.Client)
	c.running[f] = struct{}{}
	if waitKey != "" {
		c.shared[waitKey] = f
	}
	return f
}

// waitKey is equal for requests that can wait for each other. If responses to the URL are known, it includes the headers that select a variant.
// e is the one that the request has found, or nil.
func (r *Request) waitKey(stored *resource, e *entry) string {
	vary := r.Policy.Vary
	if stored != nil && len(stored.variants) > 0 {
		vary = stored.expectedVary(e)
	}
	id := r.markID()
	return string(r.appendVariant(id[:], vary, &r.HTTP.Header))
}

// respondFirst responds to the client that has caused a fetch.
func (c *Cache) respondFirst(ctx context.Context, req *Request, resp *fasthttp.Response, p plan) Result {
	f := p.fetch
	if !f.interim.passTo(ctx, req.Interim, f.ready) {
		c.abandon(f)
		return c.disconnected(ctx, req, p)
	}
	now := time.Now()
	if result, ok := c.replaceError(req, resp, p, now); ok {
		c.abandon(f)
		return result
	}
	result := Result{Outcome: Miss, Err: f.err, forwarded: whyForwarded(p.entry), status: f.status, Detail: f.reason, isStored: f.err == nil && f.reason == ""}
	switch {
	case f.err != nil:
		c.leave(f)
	case f.complete != nil && (f.status == fasthttp.StatusNotModified || hasHeader(req.HTTP, "Range") || hasHeader(req.HTTP, conditions()...)):
		c.respond(f.complete, req, resp, now)
		c.leave(f)
	case f.partial != nil && f.status == fasthttp.StatusOK && f.partial.isNotModified(&req.HTTP.Header):
		f.header.CopyTo(&resp.Header)
		respondNotModified(resp)
		if f.body.size > 0 { // one without a length may never end
			f.body.waitUntilReceived(ctx) // before the response, because afterwards no limit of the client would count the request
		}
		c.abandon(f)
	case f.body != nil:
		f.header.CopyTo(&resp.Header)
		f.body.sendTo(ctx, req, resp)
	default:
		f.header.CopyTo(&resp.Header)
		resp.SetBodyRaw(f.response.Body())
		c.leave(f)
	}
	return result
}

func (c *Cache) disconnected(ctx context.Context, req *Request, p plan) Result {
	c.noteDisconnect(req, p.now)
	return Result{Outcome: Miss, Err: context.Cause(ctx), forwarded: whyForwarded(p.entry)}
}

// replaceError responds with the stale response if the upstream has failed.
func (c *Cache) replaceError(req *Request, resp *fasthttp.Response, p plan, now time.Time) (Result, bool) {
	f := p.fetch
	hasFailed := f.err != nil || f.reason != "" && f.status >= fasthttp.StatusInternalServerError
	if !hasFailed || !c.isFailure(f.err, f.status) {
		return Result{}, false
	}
	stale := c.findStale(req)
	if stale == nil || !stale.canReplaceError(now) {
		return Result{}, false
	}
	result := c.respondStale(stale, req, resp, now, detailStaleIfError)
	result.status, result.forwarded = f.status, forwardedIf(f.status != 0)
	return result, true
}

// respondOther waits for the response to another client. isFinal is false if the request must try again.
func (c *Cache) respondOther(ctx context.Context, req *Request, resp *fasthttp.Response, p plan) (result Result, isFinal bool) {
	f := p.fetch
	defer c.leave(f)
	err := f.wait(ctx, req.MaxWait)
	c.open.add(req.Client, -1)
	switch {
	case errors.Is(err, errWaitedTooLong):
		return c.respondAfterTimeout(req, resp, p)
	case err != nil:
		return c.disconnected(ctx, req, p), true
	}
	now := time.Now()
	if result, ok := c.replaceError(req, resp, p, now); ok {
		return result, true
	}
	switch {
	case f.stored != nil && f.stored.isFresh(now):
		if f.stored.fits(&req.requestInfo, &req.HTTP.Header) && c.canSend(f.stored.body, req.Client) {
			f.stored.noteRequest(req.Client)
			c.respond(f.stored, req, resp, now)
			return Result{Outcome: Collapsed, forwarded: whyForwarded(p.entry), status: f.status}, true
		}
	case f.err != nil && c.isFailure(f.err, 0):
		if req.sharesError(f.request.client) {
			return Result{Outcome: Collapsed, Err: f.err, forwarded: whyForwarded(p.entry)}, true
		}
		if req.mustNotWait = req.hasCredentials; !req.mustNotWait {
			req.failure, req.failedClient = f.err, f.request.client
		}
	case f.reason == reasonMemory, isError(f.status) && p.entry != nil:
		// The first client may be the reason, so the others try together.
	case f.stored != nil, f.reason != "":
		req.mustNotWait = true // the next response would be of no use either
	}
	return Result{}, false
}

var errWaitedTooLong = errors.New("the response to another client has not arrived in time")

// wait returns nil when the clients other than the first one can continue.
func (f *fetch) wait(ctx context.Context, timeout time.Duration) error {
	timer := time.NewTimer(timeout)
	defer timer.Stop()
	select {
	case <-f.done:
		return nil
	case <-ctx.Done():
		return ctx.Err()
	case <-timer.C:
		return errWaitedTooLong
	}
}

// respondAfterTimeout responds with a stale response, or with an error if the fetch before has failed too. Otherwise, isFinal is false.
func (c *Cache) respondAfterTimeout(req *Request, resp *fasthttp.Response, p plan) (result Result, isFinal bool) {
	if stale, now := c.findStale(req), time.Now(); stale != nil && stale.canReplaceError(now) {
		return c.respondStale(stale, req, resp, now, detailStaleIfError), true
	}
	req.mustNotWait = true
	hasFailedTwice := req.failure != nil && req.sharesError(p.fetch.request.client) && !p.fetch.hasResponse()
	return Result{Outcome: Collapsed, Err: req.failure, forwarded: whyForwarded(p.entry)}, hasFailedTwice
}

// sharesError reports whether a request gets the error of the fetch of a client, instead of trying again. One client can cause errors, for
// example with headers that the upstream refuses. So it must be the request's own client, or the second one in a row. Requests with credentials
// share no errors, because their page may be private.
func (r *Request) sharesError(client netip.Addr) bool {
	return !r.hasCredentials && (client == r.Client || r.failure != nil && r.failedClient != client)
}
