package integration

import (
	"slices"
	"testing"
	"testing/synctest"
	"time"

	"github.com/go-api-gateway-pro/gateway/cluster"
)

// These tests run peers with the timeouts of production, but with fake time: package synctest moves
// the clock on whenever all goroutines wait. So a minute takes no time, however slow the machine is.
// They do not run beside other tests, because they use all the CPU time that they get.

const (
	// usualConvergence is how long the peers need to agree on their members. Gossip is random, so a message can miss
	// a peer. It then learns the rest by anti-entropy with random members, every 15 seconds. So one of several
	// clusters may need up to convergence.
	usualConvergence = 20 * time.Second
	convergence      = 5 * time.Minute
)

// checkConvergence checks the times that several clusters have needed.
func checkConvergence(t *testing.T, times []time.Duration) {
	t.Helper()
	slices.Sort(times)
	if len(times) > 1 && times[len(times)-2] > usualConvergence { // -run may select a single cluster
		t.Errorf("the clusters needed %v to agree on their members, want at most %s for all but one",
			times, usualConvergence)
	}
}

// sizes returns how many members each peer sees.
func sizes(peers []*cluster.Peer) []int {
	var out []int
	for _, p := range peers {
		out = append(out, p.Size())
	}
	return out
}

// allSee reports whether each peer sees this number of members.
func allSee(peers []*cluster.Peer, want int) bool {
	return !slices.ContainsFunc(sizes(peers), func(n int) bool { return n != want })
}

// waitWithin waits until ok returns true, and returns how long that took in fake time.
func waitWithin(t *testing.T, limit time.Duration, condition string, ok func() bool) time.Duration {
	t.Helper()
	start := time.Now()
	for !ok() {
		if time.Since(start) > limit {
			t.Fatalf("not true within %s: %s", limit, condition)
		}
		time.Sleep(50 * time.Millisecond)
	}
	return time.Since(start)
}

// startPeers starts n peers. Each knows only the address of the next one, which does not run yet.
func startPeers(t *testing.T, net *network, n int) (peers []*cluster.Peer) {
	t.Helper()
	for i := n; i > 0; i-- {
		peers = append(peers, net.startPeer(t, i, max(i-1, 1)))
	}
	return peers
}

func TestPeersFormClusterInAnyOrder(t *testing.T) {
	var times []time.Duration
	for range 3 {
		synctest.Test(t, func(t *testing.T) {
			peers := startPeers(t, newNetwork(t), 9)
			took := waitWithin(t, convergence, "every peer sees nine members", func() bool { return allSee(peers, 9) })
			times = append(times, took)
		})
	}
	checkConvergence(t, times)
}

func TestClusterMergesAfterPartition(t *testing.T) {
	var times []time.Duration
	for _, duration := range []time.Duration{3 * time.Second, time.Minute, 30 * time.Minute} {
		t.Run(duration.String(), func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) { times = append(times, checkPartition(t, duration)) })
		})
	}
	checkConvergence(t, times)
}

// checkPartition returns how long the cluster needed to merge.
func checkPartition(t *testing.T, duration time.Duration) time.Duration {
	net := newNetwork(t)
	peers := startPeers(t, net, 9)
	waitWithin(t, convergence, "every peer sees nine members", func() bool { return allSee(peers, 9) })
	time.Sleep(time.Minute)

	net.Partition(map[string]int{address(1): 1, address(2): 1, address(3): 1})
	time.Sleep(duration)
	if duration >= time.Minute {
		waitWithin(t, convergence, "the six and the three peers see only each other", func() bool {
			return slices.Equal(sizes(peers), []int{6, 6, 6, 6, 6, 6, 3, 3, 3})
		})
	}

	net.Partition(nil)
	took := waitWithin(t, convergence, "every peer sees nine members again", func() bool { return allSee(peers, 9) })

	// For some seconds a peer may still remove another that it suspected during the partition.
	time.Sleep(2 * time.Minute)
	if !allSee(peers, 9) {
		t.Errorf("the cluster did not stay together: the peers see %v members", sizes(peers))
	}
	return took
}

