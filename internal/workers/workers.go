// Package workers runs jobs in goroutines that are reused.
//
// A new goroutine has a small stack, which a request outgrows several times, and each time the stack is copied. A
// worker keeps the stack that it has grown. The price is the memory of idle workers, for up to a second.
package workers

import "time"

// idleTime is the longest that a worker waits for another job before it exits.
const idleTime = time.Second

// Pool has as many workers as there are jobs. It neither limits nor queues them.
type Pool[Job any] struct {
	run  func(Job)
	next chan Job // passes a job to an idle worker
}

// New returns a pool that calls run for each job.
func New[Job any](run func(Job)) *Pool[Job] {
	return &Pool[Job]{run: run, next: make(chan Job)}
}

// Go runs a job in an idle worker, or else in a new one. It does not block, and is safe for concurrent use.
func (p *Pool[Job]) Go(job Job) {
	select {
	case p.next <- job:
	default:
		go p.work(job)
	}
}

// Close makes the workers exit as soon as they are idle. Go must not be called afterwards.
func (p *Pool[Job]) Close() { close(p.next) }

// work runs job, and then further ones. It exits if it has none, and idleTime has passed since it began the last one.
func (p *Pool[Job]) work(job Job) {
	idle := time.NewTimer(idleTime)

	for isOpen := true; isOpen; {
		p.run(job)

		select {
		case job, isOpen = <-p.next:
			idle.Reset(idleTime)
		case <-idle.C:
			return
		}
	}
}
