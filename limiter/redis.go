package limiter

import (
	"context"
	"crypto/sha1"
	_ "embed" // the script
	"encoding/hex"
	"errors"
	"fmt"
	"net"
	"os"
	"sync"
	"sync/atomic"
	"time"

	"github.com/redis/go-redis/v9"
)

const (
	debtorsPerCall = 64 // buckets
	// debtPause is the time between two calls that report debts. Otherwise tens of thousands of them would delay checks.
	debtPause = 5 * time.Millisecond
	// quotaKept is how long Redis keeps a quota after the end of its day, week or month.
	quotaKept = 24 * time.Hour
)

//go:embed limit.lua
var script string

// remote runs the script in Redis. Its methods block, so requests do not call them.
type remote struct {
	client      redis.UniversalClient
	epoch       *atomic.Int64 // see [Limiter.wallTime]
	isCluster   bool          // the buckets of a query can be on several servers, so each needs its own call
	digest      string
	timeout     time.Duration
	dialTimeout time.Duration // also for replies that no request waits for
	prefix      string        // of all keys
	lastProbe   atomic.Int64  // number of the last one
	breaker     *breaker
	metrics     *metrics
	store       *store
	now         func() int64
	conditions  func() conditions
}

// call is one run of the script. The client must not repeat it, because the tokens would be taken twice.
type call struct{ *redis.IntSliceCmd }

// NoRetry is called by the client.
func (call) NoRetry() bool { return true }

// send decides queries with one write to Redis. It waits longer than their requests, because a late reply still says what Redis has
// charged, and because the connection stays open. On a busy machine, new connections would make more replies late.
func (r *remote) send(batch []*query) {
	ctx, cancel := context.WithTimeout(context.Background(), r.dialTimeout)
	defer cancel()
	var calls []call
	ends := make([]int, len(batch)) // of the calls of each query
	for i, q := range batch {
		calls = r.appendCalls(ctx, calls, q)
		ends[i] = len(calls)
	}
	sent := r.now()
	r.run(ctx, calls)
	var all outcomes
	start := 0
	for i, q := range batch {
		answer := reply{sent: sent}
		items := q.calledItems()
		if r.isCluster {
			items = 1 // in each call
		}
		for _, c := range calls[start:ends[i]] {
			values, err := c.Result()
			r.metrics.countCall(err)
			if len(values) > 0 {
				r.learnTime(values[0], sent)
				r.breaker.silence.repliedAt.Store(r.now())
			}
			answer.add(items, values, err)
		}
		start = ends[i]
		all.add(answer.err, r.store.complete(q, answer, r.conditions()))
	}
	now := r.now()
	if all.succeeded > 0 {
		r.breaker.succeed()
	}
	r.breaker.fail(all.late, all.timeout, now)
	r.breaker.fail(all.failed, all.failure, now)
}

// learnTime notes what Redis has returned as the time, in microseconds.
func (r *remote) learnTime(unixMicros, sent int64) {
	r.epoch.Store(unixMicros*int64(time.Microsecond) - sent)
}

// drop ends a query that was not sent, because its caller no longer waits.
func (r *remote) drop(q *query) { r.store.complete(q, notSent(q), r.conditions()) }

// appendCalls appends the calls that decide a query.
func (r *remote) appendCalls(ctx context.Context, calls []call, q *query) []call {
	keys := string(q.keys) // one allocation for all
	start := 0
	for i := range q.items {
		it := &q.items[i]
		leases := keys[start:it.keyEnd]
		returned := leases[:len(leases)-len(leasesSuffix)]
		q.text = append(q.text, returned[:len(returned)-len(returnedSuffix)], returned, leases)
		start = it.keyEnd
		if it.limit.Kind == TokenBucket {
			it.refillTime -= int64(r.timeout) // the call may take so long
		}
	}
	if !r.isCluster {
		return append(calls, r.newCall(ctx, q, 0, len(q.items)))
	}
	for i := range q.items {
		if q.items[i].decidedBy == byRedis {
			calls = append(calls, r.newCall(ctx, q, i, i+1))
		}
	}
	return calls
}

// newCall returns a call for some items of a query.
func (r *remote) newCall(ctx context.Context, q *query, from, to int) call {
	start := len(q.args)
	q.args = append(q.args, "evalsha", r.digest, 0)
	for i := from; i < to; i++ {
		if q.items[i].decidedBy == byRedis {
			q.args = append(q.args, &q.text[3*i], &q.text[3*i+1], &q.text[3*i+2])
		}
	}
	q.args[start+2] = len(q.args) - start - 3
	for i := from; i < to; i++ {
		if q.items[i].decidedBy == byRedis {
			q.args = q.items[i].appendArgs(q.args)
		}
	}
	return call{redis.NewIntSliceCmd(ctx, q.args[start:len(q.args):len(q.args)]...)}
}

