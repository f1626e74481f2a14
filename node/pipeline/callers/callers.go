// Package callers keeps out the callers whom an operator has shut out: by a block, by a revocation, or by deleting or
// rotating an API key. It finds the blocks for new requests, and ends the requests in progress.
//
// Each second, the [Watcher] checks the callers of all requests against what the node has in memory. So it does not
// matter how the node has learned of the change, and a failed dependency ends nothing. The price is a delay of a few
// seconds.
//
// The package knows nothing about the steps of a request. Its tests are in tests/node/virtual and tests/integration.
package callers

import (
	"cmp"
	"context"
	"maps"
	"net/netip"
	"slices"
	"sync"
	"time"

	"github.com/go-api-gateway-pro/gateway/auth"
	"github.com/go-api-gateway-pro/gateway/internal/claimset"
	"github.com/go-api-gateway-pro/gateway/internal/deadline"
	"github.com/go-api-gateway-pro/gateway/limiter/exceptions"
	"github.com/go-api-gateway-pro/gateway/node/pipeline/response"
	"github.com/go-api-gateway-pro/gateway/node/server"
	"github.com/go-api-gateway-pro/gateway/proxy/grpc"
)

const (
	callerCheckInterval = time.Second

	// graceChecks is how many checks skip a new request, so that it has two seconds to complete. It may be the very
	// request that logs its user out, or that rotates its own key and returns the new secret.
	graceChecks = 2
)

// Watcher watches the callers of all admitted requests. It is safe for concurrent use.
type Watcher struct {
	blocks   *exceptions.List
	verifier func() *auth.Verifier

	mu  sync.Mutex // guards all
	all map[*Caller]struct{}
}

// NewWatcher returns a Watcher, which ends no request until [Watcher.Run] is called. blocks can be nil. verifier
// returns the verifier of the configuration in use.
func NewWatcher(blocks *exceptions.List, verifier func() *auth.Verifier) *Watcher {
	return &Watcher{blocks: blocks, verifier: verifier, all: map[*Caller]struct{}{}}
}

// Caller is who has sent a request, and how to end that request. It is safe for concurrent use, because the [Watcher]
// checks it from another goroutine.
type Caller struct {
	mu sync.Mutex // guards the state; it is never reset, because a check may hold a caller that was reused
	callerState
}

type callerState struct {
	ip         netip.Addr
	relayedFor []netip.Addr   // see [server.Request.RelayedFor]
	credential auth.Principal // from the JWT, the API key or the client certificate
	users      []user         // from the credential, the authorization service and middleware

	conn         *server.Conn // is nil unless the caller is being watched
	isGRPC       bool
	cancel       context.CancelFunc // cancels the request
	stopUpstream func()             // is set if cancel does not stop the upstream call

	checks      int   // how often the caller was due to be checked
	ended       error // an *endedError, once the caller is shut out
	isBeingTold bool  // the response is the error in ended
}

// user is one identity of a caller.
type user struct {
	name   string
	claims claimset.Set
}

//nolint:gochecknoglobals // a pool holds no state
var callerPool = sync.Pool{New: func() any { return new(Caller) }}

// New returns the Caller for a new request. It should be passed to [Watcher.Release] at the end of the request.
func New() *Caller { return callerPool.Get().(*Caller) }

// Watch makes the request r on conn end if its caller is shut out before [Watcher.Release] is called. isGRPC means
// native gRPC, and cancel cancels the request.
func (w *Watcher) Watch(c *Caller, r *server.Request, conn *server.Conn, isGRPC bool, cancel context.CancelFunc) {
	c.mu.Lock()
	c.ip = r.Client.IP
	c.relayedFor = r.RelayedFor
	c.conn = conn
	c.isGRPC = isGRPC
	c.cancel = cancel
	c.mu.Unlock()

	w.mu.Lock()
	w.all[c] = struct{}{}
	w.mu.Unlock()
}

