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

// startSettledPeers starts the peers 1 to count, and returns when they have seen each other for five seconds.
func startSettledPeers(t *testing.T, net *network, count int) (peers []*cluster.Peer) {
	t.Helper()
	for i := range count {
		peers = append(peers, net.startPeer(t, i+1, seed(1)))
	}
	waitWithin(t, convergence, "every peer sees all members", func() bool { return allSee(peers, count) })
	time.Sleep(5 * time.Second)
	return peers
}

// A crashed peer sends and receives nothing. Members that have left cannot confirm a suspicion, which must not delay
// it. The order of probes is random, but the limit also holds for the worst order. A peer probes one member every
// 0.7 s, and drops a member 4.2 s after a failed probe. docs/operate/cluster.md promises the 12 s.
func TestCrashIsNoticedWithin12Seconds(t *testing.T) {
	tests := []struct{ size, left, crashed int }{
		{size: 3, crashed: 1},
		{size: 5, crashed: 1},
		{size: 4, left: 2, crashed: 1},
		{size: 5, left: 2, crashed: 1},
		{size: 12, left: 9, crashed: 1},
		{size: 4, crashed: 2},
		{size: 5, crashed: 3},
	}
	for _, test := range tests {
		t.Run(fmt.Sprintf("of %d, %d leave and %d crash", test.size, test.left, test.crashed), func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				net := newNetwork(t)
				peers := startSettledPeers(t, net, test.size)

				// The last peers leave in good order.
				remaining := test.size - test.left
				for _, peer := range peers[remaining:] {
					if err := peer.Leave(t.Context()); err != nil {
						t.Fatal(err)
					}
				}

				// The last of the remaining peers crash: each ends up alone on its own side of a partition.
				survivors := peers[:remaining-test.crashed]
				sides := map[string]int{}
				for number := len(survivors) + 1; number <= remaining; number++ {
					sides[address(number)] = number
				}
				net.Partition(sides)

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
	const clusters, allowed = 100, 2 // usually none drops it; the 2 are slack for bad luck
	dropped := 0
	for range clusters {
		synctest.Test(t, func(t *testing.T) {
			net := newNetwork(t)
			peers := startSettledPeers(t, net, 5)

			// A probe fails after 0.7 s, and the suspicion then lasts 4.2 s. So a stall of 4.5 s is nearly the longest
			// that a peer can refute in time.
			const lastPeer = 5
			net.stall(lastPeer, 4500*time.Millisecond)
			for range 1200 { // watch for 12 s, in which a crash would be noticed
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
		peers := startSettledPeers(t, net, 3)

		var breakers []*breaker.Group // of each peer
		for _, peer := range peers {
			group := breaker.NewGroup(breaker.Options{Self: peer.Name(), Members: peer.Names})
			group.SetBroadcast(peer.AddState("breakers", group))
			breakers = append(breakers, group)
		}
		hasReportOfFirst := func(group *breaker.Group) bool { return slices.Contains(openedBy(group), "node-1") }

		net.BreakLink(address(1), address(2))
		openBreaker(breakers[0], "backend")

		synctest.Wait() // messages are delivered, but no time passes
		if !hasReportOfFirst(breakers[2]) {
			t.Error("the third peer does not have the report at once")
		}

		waitWithin(t, convergence, "the other end of the link has the report", func() bool {
			if !allSee(peers, 3) {
				t.Fatalf("the peers see %v members, want 3", sizes(peers))
			}
			breakers[0].Tick() // renews the report, which would expire after 30 s
			return hasReportOfFirst(breakers[1])
		})
	})
}

// A peer whose clock is off by more than 5 s, in either direction, is shown with that offset and causes one warning.
func TestWrongClockIsReported(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		net := newNetwork(t)
		logs := &testutil.Buffer{}
		registry := prometheus.NewRegistry()
		observer := net.startPeerWith(t, 1, func(o *cluster.Options) {
			o.Log = zerolog.New(logs)
			o.Registerer = registry
		})

		clock := testutil.NewRunningClock()
		skewed := net.startPeerWith(t, 2, func(o *cluster.Options) {
			o.Config.Join = []string{address(1)}
			o.Now = clock.Now
		})

		steps := []struct {
			offset       time.Duration
			wantOffset   time.Duration
			wantWarnings int // so far
		}{
			{offset: 4 * time.Second, wantOffset: 0, wantWarnings: 0}, // up to 5 s (maxClockOffset) count as 0
			{offset: 15 * time.Minute, wantOffset: 15 * time.Minute, wantWarnings: 1},
			{offset: 0, wantOffset: 0, wantWarnings: 1}, // corrected, so the next skew is warned of again
			{offset: -6 * time.Second, wantOffset: -6 * time.Second, wantWarnings: 2},
		}
		for _, step := range steps {
			clock.Set(time.Now().Add(step.offset))
			time.Sleep(time.Minute) // the observer reads the other clock in the responses to its probes

			// New metadata must not reset the offset.
			skewed.SetMeta(func(meta *cluster.Meta) { meta.WithoutRedis = !meta.WithoutRedis })
			time.Sleep(200 * time.Millisecond) // two rounds of gossip

			if got := observer.Members()[1].ClockOffset; got != step.wantOffset { // sorted by name, so node-2
				t.Errorf("clock off by %s: got %s, want %s", step.offset, got, step.wantOffset)
			}
			if got := strings.Count(logs.String(), "node clock is skewed"); got != step.wantWarnings {
				t.Errorf("clock off by %s: got %d warnings so far, want %d", step.offset, got, step.wantWarnings)
			}

			want := step.wantOffset.Abs().Seconds()
			if got := gatherMetrics(t, registry).Sum("gateway_cluster_clock_offset_seconds"); got != want {
				t.Errorf("clock off by %s: the metric is %v, want %v", step.offset, got, want)
			}
		}
	})
}