// appendArgs appends the arguments of one bucket. Pointers save an allocation for each.
func (it *item) appendArgs(args []any) []any {
	return append(args, &it.interval, &it.fillTime, &it.longestFillTime, &it.need, &it.want, &it.debt, &it.refillTime, &it.returned,
		&it.keepSeconds, &it.slot, &it.wait, &it.renewedAt, &it.leased, &it.unused, &it.missing, &it.extra, &it.place)
}

// run sends calls. If Redis does not know the script, it has taken nothing, and the calls are sent again with the script.
func (r *remote) run(ctx context.Context, calls []call) {
	r.exec(ctx, calls)
	var missed []call
	for i := range calls {
		if redis.HasErrorPrefix(calls[i].Err(), "NOSCRIPT") {
			args := append([]any{"eval", script}, calls[i].Args()[2:]...)
			calls[i].IntSliceCmd = redis.NewIntSliceCmd(ctx, args...)
			missed = append(missed, calls[i])
		}
	}
	if len(missed) > 0 {
		r.exec(ctx, missed)
	}
}

func (r *remote) exec(ctx context.Context, calls []call) {
	pipe := r.client.Pipeline()
	for _, c := range calls {
		_ = pipe.Process(ctx, c) // only queues
	}
	r.metrics.writes.Inc()
	_, err := pipe.Exec(ctx)
	for _, c := range calls {
		// If a new connection fails, for example because of a wrong password, the client sets no error.
		if err != nil && c.Err() == nil && c.Val() == nil {
			c.SetErr(err)
		}
	}
}

// debtors returns the buckets with debts or uncertain calls. If Redis has lost data, it returns all that are not full,
// because every call also contains what the node knows.
func (s *store) debtors(c conditions, redisLostData bool) []*bucket {
	s.mu.Lock()
	defer s.mu.Unlock()
	if !s.hasDebts && !redisLostData && (s.leasesEndAt == 0 || c.now < s.leasesEndAt) {
		return nil
	}
	var all []*bucket
	for _, b := range s.forgotten {
		b.expireLease(c)
		all = append(all, b)
	}
	s.forgotten, s.hasDebts, s.leasesEndAt = nil, false, 0
	for _, b := range s.buckets {
		b.expireLease(c)
		s.hasDebts = s.hasDebts || b.debt != 0 || b.redis.uncertainSince != 0
		if b.lease.tokens > 0 && b.limit.Kind == Quota {
			s.leasesEndAt = c.now + leaseTime
		}
		if b.debt != 0 || b.redis.uncertainSince != 0 || redisLostData && b.limit.Kind != Concurrency && (b.refillTime(c.now) > 0 || b.lease.tokens > 0) {
			all = append(all, b)
		}
	}
	return all
}

// debtQuery returns a query that only charges debts.
func (s *store) debtQuery(debtors []*bucket, c conditions) *query {
	s.mu.Lock()
	defer s.mu.Unlock()
	return s.debtQueryLocked(debtors, c)
}

func (s *store) debtQueryLocked(debtors []*bucket, c conditions) *query {
	q := newQuery()
	q.state.Store(inBackground)
	for _, b := range debtors {
		it := q.appendItem(item{limit: b.limit, bucket: b, windowEnd: b.windowEnd, decidedBy: byRedis})
		it.interval, it.fillTime, it.wait = b.limit.interval(), b.limit.fillTime(), int64(b.limit.Wait)
		if b.limit.Kind == Concurrency {
			it.slot = "reader" // is not added to the requests in progress
			it.interval, it.fillTime = b.limit.part(c.usable(b.limit), c.members, 1)
			it.wait = tokenTime // lets those start that wait in line
		}
		it.startCall(c)
	}
	return q
}

