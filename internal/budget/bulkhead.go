package budget

import "net/netip"

// NoUpstream stands for the upstream of units that wait for none. The bulkhead does not apply to them.
const NoUpstream = ""

// Share is the part of a budget that one bulkhead limits. Two shares of one upstream compete like two upstreams.
type Share struct {
	Upstream string
	Kind     Kind
}

// Kind says what a [Share] holds.
type Kind string

// The kinds of shares. The admin API shows these values.
const (
	Requests Kind = "requests" // requests in progress
	Streams  Kind = "streams"  // WebSockets and event streams that the upstream has accepted
	Queue    Kind = "queue"    // requests that wait for a limit
	Buffers  Kind = "buffers"  // memory for bodies
)

// For returns an upstream's share of this kind.
func (k Kind) For(upstream string) Share { return Share{Upstream: upstream, Kind: k} }

// BulkheadError means that an upstream may hold no more of a budget.
type BulkheadError struct {
	// Culprit is the share that holds the most, which need not be the refused one. If even more units count for no
	// upstream, or that share has no bulkhead, it is the zero Share.
	Culprit Share
}

// Error implements error.
func (e *BulkheadError) Error() string {
	upstream := e.Culprit.Upstream
	if upstream == NoUpstream {
		return "the node is nearly full"
	}

	switch e.Culprit.Kind {
	case Streams:
		return "the streams of upstream " + upstream + " have used up their share of the node"
	case Queue:
		return "the queue for upstream " + upstream + " is full"
	case Buffers:
		return "the buffers for upstream " + upstream + " are full"
	default:
		return "upstream " + upstream + " has used up its share of the node"
	}
}

// AcquireFor is like [Budget.Acquire], but also counts the units for a share, and can return a *[BulkheadError].
func (b *Budget) AcquireFor(client netip.Addr, share Share, n int) error {
	b.mu.Lock()
	defer b.mu.Unlock()

	if err := b.checkLimit(client, n); err != nil {
		return err
	}
	if err := b.checkBulkhead(share, n, b.used+n); err != nil {
		return err
	}

	b.add(client, n)
	b.addToShare(share, n)
	return nil
}

// ReleaseFor returns n units that count for a client and a share.
func (b *Budget) ReleaseFor(client netip.Addr, share Share, n int) {
	b.mu.Lock()
	defer b.mu.Unlock()

	b.add(client, -n)
	b.addToShare(share, -n)
}

// Transfer lets n units that have been acquired count for another share. If that share has no room for them, it
// returns a *[BulkheadError] and changes nothing. A transfer to [NoUpstream] never fails.
func (b *Budget) Transfer(from, to Share, n int) error {
	b.mu.Lock()
	defer b.mu.Unlock()

	if err := b.checkBulkhead(to, n, b.used); err != nil {
		return err
	}

	b.addToShare(from, -n)
	b.addToShare(to, n)
	return nil
}

// checkBulkhead returns an error unless a share may take n more units, after which so many are used in all. b.mu must
// be held.
func (b *Budget) checkBulkhead(share Share, n, used int) error {
	if b.limit.Total == 0 || share.Upstream == NoUpstream || b.isExempt(share) {
		return nil
	}

	// Decide as if the last of these units were not taken yet. Otherwise, nobody could take the last one of the budget.
	free := max(b.limit.Total-used, 0) + 1
	held := b.byShare[share] + n
	if float64(held-1) < threshold(free, b.limit.Total) {
		return nil
	}
	return &BulkheadError{Culprit: b.culprit(share)}
}

// isExempt reports whether a share has no bulkhead, see [Limit.OnlyUpstream]. b.mu must be held.
func (b *Budget) isExempt(share Share) bool {
	return share.Upstream == b.limit.OnlyUpstream && share.Kind != Streams
}

// culprit returns the [BulkheadError.Culprit] for a refused share, which wins a tie. b.mu must be held.
func (b *Budget) culprit(refused Share) Share {
	largest := refused
	withoutUpstream := b.used
	for share, held := range b.byShare {
		withoutUpstream -= held
		if held > b.byShare[largest] {
			largest = share
		}
	}

	if withoutUpstream > b.byShare[largest] || b.isExempt(largest) {
		return Share{}
	}
	return largest
}

// threshold returns how many units one share may hold while so many of the total are free.
func threshold(free, total int) float64 {
	// With an eighth free, that is seven times what is free. The factor shrinks with the free part. If it stayed at
	// seven, each service that hangs would take seven eighths of the rest, and the fourth would take the last unit.
	freeEighths := 8 * float64(free) / float64(total)
	return 7 * freeEighths * float64(free)
}

// addToShare changes what a share holds by n units. b.mu must be held.
func (b *Budget) addToShare(share Share, n int) {
	if share.Upstream != NoUpstream {
		b.byShare.add(share, n)
	}
}
