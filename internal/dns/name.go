package dns

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"maps"
	"net"
	"net/netip"
	"slices"
	"sync"
	"time"
)

const (
	// RefreshInterval is the time between the background lookups of a name.
	RefreshInterval = 5 * time.Second
	// overdueLookup is how long a lookup may run before the previous addresses count as unconfirmed.
	overdueLookup = time.Second
	// minNotFoundGap is the least time between the two answers "no such host" that remove the addresses. Callers can
	// start lookups at any time, and a brief mistake of DNS must not close their connections.
	minNotFoundGap = RefreshInterval / 2
)

// Name is a host name whose addresses are kept current. It runs one lookup at a time, and is safe for concurrent use.
type Name struct {
	resolver *Resolver
	host     string
	onUpdate func()

	ctx    context.Context // canceled by Close
	cancel context.CancelFunc

	mu      sync.Mutex // guards the fields below
	state   State
	running chan struct{} // closed when the current lookup finishes; nil if none is running

	source    string               // the fully qualified name that state.Addrs are from, if it is known
	owners    map[netip.Addr]owner // of state.Addrs
	successes int                  // counts the lookups that have confirmed addresses
	doubts    doubts

	usedAt time.Time               // see [Resolver.Unresolved]
	conns  map[net.Conn]netip.Addr // with their remote addresses, see [Resolver.CloseWhenGone]
}

// doubts is what has spoken against the addresses of a name since a lookup last confirmed some.
type doubts struct {
	notFoundSince time.Time // the first of the latest answers "no such host" in a row
	reassigned    error     // names an address that has a new owner
	failedPorts   []string  // see [Options.DistrustAfterDialError]
}

// State is what is known about a [Name].
type State struct {
	// Addrs are from the last successful lookup, even if Err is set, less those that were removed since. A partial
	// answer replaces the addresses of the family that was answered. They must not be modified.
	Addrs []netip.Addr
	// Err says why the name does not resolve. It is nil after a successful lookup, and before the first has finished.
	Err error
	// UpdatedAt is when Addrs or Err were last set.
	UpdatedAt time.Time
	// StartedAt is when the latest lookup began, which may still be running.
	StartedAt time.Time
}

// Watch looks up a host name every [RefreshInterval], until [Name.Close] or [Resolver.Close]. For an earlier lookup,
// call [Name.Refresh]. onUpdate is called without a lock after each update of the state.
func (r *Resolver) Watch(host string, onUpdate func()) *Name {
	n := &Name{
		resolver: r,
		host:     host,
		onUpdate: onUpdate,
		owners:   map[netip.Addr]owner{},
		conns:    map[net.Conn]netip.Addr{},
	}
	n.ctx, n.cancel = context.WithCancel(r.ctx)

	r.spawn(n.run)
	return n
}

// Close stops the lookups, without waiting for them.
func (n *Name) Close() { n.cancel() }

// State returns what is known now.
func (n *Name) State() State {
	n.mu.Lock()
	defer n.mu.Unlock()
	return n.state
}

// Refresh returns the running lookup. If there is none, it starts one, unless the state is younger than maxAge or the
// resolver is closed; it then returns nil. The channel is closed when the lookup has updated the state, and onUpdate
// has returned.
func (n *Name) Refresh(maxAge time.Duration) (done <-chan struct{}) {
	n.mu.Lock()
	defer n.mu.Unlock()

	if n.running != nil || time.Since(n.state.UpdatedAt) < maxAge {
		return n.running
	}

	hasStarted := n.resolver.spawn(n.lookUp)
	if hasStarted {
		n.running = make(chan struct{})
		n.state.StartedAt = time.Now()
	}
	return n.running
}

// run refreshes the name until it is closed. If DNS does not confirm the addresses in time, it checks their owners.
func (n *Name) run() {
	ticker := time.NewTicker(RefreshInterval)
	defer ticker.Stop()

	for {
		select {
		case <-n.ctx.Done():
			return
		case <-ticker.C:
		}

		isConfirmed := false
		select {
		case <-n.ctx.Done():
			return
		case <-n.Refresh(0):
			isConfirmed = n.State().Err == nil
		case <-time.After(overdueLookup):
		}

		if !isConfirmed {
			n.checkOwners()
		}
	}
}

// lookUp asks DNS, and updates the state.
func (n *Name) lookUp() {
	// The lookup gets no timeout of its own, because that could cut off the resolver's retries. For example, the
	// resolver only asks its second name server after 5 s.
	ctx, queries := withQueryLog(n.ctx)
	n.resolver.lookups <- struct{}{}
	addrs, err := n.resolver.options.Lookup(ctx, n.host)
	<-n.resolver.lookups
	if err == nil && len(addrs) == 0 {
		err = errors.New("no addresses found")
	}
	if err == nil {
		addrs, err = n.addUnconfirmed(addrs, queries)
	}

	if err == nil || len(Answered(err)) > 0 {
		n.recordAnswer(addrs, queries.source(), err)
	} else {
		n.recordFailure(err)
	}
	if n.ctx.Err() == nil {
		n.onUpdate()
	}

	n.mu.Lock()
	close(n.running)
	n.running = nil
	n.mu.Unlock()

	if err == nil {
		n.learnOwners()
	}
}

