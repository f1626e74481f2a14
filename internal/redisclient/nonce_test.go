package redisclient_test

import (
	"context"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/go-api-gateway-pro/gateway/internal/redisclient"
	"github.com/go-api-gateway-pro/gateway/tests/harness/fakeredis"
)

func TestNonces(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		ctx, stop := context.WithCancel(t.Context())
		var running sync.WaitGroup
		defer running.Wait()
		defer stop()

		start := func(server *fakeredis.Server) *redisclient.Health {
			now := func() int64 { return time.Now().UnixNano() }
			node := redisclient.NewHealth(server.Connect(""), redisclient.HealthOptions{Now: now})
			running.Go(func() { node.Run(ctx) })
			time.Sleep(300 * time.Millisecond) // so that the nodes probe at different times
			return node
		}

		first, second := fakeredis.New(t), fakeredis.New(t)
		link := first.Link()
		a, b, elsewhere := start(first), start(link), start(second)

		pass := func(d time.Duration) {
			t.Helper()
			const step = 100 * time.Millisecond
			for range d / step {
				time.Sleep(step)
				synctest.Wait()
				first.FastForward(step)
				second.FastForward(step)

				if a.Nonces().AreKnown() && b.Nonces().AreKnown() && !a.Nonces().Overlap(b.Nonces()) {
					t.Fatalf("the nodes of one server have the nonces %q and %q", a.Nonces(), b.Nonces())
				}
			}
		}

		pass(10 * time.Second)
		if !a.Nonces().AreKnown() || !elsewhere.Nonces().AreKnown() || a.Nonces().Overlap(elsewhere.Nonces()) {
			t.Errorf("the nodes of two servers have the nonces %q and %q", a.Nonces(), elsewhere.Nonces())
		}

		// Outages of many lengths, so that the node returns at each point in the life of a nonce.
		for seconds := range time.Duration(20) {
			old := b.Nonces()
			link.Requests(fakeredis.Lose)
			pass(seconds * time.Second)
			link.Requests(nil)

			for range 20 {
				pass(time.Second)
				if seconds > 10 && b.Nonces().AreKnown() && b.Nonces().Overlap(old) {
					t.Fatalf("after an outage of %d s, the node reports a nonce from before it", seconds)
				}
			}

			if !b.Nonces().AreKnown() {
				t.Fatalf("after an outage of %d s, the nonces stay unknown", seconds)
			}
		}
	})
}
