package dns

import (
	"context"
	"fmt"
	"maps"
	"net/netip"
	"slices"
	"sync"
	"time"
)

const (
	// ownerTTL is the time after which the reverse names of an address are looked up again. A container can be replaced
	// between two lookups of its service's name, and a reverse lookup can get lost.
	ownerTTL = time.Minute
	// reverseTimeout limits the reverse lookups for one name together. A name server answers at once for the addresses
	// that it hands out.
	reverseTimeout = time.Second
)

// owner is who had an address while DNS confirmed it.
type owner struct {
	names   []string // from a reverse lookup; empty if DNS has never answered it
	askedAt time.Time
}

// learnOwners looks up the reverse names of the private addresses whose owner is unknown or has expired. A public
// address is not reassigned by the name server that would report it.
func (n *Name) learnOwners() {
	n.mu.Lock()
	var due []netip.Addr
	for _, addr := range n.state.Addrs {
		isLocal := addr.IsPrivate() || addr.IsLoopback()
		if isLocal && time.Since(n.owners[addr].askedAt) >= ownerTTL {
			due = append(due, addr)
			n.owners[addr] = owner{names: n.owners[addr].names, askedAt: time.Now()}
		}
	}
	n.mu.Unlock()

	found := n.resolver.reverseAll(n.ctx, due)

	n.mu.Lock()
	defer n.mu.Unlock()

	for addr, names := range found {
		if known, isCurrent := n.owners[addr]; isCurrent {
			n.owners[addr] = owner{names: names, askedAt: known.askedAt}
		}
	}
}

// checkOwners removes the addresses of a name that DNS has not confirmed, if one of them has a new owner. DNS works
// then, so the name is gone. If DNS does not answer, nothing changes.
func (n *Name) checkOwners() {
	n.mu.Lock()
	known := maps.Clone(n.owners)
	successes := n.successes
	n.mu.Unlock()

	maps.DeleteFunc(known, func(_ netip.Addr, o owner) bool { return len(o.names) == 0 })

	var err error
	for addr, names := range n.resolver.reverseAll(n.ctx, slices.Collect(maps.Keys(known))) {
		wasOwner := func(name string) bool { return slices.Contains(known[addr].names, name) }
		if !slices.ContainsFunc(names, wasOwner) {
			err = fmt.Errorf("lookup %s: the name does not resolve, and %s now belongs to %s", n.host, addr, names[0])
		}
	}
	if err == nil {
		return
	}

	n.mu.Lock()
	if n.successes == successes { // otherwise DNS has just returned the current addresses
		n.removeAddrsLocked()
		n.state.Err = err
		n.state.UpdatedAt = time.Now()
	}
	n.mu.Unlock()

	n.onUpdate()
}

// reverseAll returns the reverse names of the addresses for which DNS has some.
func (r *Resolver) reverseAll(ctx context.Context, addrs []netip.Addr) map[netip.Addr][]string {
	if r.options.Reverse == nil || len(addrs) == 0 {
		return nil
	}

	ctx, cancel := context.WithTimeout(ctx, reverseTimeout)
	defer cancel()

	var mu sync.Mutex
	found := map[netip.Addr][]string{}

	var lookups sync.WaitGroup
	for _, addr := range addrs {
		lookups.Go(func() {
			select {
			case r.reverseLookups <- struct{}{}:
			case <-ctx.Done():
				return
			}
			names, _ := r.options.Reverse(ctx, addr.Unmap().String()) // an error is no evidence of a new owner
			<-r.reverseLookups

			mu.Lock()
			defer mu.Unlock()
			if len(names) > 0 {
				found[addr] = names
			}
		})
	}
	lookups.Wait()
	return found
}