// addUnconfirmed returns addrs, followed by the previous addresses whose query has failed. If there are such addresses,
// it also returns a [*PartialError].
func (n *Name) addUnconfirmed(addrs []netip.Addr, queries *queryLog) ([]netip.Addr, error) {
	n.mu.Lock()
	defer n.mu.Unlock()

	var unconfirmed []netip.Addr
	for _, addr := range n.state.Addrs {
		if !slices.Contains(addrs, addr) && queries.hasFailed(n.source, addr) {
			unconfirmed = append(unconfirmed, addr)
		}
	}
	if len(unconfirmed) == 0 {
		return addrs, nil
	}

	switch {
	case queries.source() != n.source:
		addrs = nil // they belong to another host, in another search domain
	case len(n.doubts.failedPorts) > 0:
		return addrs, nil // the previous addresses are distrusted
	}

	err := &PartialError{Answered: addrs, host: n.host, fqdn: n.source, unconfirmed: unconfirmed[0]}
	return slices.Concat(addrs, unconfirmed), err
}

// PartialError is the error of a lookup that has found addresses, although the query for a previous address has failed.
type PartialError struct {
	// Answered are the addresses of the other family, which DNS has just confirmed. There may be none.
	Answered []netip.Addr

	host        string
	fqdn        string
	unconfirmed netip.Addr
}

func (e *PartialError) Error() string {
	return fmt.Sprintf("lookup %s: a query for %s has failed, keeping %s", e.host, e.fqdn, e.unconfirmed.Unmap())
}

// Answered returns the addresses that a failed lookup has confirmed, see [PartialError]. It is for callers that do not
// use the last known addresses.
func Answered(err error) []netip.Addr {
	partial, isPartial := errors.AsType[*PartialError](err)
	if !isPartial {
		return nil
	}
	return partial.Answered
}

// recordAnswer records a lookup that has confirmed addresses. err is nil or a [*PartialError]. A partial answer ends
// the doubts too, so that a name can move even if one of its two queries never works again.
func (n *Name) recordAnswer(addrs []netip.Addr, source string, err error) {
	n.mu.Lock()
	defer n.mu.Unlock()

	// While the old addresses were unconfirmed, a connection may have reached a new owner. At other times, connections
	// stay open, because some name servers return a different subset of the addresses each time.
	hadFailed := n.state.Err != nil && len(Answered(n.state.Err)) == 0
	wasUnconfirmed := hadFailed || time.Since(n.state.StartedAt) >= overdueLookup

	n.setAddrsLocked(addrs, err)
	n.source = source
	n.successes++
	n.doubts = doubts{}

	if wasUnconfirmed {
		n.closeStrayConnsLocked()
	}
}

func (n *Name) recordFailure(err error) {
	n.mu.Lock()
	defer n.mu.Unlock()

	addrs := n.state.Addrs
	switch {
	case !isNotFound(err):
		n.doubts.notFoundSince = time.Time{}
	case n.doubts.notFoundSince.IsZero():
		n.doubts.notFoundSince = time.Now()
	case time.Since(n.doubts.notFoundSince) >= minNotFoundGap:
		addrs = nil
	}

	n.setAddrsLocked(addrs, cmp.Or(n.doubts.reassigned, err)) // a new owner says more than a timeout
	if len(addrs) == 0 {
		n.closeStrayConnsLocked()
	}
}

// setAddrsLocked updates the state, and forgets the owners of other addresses.
func (n *Name) setAddrsLocked(addrs []netip.Addr, err error) {
	n.state.Addrs = addrs
	n.state.Err = err
	n.state.UpdatedAt = time.Now()

	maps.DeleteFunc(n.owners, func(addr netip.Addr, _ owner) bool { return !slices.Contains(addrs, addr) })
}

// closeStrayConnsLocked closes the connections to addresses that the name no longer has.
func (n *Name) closeStrayConnsLocked() {
	for conn, remote := range n.conns {
		isRemote := func(addr netip.Addr) bool { return addr.Unmap() == remote }
		if !slices.ContainsFunc(n.state.Addrs, isRemote) {
			_ = conn.Close()
			delete(n.conns, conn)
		}
	}
}

// distrust records that no address has accepted a connection on a port, see [Options.DistrustAfterDialError].
func (n *Name) distrust(port string) {
	n.mu.Lock()
	defer n.mu.Unlock()

	if !slices.Contains(n.doubts.failedPorts, port) {
		n.doubts.failedPorts = append(n.doubts.failedPorts, port)
	}
}

func (n *Name) isDistrusted(port string) bool {
	n.mu.Lock()
	defer n.mu.Unlock()
	return slices.Contains(n.doubts.failedPorts, port)
}

func (n *Name) markUsed() {
	n.mu.Lock()
	defer n.mu.Unlock()
	n.usedAt = time.Now()
}

func (n *Name) isInUse() bool {
	n.mu.Lock()
	defer n.mu.Unlock()
	return len(n.conns) > 0 || time.Since(n.usedAt) < recentUse
}
