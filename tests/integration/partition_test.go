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

// checkConvergence checks that all clusters but the slowest have needed at most [usualConvergence].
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

// startPeers starts the peers from count down to 1. Each knows only the address of the next one, which does not run
// yet.
func startPeers(t *testing.T, net *network, count int) (peers []*cluster.Peer) {
	t.Helper()
	for i := count; i > 0; i-- {
		peers = append(peers, net.startPeer(t, i, seed(max(i-1, 1))))
	}
	return peers
}

// Nine peers start in the worst order: each before the only peer in its join list. They must still form one cluster.
// Gossip is random, so the test runs three times, and one run may be slow.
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

// However long a partition has lasted, the peers find each other again, usually within 20 seconds.
func TestClusterMergesAfterPartition(t *testing.T) {
	var times []time.Duration

	// The shortest partition ends within a suspicion, which lasts 4.2 s. In the longest, the peers have been lost for
	// more than the 10 minutes for which a failed member counts as known.
	for _, duration := range []time.Duration{3 * time.Second, time.Minute, 30 * time.Minute} {
		t.Run(duration.String(), func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) { times = append(times, splitAndMerge(t, duration)) })
		})
	}

	checkConvergence(t, times)
}

// splitAndMerge cuts three of nine peers off for a time, and returns how long the cluster then needed to merge. It
// checks that the cluster is still whole two minutes later.
func splitAndMerge(t *testing.T, duration time.Duration) time.Duration {
	net := newNetwork(t)
	peers := startPeers(t, net, 9)
	waitWithin(t, convergence, "every peer sees nine members", func() bool { return allSee(peers, 9) })
	time.Sleep(time.Minute) // until the messages about joining have ended

	net.Partition(map[string]int{address(1): 1, address(2): 1, address(3): 1})
	time.Sleep(duration)
	if duration >= time.Minute { // a shorter partition may end before anybody is dropped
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
		first := net.startPeer(t, 1)
		pair := []*cluster.Peer{net.startPeer(t, 2, seed(1)), net.startPeer(t, 3, seed(1))}
		waitWithin(t, usualConvergence, "both see three members", func() bool { return allSee(pair, 3) })

		if err := first.Leave(t.Context()); err != nil {
			t.Fatal(err)
		}

		// The third peer is cut off. Noticing that takes up to 12 s; the rest of the 30 s is slack.
		net.Partition(map[string]int{address(3): 1})
		waitWithin(t, 30*time.Second, "each sees only itself", func() bool { return allSee(pair, 1) })
		time.Sleep(10 * time.Minute) // as long as a failed member counts as known (failedTTL)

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
		others := []*cluster.Peer{net.startPeer(t, 1), net.startPeer(t, 2, seed(1))}
		leaver := net.startPeer(t, 3, seed(1))
		waitWithin(t, usualConvergence, "each peer sees three members", func() bool {
			return allSee(others, 3) && leaver.Size() == 3
		})

		received := make(chan string, 2) // with room for the message that must not arrive
		others[0].Handle("notes", func(message []byte) error {
			received <- string(message)
			return nil
		})
		// Handle also returns the function that sends on this topic.
		send := leaver.Handle("notes", func([]byte) error { return nil })
		send([]byte("the last"))

		for range 2 { // leaving again does no harm
			if err := leaver.Leave(t.Context()); err != nil {
				t.Fatal(err)
			}
		}

		// A second is too short to notice a failure, which takes over 4 s. So the others have heard of the leave.
		waitWithin(t, time.Second, "the others see two members", func() bool { return allSee(others, 2) })
		if len(received) != 1 || <-received != "the last" {
			t.Error("the last message of the peer that left is lost")
		}

		// A peer that has left can neither join nor send.
		leaver.Join(t.Context())
		send([]byte("after leaving"))

		// A stranger without a join list gets the same address. Nobody contacts it.
		next := net.startPeer(t, 3)
		time.Sleep(10 * time.Minute) // peers try lost addresses again every 15 s
		if next.Size() != 1 || !allSee(others, 2) {
			t.Errorf("the others joined the next peer at the address: it sees %d members, they see %v",
				next.Size(), sizes(others))
		}
		if len(received) > 0 {
			t.Errorf("the peer that left has still sent %q", <-received)
		}
	})
}

// Without Redis, each node divides a limit by the number of nodes that it expects. After a scale-down, the join lists
// still name the nodes that have left, but these must no longer get a share.
func TestPeersThatLeftAreNotExpected(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		net := newNetwork(t)
		all := []seed{1, 2, 3, 4, 5}
		var peers []*cluster.Peer
		for i := range 5 {
			peers = append(peers, net.startPeer(t, i+1, all...))
		}

		expect := func(want int, when string) {
			t.Helper()
			waitWithin(t, convergence, "every peer sees all others", func() bool { return allSee(peers, len(peers)) })
			time.Sleep(time.Minute) // several lookups of the join list
			for _, peer := range peers {
				if got := peer.Expected(); got != want {
					t.Errorf("%s: %s expects %d nodes, want %d", when, peer.Name(), got, want)
				}
			}
		}

		expect(5, "at first")

		for _, peer := range peers[3:] {
			if err := peer.Leave(t.Context()); err != nil {
				t.Fatal(err)
			}
		}
		peers = peers[:3]
		expect(3, "after two have left")

		peers = append(peers, net.startPeer(t, 4, seed(1)))
		expect(4, "after one has come back")

		// A peer that is cut off has not left. It may still admit requests, so it keeps its share.
		net.Partition(map[string]int{address(4): 1})
		peers = peers[:3]
		expect(4, "while it is isolated")
	})
}

// Probes and anti-entropy never stop, so they must be cheap. The 2,000 bytes are a budget, not a setting.
func TestIdlePeerSendsAtMost2000BytesASecond(t *testing.T) {
	const size, duration = 9, 2 * time.Minute
	synctest.Test(t, func(t *testing.T) {
		net := newNetwork(t)
		peers := startPeers(t, net, size)
		waitWithin(t, convergence, "every peer sees all members", func() bool { return allSee(peers, size) })
		time.Sleep(time.Minute) // until the messages about joining have ended

		bytesBefore := net.bytes.Load()
		packetsBefore := net.Sent()
		time.Sleep(duration)

		perPeerAndSecond := func(sent int64) float64 { return float64(sent) / duration.Seconds() / size }
		byteRate := perPeerAndSecond(net.bytes.Load() - bytesBefore)
		packetRate := perPeerAndSecond(int64(net.Sent() - packetsBefore))
		t.Logf("each of nine idle peers sends %.0f bytes/s in %.1f packets/s", byteRate, packetRate)
		if byteRate > 2_000 {
			t.Errorf("a peer sends %.0f bytes/s, want at most 2,000", byteRate)
		}
	})
}
