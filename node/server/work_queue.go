package server

import (
	"sync"
	"sync/atomic"
	"time"
)

// roundSize is how many pieces of new work start in a round, for each core. Go's network poller reports 128 sockets at
// a time, and a forwarded request needs two reports. So a larger round would not let more requests through.
const roundSize = 64

// workQueue lets the requests in progress finish before new ones start.
//
// Go's scheduler has no priorities. If all new work entered its run queue, each reply of Redis or an upstream would
// wait behind all of it, and every request would be late. So new work starts in rounds, as in an event loop: after
// roundSize pieces, the rest sleeps until the network poller has reported the replies that have arrived meanwhile.
//
// The queue is work-conserving: on a node with free CPU, a round ends within microseconds. It counts neither requests
// that wait for an upstream nor the time in which the process does not run. Its waiting time is therefore the evidence
// for load shedding, see shedding.go.
type workQueue struct {
	awaitPoll func() // see [pollBarrier.wait]
	cores     int

	permits atomic.Int64 // how much more work can start in this round; negative once it is full

	mu         sync.Mutex // guards the fields below
	isRunning  bool       // a goroutine is in runRounds; otherwise nothing waits
	waiting    [priorities][]waiter
	saturation saturation // for how long the queue has not been empty
}

// priority orders the work in a [workQueue]. Work of the same priority starts in the order of its arrival.
type priority int

const (
	admittedWork priority = iota // follows from work that has waited already, such as the streams of one read
	newWork
	priorities
)

// waiter is a sleeping goroutine.
type waiter struct {
	since time.Time
	start chan time.Duration // receives the result of [workQueue.wait]
}

// wait blocks until a piece of work may start. since is when it began to wait elsewhere, or zero. If the node is
// overloaded, wait returns how long the work has waited, and otherwise 0. A nil queue does not block.
func (q *workQueue) wait(p priority, since time.Time) (delay time.Duration) {
	if q == nil || q.permits.Add(-1) >= 0 {
		return 0
	}

	q.mu.Lock()
	if !q.isRunning {
		// This work is the last of its round, so a node that gets one request at a time never waits.
		q.endRoundLocked()
		q.mu.Unlock()
		return 0
	}

	start := q.enqueueLocked(p, since)
	q.mu.Unlock()
	return <-start
}

// waitForNextRound ends the current round even if it has room left, and blocks until the next one begins.
func (q *workQueue) waitForNextRound() {
	q.mu.Lock()
	if !q.isRunning {
		q.endRoundLocked()
	}
	start := q.enqueueLocked(admittedWork, time.Time{})
	q.mu.Unlock()

	<-start
}

func (q *workQueue) endRoundLocked() {
	q.permits.Store(0)
	q.isRunning = true
	go q.runRounds() // returns when nothing waits
}

func (q *workQueue) enqueueLocked(p priority, since time.Time) (start <-chan time.Duration) {
	if since.IsZero() {
		since = time.Now()
	}

	w := waiter{since: since, start: make(chan time.Duration, 1)}
	q.waiting[p] = append(q.waiting[p], w)
	return w.start
}

// runRounds begins a new round after each poll of the network, until one has room for all that waits.
func (q *workQueue) runRounds() {
	for {
		q.awaitPoll()
		if isEmpty := q.beginRound(); isEmpty {
			return
		}
	}
}

// beginRound starts the work that is next. It reports whether the round has room left.
func (q *workQueue) beginRound() (isEmpty bool) {
	q.mu.Lock()
	defer q.mu.Unlock()

	now := time.Now()
	q.saturation.extend(now)

	room := roundSize * q.cores
	for p, waiting := range q.waiting {
		starting := waiting[:min(room, len(waiting))]
		for _, w := range starting {
			if q.saturation.isOverload() {
				w.start <- now.Sub(w.since)
			} else {
				w.start <- 0
			}
		}

		clear(starting)
		q.waiting[p] = waiting[len(starting):]
		room -= len(starting)
	}
	if room == 0 {
		return false
	}

	q.permits.Store(int64(room))
	q.saturation = saturation{}
	q.isRunning = false
	return true
}

// queueState is a snapshot of a [workQueue].
type queueState struct {
	length       int
	delay        time.Duration // how long the next new work has waited
	isOverloaded bool
}

func (q *workQueue) state() queueState {
	q.mu.Lock()
	defer q.mu.Unlock()

	state := queueState{
		length:       len(q.waiting[admittedWork]) + len(q.waiting[newWork]),
		isOverloaded: q.saturation.isOverload(),
	}
	if waiting := q.waiting[newWork]; len(waiting) > 0 {
		state.delay = time.Since(waiting[0].since)
	}
	return state
}
