package limiter

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"
	"time"
)

// maxQueue is the number of requests that can wait for a bucket on each node. It is bounded because, when one request
// leaves, the start times of all others may have to be updated under the store's lock.
const maxQueue = 1000

// maxRefunded is the highest valid refund counter, in microseconds. It matches max_refunded in gcra.lua.
const maxRefunded = 1e15

// Waiter is an admitted request that must wait in a queue, for its tokens or for a permit.
type Waiter interface {
	// Wait returns nil when the request can start. Otherwise it returns [ErrStops], [ErrTooLong] or the error of ctx,
	// and the request has left the queue.
	Wait(ctx context.Context) error
	// Leave takes the request out of the queue, and refunds what it was waiting for.
	Leave()
}

// These errors are returned by [Waiter.Wait].
var (
	ErrStops   = errors.New("the node began to shut down while the request was queued")
	ErrTooLong = errors.New("the request has waited for as long as its limit allows")
)

// ticket says when an admitted request can start.
//
// With [Limit.Wait], a request takes its tokens when it arrives, even if they are refilled only later. So all nodes
// share one queue, which needs no data other than the bucket.
//
// Example: 10 requests per second, and the bucket is empty. Three requests that arrive now start after 100, 200 and
// 300 ms. Then the client of the first one disconnects, and its token is refunded. Redis sends a message to all nodes,
// and the others start after 100 and 200 ms.
type ticket struct {
	startsAt instant  // when the request can start, or 0 if it need not wait
	position position // the position in the cluster's queue, or 0 if the request was admitted locally
	refunded debt     // the bucket's refund counter when the request took its tokens
}

// newTicket returns the ticket for an item whose tokens Redis has taken.
func newTicket(it *item, answer *itemReply, now instant) ticket {
	t := ticket{
		position: position(answer.at) + position((answer.offset+answer.refunded)/microsecond),
		refunded: answer.refunded,
	}

	// The request waits until its overdraft is refilled.
	if overdraft := answer.offset - it.burstOffset; overdraft > rounding {
		t.startsAt = now.add(time.Duration(overdraft))
	}
	return t
}

// queued is a request in the queue of one bucket.
type queued struct {
	query *query
	item  *item
}

// waiter implements [Waiter] for rates.
type waiter struct {
	limiter *Limiter
	query   *query

	// The query's reservations are (*reserved)[first:end]. A slice would not do: the request can make further
	// reservations before it waits, which may move the list.
	reserved   *[]Reservation
	first, end int
}

// Wait implements [Waiter]. The request already has its tokens, and sleeps on q.timer until they are refilled. Other
// goroutines reset that timer: [store.moveUpLocked] when a request ahead of this one leaves, and [Limiter.EndWaits] at
// shutdown.
func (w *waiter) Wait(ctx context.Context) (err error) {
	l := w.limiter
	q := w.query
	l.listening.Do(l.listen)

	finishWait := l.CountWait()
	defer finishWait(&err)

	for {
		canStart, startErr := l.store.startOrSetTimer(q, l.now())
		if canStart {
			return nil
		}
		if startErr != nil {
			w.Leave()
			return startErr
		}

		select {
		case <-q.timer.C:
			// The start time has come, or EndWaits has fired the timer. The next iteration finds out which.
		case <-ctx.Done():
			err = ctx.Err()
			w.Leave()
			return err
		}
	}
}

// Leave implements [Waiter].
func (w *waiter) Leave() {
	// Refund before dequeuing. The refund uses this request's ticket to find the requests behind it, and the ticket is
	// kept up to date only while the request is in the queue.
	for i := w.first; i < w.end; i++ {
		(*w.reserved)[i].Refund()
	}

	s := w.limiter.store
	s.mu.Lock()
	defer s.mu.Unlock()

	s.dequeueLocked(w.query)
}

// EndWaits prepares for shutdown. Every queued request that cannot start within the given time stops waiting and gets
// [ErrStops]. The same deadline applies to requests that are queued later.
func (l *Limiter) EndWaits(after time.Duration) {
	s := l.store
	s.mu.Lock()
	defer s.mu.Unlock()

	s.waitsEndAt = l.now().add(after)

	// Wake up all queued requests, so that they check the deadline.
	for _, queue := range s.queues {
		for _, entry := range queue {
			entry.query.timer.Reset(0)
		}
	}
}

// startsAt returns when all tokens of an admitted request are available, or 0 if it need not wait.
func (q *query) startsAt() (at instant) {
	for i := range q.items {
		at = max(at, q.items[i].ticket.startsAt)
	}
	return at
}

