package cluster

import (
	"testing"
	"testing/synctest"
	"time"
)

// A node checks once a second whether a member has contacted it, and reports itself as unreachable after silentChecks
// (5) checks in a row without contact. Members that it has lost may still be alive, and so keep it unreachable. Members
// that have left do not.
func TestNodeThatNoMemberReachesIsUnreachable(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		peer := newPeer(Options{Name: "self"})
		defer peer.stop()
		defer peer.joiner.resolver.Close()

		go peer.watchReachability()
		time.Sleep(reachabilityInterval / 2) // look between two checks

		waitForChecks := func(checks time.Duration) { time.Sleep(checks * reachabilityInterval) }
		expectUnreachable := func(situation string, want bool) {
			t.Helper()
			if meta, _ := peer.table.ownMeta(); meta.Unreachable != want {
				t.Errorf("%s: got unreachable %t, want %t", situation, meta.Unreachable, want)
			}
		}

		waitForChecks(2 * silentChecks)
		expectUnreachable("alone from the start", false)

		peer.table.record(0, newNode("other")) // a member joins, but never makes contact
		waitForChecks(silentChecks - 1)
		expectUnreachable("a short silence", false)
		waitForChecks(1)
		expectUnreachable("a long silence", true)

		peer.table.remove(0, "other") // without markLeaving, so it is lost
		waitForChecks(2 * silentChecks)
		expectUnreachable("the other node is lost", true)

		peer.table.record(0, newNode("other"))
		waitForChecks(1)
		expectUnreachable("the other node is back, but silent", true)

		peer.wasReached.Store(true) // as a probe from a member does
		waitForChecks(1)
		expectUnreachable("a probe has arrived", false)
		waitForChecks(silentChecks)
		expectUnreachable("another long silence", true)

		peer.table.markLeaving("other")
		peer.table.remove(0, "other")
		waitForChecks(1)
		expectUnreachable("the other node has left", false)
	})
}
