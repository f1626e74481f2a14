package limiter

import (
	"bytes"
	"context"
	"crypto/sha256"
	"encoding/base64"
	"iter"
	"strings"
	"sync/atomic"
	"time"

	"github.com/go-redis/redis_rate/v10"
)

const (
	maxKeyLen  = 128 // longer keys are hashed, so that clients cannot choose how much memory a bucket needs
	hashPrefix = "sha256:"

	// Redis has three keys for each bucket: PREFIX:{LIMIT:CLIENT} for the tokens taken, and the same with one of these suffixes, or
	// both. In a Redis Cluster, the braces put all on the same server. A query contains only the longest name, which begins with the
	// others.
	returnedSuffix = ":returned"
	leasesSuffix   = ":leases"
	suffixes       = returnedSuffix + leasesSuffix
)

// States of a query. They change while the store is locked.
const (
	waiting      int32 = iota // for a decision
	decided                   // the caller may reuse the query
	decidedAlone              // the same, but a call may still be in progress
	inBackground              // no request waits for it
)

// query is a request on its way through the limiter.
type query struct {
	items       []item
	keys        []byte // of all buckets with suffixes, one after the other
	allowed     bool
	fetchesMore bool // for some of the items
	waits       bool // in a queue, see [Waiter]
	source      Source

	state   atomic.Int32
	replied chan struct{} // receives a value when Redis has decided
	timer   *time.Timer

	text []string // three keys for each bucket, for the call
	args []any
}

// item is one bucket of a query.
type item struct {
	scriptArgs

	limit     *Limit
	bucket    *bucket
	cost      int
	keyEnd    int   // in the keys of the query
	windowEnd int64 // of a quota
	charge    charge

	decidedBy   decider
	leaseSize   int  // tokens to lease however full the bucket is, see [bucket.leaseSize]
	fetches     bool // the call renews the lease
	fetchesMore bool // the same, in another call
	isRetry     bool // the request had no slot at first

	turn     turn
	maxWait  int64 // how long the request can wait; -1: it is not rejected
	giveUpAt int64 // when a request that waits for a slot is rejected

	taken       int  // what Redis has returned: tokens, 0 if there were too few, -1 if another bucket had too few
	hasSlot     bool // in a concurrency limit, so the request does not wait for one
	isUncertain bool // the call has failed, and Redis may have executed it

	result redis_rate.Result
}

// scriptArgs are the arguments of the script for one bucket. limit.lua explains them.
type scriptArgs struct {
	interval, fillTime int64 // of the part of the bucket that nodes with Redis may use
	longestFillTime    int64
	need, want         int
	debt               int64
	refillTime         int64
	returned           int64
	keepSeconds        int64
	slot               string // name of the request in a concurrency limit
	wait               int64  // how far the bucket can be more than empty; -1: the request is not rejected without these tokens

	// The lease of this node.
	renewedAt               int64
	leased, unused, missing int64
	extra                   int

	place int64 // see [turn]
}

// decider is what decides one item of a query.
type decider uint8

const (
	undecided decider = iota
	byRedis
	byLease     // with tokens that this node has leased
	byDenyCache // the bucket is known to be empty
)

func newQuery() *query {
	timer := time.NewTimer(time.Hour)
	timer.Stop()
	return &query{replied: make(chan struct{}, 1), timer: timer}
}

func (l *Limiter) newQuery(buckets []Bucket, now int64) *query {
	q := l.queries.Get().(*query)
	q.reset()
	for i := range buckets {
		q.add(l.prefix, &buckets[i], now, l.wallTime(now))
	}
	for i := range q.items {
		if it := &q.items[i]; it.limit.Kind == Concurrency {
			it.slot = l.newSlot()
		}
	}
	return q
}

// reset keeps only the memory.
func (q *query) reset() {
	clear(q.items)
	q.items, q.keys = q.items[:0], q.keys[:0]
	q.clearCall()
	q.allowed, q.fetchesMore, q.waits, q.source = false, false, false, SourceNone
	q.state.Store(waiting)
}

// retry prepares a decided query for a second call.
func (q *query) retry() {
	q.clearCall()
	for i := range q.items {
		q.items[i].isRetry, q.items[i].taken, q.items[i].fetches = true, 0, false
	}
}

func (q *query) clearCall() {
	clear(q.text)
	clear(q.args)
	q.text, q.args = q.text[:0], q.args[:0]
}

// sleep waits until d has passed. It returns false if ctx ends before.
func (q *query) sleep(ctx context.Context, d time.Duration) bool {
	q.timer.Reset(d)
	defer q.timer.Stop()
	select {
	case <-q.timer.C:
		return true
	case <-ctx.Done():
		return false
	}
}

// add adds a bucket. If it is there already, the costs are added up.
func (q *query) add(prefix string, b *Bucket, now int64, wall time.Time) {
	start, it := len(q.keys), item{limit: b.Limit, cost: max(b.Cost, 1)}
	switch {
	case b.Limit.Shadow:
		it.maxWait = -1
	case !b.NoWait:
		it.maxWait = int64(b.Limit.Wait)
	}
	q.keys = append(append(q.keys, prefix...), '{')
	q.keys = appendKey(append(appendEscaped(q.keys, b.Limit.ID), ':'), b.Key)
	switch b.Limit.Kind {
	case Quota:
		q.keys = b.Limit.appendWindow(append(q.keys, ':'), wall)
		it.windowEnd = now + int64(b.Limit.WindowEnd(wall).Sub(wall))
	case Concurrency:
		q.keys = append(q.keys, ":requests"...)
	}
	q.keys = append(q.keys, '}')
	for i := range q.items {
		if bytes.Equal(q.key(i), q.keys[start:]) {
			q.keys = q.keys[:start]
			q.items[i].cost += it.cost
			b.item = i
			return
		}
	}
	q.keys = append(q.keys, suffixes...)
	it.keyEnd, b.item = len(q.keys), len(q.items)
	q.items = append(q.items, it)
}

// key returns the name of the bucket.
func (q *query) key(i int) []byte {
	start := 0
	if i > 0 {
		start = q.items[i-1].keyEnd
	}
	return q.keys[start : q.items[i].keyEnd-len(suffixes)]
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

// appendItem appends an item whose bucket this node knows, and returns it.
func (q *query) appendItem(it item) *item {
	q.keys = append(append(q.keys, it.bucket.key...), suffixes...)
	it.keyEnd = len(q.keys)
	q.items = append(q.items, it)
	return &q.items[len(q.items)-1]
}

// appendEscaped appends the ID of a limit without the separator, so that two different limits never have the same bucket.
func appendEscaped(to []byte, id string) []byte {
	for i := range len(id) {
		switch id[i] {
		case ':':
			to = append(to, "%3A"...)
		case '%':
			to = append(to, "%25"...)
		default:
			to = append(to, id[i])
		}
	}
	return to
}

// appendKey appends the key of a client, or its hash if it is long. Short keys that look like a hash are hashed too, so that a
// client cannot use the bucket of another one.
func appendKey(to []byte, key string) []byte {
	if len(key) <= maxKeyLen && !strings.HasPrefix(key, hashPrefix) {
		return append(to, key...)
	}
	sum := sha256.Sum256([]byte(key))
	return base64.RawURLEncoding.AppendEncode(append(to, hashPrefix...), sum[:])
}
