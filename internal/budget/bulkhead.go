package budget

import (
	"net/netip"
	"time"
)

// NoUpstream stands for the upstream of units that wait for none. The bulkhead does not apply to them.
const NoUpstream = ""

// minCulpritAge is how long an upstream must hold its units on average to be blamed for its own refusal. One that
// releases them sooner is healthy, and only short of room.
const minCulpritAge = time.Second

// BulkheadError means that an upstream may hold no more of a budget.
type BulkheadError struct {
	// Culprit is the upstream to blame. That is the refused one if it holds its units for long, and otherwise the one
	// that holds the most. If even more units count for no upstream, it is [NoUpstream].
	Culprit string
}

// Error implements error.
func (e *BulkheadError) Error() string {
	if e.Culprit == NoUpstream {
		return "the node is nearly full"
	}
	return "upstream " + e.Culprit + " has used up its share of the node"
}

// share is what an upstream holds.
type share struct {
	units int
	// since is the mean of the times at which the units were taken. It is an estimate, because the budget does not know
	// which of them are released.
	since time.Time
}

// AcquireFor is like [Budget.Acquire], but also counts the units for an upstream, and can return a *[BulkheadError].
func (b *Budget) AcquireFor(client netip.Addr, upstream string, n int) error {
	b.mu.Lock()
	defer b.mu.Unlock()

	if err := b.checkLimit(client, n); err != nil {
		return err
	}
	if err := b.checkBulkhead(upstream, b.byUpstream[upstream].units+n, b.used+n); err != nil {
		return err
	}

	b.add(client, n)
	b.addToUpstream(upstream, n)
	return nil
}

// ReleaseFor returns n units that count for a client and an upstream.
func (b *Budget) ReleaseFor(client netip.Addr, upstream string, n int) {
	b.mu.Lock()
	defer b.mu.Unlock()

	b.add(client, -n)
	b.addToUpstream(upstream, -n)
}

// Transfer lets n units that have been acquired count for another upstream. If that upstream has no room for them, it
// returns a *[BulkheadError] and changes nothing. A transfer to [NoUpstream] never fails.
func (b *Budget) Transfer(from, to string, n int) error {
	b.mu.Lock()
	defer b.mu.Unlock()

	if err := b.checkBulkhead(to, b.byUpstream[to].units+n, b.used); err != nil {
		return err
	}

	b.addToUpstream(from, -n)
	b.addToUpstream(to, n)
	return nil
}

// checkBulkhead returns an error unless an upstream may come to hold so many units while so many are used in all. b.mu
// must be held.
func (b *Budget) checkBulkhead(upstream string, held, used int) error {
	if b.limit.Total == 0 || upstream == NoUpstream || upstream == b.limit.OnlyUpstream {
		return nil
	}

	// Decide as if the last of these units were not taken yet. Otherwise, nobody could take the last one of the budget.
	free := max(b.limit.Total-used, 0) + 1
	if float64(held-1) < threshold(free, b.limit.Total) {
		return nil
	}
	return &BulkheadError{Culprit: b.culprit(upstream)}
}

// culprit returns the [BulkheadError.Culprit] for a refused upstream. b.mu must be held.
func (b *Budget) culprit(refused string) string {
	largest := refused
	withoutUpstream := b.used
	for upstream, share := range b.byUpstream {
		withoutUpstream -= share.units
		if share.units > b.byUpstream[largest].units {
			largest = upstream
		}
	}

	own := b.byUpstream[refused]
	switch {
	case withoutUpstream > b.byUpstream[largest].units:
		return NoUpstream
	case own.units > 0 && time.Since(own.since) >= minCulpritAge:
		return refused
	case largest == b.limit.OnlyUpstream:
		return NoUpstream // it has no share to use up
	}
	return largest
}

// threshold returns how many units one upstream may hold while so many of the total are free.
func threshold(free, total int) float64 {
	// With an eighth free, that is seven times what is free. The factor shrinks with the free part. If it stayed at
	// seven, each service that hangs would take seven eighths of the rest, and the fourth would take the last unit.
	freeEighths := 8 * float64(free) / float64(total)
	return 7 * freeEighths * float64(free)
}

// addToUpstream changes what an upstream holds by n units. b.mu must be held.
func (b *Budget) addToUpstream(upstream string, n int) {
	if upstream == NoUpstream {
		return
	}
	if b.byUpstream == nil {
		b.byUpstream = map[string]share{}
	}

	held := b.byUpstream[upstream]
	switch {
	case held.units == 0:
		held.since = time.Now()
	case n > 0:
		// The cap keeps one old stream from outweighing a burst of quick requests.
		age := min(time.Since(held.since), 2*minCulpritAge)
		oldPart := float64(held.units) / float64(held.units+n)
		held.since = time.Now().Add(-time.Duration(oldPart * float64(age)))
	}
	held.units += n

	if held.units != 0 {
		b.byUpstream[upstream] = held
	} else {
		delete(b.byUpstream, upstream)
	}
}
