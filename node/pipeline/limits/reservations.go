package limits

import (
	"cmp"
	"context"
	"errors"
	"net/netip"
	"slices"
	"time"

	"github.com/valyala/fasthttp"

	"github.com/go-api-gateway-pro/gateway/auth"
	"github.com/go-api-gateway-pro/gateway/internal/deadline"
	"github.com/go-api-gateway-pro/gateway/limiter"
	"github.com/go-api-gateway-pro/gateway/limiter/semaphore"
	"github.com/go-api-gateway-pro/gateway/node/config"
	"github.com/go-api-gateway-pro/gateway/telemetry"
)

// Caller is what limits know about a request. Header and Principal are read when a limit is checked, so they can
// change until then.
type Caller struct {
	IP                netip.Addr
	Header            *fasthttp.RequestHeader
	Principal         *auth.Principal // without a user until the request is authenticated
	Values            Values
	HasMethodOverride bool
	Span              *telemetry.Span
	Queue             Queue
	IsDryRun          bool // every limit admits the request, and none is charged; see [Reservations.Checks]
}

// Queue lets the owner of a request account for it while it waits.
type Queue interface {
	// Wait calls Wait or Leave of the waiter. An error rejects the request.
	Wait(limiter.Waiter) error
}

// Reservations is everything that one request has taken from limits. The zero value has taken nothing. It is not safe
// for concurrent use.
type Reservations struct {
	// Decision is the result of all checks so far.
	Decision limiter.Decision

	enforcer *Enforcer
	route    *Route
	caller   Caller
	login    login

	phase     phase
	list      []limiter.Reservation
	permits   []*semaphore.Permit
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
	r.enforcer = e
	r.route = route
	r.caller = caller
	if route.countsFailures && !caller.IsDryRun {
		r.login = readLogin(&caller, e.logins)
	}
}

// Reset makes r the zero value for the next request, and keeps its memory.
func (r *Reservations) Reset() {
	clear(r.list)
	clear(r.permits)
	*r = Reservations{list: r.list[:0], permits: r.permits[:0]}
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
	if err := r.beginAttempts(r.route.All, plan); err != nil {
		return err
	}
	return r.reserve(ctx, r.route.All, plan)
}

// Admit notes that the request starts. From now on, its rates stay charged whatever happens to it.
func (r *Reservations) Admit() { r.phase = admitted }

// RevokeAdmission undoes Admit for a request that the gateway rejects after all, so that Settle refunds it.
func (r *Reservations) RevokeAdmission() { r.phase = begun }

// reserve takes tokens and permits. After an error, [Reservations.Settle] refunds what the request has got so far.
func (r *Reservations) reserve(ctx context.Context, lists ...[]*Limit) error {
	var limitStack [8]*Limit
	var bucketStack [8]limiter.Bucket
	buckets := bucketStack[:0]
	for _, l := range r.appendApplicable(limitStack[:0], lists...) {
		paid := r.costPaidByAddress(l)
		if l.failures != nil || l.cost <= paid { // beginAttempts checks the limits for failed logins
			continue
		}

		bucket := r.bucket(l)
		switch {
		case paid > 0 && l.CostFrom != "":
			r.raiseBaseCost(bucket) // a second reservation would be charged the real cost again
		case bucket.Cost > paid:
			bucket.Cost -= paid
			buckets = append(buckets, bucket)
		}
	}
	return r.charge(ctx, buckets)
}

// appendApplicable appends the limits that do not exempt the caller. Limits with the same name share a bucket, which a
// request is charged to only once, so only the limit with the highest cost is kept.
func (r *Reservations) appendApplicable(to []*Limit, lists ...[]*Limit) []*Limit {
	for _, list := range lists {
		for _, l := range list {
			if l.except.Contains(r.caller.IP) {
				continue
			}

			i := slices.IndexFunc(to, func(other *Limit) bool { return other.ID == l.ID })
			if i < 0 {
				to = append(to, l)
			} else if l.cost > to[i].cost {
				to[i] = l
			}
		}
	}
	return to
}

// costPaidByAddress returns what ReserveByAddress has already charged to the bucket of a limit. The plan was unknown
// then, and can name the same limit with a higher cost.
func (r *Reservations) costPaidByAddress(l *Limit) (paid int) {
	if r.phase != passedByAddress {
		return 0
	}

	for _, early := range r.route.byAddress {
		if early.ID == l.ID && !early.except.Contains(r.caller.IP) {
			paid = max(paid, early.cost)
		}
	}
	return paid
}

// raiseBaseCost makes the estimate of an earlier reservation use the cost of b.
func (r *Reservations) raiseBaseCost(b limiter.Bucket) {
	if i := indexOfLimit(r.list, b.Limit); i >= 0 {
		r.list[i].BaseCost = b.Cost
	}
}

// indexOfLimit returns the index of the first reservation for a limit, or -1.
func indexOfLimit(list []limiter.Reservation, limit *limiter.Limit) int {
	return slices.IndexFunc(list, func(taken limiter.Reservation) bool { return taken.Limit.ID == limit.ID })
}

// stage is the order in which the buckets of a request are charged.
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
	case !needsPermit(b):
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
func canWait(b limiter.Bucket) bool { return b.Limit.Wait > 0 }

func needsPermit(b limiter.Bucket) bool { return b.Limit.Kind == limiter.Concurrency }

