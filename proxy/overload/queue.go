package overload

import (
	"cmp"
	"container/heap"
	"container/list"
	"time"
)

// fairQueue has the waiting requests of a gate, and the callers of the requests that have arrived under a limit.
type fairQueue struct {
	callers  map[callerKey]*caller
	turns    callerHeap // the callers with waiting requests
	requests list.List  // of *Request, oldest first
}

type callerKey struct {
	name     string
	priority Priority
}

// caller exists as long as it has running or waiting requests.
type caller struct {
	callerKey
	running  int
	servedAt time.Duration
	requests list.List // of *Request, oldest first
	index    int       // in turns, while it has waiting requests
}

func (q *fairQueue) len() int { return q.requests.Len() }

func (q *fairQueue) push(r *Request) {
	key := callerKey{r.Caller, r.Priority}
	if q.callers[key] == nil {
		if q.callers == nil {
			q.callers = map[callerKey]*caller{}
		}
		q.callers[key] = &caller{callerKey: key}
	}
	c := q.callers[key]
	r.caller, r.inQueue, r.inCaller = c, q.requests.PushBack(r), c.requests.PushBack(r)
	if c.requests.Len() == 1 {
		heap.Push(&q.turns, c)
	}
	q.update(c)
}

// pop removes the next request to serve. It counts as running until release is called.
func (q *fairQueue) pop(now time.Duration) *Request {
	c := q.turns.callers[0]
	r := q.turns.nextOf(c)
	c.running++
	c.servedAt = now
	q.remove(r)
	return r
}

func (q *fairQueue) release(r *Request) {
	r.caller.running--
	q.update(r.caller)
}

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

// update must follow each change of a caller.
func (q *fairQueue) update(c *caller) {
	if c.requests.Len() > 0 {
		heap.Fix(&q.turns, c.index)
	} else if c.running == 0 {
		delete(q.callers, c.callerKey)
	}
}

func (q *fairQueue) setNewestFirst(newestFirst bool) {
	if q.turns.newestFirst != newestFirst {
		q.turns.newestFirst = newestFirst
		heap.Init(&q.turns)
	}
}

// victim returns the request to evict from a full queue: one with the lowest priority, of the caller with the longest
// queue. It only compares the newest request and the oldest ones, because that is where such a caller shows.
func (q *fairQueue) victim() *Request {
	const candidates = 32
	victim := q.requests.Back().Value.(*Request)
	for e, n := q.requests.Front(), 0; e != nil && n < candidates; e, n = e.Next(), n+1 {
		r := e.Value.(*Request)
		longer := cmp.Compare(r.caller.requests.Len(), victim.caller.requests.Len())
		if cmp.Or(cmp.Compare(victim.Priority, r.Priority), longer) > 0 {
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

func (h *callerHeap) nextOf(c *caller) *Request {
	if h.newestFirst {
		return c.requests.Back().Value.(*Request)
	}
	return c.requests.Front().Value.(*Request)
}

func (h *callerHeap) Less(i, j int) bool {
	switch a, b := h.callers[i], h.callers[j]; {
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
	h.callers[i].index, h.callers[j].index = i, j
}

func (h *callerHeap) Push(c any) {
	c.(*caller).index = len(h.callers)
	h.callers = append(h.callers, c.(*caller))
}

func (h *callerHeap) Pop() any {
	last := len(h.callers) - 1
	c := h.callers[last]
	h.callers[last], h.callers = nil, h.callers[:last]
	return c
}