// probe shows that Redis responds in time and can write. In a Redis Cluster, all servers must respond. After an outage, it also
// runs the script, with a bucket of its own.
//
// It counts up a number. If that is lower than before, Redis has lost data.
func (r *remote) probe(ctx context.Context) (lostData bool, err error) {
	ctx, cancel := context.WithTimeout(ctx, r.timeout)
	defer cancel()
	if all, ok := r.client.(*redis.ClusterClient); ok {
		ping := func(ctx context.Context, server *redis.Client) error { return server.Ping(ctx).Err() }
		if err := all.ForEachMaster(ctx, ping); err != nil {
			return false, err
		}
	}
	if !r.breaker.closed() { // otherwise, requests run the script
		if err := r.probeScript(ctx); err != nil {
			return false, err
		}
	}
	count, err := r.client.Incr(ctx, r.prefix+"probes").Result()
	var reply redis.Error
	if errors.As(err, &reply) { // if somebody has replaced the number, it must not stay broken
		count, err = 0, r.client.Set(ctx, r.prefix+"probes", 0, 0).Err()
	}
	if err != nil {
		return false, err
	}
	return count < r.lastProbe.Swap(count), nil
}

func (r *remote) probeScript(ctx context.Context) error {
	probe := &query{keys: []byte(r.prefix + "{probe}" + suffixes)}
	probe.items = []item{{
		limit: &Limit{}, keyEnd: len(probe.keys), decidedBy: byRedis,
		scriptArgs: scriptArgs{
			interval: int64(time.Second), fillTime: int64(time.Second), longestFillTime: int64(time.Second), need: 1, want: 1, wait: -1, renewedAt: -1,
		},
	}}
	calls := r.appendCalls(ctx, nil, probe)
	r.run(ctx, calls)
	return calls[0].Err()
}

// prepare opens a connection for each worker, loads the script and reads the time. It ignores errors, which the checks will see
// as well.
func (r *remote) prepare(ctx context.Context) {
	ctx, cancel := context.WithTimeout(ctx, r.dialTimeout)
	defer cancel()
	var all sync.WaitGroup
	for range batchWorkers {
		all.Go(func() { r.client.ScriptLoad(ctx, script) })
	}
	all.Wait()
	sent := r.now()
	if now, err := r.client.Time(ctx).Result(); err == nil {
		r.learnTime(now.UnixMicro(), sent)
	}
}

// evictionPolicy returns how Redis deletes buckets when its memory is full. It returns "" if Redis does not, or does not say.
func (r *remote) evictionPolicy(ctx context.Context) string {
	ctx, cancel := context.WithTimeout(ctx, r.dialTimeout)
	defer cancel()
	memory := r.client.InfoMap(ctx, "memory") // unlike CONFIG GET, it needs no right to read the password of Redis
	policy := memory.Item("Memory", "maxmemory_policy")
	if memory.Item("Memory", "maxmemory") == "0" || policy == "noeviction" {
		return ""
	}
	return policy
}

func scriptDigest() string {
	sum := sha1.Sum([]byte(script)) // Redis uses it as a name
	return hex.EncodeToString(sum[:])
}

// outcomes counts calls for the circuit breaker.
type outcomes struct {
	succeeded, late, failed int
	timeout, failure        error // the last ones
}

func (o *outcomes) add(err error, needed bool) {
	switch {
	case !needed: // the caller has counted it as late
	case err == nil:
		o.succeeded++
	case isTimeout(err):
		o.late++
		o.timeout = err
	default:
		o.failed++
		o.failure = err
	}
}

// wasNotExecuted reports whether Redis has certainly not executed a call that failed.
func wasNotExecuted(err error) bool {
	var reply redis.Error
	var network *net.OpError
	return errors.Is(err, errNotSent) || errors.Is(err, redis.ErrPoolTimeout) || errors.As(err, &reply) ||
		errors.As(err, &network) && network.Op == "dial"
}

// errLate is the failure of a call whose request did not wait any longer.
var errLate = fmt.Errorf("no reply within redis.timeout_ms: %w", context.DeadlineExceeded)

// Reasons why Redis is not used. The log, the cluster page and its documentation use these words.
const (
	ReasonTimeout    = "timeout"    // it replies too late, or not at all
	ReasonConnection = "connection" // it refuses or breaks connections
	ReasonError      = "error"      // it replies with an error
)

func reasonOf(err error) string {
	var reply redis.Error
	switch {
	case isTimeout(err):
		return ReasonTimeout
	case errors.As(err, &reply):
		return ReasonError
	}
	return ReasonConnection
}

func isTimeout(err error) bool {
	var netErr net.Error
	return errors.Is(err, context.DeadlineExceeded) || errors.Is(err, os.ErrDeadlineExceeded) ||
		errors.Is(err, redis.ErrPoolTimeout) || (errors.As(err, &netErr) && netErr.Timeout())
}