// enqueueLocked queues an admitted request if some of its tokens are not available yet.
func (s *store) enqueueLocked(q *query) {
	q.isQueued = q.allowed && q.startsAt() > 0
	if !q.isQueued {
		return
	}

	for i := range q.items {
		if it := &q.items[i]; it.limit.Wait > 0 {
			key := it.bucket.key()
			s.queues[key] = append(s.queues[key], queued{query: q, item: it})
		}
	}
}

// startOrSetTimer dequeues a request if it can start now. Otherwise it sets q.timer to fire at the request's start
// time. It returns [ErrStops] if the node shuts down before the request can start.
func (s *store) startOrSetTimer(q *query, now instant) (canStart bool, err error) {
	s.mu.Lock()
	defer s.mu.Unlock()

	startsAt := q.startsAt()
	switch {
	case startsAt > s.waitsEndAt:
		return false, ErrStops
	case startsAt > now:
		q.timer.Reset(startsAt.sub(now))
		return false, nil
	default:
		s.dequeueLocked(q)
		return true, nil
	}
}

// dequeueLocked removes a request from the queues of all its buckets.
func (s *store) dequeueLocked(q *query) {
	for i := range q.items {
		key := q.items[i].bucket.key()
		queue := slices.DeleteFunc(s.queues[key], func(entry queued) bool { return entry.query == q })

		s.queues[key] = queue
		if len(queue) == 0 {
			delete(s.queues, key)
		}
	}
}

// moveUpLocked moves requests forward in this node's queue for a bucket, after a request ahead of them was refunded.
// Each request for whose ticket isBehind returns true starts earlier by amount, the time to refill the refunded tokens.
func (s *store) moveUpLocked(key string, amount debt, now instant, isBehind func(ticket) bool) {
	for _, entry := range s.queues[key] {
		ticket := &entry.item.ticket
		if ticket.startsAt > 0 && isBehind(*ticket) {
			earlier := ticket.startsAt.add(-time.Duration(amount))
			ticket.startsAt = max(earlier, 1) // 0 would mean that the request never waited
			entry.query.timer.Reset(entry.query.startsAt().sub(now))
		}
	}
}

// listen subscribes to the messages that the script publishes when a bucket with a queue gets a refund. If a message is
// lost, some requests wait longer than necessary.
func (l *Limiter) listen() {
	if l.redis == nil {
		return
	}

	l.running.Go(func() {
		l.redis.Listen(l.ctx, "refunds", l.log, func(message string) {
			start := time.Now()
			l.store.receiveRefund(message, l.now())

			// Sleep nine times as long as the work took. So however many queued clients disconnect, handling the
			// messages takes at most a tenth of a core.
			time.Sleep(9 * time.Since(start))
		})
	})
}

// receiveRefund handles the message that a queued request was refunded. It moves up the requests that were queued after
// the refunded request but before the refund.
//
// The message is "POSITION AMOUNT REFUNDED KEY": the position of the refunded request, the amount of this refund, the
// bucket's refund counter afterwards, and the bucket's key. The numbers are in microseconds.
func (s *store) receiveRefund(message string, now instant) {
	var leaverPosition position
	var amount, refunded debt
	numbers, _ := fmt.Sscan(message, &leaverPosition, &amount, &refunded)
	fields := strings.SplitN(message, " ", 4)

	isComplete := numbers == 3 && len(fields) == 4
	isPlausible := amount > 0 && amount <= refunded+1 && refunded <= maxRefunded
	if !isComplete || !isPlausible {
		return // the message is malformed, so it is not from the script
	}

	key := fields[3]
	amount *= microsecond
	refunded *= microsecond

	s.mu.Lock()
	defer s.mu.Unlock()

	isBehind := func(t ticket) bool { return t.position > leaverPosition && t.refunded < refunded }
	s.moveUpLocked(key, amount, now, isBehind)

	if b := s.buckets.Get([]byte(key)); b != nil {
		b.applyRefundMessage(refunded)
	}
}

// ExpectsWait reports whether a request would be queued for one of these rates, as far as this node knows. It changes
// nothing, and does not call Redis.
func (l *Limiter) ExpectsWait(buckets []Bucket) bool {
	q := l.newQuery(buckets)
	defer l.queries.Put(q)
	now := l.now()

	l.store.mu.Lock()
	defer l.store.mu.Unlock()

	for i := range q.items {
		it := &q.items[i]
		b := l.store.buckets.Get(q.key(i))
		if it.maxDelay > 0 && b != nil && b.totalDebt(now)+it.limit.debtOf(it.cost) > it.limit.burstOffset() {
			return true
		}
	}
	return false
}
