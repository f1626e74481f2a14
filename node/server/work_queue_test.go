package server

import (
	"io"
	"testing"
	"testing/synctest"
	"time"

	"github.com/go-api-gateway-pro/gateway/tests/harness/testutil"
)

// steppedQueue is a queue for one core whose rounds the test begins. Use it in a synctest bubble.
type steppedQueue struct {
	*workQueue
	polls chan struct{}
}

// newFullQueue returns a queue whose current round is full.
func newFullQueue(t *testing.T) steppedQueue {
	polls := make(chan struct{})
	t.Cleanup(func() { close(polls) })

	q := steppedQueue{workQueue: &workQueue{awaitPoll: func() { <-polls }, cores: 1}, polls: polls}
	q.wait(newWork, time.Time{})
	return q
}

// add lets n pieces of work wait. Each sends its delay to the channel when it starts.
func (q steppedQueue) add(n int, p priority) chan time.Duration {
	started := make(chan time.Duration, n)
	for range n {
		go func() { started <- q.wait(p, time.Time{}) }()
	}
	synctest.Wait()
	return started
}

// runRounds begins n rounds, each after the time lag.
func (q steppedQueue) runRounds(n int, lag time.Duration) {
	for range n {
		time.Sleep(lag)
		q.polls <- struct{}{}
		synctest.Wait()
	}
}

func TestWorkStartsInRounds(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		q := newFullQueue(t)
		first := q.add(roundSize, newWork)
		second := q.add(1, newWork)
		admitted := q.add(1, admittedWork)

		q.runRounds(1, 0)
		if len(admitted) != 1 || len(first) != roundSize-1 || len(second) != 0 {
			t.Errorf("%d admitted, %d old and %d new pieces have started, want 1, %d and 0",
				len(admitted), len(first), len(second), roundSize-1)
		}

		// The second round has room left, so further work needs no poll.
		q.runRounds(1, 0)
		if started := len(q.add(10, newWork)); started != 10 {
			t.Errorf("%d of 10 pieces have started at once", started)
		}
	})
}

func TestOnlyAStandingQueueIsOverload(t *testing.T) {
	t.Parallel()
	tests := []struct {
		name      string
		rounds    int
		lag       time.Duration // before each round
		wantDelay time.Duration // of the work in the last round
	}{
		{name: "a large burst on a fast node", rounds: 50, lag: 5 * time.Millisecond},
		{name: "a burst under a CPU quota", rounds: 10, lag: 100 * time.Millisecond},
		{name: "long pauses of the process", rounds: 3, lag: time.Minute},
		{name: "a standing queue", rounds: 11, lag: 100 * time.Millisecond, wantDelay: 1100 * time.Millisecond},
	}
	for _, test := range tests {
		t.Run(test.name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				q := newFullQueue(t)
				q.add((test.rounds-1)*roundSize, newWork)
				last := q.add(1, newWork)

				q.runRounds(test.rounds, test.lag)
				if delay := <-last; delay != test.wantDelay {
					t.Errorf("the delay is %v, want %v", delay, test.wantDelay)
				}

				// The queue has been empty, so the next burst is no overload.
				q.add(roundSize, newWork)
				next := q.add(1, newWork)
				q.runRounds(1, time.Minute)
				if delay := <-next; delay != 0 {
					t.Errorf("the next burst has the delay %v, want 0", delay)
				}
			})
		})
	}
}

// A byte that stayed in the pipe would fill it in the end, and block the queue for good.
func TestPollBarrierLeavesItsPipeEmpty(t *testing.T) {
	t.Parallel()
	barrier := testutil.Must(newPollBarrier())
	defer barrier.close()

	for range 3 {
		barrier.wait()
	}

	_ = barrier.writer.Close()
	if left := testutil.Must(io.ReadAll(barrier.reader)); len(left) > 0 {
		t.Errorf("%d bytes are left in the pipe", len(left))
	}
}

func TestClosedPollBarrierDoesNotBlock(t *testing.T) {
	t.Parallel()
	barrier := testutil.Must(newPollBarrier())

	if err := barrier.close(); err != nil {
		t.Error(err)
	}
	barrier.wait() // a shutdown must not hang
}
