package breaker

import (
	"sync"
	"testing"

	"github.com/go-api-gateway-pro/gateway/tests/harness/testutil"
)

// Requests, messages, ticks and reloads happen at the same time, for the race detector. Afterwards, no breaker may be
// stuck, for example with a probe that never ends.
func TestConcurrentUseLeavesNoBreakerStuck(t *testing.T) {
	t.Parallel()
	members := func() []string { return []string{"sender", "receiver"} }
	sender := NewGroup(Options{Self: "sender", Members: members})
	receiver := NewGroup(Options{Self: "receiver", Members: members})

	var mu sync.Mutex
	var inbox [][]byte
	sender.SetBroadcast(func(message []byte) {
		mu.Lock()
		defer mu.Unlock()
		inbox = append(inbox, message)
	})
	deliver := func() {
		mu.Lock()
		pending := inbox
		inbox = nil
		mu.Unlock()
		for _, message := range pending {
			if err := receiver.Merge(message); err != nil {
				t.Error(err)
			}
		}
	}

	// With these settings, the breakers open and close all the time.
	config := Config{Failures: 3, FailureRatio: 0.5, WindowMS: 100, OpenMS: 1}
	breakers := []*Breaker{
		sender.Add(Backend{Name: backend, Config: config}),
		receiver.Add(Backend{Name: backend, Config: config}),
	}

	// Four clients cycle through the results, while a fifth goroutine does all the rest. The counts are arbitrary.
	results := []Result{Neutral, Success, Failure}
	var running sync.WaitGroup
	for client := range 4 {
		running.Go(func() {
			for request := range 3000 {
				for i, breaker := range breakers {
					if ticket, ok := breaker.Admit(); ok {
						breaker.Done(ticket, results[(client+request+i)%len(results)])
					}
				}
			}
		})
	}
	running.Go(func() {
		for range 300 {
			deliver()
			receiver.Tick()
			receiver.Status()
			breakers[0].Configure(config)
		}
	})
	running.Wait()
	deliver()

	for _, breaker := range breakers {
		testutil.Eventually(t, "successes close the breaker", func() bool {
			if ticket, ok := breaker.Admit(); ok {
				breaker.Done(ticket, Success)
			}
			return breaker.AdmitsAll()
		})
	}
}
