package cluster

import (
	"net"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/hashicorp/memberlist"
)

// A member that fails may take unsent messages with it. So may one that a new process replaces during a partition.
func TestOnLossIsCalledWhenMessagesMayBeLost(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		table := newMemberTable(Member{Name: "self", Self: true}, time.Now)
		var calls atomic.Int32
		(&Peer{table: table}).OnLoss(func() { calls.Add(1) })

		// The first letter of a name sets its address. 0 is the generation of a new table, whose events count.
		join := func(name string) {
			table.record(0, &memberlist.Node{Name: name, Addr: net.IPv4(10, 0, 0, name[0]), Port: 7946})
		}
		expectNewCalls := func(what string, want int32) {
			t.Helper()
			synctest.Wait()
			if got := calls.Swap(0); got != want {
				t.Errorf("%s: got %d calls, want %d", what, got, want)
			}
		}

		join("a")
		join("b")
		table.markLeaving("b")
		table.remove(0, "b")
		join("b restarted")
		expectNewCalls("a scale-up and a restart", 0)

		// A removal without markLeaving is a failure.
		table.remove(0, "a")
		expectNewCalls("a failure", 1)
		join("a")
		expectNewCalls("the same process is back, and tells what it has sent", 0)

		table.remove(0, "a")
		expectNewCalls("another failure", 1)
		join("a restarted")
		expectNewCalls("a new process is back", 1) // it joins while "a" is still lost

		// After lostTTL, an hour, "a" no longer counts as lost, so a new process is no sign of a loss.
		time.Sleep(lostTTL + time.Second)
		table.lostAddrs() // expires the lost member
		join("c")
		expectNewCalls("a scale-up much later", 0)
	})
}
