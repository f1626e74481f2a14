package accuracy

import (
	"time"
)

const (
	redisTimeout   = 50 * time.Millisecond // the default of the gateway
	schedulerDelay = 2 * time.Millisecond  // of a timer, on a quiet machine
	maxLateTimers  = 0.01                  // with more, the machine is too busy to judge the gateway
)

// watchTimers measures until the returned function is called. That returns the ratio of timers that were more than
// schedulerDelay late, which shows how busy the machine was, including other processes.
//
// A timer ends every millisecond. With fewer, a short stall could delay many requests and no timer.
func watchTimers() (stop func() float64) {
	ended := make(chan struct{})
	result := make(chan float64)
	go func() {
		var late, all float64
		for due := time.Now(); ; due = due.Add(time.Millisecond) {
			select {
			case <-ended:
				result <- late / max(all, 1)
				return
			case <-time.After(time.Until(due)):
			}
			all++
			if time.Since(due) > schedulerDelay {
				late++
			}
		}
	}()
	return func() float64 {
		close(ended)
		return <-result
	}
}
