package integration

import (
	"fmt"
	"slices"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/prometheus/client_golang/prometheus"
	"github.com/rs/zerolog"

	"github.com/go-api-gateway-pro/gateway/cluster"
	"github.com/go-api-gateway-pro/gateway/proxy/breaker"
	"github.com/go-api-gateway-pro/gateway/tests/harness/testutil"
)

// settledPeers returns n peers that have seen each other for a while, in the order of their addresses.
func settledPeers(t *testing.T, net *network, n int) (peers []*cluster.Peer) {
	t.Helper()
	for i := range n {
		peers = append(peers, net.startPeer(t, i+1, 1))
	}
	waitWithin(t, convergence, "every peer sees all members", func() bool { return allSee(peers, n) })
	time.Sleep(5 * time.Second)
	return peers
}

// A crashed peer sends and receives nothing. Members that have left cannot confirm a suspicion, which must not delay
// it. The order of probes is random, but the limit also holds for the worst order.
func TestCrashIsNoticedWithin12Seconds(t *testing.T) {
	for _, c := range []struct{ size, left, crashed int }{
		{size: 3, left: 0, crashed: 1},
		{size: 5, left: 0, crashed: 1},
		{size: 4, left: 2, crashed: 1},
		{size: 5, left: 2, crashed: 1},
		{size: 12, left: 9, crashed: 1},
		{size: 4, left: 0, crashed: 2},
		{size: 5, left: 0, crashed: 3},
	} {
		t.Run(fmt.Sprintf("of %d, %d leave and %d crash", c.size, c.left, c.crashed), func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				net := newNetwork(t)
				peers := settledPeers(t, net, c.size)

				for _, p := range peers[c.size-c.left:] {
					if err := p.Leave(t.Context()); err != nil {
						t.Fatal(err)
					}
				}

				survivors := peers[:c.size-c.left-c.crashed]
				groups := map[string]int{}
				for i := range c.crashed {
					groups[address(len(survivors)+i+1)] = i + 1
				}
				net.Partition(groups)

				waitWithin(t, 12*time.Second, "the survivors see only each other", func() bool {
					return allSee(survivors, len(survivors))
				})
			})
		})
	}
}

// On a busy machine, a process can stall for seconds. It stays a member, unless its refutation misses a peer. Gossip is
// random, so that happens in about one cluster of 3,000.
func TestStalledPeerStaysMember(t *testing.T) {
	const clusters, allowed = 100, 2
	dropped := 0
	for range clusters {
		synctest.Test(t, func(t *testing.T) {
			net := newNetwork(t)
			peers := settledPeers(t, net, 5)

			net.stall(5, 4500*time.Millisecond)
			for range 1200 {
				time.Sleep(10 * time.Millisecond)
				if !allSee(peers, 5) {
					dropped++
					return
				}
			}
		})
	}

	if dropped > allowed {
		t.Errorf("%d of %d clusters have dropped the member, want at most %d", dropped, clusters, allowed)
	}
}

// With one broken link, all peers stay members. A message reaches the third peer at once, and the other end of the link
// through the third peer's anti-entropy.
func TestStateCrossesBrokenLink(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		net := newNetwork(t)
		peers := settledPeers(t, net, 3)

		var groups []*breaker.Group
		for _, p := range peers {
			g := breaker.NewGroup(breaker.Options{Self: p.Name(), Members: p.Names})
			g.SetBroadcast(p.AddState("breakers", g))
			groups = append(groups, g)
		}

		net.BreakLink(address(1), address(2))
		b := groups[0].Add(breaker.Backend{Name: "backend", Config: breaker.DefaultConfig()})
		for range breaker.DefaultConfig().Failures {
			ticket, _ := b.Admit()
			b.Done(ticket, breaker.Failure)
		}

		hasReport := func(g *breaker.Group) bool {
			return slices.ContainsFunc(g.Status(), func(s breaker.Status) bool {
				return slices.Contains(s.By, "node-1")
			})
		}
		synctest.Wait()
		if !hasReport(groups[2]) {
			t.Error("the third peer does not have the report at once")
		}

		waitWithin(t, convergence, "the other end of the link has the report", func() bool {
			if !allSee(peers, 3) {
				t.Fatalf("the peers see %v members, want 3", sizes(peers))
			}
			groups[0].Tick() // renews the report
			return hasReport(groups[1])
		})
	})
}

func TestWrongClockIsReported(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		net := newNetwork(t)
		logs := &testutil.Buffer{}
		registry := prometheus.NewRegistry()
		observer := net.startPeerWith(t, func(o *cluster.Options) {
			o.Log = zerolog.New(logs)
			o.Registerer = registry
		}, 1)

		clock := testutil.NewRunningClock()
		other := net.startPeerWith(t, func(o *cluster.Options) {
			o.Now = clock.Now
		}, 2, 1)

		for _, step := range []struct {
			offset, want time.Duration
			warnings     int
		}{
			{offset: 4 * time.Second, want: 0, warnings: 0},
			{offset: 15 * time.Minute, want: 15 * time.Minute, warnings: 1},
			{offset: 0, want: 0, warnings: 1},
			{offset: -6 * time.Second, want: -6 * time.Second, warnings: 2},
		} {
			clock.Set(time.Now().Add(step.offset))
			time.Sleep(time.Minute)
			other.SetMeta(func(f *cluster.Meta) { f.WithoutRedis = !f.WithoutRedis }) // must not reset the offset
			time.Sleep(200 * time.Millisecond)

			if got := observer.Members()[1].ClockOffset; got != step.want {
				t.Errorf("clock off by %s: got %s, want %s", step.offset, got, step.want)
			}
			if got := strings.Count(logs.String(), "node clock is skewed"); got != step.warnings {
				t.Errorf("clock off by %s: got %d warnings so far, want %d", step.offset, got, step.warnings)
			}

			families, _ := registry.Gather()
			for _, family := range families {
				got := family.GetMetric()[0].GetGauge().GetValue()
				if family.GetName() == "gateway_cluster_clock_offset_seconds" && got != step.want.Abs().Seconds() {
					t.Errorf("clock off by %s: the metric is %v", step.offset, got)
				}
			}
		}
	})
}
