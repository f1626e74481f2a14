package pipeline

import (
	"context"
	"errors"
	"strconv"
	"strings"
	"time"

	"github.com/valyala/fasthttp"

	"github.com/go-api-gateway-pro/gateway/limiter"
)

// reservations is everything that a request has taken from limits. [request.charge] adds to it, and [request.settle] decides
// what stays charged.
type reservations struct {
	list []limiter.Reservation
	// beforeMiddleware is how many of them were made before the middleware ran.
	beforeMiddleware int
	// isAdmitted means that the request has passed all its limits and queues.
	isAdmitted bool
}

// settle commits or refunds each reservation. A request that one limit has rejected is charged to none, so that a client
// that is always rejected cannot use up a limit that it shares with others.
func (req *request) settle(took time.Duration) {
	req.settleLogin()
	for i := range req.reserved.list {
		r := &req.reserved.list[i]
		switch {
		case r.Limit.CostFrom != "" && req.outcome.upstream.WasSent:
			r.CommitCost(req.realCost(r.Limit.CostFrom, took))
		case r.Limit.CostFrom != "":
			r.Refund()
		case req.reserved.isAdmitted:
			r.Commit()
		case i < req.reserved.beforeMiddleware && (r.Limit.Scope != limiter.ScopeGlobal || req.status() < fasthttp.StatusBadRequest):
			r.Commit() // a middleware has served the request; the limits of an address also bound its work on those that it rejects
		default:
			r.Refund()
		}
	}
}

// settleLogin settles the limits that count failed attempts, as soon as the status is known. The body can be a stream that
// never ends.
func (req *request) settleLogin() {
	for i := len(req.reserved.list) - 1; i >= 0; i-- { // backwards, so that a token is back before the next login gets the permit
		r := &req.reserved.list[i]
		if !r.Limit.Failures || r.IsSettled() {
			continue
		}
		isListed := strings.Contains(r.Limit.CostFrom, strconv.Itoa(req.status()))
		switch {
		case r.Limit.Kind == limiter.Concurrency:
			r.Commit()
		// A disconnect counts as a failure. Otherwise an attacker could infer it from the delay, and leave before being charged.
		case !req.wasGuess(req.outcome.err) || !isListed && !errors.Is(req.outcome.err, context.Canceled):
			r.CommitCost(0, true)
		default:
			r.CommitCost(1, true)
			if isListed && r.Limit.Block > 0 {
				req.pipeline.options.Limiter.CountFailure(context.Background(), limiter.Bucket{Limit: r.Limit, Key: r.Key})
			}
		}
	}
}

// commitFrom commits the reservations from an index on at once, whatever happens to the request.
func (r *reservations) commitFrom(first int) {
	for i := first; i < len(r.list); i++ {
		r.list[i].Commit()
	}
}
