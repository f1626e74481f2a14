package overload

import (
	"container/heap"
	"container/list"
	"time"
)

// fairQueue has the waiting requests of a gate, grouped by caller. It also counts each caller's running requests, but
// only those that went through the queue, which means that they arrived while there was a limit.
type fairQueue struct {
	callers  map[callerKey]*caller
	turns    callerHeap // the callers with waiting requests
	requests list.List  // of *Request, oldest first
}

type callerKey struct {
	name     string
	priority Priority
}

// caller has the requests of one caller with one priority. It exists as long as it has running or waiting requests.
type caller struct {
	callerKey
	running  int
	servedAt time.Duration // when its latest request started
	requests list.List     // of the waiting *Request, oldest first
	index    int           // its position in turns, while it has waiting requests
}

// len returns the number of waiting requests.
func (q *fairQueue) len() int { return q.requests.Len() }

// push adds a waiting request.
func (q *fairQueue) push(r *Request) {
	key := callerKey{name: r.Caller, priority: r.Priority}
	if q.callers[key] == nil {
		if q.callers == nil {
			q.callers = map[callerKey]*caller{}
		}
		q.callers[key] = &caller{callerKey: key}
	}
	c := q.callers[key]

	r.caller = c
	r.inQueue = q.requests.PushBack(r)
	r.inCaller = c.requests.PushBack(r)

	if c.requests.Len() == 1 {
		heap.Push(&q.turns, c)
	}
	q.update(c)
}

// nextCaller returns the caller that pop serves next. The queue must not be empty.
func (q *fairQueue) nextCaller() *caller { return q.turns.callers[0] }

// pop removes and returns the next request to serve. The request counts as running until release is called.
func (q *fairQueue) pop(now time.Duration) *Request {
	c := q.nextCaller()
	r := q.turns.nextOf(c)

	c.running++
	c.servedAt = now
	q.remove(r)
	return r
}

// release records that a request from pop has finished, so that its caller has one running request fewer.
func (q *fairQueue) release(r *Request) {
	r.caller.running--
	q.update(r.caller)
}

// remove takes a waiting request out of the queue.
func (q *fairQueue) remove(r *Request) {
	c := r.caller
	if c.requests.Len() == 1 {
		heap.Remove(&q.turns, c.index)
	}

	q.requests.Remove(r.inQueue)
	c.requests.Remove(r.inCaller)
	r.inQueue = nil
	r.inCaller = nil

	q.update(c)
}

// update moves a caller to its new position in the heap, or deletes it if it has no requests left. It must be called
// after each change to the caller.
func (q *fairQueue) update(c *caller) {
	if c.requests.Len() > 0 {
		heap.Fix(&q.turns, c.index)
	} else if c.running == 0 {
		delete(q.callers, c.callerKey)
	}
}

// setNewestFirst chooses whether the newest or the oldest request of a caller is served first.
func (q *fairQueue) setNewestFirst(newestFirst bool) {
	if q.turns.newestFirst != newestFirst {
		q.turns.newestFirst = newestFirst
		heap.Init(&q.turns)
	}
}

// victim returns the request to evict from a full queue: one with the lowest priority, from the caller with the most
// waiting requests. To save time, it only compares the newest request and the 32 oldest. A caller that fills the queue
// is likely to own some of them.
func (q *fairQueue) victim() *Request {
	const candidates = 32

	victim := q.requests.Back().Value.(*Request)
	e := q.requests.Front()
	for n := 0; e != nil && n < candidates; n++ {
		r := e.Value.(*Request)
		e = e.Next()

		isLessImportant := r.Priority < victim.Priority
		hasLongerQueue := r.Priority == victim.Priority && r.caller.requests.Len() > victim.caller.requests.Len()
		if isLessImportant || hasLongerQueue {
			victim = r
		}
	}
	return victim
}

// callerHeap implements [heap.Interface]. The first caller is served next.
type callerHeap struct {
	callers     []*caller
	newestFirst bool
}

// nextOf returns the request of a caller that is served next.
func (h *callerHeap) nextOf(c *caller) *Request {
	if h.newestFirst {
		return c.requests.Back().Value.(*Request)
	}
	return c.requests.Front().Value.(*Request)
}

// Less prefers the higher priority, then the caller with fewer running requests, and then the caller that was served
// longer ago. The arrival of their next requests breaks a tie.
func (h *callerHeap) Less(i, j int) bool {
	a := h.callers[i]
	b := h.callers[j]

	switch {
	case a.priority != b.priority:
		return a.priority > b.priority
	case a.running != b.running:
		return a.running < b.running
	case a.servedAt != b.servedAt:
		return a.servedAt < b.servedAt
	case h.newestFirst:
		return h.nextOf(a).arrived > h.nextOf(b).arrived
	default:
		return h.nextOf(a).arrived < h.nextOf(b).arrived
	}
}

func (h *callerHeap) Len() int { return len(h.callers) }

func (h *callerHeap) Swap(i, j int) {
	h.callers[i], h.callers[j] = h.callers[j], h.callers[i]
	h.callers[i].index = i
	h.callers[j].index = j
}

func (h *callerHeap) Push(x any) {
	c := x.(*caller)
	c.index = len(h.callers)
	h.callers = append(h.callers, c)
}

func (h *callerHeap) Pop() any {
	last := len(h.callers) - 1
	c := h.callers[last]

	h.callers[last] = nil
	h.callers = h.callers[:last]
	return c
}
