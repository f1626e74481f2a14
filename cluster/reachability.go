package cluster

import "time"

// A node counts as unreachable after silentChecks checks in a row, one per reachabilityInterval, found that no member
// had reached it. It counts checks instead of time, so that a pause of this process is not taken for silence.
const (
	reachabilityInterval = time.Second
	silentChecks         = 5
)

// watchReachability keeps [Meta.Unreachable] current until Leave.
//
// Failure detection alone does not reveal a node whose gossip port is closed. That node can still open connections, so
// its own probes succeed, and it rejoins each time that the others have dropped it. But it receives neither their
// probes nor direct responses to its own.
//
// One late probe makes such a node drop a member, because the refutation cannot reach it. That member may still count
// it as live. So a node that has lost all others keeps its count of silent checks.
func (p *Peer) watchReachability() {
	ticker := time.NewTicker(reachabilityInterval)
	defer ticker.Stop()

	silent := 0
	for {
		select {
		case <-p.ctx.Done():
			return
		case <-ticker.C:
		}

		wasReached := p.wasReached.Swap(false)
		switch {
		case wasReached:
			silent = 0
		case p.Size() > 1:
			silent++
		case len(p.Failed()) == 0:
			silent = 0
		}
		p.SetMeta(func(m *Meta) { m.Unreachable = silent >= silentChecks })
	}
}
