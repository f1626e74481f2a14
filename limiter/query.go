package limiter

import (
	"crypto/sha256"
	"encoding/base64"
	"iter"
	"strings"
	"sync/atomic"
	"time"
)

const (
	maxKeyLen  = 128 // longer keys are hashed, so that clients cannot choose how much memory a bucket needs
	hashPrefix = "sha256:"
)

// States of a query. They change while the store is locked.
const (
	waiting        int32 = iota // for a decision
	decided                     // the query can be reused
	decidedLocally              // the reply was late, and the call may still be in progress
	inBackground                // no request waits for it
)

// query is the check of one request on its way through the limiter.
type query struct {
	items    []item
	keys     []byte // all bucket keys, concatenated
	allowed  bool
	isQueued bool // see [Waiter]
	source   Source

	state   atomic.Int32
	replied chan struct{} // receives a value when Redis has decided
	timer   *time.Timer
	args    []any // the commands of its calls

	hasFailed    bool // its last call has ended with an error
	isAtMostOnce bool // see [Limiter.refundOnce]
}

// item is the check of one bucket.
type item struct {
	limit     *Limit
	bucket    *bucket
	cost      tokens
	maxDelay  debt    // how far the request may overdraw the bucket, and so how long it may be queued
	keyEnd    int     // end offset in the query's keys
	windowEnd instant // end of a quota's window
	charge    charge

	decidedBy             decider
	interval, burstOffset debt   // of the share of the bucket that nodes with Redis may use
	leaseSize             tokens // what to lease however full the bucket is, see [bucket.leaseSize]
	args                  scriptArgs

	taken       tokens // see [itemReply]
	isUncertain bool   // the call has failed, and Redis may have executed it
	result      result
	ticket      ticket
}

// decider is what decides one item of a query.
type decider uint8

const (
	undecided decider = iota
	byRedis
	byLease     // with tokens that this node has leased
	byDenyCache // the bucket is known to be empty
)

// result is the decision of one bucket. [Decision] explains the fields.
type result struct {
	allowed, unconfirmed   bool
	remaining              tokens
	retryAfter, resetAfter time.Duration
}

func newQuery() *query {
	timer := time.NewTimer(time.Hour)
	timer.Stop()
	return &query{replied: make(chan struct{}, 1), timer: timer}
}

// newQuery returns a query for these buckets. It reuses the memory of an earlier one.
func (l *Limiter) newQuery(buckets []Bucket, now instant) *query {
	q := l.queries.Get().(*query)
	clear(q.items)
	clear(q.args)
	q.items = q.items[:0]
	q.keys = q.keys[:0]
	q.args = q.args[:0]
	q.allowed = false
	q.isQueued = false
	q.source = SourceNone
	q.state.Store(waiting)
	for i := range buckets {
		q.add(l.prefix, &buckets[i], now, l.wallTime(now))
	}
	return q
}

// add adds a bucket.
func (q *query) add(prefix string, b *Bucket, now instant, wall time.Time) {
	it := item{limit: b.Limit, cost: tokens(max(b.Cost, 1))}
	if !b.Limit.Shadow {
		it.maxDelay = debt(b.Limit.Wait)
	}
	q.keys = AppendKey(q.keys, prefix, b.Limit.ID, b.Key)
	if b.Limit.Kind == Quota {
		q.keys = b.Limit.appendWindow(append(q.keys, ':'), wall)
		it.windowEnd = now.add(b.Limit.WindowEnd(wall).Sub(wall))
	}
	q.keys = append(q.keys, '}')
	it.keyEnd = len(q.keys)
	q.items = append(q.items, it)
}

// key returns the name of the bucket of an item.
func (q *query) key(i int) []byte {
	start := 0
	if i > 0 {
		start = q.items[i-1].keyEnd
	}
	return q.keys[start:q.items[i].keyEnd]
}

// called returns the items that Redis decides.
func (q *query) called() iter.Seq[*item] {
	return func(yield func(*item) bool) {
		for i := range q.items {
			if it := &q.items[i]; it.decidedBy == byRedis && !yield(it) {
				return
			}
		}
	}
}

func (q *query) calledItems() (n int) {
	for range q.called() {
		n++
	}
	return n
}

// AppendKey appends the common prefix of the Redis keys for one limit and key: PREFIX{LIMIT:CALLER. The caller must
// close the brace. In a Redis Cluster, the braces put keys with different suffixes on the same server.
func AppendKey(to []byte, prefix, limitID, key string) []byte {
	to = append(append(to, prefix...), '{')
	for i := range len(limitID) { // without the separator, so that two limits never have the same bucket
		switch limitID[i] {
		case ':':
			to = append(to, "%3A"...)
		case '%':
			to = append(to, "%25"...)
		default:
			to = append(to, limitID[i])
		}
	}
	to = append(to, ':')
	// Short keys that look like a hash are hashed too, so that a client cannot use another client's bucket.
	if len(key) <= maxKeyLen && !strings.HasPrefix(key, hashPrefix) {
		return append(to, key...)
	}
	sum := sha256.Sum256([]byte(key))
	return base64.RawURLEncoding.AppendEncode(append(to, hashPrefix...), sum[:])
}
