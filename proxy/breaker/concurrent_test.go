package breaker

import (
	"sync"
	"testing"

	"github.com/go-api-gateway-pro/gateway/tests/harness/testutil"
)

// TestConcurrentUse sends requests, messages, ticks and reloads at the same time, for the race detector. It
// also checks that every ticket is returned.
func TestConcurrentUse(t *testing.T) {
	t.Parallel()
	members := func() []string { return []string{"a", "b"} }
	a := NewGroup(Options{Self: "a", Members: members})
	b := NewGroup(Options{Self: "b", Members: members})
	var mu sync.Mutex
	var inbox [][]byte
	a.SetBroadcast(func(m []byte) {
		mu.Lock()
		defer mu.Unlock()
		inbox = append(inbox, m)
	})
	config := Config{Failures: 3, FailureRatio: 0.5, WindowMS: 100, OpenMS: 1}
	used := a.Add(Backend{Name: backend, Config: config})
	seen := b.Add(Backend{Name: backend, Config: config})
	var wg sync.WaitGroup
	for i := range 4 {
		wg.Go(func() {
			for n := range 3000 {
				for j, br := range []*Breaker{used, seen} {
					if ticket, ok := br.Admit(); ok {
						br.Done(ticket, Result((n+i+j)%3))
					}
				}
			}
		})
	}
	wg.Go(func() {
		for range 300 {
			mu.Lock()
			pending := inbox
			inbox = nil
			mu.Unlock()
			for _, m := range pending {
				if err := b.Merge(m); err != nil {
					t.Error(err)
				}
			}
			b.Tick()
			b.Status()
			used.Configure(config)
		}
	})
	wg.Wait()
	mu.Lock()
	for _, m := range inbox { // the last messages
		if err := b.Merge(m); err != nil {
			t.Error(err)
		}
	}
	mu.Unlock()
	for _, br := range []*Breaker{used, seen} {
		testutil.Eventually(t, "successes close the breaker", func() bool {
			if ticket, ok := br.Admit(); ok {
				br.Done(ticket, Success)
			}
			return br.lockFreeUntil.Load() == 0
		})
	}
}
