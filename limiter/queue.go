package limiter

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"
	"time"
)

// maxQueue is the number of requests that can wait for a bucket on each node. When one of them leaves, all
// others may move.
const maxQueue = 1000

// maxRefunded is max_refunded of gcra.lua, in microseconds.
const maxRefunded = 1e15

// Waiter is an admitted request that must wait in a queue, for its tokens or for a permit.
type Waiter interface {
	// Wait returns nil when the request can start. Otherwise it returns [ErrStops], [ErrTooLong] or the error of ctx,
	// and the request has left the queue.
	Wait(ctx context.Context) error
	// Leave takes the request out of the queue, and refunds what it was waiting for.
	Leave()
}

// Errors of [Waiter.Wait].
var (
	ErrStops   = errors.New("the node began to shut down while the request was queued")
	ErrTooLong = errors.New("the request has waited for as long as its limit allows")
)

// ticket says when an admitted request can start. A request of a limit with [Limit.Wait] takes its tokens
// when it arrives, even if they are only refilled later. So all nodes have one queue, which needs no other
// data than the bucket.
//
// Example: 10 requests per second, and the bucket is empty. Three requests that arrive now start after 100, 200 and
// 300 ms. Then the client of the first one disconnects, and its token is refunded. Redis sends a message to all nodes,
// and the others start after 100 and 200 ms.
type ticket struct {
	startsAt instant  // 0: at once
	position position // 0: this node has decided locally
	refunded debt     // the refunds of the bucket before this request
}

// ticketOf returns the ticket of an item whose tokens Redis has taken.
func ticketOf(it *item, answer *itemReply, now instant) ticket {
	t := ticket{position: position(answer.at) + position((answer.offset+answer.refunded)/microsecond), refunded: answer.refunded}
	if delay := answer.offset - it.burstOffset; delay > rounding {
		t.startsAt = now.add(time.Duration(delay))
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
	limiter  *Limiter
	query    *query
	reserved []Reservation // the query's reservations
}

// Wait implements [Waiter].
func (w *waiter) Wait(ctx context.Context) (err error) {
	l := w.limiter
	q := w.query
	l.listening.Do(l.listen)
	defer l.CountWait()(&err)
	for {
		starts, err := l.store.tryStart(q, l.now())
		if starts {
			return nil
		}
		if err == nil {
			select {
			case <-ctx.Done():
				err = ctx.Err()
			case <-q.timer.C:
				continue
			}
		}
		w.Leave()
		return err
	}
}

// Leave implements [Waiter].
func (w *waiter) Leave() {
	for i := range w.reserved {
		w.reserved[i].Refund() // first, because its position must be current when later requests move up
	}
	s := w.limiter.store
	s.mu.Lock()
	defer s.mu.Unlock()
	s.dequeueLocked(w.query)
}

// EndWaits ends the wait of all requests that cannot start within this time, and applies the same deadline
// to later requests.
func (l *Limiter) EndWaits(after time.Duration) {
	s := l.store
	s.mu.Lock()
	defer s.mu.Unlock()
	s.waitsEndAt = l.now().add(after)
	for _, queue := range s.queues {
		for _, entry := range queue {
			entry.query.timer.Reset(0)
		}
	}
}

// startsAt returns when all tokens of an admitted request are available; 0: now.
func (q *query) startsAt() (at instant) {
	for i := range q.items {
		at = max(at, q.items[i].ticket.startsAt)
	}
	return at
}

// enqueueLocked queues an admitted request, if some of its tokens are not available yet.
func (s *store) enqueueLocked(q *query) {
	q.isQueued = q.allowed && q.startsAt() > 0
	for i := range q.items {
		if it := &q.items[i]; q.isQueued && it.limit.Wait > 0 {
			s.queues[it.bucket.key()] = append(s.queues[it.bucket.key()], queued{query: q, item: it})
		}
	}
}

// tryStart dequeues a request if it can start. Otherwise, it sets the timer of the request, or returns [ErrStops].
func (s *store) tryStart(q *query, now instant) (starts bool, err error) {
	s.mu.Lock()
	defer s.mu.Unlock()
	switch at := q.startsAt(); {
	case at > s.waitsEndAt:
		return false, ErrStops
	case at > now:
		q.timer.Reset(at.sub(now))
		return false, nil
	}
	s.dequeueLocked(q)
	return true, nil
}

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

// moveUpLocked lets requests of this node start earlier.
func (s *store) moveUpLocked(key string, by debt, now instant, isBehind func(ticket) bool) {
	for _, entry := range s.queues[key] {
		if t := &entry.item.ticket; t.startsAt > 0 && isBehind(*t) {
			t.startsAt = max(t.startsAt.add(-time.Duration(by)), 1) // 0 would mean that it never waited
			entry.query.timer.Reset(entry.query.startsAt().sub(now))
		}
	}
}

// listen receives the messages that the script sends when a bucket with a queue gets a refund. If one is lost, some
// requests wait longer than necessary.
func (l *Limiter) listen() {
	if l.redis == nil {
		return
	}
	l.running.Go(func() {
		l.redis.Listen(l.ctx, "refunds", l.log, func(message string) {
			start := time.Now()
			l.store.receiveRefund(message, l.now())
			time.Sleep(9 * time.Since(start)) // limits the cost of client churn to a tenth of a core
		})
	})
}

// receiveRefund moves up the requests that were queued after the refunded request and before the message.
func (s *store) receiveRefund(message string, now instant) {
	var leaver position       // of the request that has left the queue
	var amount, refunded debt // the message has them in microseconds
	fields := strings.SplitN(message, " ", 4)
	n, _ := fmt.Sscan(message, &leaver, &amount, &refunded)
	if n < 3 || len(fields) < 4 || amount <= 0 || amount > refunded+1 || refunded > maxRefunded {
		return // not published by the script
	}
	amount = amount * microsecond
	refunded = refunded * microsecond
	s.mu.Lock()
	defer s.mu.Unlock()
	s.moveUpLocked(fields[3], amount, now, func(t ticket) bool { return t.position > leaver && t.refunded < refunded })
	if b := s.buckets[fields[3]]; b != nil {
		b.applyRefundMessage(refunded)
	}
}