// The two peers know each other's address only from the time before the partition: the peer in their
// join lists has left.
func TestClusterMergesWithoutSeed(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		net := newNetwork(t)
		seed := net.startPeer(t, 1)
		pair := []*cluster.Peer{net.startPeer(t, 2, 1), net.startPeer(t, 3, 1)}
		waitWithin(t, usualConvergence, "both see three members", func() bool { return allSee(pair, 3) })

		if err := seed.Leave(t.Context()); err != nil {
			t.Fatal(err)
		}

		net.Partition(map[string]int{address(3): 1})
		waitWithin(t, 30*time.Second, "each sees only itself", func() bool { return allSee(pair, 1) })
		time.Sleep(10 * time.Minute)

		net.Partition(nil)
		took := waitWithin(t, usualConvergence, "both see two members again", func() bool { return allSee(pair, 2) })
		t.Logf("the cluster merged after %s", took)
	})
}

// The others receive the last message of a peer that leaves, and do not try to reach its address again, as they would
// after a failure.
func TestPeersNoticeLeave(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		net := newNetwork(t)
		others := []*cluster.Peer{net.startPeer(t, 1), net.startPeer(t, 2, 1)}
		leaver := net.startPeer(t, 3, 1)
		waitWithin(t, usualConvergence, "each peer sees three members", func() bool {
			return allSee(others, 3) && leaver.Size() == 3
		})

		received := make(chan string, 2)
		others[0].Handle("notes", func(message []byte) error {
			received <- string(message)
			return nil
		})
		send := leaver.Handle("notes", func([]byte) error { return nil })
		send([]byte("the last"))

		for range 2 {
			if err := leaver.Leave(t.Context()); err != nil {
				t.Fatal(err)
			}
		}
		waitWithin(t, time.Second, "the others see two members", func() bool { return allSee(others, 2) })
		if len(received) != 1 || <-received != "the last" {
			t.Error("the last message of the peer that left is lost")
		}

		leaver.Join(t.Context())
		send([]byte("after leaving")) // must do nothing

		next := net.startPeer(t, 3)
		time.Sleep(10 * time.Minute)
		if next.Size() != 1 || !allSee(others, 2) {
			t.Errorf("the others joined the next peer at the address: it sees %d members, they see %v",
				next.Size(), sizes(others))
		}
	})
}

// Without Redis, each node enforces its part of a limit. After a scale-down, the join lists still name the nodes that
// have left.
func TestPeersThatLeftAreNotExpected(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		net := newNetwork(t)
		var peers []*cluster.Peer
		for i := range 5 {
			peers = append(peers, net.startPeer(t, i+1, 1, 2, 3, 4, 5))
		}

		expect := func(want int, when string) {
			t.Helper()
			waitWithin(t, convergence, "every peer sees all others", func() bool { return allSee(peers, len(peers)) })
			time.Sleep(time.Minute) // several lookups of the join list
			for _, p := range peers {
				if got := p.Expected(); got != want {
					t.Errorf("%s: %s expects %d nodes, want %d", when, p.Name(), got, want)
				}
			}
		}

		expect(5, "at first")

		for _, p := range peers[3:] {
			if err := p.Leave(t.Context()); err != nil {
				t.Fatal(err)
			}
		}
		peers = peers[:3]
		expect(3, "after two have left")

		peers = append(peers, net.startPeer(t, 4, 1))
		expect(4, "after one has come back")

		net.Partition(map[string]int{address(4): 1})
		peers = peers[:3]
		expect(4, "while it is isolated")
	})
}

// Measures what gossip sends while nothing happens.
func TestIdleGossipTraffic(t *testing.T) {
	const n, duration = 9, 2 * time.Minute
	synctest.Test(t, func(t *testing.T) {
		net := newNetwork(t)
		peers := startPeers(t, net, n)
		waitWithin(t, convergence, "every peer sees all members", func() bool { return allSee(peers, n) })
		time.Sleep(time.Minute) // until the messages about joining have ended

		bytes := net.bytes.Load()
		packets := net.Sent()
		time.Sleep(duration)

		perSecond := func(sent int64) float64 { return float64(sent) / duration.Seconds() / n }
		t.Logf("each of nine idle peers sends %.0f bytes/s in %.1f packets/s",
			perSecond(net.bytes.Load()-bytes), perSecond(int64(net.Sent()-packets)))
		if got := perSecond(net.bytes.Load() - bytes); got > 2_000 {
			t.Errorf("a peer sends %.0f bytes/s, want at most 2,000", got)
		}
	})
}
