package limiter

import (
	"context"
	_ "embed" // the script
	"encoding/json"
	"slices"
	"time"

	"github.com/go-api-gateway-pro/gateway/internal/redisclient"
)

// quotaKept is how long Redis keeps a quota after the end of its day, week or month.
const quotaKept = 24 * time.Hour

// The parts of the script.
var (
	//go:embed leases.lua
	leasesScript string
	//go:embed receipts.lua
	receiptsScript string
	//go:embed gcra.lua
	gcraScript string
)

// scriptArgs are the arguments of the script for one bucket. They are sent as one JSON object, from which read_bucket
// in gcra.lua reads them by name. Debts and durations are in nanoseconds.
type scriptArgs struct {
	Limit   limitArgs
	Request requestArgs
	Known   knownArgs
	Lease   leaseArgs   `json:",omitzero"` // the zero value: the call does not renew the lease
	Receipt receiptArgs `json:",omitzero"` // only for quotas
}

type limitArgs struct {
	Interval, BurstOffset, MaxOffset debt          // see the methods of [Limit]
	IdleTimeout                      time.Duration // see [Limit.idleTimeout]
	QuotaTTL                         time.Duration // how long Redis keeps a quota; 0: this is a rate
	IsShadow                         bool          // too few tokens do not reject the request
}

type requestArgs struct {
	Need, Want tokens // the fewest and the most to take
	MaxDelay   debt   // how far Need may overdraw the bucket
}

// knownArgs is what the node knows, and Redis may not.
type knownArgs struct {
	Offset, Refunded debt     // the lowest debt and refund counter that Redis can have, unless it has lost data
	Unsynced         debt     // what to charge first; negative for a refund
	Position         position `json:",string"` // of the refunded request; a Lua number would round it
}

type leaseArgs struct {
	IsRenewal      bool       // always true, so that the first renewal is not the zero value
	RenewedAt      unixMicros // when Redis executed the last renewal
	Leased, Unused debt       // what the lease had then, and what is left of it
	Missing        debt       // what is left, or was used and is not refilled yet
	Extra          tokens     // what to lease if the bucket can spare it
}

// MarshalBinary is called by go-redis.
func (a *scriptArgs) MarshalBinary() ([]byte, error) { return json.Marshal(a) }

// startCall notes that a call for this item is in progress, and fills in its arguments. The store must be locked.
func (it *item) startCall(need, want tokens, v view) {
	b := it.bucket
	l := it.limit
	it.args = scriptArgs{
		Limit: limitArgs{
			Interval:    it.interval,
			BurstOffset: it.burstOffset,
			MaxOffset:   l.maxOffset(),
			IdleTimeout: l.idleTimeout(),
			IsShadow:    l.Shadow,
		},
		Request: requestArgs{Need: need, Want: want, MaxDelay: it.maxDelay},
		Known: knownArgs{
			Offset:   b.redis.tat.sub(l.clock(v.now)) - rounding,
			Refunded: b.knownRefunds(v.now),
			Unsynced: b.takeUnsynced(v),
		},
		Lease: it.startRenewal(want, v.now),
	}
	b.redis.startCall(want, it.interval, it.args.Known.Unsynced)

	if l.Kind == Quota {
		it.args.Limit.QuotaTTL = max(b.windowEnd.sub(v.now), 0) + quotaKept
		it.args.Receipt = b.receipts.startCall(v.now)
	}
}

// enqueueCall sends a query without waiting for the reply.
func (l *Limiter) enqueueCall(q *query) {
	if !l.batcher.Add(q) {
		l.drop(q)
	}
}

// drop ends a query that was not sent.
func (l *Limiter) drop(q *query) {
	var r reply
	r.add(q.calledItems(), nil, redisclient.ErrNotSent)
	l.store.complete(q, r, l.view())
}

// send decides queries with one write to Redis. It waits longer than their requests, because a late reply still says
// what Redis has charged, and because the connection stays open. On a busy machine, new connections would make more
// replies late.
func (l *Limiter) send(batch []*query) {
	batch = slices.DeleteFunc(batch, func(q *query) bool {
		isAbandoned := q.state.Load() == decidedLocally
		if isAbandoned {
			l.drop(q)
		}
		return isAbandoned
	})
	if len(batch) == 0 {
		return
	}
	ctx, cancel := context.WithTimeout(context.Background(), l.redis.SetupTimeout)
	defer cancel()
	var calls []redisclient.Call
	ends := make([]int, len(batch)) // where each query's calls end
	for i, q := range batch {
		calls = l.appendCalls(ctx, calls, q)
		ends[i] = len(calls)
	}
	sent := l.now()
	l.metrics.writes.Inc()
	l.redis.Run(ctx, l.script, calls)

	start := 0
	for i, q := range batch {
		answer := reply{sent: sent}
		for _, call := range calls[start:ends[i]] {
			values, err := call.Result()
			l.CountCall(err)
			if err == nil { // a truncated reply has values too, and a wrong time would reset all quotas
				l.learnTime(values, sent)
			}
			answer.add(q.calledItems()/(ends[i]-start), values, err)
		}
		start = ends[i]
		if l.store.complete(q, answer, l.view()) { // otherwise, its request has reported it as late
			l.health.Report(answer.err)
		}
	}
}

// learnTime notes the time of Redis, which is the first value of a reply.
func (l *Limiter) learnTime(values []int64, sent instant) {
	if len(values) > 0 {
		l.epoch.Store(values[0]*int64(time.Microsecond) - int64(sent))
		l.health.Replied()
	}
}

// appendCalls appends the call that decides a query. In a Redis Cluster, its buckets can be on several servers, so each
// needs a call of its own.
func (l *Limiter) appendCalls(ctx context.Context, calls []redisclient.Call, q *query) []redisclient.Call {
	if !l.isCluster {
		return append(calls, l.newCall(ctx, q, q.items))
	}
	for i := range q.items {
		if q.items[i].decidedBy == byRedis {
			calls = append(calls, l.newCall(ctx, q, q.items[i:i+1]))
		}
	}
	return calls
}

// newCall returns a call for some items of a query.
func (l *Limiter) newCall(ctx context.Context, q *query, items []item) redisclient.Call {
	start := len(q.args)
	q.args = append(q.args, "evalsha", l.script.Digest, 0)
	for i := range items {
		if keys := &items[i].bucket.keys; items[i].decidedBy == byRedis {
			q.args = append(q.args, &keys[0], &keys[1], &keys[2])
		}
	}
	q.args[start+2] = len(q.args) - start - 3
	for i := range items {
		if it := &items[i]; it.decidedBy == byRedis {
			if it.limit.Kind == TokenBucket {
				it.args.Known.Offset -= debt(l.redis.Timeout) // the call may take that long
			}
			q.args = append(q.args, &it.args)
		}
	}
	return redisclient.NewCall(ctx, slices.Clip(q.args[start:]))
}
