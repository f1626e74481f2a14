package redisclient_test

import (
	"bytes"
	"context"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/rs/zerolog"

	"github.com/go-api-gateway-pro/gateway/internal/redisclient"
	"github.com/go-api-gateway-pro/gateway/tests/harness/fakeredis"
	"github.com/go-api-gateway-pro/gateway/tests/harness/testutil"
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

func TestRefusedNonceIsLogged(t *testing.T) {
	t.Parallel()
	f := func(name, refusedCommand string, wantLines int) {
		t.Helper()
		t.Run(name, func(t *testing.T) {
			t.Helper()
			synctest.Test(t, func(t *testing.T) {
				// The server gets a command that it does not know, as if its proxy lacked the real one.
				server := fakeredis.New(t)
				server.Requests(func(b []byte) ([]byte, bool) {
					if bytes.Contains(b, []byte("probes:nonce")) {
						b = bytes.Replace(b, []byte("\n"+refusedCommand+"\r"), []byte("\nxxx\r"), 1)
					}
					return b, true
				})

				var log testutil.Buffer
				node := redisclient.NewHealth(server.Connect(""), redisclient.HealthOptions{
					Now: func() int64 { return time.Now().UnixNano() },
					Log: zerolog.New(&log),
				})
				ctx, stop := context.WithTimeout(t.Context(), 30*time.Second)
				defer stop()
				node.Run(ctx)

				got := log.Count("cannot check that all nodes use the same server", "lacks a command")
				if got != wantLines || !node.IsAvailable() {
					t.Errorf("got %d lines, want %d; Redis is available: %t\n%s", got, wantLines, node.IsAvailable(), &log)
				}
			})
		})
	}

	f("nothing is refused", "none", 0)
	f("GET", "get", 1)
	f("SET", "set", 1)
	f("DEL", "del", 1) // the server's keys do not expire here, so the node deletes the nonce
}