// Release stops watching a caller, which must not be used afterwards. From then on, no check touches its connection,
// which can serve somebody else next.
func (w *Watcher) Release(c *Caller) {
	w.mu.Lock()
	delete(w.all, c)
	w.mu.Unlock()

	c.mu.Lock()
	clear(c.users)
	c.callerState = callerState{users: c.users[:0]}
	c.mu.Unlock()

	callerPool.Put(c)
}

// SetCredential records with which JWT, API key or client certificate the caller has authenticated.
func (c *Caller) SetCredential(p *auth.Principal) {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.credential = *p
}

// AddUser records an identity of the caller, so that a later block of its name or of a claim ends the request.
func (c *Caller) AddUser(name string, claims claimset.Set) {
	c.mu.Lock()
	defer c.mu.Unlock()

	if u := (user{name, claims}); !slices.Contains(c.users, u) {
		c.users = append(c.users, u)
	}
}

// SetStopUpstream records how to stop an upstream call that does not end when the request is canceled.
func (c *Caller) SetStopUpstream(stop func()) {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.stopUpstream = stop
}

// WhyEnded returns an error if the request was ended because its caller is shut out.
func (c *Caller) WhyEnded() error {
	c.mu.Lock()
	defer c.mu.Unlock()
	return c.ended
}

// AcknowledgeEnd is like [Caller.WhyEnded], for a request that makes the error its response. The request is then not
// aborted any more: that response gives the caller nothing, and it may have to wait behind others on its connection.
func (c *Caller) AcknowledgeEnd() error {
	c.mu.Lock()
	defer c.mu.Unlock()

	c.isBeingTold = c.ended != nil
	return c.ended
}

// Run ends the requests whose callers are shut out. It blocks until ctx is done.
func (w *Watcher) Run(ctx context.Context) {
	for deadline.Sleep(ctx, callerCheckInterval) {
		// Check a copy, so that new requests need not wait for thousands of checks.
		w.mu.Lock()
		all := slices.Collect(maps.Keys(w.all))
		w.mu.Unlock()

		for _, c := range all {
			w.checkCaller(c)
		}
	}
}

// checkCaller ends a request if its caller is shut out.
//
// It first cancels the request, which can then still respond with an error. If it closed the connection instead, a load
// balancer would retry the request. But a request that waits for its client to read or to send does not notice the
// cancellation, so the next check aborts it.
func (w *Watcher) checkCaller(c *Caller) {
	c.mu.Lock()
	defer c.mu.Unlock()

	if c.conn == nil {
		return // the request has finished meanwhile
	}
	c.checks++
	if c.checks <= graceChecks {
		return
	}

	if c.ended != nil {
		if !c.isBeingTold {
			c.conn.Abort()
		}
	} else if cause := w.whyShutOut(&c.callerState); cause != nil {
		c.ended = &endedError{cause}
		if c.isGRPC {
			reason := response.ProblemOf(cause)
			c.conn.EndWithTrailers(grpc.ErrorTrailers(reason.Status, reason.Title))
		}
		c.cancel()
	}

	if c.ended != nil && c.stopUpstream != nil {
		c.stopUpstream()
	}
}

// whyShutOut returns the block or the revocation that applies to a caller, or nil.
func (w *Watcher) whyShutOut(c *callerState) error {
	cause := w.CheckAddresses(c.ip, c.relayedFor)

	// Use the current configuration instead of the request's own, which had the API keys that were removed.
	cause = cmp.Or(cause, w.verifier().Recheck(&c.credential))

	return cmp.Or(cause, w.findUserBlock(c.users))
}

// endedError is why the gateway has ended a request in progress.
type endedError struct{ cause error }

// Error implements [error].
func (e *endedError) Error() string { return "ended in progress: " + e.cause.Error() }

// Unwrap also returns context.Canceled, so that the limits charge the request as if its client had disconnected. A
// plain 401 or 403 would be free.
func (e *endedError) Unwrap() []error { return []error{e.cause, context.Canceled} }
