package cluster

import (
	"net"
	"testing"
	"time"

	"github.com/hashicorp/memberlist"
)

// The known members are this node, the other live members, and those that have failed without leaving within failedTTL,
// which is ten minutes.
func TestFailedMemberStaysKnownForTenMinutes(t *testing.T) {
	t.Parallel()
	clock := newClock()
	started := clock.Now()
	table := newMemberTable(Member{Name: "self", Self: true}, clock.Now)
	join := func(name string, host byte) {
		// 0 is the generation of a new table. It ignores events of any other.
		table.record(0, &memberlist.Node{Name: name, Addr: net.IPv4(10, 0, 0, host), Port: 7946})
	}
	expect := func(what string, want int) {
		t.Helper()
		if got := table.countKnown(started); got != want {
			t.Errorf("%s: got %d known members, want %d", what, got, want)
		}
	}

	// In its first ten minutes, the node also counts the two addresses of its join list (true: all resolved).
	table.setJoinAddrs([]string{"10.0.0.1:7946", "10.0.0.2:7946"}, true)
	expect("started without a network", 3)
	clock.Advance(10 * time.Minute)
	expect("ten minutes later", 1)

	// Three members join, which makes four. A restart at the same address does not add a fifth.
	join("a", 1)
	join("b", 2)
	join("c", 3)
	table.remove(0, "a")
	expect("one has failed", 4)
	join("a restarted", 1)
	expect("it is back under a new name", 4)
	table.remove(0, "a restarted")
	expect("it has failed again", 4)

	// A removal is a failure, unless the member has announced that it leaves.
	table.markLeaving("b")
	table.remove(0, "b")
	expect("one has left", 3)

	// Of self, c and the failed a, the last expires.
	clock.Advance(10*time.Minute - time.Second)
	expect("dead for less than ten minutes", 3)
	clock.Advance(time.Second)
	expect("dead for ten minutes", 2)
}
