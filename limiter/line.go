package limiter

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"
	"time"

	"github.com/redis/go-redis/v9"
)

// maxLine is the number of requests that can wait for the tokens of a bucket on each node. When one of them leaves, all others may move.
const maxLine = 1000

// mostReturned is the highest number of returned tokens in Redis, as microseconds. It is that of limit.lua.
const mostReturned = 1e15

// turn is when an admitted request can start, because its tokens are there. A request of a limit with [Limit.Wait] takes its tokens when
// it arrives, also if they are only refilled later. So all nodes have one line, and it needs no other data than the bucket.
//
// Example: 10 requests per second, and the bucket is empty. Three requests that arrive now start after 100, 200 and 300 ms. Then the client
// of the first one disconnects, and its token returns to the bucket. Redis sends a message to all nodes, and the others start after 100 and
// 200 ms.
type turn struct {
	startsAt int64 // 0: at once
	// needsSlot is true if the request starts when others have ended, see [slotTime]. It gives up at startsAt.
	needsSlot bool
	// place orders the requests of all nodes. It is what Redis stores for the bucket after this request, and only grows. 0: this node has
	// decided alone.
	place int64
	// returned is how many tokens had been returned to the bucket before, as a time.
	returned int64
}

// turnOf returns the turn of an item whose tokens Redis has taken.
func turnOf(it *item, answer *itemReply, now int64) turn {
	if it.limit.Kind == Concurrency {
		return it.slotTurn(!it.hasSlot)
	}
	t := turn{place: answer.at + (answer.refillTime+answer.returned)/int64(time.Microsecond), returned: answer.returned}
	if excess := answer.refillTime - it.fillTime; excess > rounding {
		t.startsAt = now + excess
	}
	return t
}

// place is that of a request in the line of one bucket.
type place struct {
	query *query
	item  *item
}

// Waiter is an admitted request that must wait in a queue for its tokens or a permit.
type Waiter struct {
	limiter  *Limiter
	query    *query
	reserved []Reservation // by the query
}

// Errors of [Waiter.Wait].
var (
	ErrStops   = errors.New("the node stops while the request is queued")
	ErrTooLong = errors.New("the request has waited for as long as its limit allows")
)

