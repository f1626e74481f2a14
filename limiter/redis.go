package limiter

import (
	"context"
	_ "embed" // the script
	"slices"
	"time"

	"github.com/go-api-gateway-pro/gateway/internal/redisclient"
)

// quotaKept is how long Redis keeps a quota after the end of its day, week or month.
const quotaKept = 24 * time.Hour

// The two parts of the script.
var (
	//go:embed leases.lua
	leasesScript string
	//go:embed gcra.lua
	gcraScript string
)

// scriptArgs are the arguments of the script for one bucket. read_bucket in gcra.lua and read_lease in leases.lua
// explain them under the same names. Times are in nanoseconds.
type scriptArgs struct {
	interval, burstOffset, maxOffset int64 // of the share of the bucket that nodes with Redis may use
	need, want                       int
	unsynced                         int64
	knownOffset, knownRefunded       int64
	quotaTTL, maxDelay, position     int64
	idleTimeout                      int64

	renewal leaseArgs // the zero value: the call does not renew the lease
}

type leaseArgs struct {
	id, firstLost, renewedAt int64
	leased, unused, missing  int64
	extra                    int
}

// appendTo appends the arguments in the order of the script. Pointers save an allocation for each.
func (a *scriptArgs) appendTo(args []any) []any {
	l := &a.renewal
	return append(args, &a.interval, &a.burstOffset, &a.maxOffset, &a.need, &a.want, &a.unsynced,
		&a.knownOffset, &a.knownRefunded, &a.quotaTTL, &a.maxDelay, &a.position, &a.idleTimeout,
		&l.id, &l.firstLost, &l.renewedAt, &l.leased, &l.unused, &l.missing, &l.extra)
}

// startCall notes that a call for this item is in progress, and fills in what the node knows. The store must be locked.
func (it *item) startCall(v view) {
	b := it.bucket
	b.pending += it.want
	it.unsynced, it.maxOffset = b.takeUnsynced(v), it.limit.maxOffset()
	it.knownOffset, it.knownRefunded = b.redis.tat-rounding-it.limit.clock(v.now), b.knownRefunds(v.now)
	it.idleTimeout, it.renewal = it.limit.idleTimeout(), b.startRenewal(it, v)
	if it.limit.Kind == Quota {
		it.quotaTTL = (max(b.windowEnd-v.now, 0) + int64(quotaKept)) / int64(time.Second)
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
func (l *Limiter) learnTime(values []int64, sent int64) {
	if len(values) > 0 {
		l.epoch.Store(values[0]*int64(time.Microsecond) - sent)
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
				it.knownOffset -= int64(l.redis.Timeout) // the call may take that long
			}
			q.args = it.appendTo(q.args)
		}
	}
	return redisclient.NewCall(ctx, slices.Clip(q.args[start:]))
}
