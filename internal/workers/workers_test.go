package workers

import (
	"testing"
	"testing/synctest"
	"time"
)

func TestJobsDoNotWaitForEachOther(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		started := make(chan int, 3)
		finish := make(chan struct{})
		pool := New(func(job int) {
			started <- job
			<-finish
		})
		defer pool.Close() // synctest fails if a worker is left
		defer close(finish)

		for job := range 3 {
			pool.Go(job)
		}
		synctest.Wait()

		if len(started) != 3 {
			t.Errorf("%d jobs have started, want 3", len(started))
		}
	})
}

func TestWorkerWaitsASecondForTheNextJob(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		pool := New(func(int) {})
		giveToIdleWorker := func() bool {
			select {
			case pool.next <- 1:
				return true
			default:
				return false
			}
		}
		pool.Go(1)

		synctest.Sleep(idleTime - time.Millisecond)
		if !giveToIdleWorker() {
			t.Error("the worker has exited early")
		}

		synctest.Sleep(idleTime)
		if giveToIdleWorker() {
			t.Error("the worker is still waiting")
		}
	})
}
