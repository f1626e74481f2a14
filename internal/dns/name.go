package dns

import (
	"context"
	"errors"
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
	// overdueLookup is how long a background lookup may run before the owners of the addresses are checked.
	overdueLookup = time.Second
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

	successes int                  // counts the successful lookups
	owners    map[netip.Addr]owner // of state.Addrs

	usedAt time.Time             // see [Resolver.Unresolved]
	conns  map[net.Conn]struct{} // see [Resolver.CloseWhenGone]
}

// State is what is known about a [Name].
type State struct {
	// Addrs are from the last successful lookup, even if Err is set, unless the name is gone. They must not be
	// modified.
	Addrs []netip.Addr
	// Err says why the name does not resolve. It is nil until the first lookup has finished.
	Err error
	// UpdatedAt is when Addrs or Err were last set.
	UpdatedAt time.Time
	// StartedAt is when the latest lookup began, which may still be running.
	StartedAt time.Time

	isSuspect bool // connecting has failed since the last successful lookup, see [Options.IsStrict]
}

// Watch looks up a host name every [RefreshInterval], until [Name.Close] or [Resolver.Close]. For an earlier lookup,
// call [Name.Refresh]. onUpdate is called without a lock after each update of the state.
func (r *Resolver) Watch(host string, onUpdate func()) *Name {
	n := &Name{
		resolver: r,
		host:     host,
		onUpdate: onUpdate,
		owners:   map[netip.Addr]owner{},
		conns:    map[net.Conn]struct{}{},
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

// Refresh starts a lookup unless one is running. The channel is closed when that lookup has updated the state, and
// onUpdate has returned. It is nil if the resolver is closed.
func (n *Name) Refresh() (done <-chan struct{}) {
	n.mu.Lock()
	defer n.mu.Unlock()

	if n.running != nil {
		return n.running
	}

	hasStarted := n.resolver.spawn(n.lookUp)
	if hasStarted {
		n.running = make(chan struct{})
		n.state.StartedAt = time.Now()
	}
	return n.running
}

// run refreshes the name until it is closed.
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
		case <-n.Refresh():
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
	n.resolver.lookups <- struct{}{}
	addrs, err := n.resolver.options.Lookup(n.ctx, n.host)
	<-n.resolver.lookups
	if err == nil && len(addrs) == 0 {
		err = errors.New("no addresses found")
	}

	done := n.finish(addrs, err)
	if n.ctx.Err() == nil {
		n.onUpdate()
	}
	close(done)

	if err == nil {
		n.learnOwners()
	}
}

// finish records the result of the running lookup, and returns the channel on which its callers wait.
func (n *Name) finish(addrs []netip.Addr, err error) (done chan struct{}) {
	n.mu.Lock()
	defer n.mu.Unlock()

	switch {
	case err == nil:
		n.successes++
		n.state.Addrs = addrs
		n.state.isSuspect = false
		maps.DeleteFunc(n.owners, func(addr netip.Addr, _ owner) bool { return !slices.Contains(addrs, addr) })
	case isNotFound(err) && isNotFound(n.state.Err):
		n.removeAddrsLocked()
	}
	n.state.Err = err
	n.state.UpdatedAt = time.Now()

	done = n.running
	n.running = nil
	return done
}

// removeAddrsLocked is called when the name is gone.
func (n *Name) removeAddrsLocked() {
	n.state.Addrs = nil
	clear(n.owners)

	for conn := range n.conns {
		_ = conn.Close()
	}
	clear(n.conns)
}

// markSuspect records that no address has accepted a connection, see [Options.IsStrict].
func (n *Name) markSuspect() {
	n.mu.Lock()
	defer n.mu.Unlock()
	n.state.isSuspect = true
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