// charge takes the tokens of all rates and quotas at once, and then one permit after the other. It waits in
// their queues.
func (r *Reservations) charge(ctx context.Context, buckets []limiter.Bucket) error {
	if r.caller.IsDryRun {
		r.pretend(buckets...)
		return nil
	}
	checkCtx := r.caller.Span.Context() // not ctx: by disconnecting, a client could make this node decide without Redis
	if slices.ContainsFunc(buckets, canWait) {
		checkCtx = deadline.Inherit(checkCtx, ctx) // the request does not queue for tokens that come too late
	}
	tokens := buckets
	if slices.ContainsFunc(buckets, needsPermit) {
		slices.SortStableFunc(buckets, func(a, b limiter.Bucket) int {
			// All routes take global permits in the same order. Otherwise, their requests could deadlock.
			if stageOf(a) == globalPermitQueues && stageOf(b) == globalPermitQueues {
				return cmp.Compare(a.Limit.ID, b.Limit.ID)
			}
			return cmp.Compare(stageOf(a), stageOf(b))
		})
		tokens = buckets[:slices.IndexFunc(buckets, needsPermit)]
	}
	if len(tokens) > 0 {
		if err := r.enforce(r.enforcer.limiter.Check(checkCtx, tokens, &r.list), tokens); err != nil {
			return err
		}
	}
	for i := len(tokens); i < len(buckets); i++ {
		permit, decision := r.enforcer.semaphores.Acquire(checkCtx, buckets[i])
		if permit != nil {
			r.permits = append(r.permits, permit)
		}
		if err := r.enforce(decision, buckets[i:i+1]); err != nil {
			return err
		}
	}
	return nil
}

// enforce rejects the request or lets it wait in a queue, as the decision about these buckets says.
func (r *Reservations) enforce(decision limiter.Decision, buckets []limiter.Bucket) error {
	r.traceCheck(&decision)
	decision.Join(&r.Decision)
	r.Decision = decision
	switch {
	case !decision.Allowed:
		return r.reject(buckets[slices.IndexFunc(buckets, func(b limiter.Bucket) bool { return b.Limit == decision.Limit })])
	case decision.Waiter == nil:
		return nil
	}
	err := r.caller.Queue.Wait(decision.Waiter)
	if errors.Is(err, limiter.ErrTooLong) { // for a permit; the wait for tokens is known in advance
		d := &r.Decision
		d.Allowed = false
		d.Limit = buckets[0].Limit
		d.Remaining = 0
		d.ResetAfter = 0
		d.RetryAfter = limiter.DefaultRetry
		return r.reject(buckets[0])
	}
	return err
}

// traceCheck adds a check that has just ended to the trace.
func (r *Reservations) traceCheck(d *limiter.Decision) {
	if span := r.caller.Span; span.Recorded() {
		end := r.enforcer.now()
		errorType := ""
		if r.route.set.hasRedis && d.Source.Fallback() {
			errorType = "redis_down"
		}
		span.Step("limiter", end.Add(-d.Took), end, errorType)
	}
}

// ErrMiddleware stands for any error of a middleware in a [Result]. It can mean a wrong password.
var ErrMiddleware = errors.New("a middleware rejected the request")

// Result is how a request has ended.
type Result struct {
	Status    int
	Header    *fasthttp.ResponseHeader
	Err       error // why the gateway rejected the request or gave up, or [ErrMiddleware]; nil: it was answered
	WasSent   bool  // to the upstream
	BytesSent int64 // response body size
	Took      time.Duration
	// IsAbandoned means that the client has ended the request before it got a status.
	IsAbandoned bool
	// HasFailed means that the gateway has rejected the request or could not get a response. A rejection by a middleware
	// does not count, because that is the result of work, such as checking a password.
	HasFailed bool

	Method       string
	Query        string // empty, or begins with "?"
	RequestBytes int64  // request body size, as received
	IsCutShort   bool   // the end of a streamed response was not read
}

// isUnserved reports whether no upstream has received the request, and its client has only got an error. A middleware
// can serve a fallback instead of the error.
func (r *Result) isUnserved() bool {
	return r.HasFailed && !r.WasSent && r.Status >= fasthttp.StatusBadRequest
}

// Settle commits or refunds each reservation, and releases all permits.
func (r *Reservations) Settle(result Result) {
	r.SettleLogin(result)
	for _, permit := range r.permits {
		permit.Release()
	}
	for i := range r.list {
		reservation := &r.list[i]
		switch limit := reservation.Limit; {
		case limit.CostFrom == config.LLMTokens && r.isRetrieval(&result):
			reservation.Refund()
		case limit.CostFrom != "" && result.WasSent:
			r.commitRealCost(reservation, &result)
		case limit.CostFrom != "":
			reservation.Refund()
		// Customers pay for quotas. Rates stay charged, because they must still slow down clients that retry.
		case limit.Kind == limiter.Quota && result.isUnserved():
			reservation.Refund()
		case r.phase == admitted:
			reservation.Commit()
		// A middleware has served or rejected the request. A rejection does not use up the limits that all
		// clients share.
		case i < r.early && (limit.Scope != limiter.ScopeGlobal || result.Status < fasthttp.StatusBadRequest):
			reservation.Commit()
		default:
			reservation.Refund()
		}
	}
}
