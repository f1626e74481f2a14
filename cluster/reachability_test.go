package cluster

import (
	"testing"
	"testing/synctest"
	"time"
)

func TestReachability(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		p := newPeer(Options{Name: "self"})
		defer p.stop()
		defer p.joiner.resolver.Close()

		go p.watchReachability()
		time.Sleep(reachabilityInterval / 2) // look between two checks

		expectAfter := func(checks time.Duration, situation string, want bool) {
			t.Helper()
			time.Sleep(checks * reachabilityInterval)
			if meta, _ := p.table.ownMeta(); meta.Unreachable != want {
				t.Errorf("%s: got unreachable %t, want %t", situation, meta.Unreachable, want)
			}
		}

		expectAfter(2*silentChecks, "alone from the start", false)

		p.table.record(0, node("other"))
		expectAfter(silentChecks-1, "a short silence", false)
		expectAfter(1, "a long silence", true)

		p.table.remove(0, "other")
		expectAfter(2*silentChecks, "the other node is lost", true)

		p.table.record(0, node("other"))
		expectAfter(1, "the other node is back, but silent", true)

		p.wasReached.Store(true)
		expectAfter(1, "a probe has arrived", false)
		expectAfter(silentChecks, "another long silence", true)

		p.table.markLeaving("other")
		p.table.remove(0, "other")
		expectAfter(1, "the other node has left", false)
	})
}
