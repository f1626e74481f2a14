package limits

import (
	"cmp"
	"context"
	"errors"
	"hash/maphash"
	"net/netip"
	"slices"
	"time"

	"github.com/valyala/fasthttp"

	"github.com/go-api-gateway-pro/gateway/auth"
	"github.com/go-api-gateway-pro/gateway/internal/deadline"
	"github.com/go-api-gateway-pro/gateway/limiter"
	"github.com/go-api-gateway-pro/gateway/telemetry"
)

// Enforcer has what the limits of all requests share. It survives every reload, and is safe for concurrent use.
type Enforcer struct {
	limiter  *limiter.Limiter
	now      func() time.Time
	lockouts lockouts
	seed     maphash.Seed // for the fingerprints in [Reservations.RejectedBy]
}

// NewEnforcer returns an Enforcer that counts with l.
func NewEnforcer(l *limiter.Limiter, now func() time.Time) *Enforcer {
	return &Enforcer{limiter: l, now: now, seed: maphash.MakeSeed(), lockouts: lockouts{byClient: map[lockoutKey]*lockout{}}}
}

// Caller is what limits know about a request. Header and Principal are read when a limit is checked, so they can
// change until then.
type Caller struct {
	IP                netip.Addr
	Header            *fasthttp.RequestHeader
	Principal         *auth.Principal // without a user until the request is authenticated
	HasMethodOverride bool
	Span              *telemetry.Span
	Queue             Queue
}

// Queue lets the owner of a request account for it while it waits.
type Queue interface {
	// Wait calls Wait or Leave of the waiter. An error rejects the request.
	Wait(*limiter.Waiter) error
}

// Reservations is everything that one request has taken from limits. The zero value has taken nothing. It is not safe
// for concurrent use.
type Reservations struct {
	// Decision is the result of all checks so far.
	Decision limiter.Decision

	enforcer   *Enforcer
	route      *Route
	caller     Caller
	mayBeLogin bool // the request arrived with credentials, or with what can be a form

	phase     phase
	list      []limiter.Reservation
	early     int // how many of list were made up to ReserveByAddress
	costs     []costMeter
	rejection rejection
}

// phase is how far a request has come.
type phase uint8

const (
	begun phase = iota
	passedByAddress
	admitted // it has passed all limits and queues
)

// Begin must be called before anything is reserved, while the header is as the client has sent it.
func (r *Reservations) Begin(e *Enforcer, route *Route, caller Caller) {
	r.enforcer, r.route, r.caller = e, route, caller
	r.mayBeLogin = route.set.countsFailures && mayBeLogin(&caller)
}

// Reset makes r the zero value for the next request, and keeps its memory.
func (r *Reservations) Reset() {
	clear(r.list)
	*r = Reservations{list: r.list[:0]}
}

// ReserveByAddress checks the global limit and the limits by address. It protects work that comes before the user is
// known for certain, such as middleware. If that work ends the request, the address stays charged.
func (r *Reservations) ReserveByAddress(ctx context.Context) error {
	if err := r.reserve(ctx, r.route.byAddress); err != nil {
		return err
	}
	r.phase, r.early = passedByAddress, len(r.list)
	return nil
}

// Reserve checks the remaining limits of the route, and the limits of the user's plan. It returns when the request may
// start, or with an error of package problem or of the [Queue]. The deadline of ctx bounds the time in queues.
func (r *Reservations) Reserve(ctx context.Context) error {
	plan := r.route.set.plan(r.caller.Principal)
	if r.phase == passedByAddress {
		return r.reserve(ctx, r.route.rest, plan)
	}
	return r.reserve(ctx, r.route.All, plan)
}

// Admit notes that the request starts. From now on, it stays charged whatever happens to it.
func (r *Reservations) Admit() { r.phase = admitted }

// reserve takes tokens and permits. After an error, [Reservations.Settle] refunds what the request has got so far.
func (r *Reservations) reserve(ctx context.Context, lists ...[]*Limit) error {
	var stack [8]limiter.Bucket
	buckets := stack[:0]
	for _, list := range lists {
		for _, l := range list {
			if l.parallel == nil && !l.except.Contain(r.caller.IP) { // ReserveLogin has checked the others
				buckets = append(buckets, r.bucket(l))
			}
		}
	}
	if !slices.ContainsFunc(buckets, canWait) {
		return r.charge(ctx, buckets)
	}
	slices.SortStableFunc(buckets, func(a, b limiter.Bucket) int {
		// All routes take global permits in the same order. Otherwise, their requests could deadlock.
		if stageOf(a) == globalPermitQueues && stageOf(b) == globalPermitQueues {
			return cmp.Compare(a.Limit.ID, b.Limit.ID)
		}
		return cmp.Compare(stageOf(a), stageOf(b))
	})
	for len(buckets) > 0 {
		n := 1 // a stage is charged at once, but a request is in one queue for a permit at a time
		for n < len(buckets) && stageOf(buckets[n]) == stageOf(buckets[0]) && !queuesForPermit(buckets[n]) {
			n++
		}
		if err := r.charge(ctx, buckets[:n]); err != nil {
			return err
		}
		buckets = buckets[n:]
	}
	return nil
}