// Wait returns nil when the request can start. It returns an error if ctx ends before, if the node stops before, see
// [Limiter.EndWaits], or if the request gets no slot in time. Then the request has left the queue, and its reservations are refunded.
func (w *Waiter) Wait(ctx context.Context) error {
	l, q := w.limiter, w.query
	l.listening.Do(l.listen)
	l.metrics.waiting.Inc()
	defer l.metrics.waiting.Dec()
	start := l.now()
	for {
		starts, err := l.store.startNow(q, l.now())
		if starts {
			l.metrics.waited.Observe(time.Duration(l.now() - start).Seconds())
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

// Leave takes a request out of the queue, and refunds the reservations for which it waits.
func (w *Waiter) Leave() {
	for i := range w.reserved {
		w.reserved[i].Refund() // first, because its position must be current when those behind it move up
	}
	w.limiter.store.leaveLines(w.query)
}

// EndWaits ends the wait of all requests that cannot start within this time, and lets no others wait for longer.
func (l *Limiter) EndWaits(after time.Duration) { l.store.endWaits(l.now() + int64(after)) }

// startsAt returns when all tokens of an admitted request are there; 0: they are. If it needs a slot, that is when it gives up.
func (q *query) startsAt() (at int64, needsSlot bool) {
	for i := range q.items {
		t := &q.items[i].turn
		at, needsSlot = max(at, t.startsAt), needsSlot || t.needsSlot
	}
	return at, needsSlot
}

// lineUpLocked lets an admitted request wait, if some of its tokens are not there yet.
func (s *store) lineUpLocked(q *query, now int64) {
	if at, _ := q.startsAt(); !q.allowed || at == 0 {
		q.forgetTurns()
		return
	}
	for i := range q.items {
		if it := &q.items[i]; it.limit.Wait > 0 {
			s.lines[it.bucket.key] = append(s.lines[it.bucket.key], place{query: q, item: it})
		}
	}
	q.waits = true
	s.startEarlyLocked(q, now)
}

// limitWait shortens the time that the request can wait.
func (q *query) limitWait(most int64) {
	for i := range q.items {
		q.items[i].maxWait = min(q.items[i].maxWait, max(most, 0))
	}
}

// limitLine sets how much more than empty the bucket can be, if this many requests of the node wait already.
func (it *item) limitLine(waiting int, now int64) {
	it.wait = it.maxWait
	if it.wait > 0 && waiting >= maxLine {
		it.wait = 0
	}
	if it.limit.hasLineForSlots() {
		it.giveUpAt = now + it.wait
		it.wait = times(tokenTime, it.bucket.longestLine(it.wait)) + 1 // more than 0, or the request would pass the line
	}
}

func (q *query) forgetTurns() {
	for i := range q.items {
		q.items[i].turn = turn{}
	}
}

// startNow removes a request from its lines if it can start. Otherwise, it sets the timer of the request, or returns why the request has to
// leave.
func (s *store) startNow(q *query, now int64) (starts bool, err error) {
	s.mu.Lock()
	defer s.mu.Unlock()
	at, needsSlot := q.startsAt()
	switch {
	case at > s.waitsEndAt && (!needsSlot || now >= s.waitsEndAt):
		return false, ErrStops
	case at > now:
		q.timer.Reset(time.Duration(min(at, s.waitsEndAt) - now))
		return false, nil
	case needsSlot:
		s.countTooLongLocked(q)
		return false, ErrTooLong
	}
	s.removeFromLinesLocked(q)
	return true, nil
}

func (s *store) endWaits(at int64) {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.waitsEndAt = at
	for _, line := range s.lines {
		for _, p := range line {
			p.query.timer.Reset(0)
		}
	}
}

func (s *store) removeFromLinesLocked(q *query) {
	for i := range q.items {
		key := q.items[i].bucket.key
		line := slices.DeleteFunc(s.lines[key], func(p place) bool { return p.query == q })
		if s.lines[key] = line; len(line) == 0 {
			delete(s.lines, key)
		}
	}
}

func (s *store) leaveLines(q *query) {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.removeFromLinesLocked(q)
}

// moveUpLocked lets requests of this node start earlier.
func (s *store) moveUpLocked(key string, by, now int64, isBehind func(turn) bool) {
	for _, p := range s.lines[key] {
		if p.item.turn.startsAt > 0 && isBehind(p.item.turn) {
			p.item.turn.startsAt -= min(by, p.item.turn.startsAt-1)
			at, _ := p.query.startsAt()
			p.query.timer.Reset(time.Duration(at - now))
		}
	}
}

// listen receives the messages that the script sends when tokens return to a bucket with a line, or when a request gets a slot. If one is
// lost, some requests wait longer than they must.
func (l *Limiter) listen() {
	if l.redis == nil {
		return
	}
	prefix, _, _ := strings.Cut(l.prefix, "{") // as in the script
	l.running.Go(func() {
		channel := l.redis.client.Subscribe(l.ctx, prefix+"line")
		defer channel.Close()
		var refused redis.Error
		if _, err := channel.ReceiveTimeout(l.ctx, l.redis.dialTimeout); errors.As(err, &refused) {
			l.log.Warn().Err(err).Msg("limiter: redis sends no messages, so requests in a line wait although others have left it")
			return
		}
		l.renewAllSlots() // there may have been messages before
		messages := channel.Channel()
		for {
			select {
			case <-l.ctx.Done():
				return
			case m := <-messages:
				start := time.Now()
				l.store.receive(m.Payload, l.slotPrefix, l.now())
				time.Sleep(9 * time.Since(start)) // clients that come and leave all the time use at most a tenth of a core
			}
		}
	})
}

// receive handles a message of the script.
func (s *store) receive(message, ownSlots string, now int64) {
	if started, isSlot := strings.CutPrefix(message, "start "); !isSlot {
		s.tokensReturned(message, now)
	} else if strings.HasPrefix(started, ownSlots) {
		name, key, _ := strings.Cut(started, " ")
		s.slotGiven(key, name, now)
	}
}

// tokensReturned lets the requests move up that came later than the one that has left, but before the message.
func (s *store) tokensReturned(message string, now int64) {
	var place, tokens, returned int64 // microseconds
	fields := strings.SplitN(message, " ", 4)
	n, _ := fmt.Sscan(message, &place, &tokens, &returned)
	if n < 3 || len(fields) < 4 || tokens <= 0 || tokens > returned+1 || returned > mostReturned {
		return // somebody else has sent it
	}
	tokens, returned = tokens*int64(time.Microsecond), returned*int64(time.Microsecond)
	s.mu.Lock()
	defer s.mu.Unlock()
	s.moveUpLocked(fields[3], tokens, now, func(t turn) bool { return t.place > place && t.returned < returned })
	if b := s.buckets[fields[3]]; b != nil && b.redis.returned < returned {
		before := b.redis.returned
		b.redis.returned = returned
		b.returned += returned - before
		b.redis.fullAt -= returned - before
		b.fullAt -= returned - before
	}
}
