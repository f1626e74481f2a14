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
	// ownerTTL is the time after which the reverse names of an address are looked up again, because a container can be
	// replaced between two lookups of its service's name. Without an answer, they are asked for at the next refresh.
	ownerTTL   = time.Minute
	ownerRetry = RefreshInterval / 2
	// reverseTimeout limits the reverse lookups for one name together. A name server answers at once for the addresses
	// that it hands out.
	reverseTimeout = time.Second
)

// owner identifies the server that had an address when DNS last confirmed the address.
type owner struct {
	names []string  // from a reverse lookup; empty if DNS has none, or has not answered
	dueAt time.Time // when to look them up again
}

// learnOwners looks up the reverse names of the private addresses for which that is due. A public address is not
// reassigned by the name server that would report it.
func (n *Name) learnOwners() {
	n.mu.Lock()
	now := time.Now()
	var due []netip.Addr
	for _, addr := range n.state.Addrs {
		isLocal := addr.IsPrivate() || addr.IsLoopback()
		if known := n.owners[addr]; isLocal && !now.Before(known.dueAt) {
			due = append(due, addr)
			n.owners[addr] = owner{names: known.names, dueAt: now.Add(ownerRetry)}
		}
	}
	n.mu.Unlock()

	answers := n.resolver.reverseAll(n.ctx, due)

	n.mu.Lock()
	defer n.mu.Unlock()

	for addr, names := range answers {
		known, isCurrent := n.owners[addr]
		if !isCurrent {
			continue
		}

		if len(names) > 0 {
			known.names = names
		}
		known.dueAt = now.Add(ownerTTL)
		n.owners[addr] = known
	}
}

// checkOwners removes the addresses that have a new owner. The others stay, because the lookup of a name with several
// servers may only be slow. If DNS does not answer, nothing changes.
func (n *Name) checkOwners() {
	n.mu.Lock()
	known := maps.Clone(n.owners)
	successes := n.successes
	n.mu.Unlock()

	maps.DeleteFunc(known, func(_ netip.Addr, o owner) bool { return len(o.names) == 0 })

	var reassigned []netip.Addr
	var err error
	for addr, names := range n.resolver.reverseAll(n.ctx, slices.Collect(maps.Keys(known))) {
		wasOwner := func(name string) bool { return slices.Contains(known[addr].names, name) }
		if len(names) > 0 && !slices.ContainsFunc(names, wasOwner) {
			reassigned = append(reassigned, addr)
			err = fmt.Errorf("lookup %s: no answer, and its address %s now belongs to %s", n.host, addr, names[0])
		}
	}
	if len(reassigned) == 0 {
		return
	}

	n.mu.Lock()
	if n.successes == successes { // otherwise DNS has just returned the current addresses
		isReassigned := func(addr netip.Addr) bool { return slices.Contains(reassigned, addr) }
		n.setAddrsLocked(slices.DeleteFunc(slices.Clone(n.state.Addrs), isReassigned), err)
		n.doubts.reassigned = err
		n.closeStrayConnsLocked()
	}
	n.mu.Unlock()

	n.onUpdate()
}

// reverseAll returns the reverse names of the addresses for which DNS has answered, even if it has none.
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
			names, err := r.options.Reverse(ctx, addr.Unmap().String())
			<-r.reverseLookups

			mu.Lock()
			defer mu.Unlock()
			if len(names) > 0 || isNotFound(err) {
				found[addr] = names
			}
		})
	}
	lookups.Wait()
	return found
}