// stage is the order in which the buckets of a request are charged if one of them has a queue.
type stage int

const (
	rates   stage = iota // first, because a request that waits for tokens is not in progress yet
	permits              // these also bound how many requests a client has in the queues below
	permitQueues
	globalPermits // late, so that a client whose requests wait for each other takes none that others need
	globalPermitQueues
)

func stageOf(b limiter.Bucket) stage {
	switch isGlobal := b.Limit.Scope == limiter.ScopeGlobal; {
	case b.Limit.Kind != limiter.Concurrency:
		return rates
	case isGlobal && canWait(b):
		return globalPermitQueues
	case isGlobal:
		return globalPermits
	case canWait(b):
		return permitQueues
	}
	return permits
}

// canWait reports whether a request can wait in the queue of a bucket.
func canWait(b limiter.Bucket) bool { return b.Limit.Wait > 0 && !b.NoWait }

func queuesForPermit(b limiter.Bucket) bool { return b.Limit.Kind == limiter.Concurrency && canWait(b) }

// charge takes the tokens from all of these buckets, or from none. It waits if the limiter puts the request in a queue.
func (r *Reservations) charge(ctx context.Context, buckets []limiter.Bucket) error {
	span := r.caller.Span
	checkCtx := span.Context() // not ctx: by disconnecting, a client could make this node decide without Redis
	if slices.ContainsFunc(buckets, canWait) {
		checkCtx = deadline.Inherit(checkCtx, ctx) // the request does not queue for tokens that come too late
	}
	decision := r.enforcer.limiter.Check(checkCtx, buckets, &r.list)
	if span.Recorded() {
		end, errorType := r.enforcer.now(), ""
		if r.route.set.hasRedis && decision.Source.Fallback() {
			errorType = "redis_down"
		}
		span.Step("limiter", end.Add(-decision.Took), end, errorType)
	}
	decision.Join(&r.Decision)
	r.Decision = decision
	switch {
	case !decision.Allowed:
		return r.reject(buckets[slices.IndexFunc(buckets, func(b limiter.Bucket) bool { return b.Limit == decision.Limit })])
	case decision.Waiter == nil:
		return nil
	}
	err := r.caller.Queue.Wait(decision.Waiter)
	if errors.Is(err, limiter.ErrTooLong) {
		r.Decision.Allowed, r.Decision.RetryAfter = false, time.Second // nobody knows when a permit is released
		return r.reject(buckets[slices.IndexFunc(buckets, queuesForPermit)])
	}
	return err
}

// ErrMiddleware stands for any error of a middleware in a [Result]. It can mean a wrong password.
var ErrMiddleware = errors.New("a middleware has rejected the request")

// Result is how a request has ended.
type Result struct {
	Status    int
	Err       error // why the gateway has rejected the request or given up, or [ErrMiddleware]; nil: somebody has responded
	WasSent   bool  // to the upstream
	BytesSent int64 // of the response body
	Took      time.Duration
}

// Settle commits or refunds each reservation, and releases all permits.
func (r *Reservations) Settle(result Result) {
	r.SettleLogin(result.Status, result.Err)
	for i := range r.list {
		reservation := &r.list[i]
		switch limit := reservation.Limit; {
		case limit.CostFrom != "" && result.WasSent:
			reservation.CommitCost(r.realCost(limit.CostFrom, &result))
		case limit.CostFrom != "":
			reservation.Refund()
		case r.phase == admitted:
			reservation.Commit()
		// A middleware has served or rejected the request. A rejection does not use up the limits that all clients share.
		case i < r.early && (limit.Scope != limiter.ScopeGlobal || result.Status < fasthttp.StatusBadRequest):
			reservation.Commit()
		default:
			reservation.Refund()
		}
	}
}

// chargeNow is charge for tokens that are never refunded, whatever happens to the request.
func (r *Reservations) chargeNow(ctx context.Context, buckets []limiter.Bucket) error {
	first := len(r.list)
	err := r.charge(ctx, buckets)
	for i := first; i < len(r.list); i++ {
		r.list[i].Commit()
	}
	return err
}
