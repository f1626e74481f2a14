package cluster

import (
	"cmp"
	"maps"
	"net"
	"net/netip"
	"slices"
	"strconv"
	"sync"
	"sync/atomic"
	"time"

	"github.com/hashicorp/memberlist"
	"github.com/rs/zerolog"
)

const (
	changeBuffer = 64        // membership changes that can wait to be logged
	maxLost      = 256       // lost members that are remembered
	lostTTL      = time.Hour // how long the node tries to reach a lost member
)

// failedTTL is how long a failed member counts in [Peer.Known].
const failedTTL = 10 * time.Minute

// Member is one live node of the cluster.
type Member struct {
	Name    string
	Address string    // ip:port for gossip; empty without sockets
	Version string    // version of its binary
	Self    bool      // the member is this node
	Since   time.Time // when this node first saw it

	// ClockOffset is how far the member's clock is ahead of this node's clock, in whole seconds. It is 0 if the clocks
	// differ by at most 5 seconds, and until this node has probed the member.
	ClockOffset time.Duration

	Meta
}

// memberTable contains the live members. memberlist reports changes while it holds its own lock, so the methods of
// memberTable never call memberlist. Readers use a snapshot and need no lock.
type memberTable struct {
	self    string
	now     func() time.Time
	changes chan change // for the log; changes that do not fit are dropped

	mu         sync.Mutex // guards the fields below
	generation int        // incremented by reset, to ignore events from an earlier memberlist instance
	known      map[string]entry
	lost       map[string]lostMember // failed members, by name
	joinAddrs  []string              // resolved from [Config.Join], excluding this node
	departed   int                   // see [Peer.Departed]
	onLoss     func()                // see [Peer.OnLoss]
	left       map[string]bool       // addresses of nodes that left deliberately, until another node uses them

	current atomic.Pointer[memberSnapshot]
}

// entry is what the table knows about a live member.
type entry struct {
	member   Member
	node     *memberlist.Node // a copy; nil for this node
	started  int64            // when its process started, according to its own clock, in Unix nanoseconds
	revision uint32           // see wireMeta.Revision
	leaving  bool             // it has announced that it is leaving
}

// isDeparting reports whether the node has announced its shutdown.
func (e entry) isDeparting() bool { return e.leaving || e.member.Draining }

// lostMember is a member that disappeared without announcing that it was leaving.
type lostMember struct {
	addr        string
	at          time.Time
	wasDraining bool
}

// memberSnapshot is a view of the table for readers that take no lock. It is not modified after it is stored.
type memberSnapshot struct {
	members []Member
	names   []string           // member names
	others  []*memberlist.Node // all members except this node
	addrs   map[string]bool    // addresses of the others

	expected     int // see [Peer.Expected]
	departed     int // see [Peer.Departed]
	withoutRedis int // how many of the others have no Redis
}

// change is a membership change that waits to be logged.
type change struct {
	member Member
	event  memberEvent
	size   int // number of members after the change
}

// memberEvent is what has happened to a member. Its value is the message in the log.
type memberEvent string

const (
	memberJoined memberEvent = "node joined"
	memberLeft   memberEvent = "node left" // graceful shutdown
	memberLost   memberEvent = "node lost" // crashed, stalled or unreachable
)

func newMemberTable(self Member, now func() time.Time) *memberTable {
	t := &memberTable{
		self:    self.Name,
		now:     now,
		changes: make(chan change, changeBuffer),
		onLoss:  func() {},
		known:   map[string]entry{self.Name: {member: self}},
		lost:    make(map[string]lostMember),
		left:    make(map[string]bool),
	}
	t.publishLocked()
	return t
}

func (t *memberTable) members() []Member          { return slices.Clone(t.current.Load().members) }
func (t *memberTable) size() int                  { return len(t.current.Load().members) }
func (t *memberTable) others() []*memberlist.Node { return t.current.Load().others }
func (t *memberTable) knows(addr string) bool     { return t.current.Load().addrs[addr] }

// record adds or updates a member that memberlist has reported. It ignores events from an earlier memberlist instance,
// whose generation is outdated.
func (t *memberTable) record(generation int, n *memberlist.Node) {
	t.mu.Lock()
	defer t.mu.Unlock()

	if generation == t.generation {
		t.recordLocked(n, decodeMeta(n.Meta))
	}
}

// recordMeta updates another member's metadata. It never adds a member, because the message may have been sent before
// that member failed.
func (t *memberTable) recordMeta(name string, m wireMeta) {
	t.mu.Lock()
	defer t.mu.Unlock()

	if e := t.known[name]; e.node != nil && e.started == m.Started {
		t.recordLocked(e.node, m)
	}
}

// recordLocked adds or updates a member, with m as its metadata. The table keeps the Meta that it already has if that
// has a newer revision, or if the member is this node.
func (t *memberTable) recordLocked(n *memberlist.Node, m wireMeta) {
	old, seen := t.known[n.Name]
	isOutdated := old.started == m.Started && old.revision > m.Revision
	if old.member.Self || isOutdated {
		m.Meta = old.member.Meta
		m.Revision = old.revision
	}

	e := entry{
		started:  m.Started,
		revision: m.Revision,
		leaving:  old.leaving,
		member: Member{
			Name:        n.Name,
			Address:     net.JoinHostPort(n.Addr.String(), strconv.Itoa(int(n.Port))),
			Version:     m.Version,
			Self:        old.member.Self,
			Since:       old.member.Since,
			ClockOffset: old.member.ClockOffset,
			Meta:        m.Meta,
		},
	}

	if !seen {
		e.member.Since = t.now()
	} else if !old.isDeparting() && e.isDeparting() {
		t.departed++
	}
	if !e.member.Self {
		node := *n
		e.node = &node
	}

	// A new process has joined while a member is lost. It may be that member's replacement, in which case the lost
	// member can never resend its messages. See [Peer.OnLoss].
	_, isBack := t.lost[n.Name]
	if !seen && !isBack && len(t.lost) > 0 {
		go t.onLoss()
	}

	t.known[n.Name] = e
	delete(t.lost, n.Name)
	delete(t.left, e.member.Address)
	t.publishLocked()
	if !seen {
		t.emitChangeLocked(e.member, memberJoined)
	}
}

// remove deletes a member, but never this node.
func (t *memberTable) remove(generation int, name string) {
	t.mu.Lock()
	defer t.mu.Unlock()

	e, seen := t.known[name]
	if generation != t.generation || !seen || e.member.Self {
		return
	}

	t.deleteLocked(e)
	t.publishLocked()

	if e.isDeparting() {
		t.emitChangeLocked(e.member, memberLeft)
	} else {
		t.emitChangeLocked(e.member, memberLost)
		go t.onLoss()
	}
}

// OnLoss sets a function to call, in its own goroutine, when this node may have missed messages from a member that may
// never return, so that anti-entropy cannot reveal the loss. That happens in two cases:
//
//   - A member fails without leaving.
//   - A new process joins while a member has been lost for less than an hour. That member may have kept running behind
//     a partition until the new process replaced it.
func (p *Peer) OnLoss(f func()) {
	p.table.mu.Lock()
	defer p.table.mu.Unlock()
	p.table.onLoss = f
}

// deleteLocked deletes a member. If the member announced that it was leaving, it is remembered in t.left, and
// otherwise in t.lost.
func (t *memberTable) deleteLocked(e entry) {
	delete(t.known, e.member.Name)

	switch {
	case e.leaving:
		t.addLeftLocked(e.member.Address)
	case len(t.lost) < maxLost:
		t.lost[e.member.Name] = lostMember{addr: e.member.Address, at: t.now(), wasDraining: e.member.Draining}
	}
}

// markLeaving records that a member is leaving deliberately, so that this node neither expects it nor tries to reach it
// again.
func (t *memberTable) markLeaving(name string) {
	t.mu.Lock()
	defer t.mu.Unlock()

	if lost, isLost := t.lost[name]; isLost { // the leave message arrived after the member was already marked as lost
		delete(t.lost, name)
		t.addLeftLocked(lost.addr)
		if !lost.wasDraining {
			t.departed++
			t.emitChangeLocked(Member{Name: name, Address: lost.addr}, memberLeft) // corrects "node lost"
		}
	}

	if e, seen := t.known[name]; seen {
		if !e.isDeparting() {
			t.departed++
		}
		e.leaving = true
		t.known[name] = e
	}

	t.publishLocked()
}

// addLeftLocked records that the node at addr has left, unless another process has already replaced it there.
func (t *memberTable) addLeftLocked(addr string) {
	for _, e := range t.known {
		if e.member.Address == addr {
			return
		}
	}
	t.left[addr] = true
}

// setJoinAddrs stores the addresses that [Config.Join] resolves to, which [Peer.Expected] counts. If complete is false
// because some lookups failed, it keeps the old list unless the new one is longer, so that a DNS outage does not shrink
// the expected cluster size.
func (t *memberTable) setJoinAddrs(addrs []string, complete bool) {
	t.mu.Lock()
	defer t.mu.Unlock()

	if !complete && len(addrs) <= len(t.joinAddrs) {
		return
	}

	t.joinAddrs = addrs
	maps.DeleteFunc(t.left, func(addr string, _ bool) bool { return !slices.Contains(addrs, addr) })
	t.publishLocked()
}

// changeMeta applies change to this node's metadata, and reports whether that modified it.
func (t *memberTable) changeMeta(change func(*Meta)) bool {
	t.mu.Lock()
	defer t.mu.Unlock()

	e := t.known[t.self]
	before := e.member.Meta
	change(&e.member.Meta)
	if e.member.Meta == before {
		return false
	}

	e.revision++
	t.known[t.self] = e
	t.publishLocked()
	return true
}

// ownMeta returns the metadata of this node.
func (t *memberTable) ownMeta() (m Meta, revision uint32) {
	t.mu.Lock()
	defer t.mu.Unlock()

	e := t.known[t.self]
	return e.member.Meta, e.revision
}

// reset prepares the table for a new memberlist instance. It removes all other members as if they had failed, and
// returns the generation that the new instance's events must carry.
func (t *memberTable) reset() (generation int) {
	t.mu.Lock()
	defer t.mu.Unlock()

	t.generation++
	for _, e := range t.known {
		if !e.member.Self {
			t.deleteLocked(e)
		}
	}
	t.publishLocked()
	return t.generation
}

// lostAddrs returns the addresses of members that were lost within the last hour, and deletes the older ones.
func (t *memberTable) lostAddrs() []netip.AddrPort {
	t.mu.Lock()
	defer t.mu.Unlock()

	var out []netip.AddrPort
	for name, lost := range t.lost {
		if t.now().Sub(lost.at) > lostTTL {
			delete(t.lost, name)
			continue
		}
		if addr, err := netip.ParseAddrPort(lost.addr); err == nil {
			out = append(out, addr)
		}
	}
	return out
}

// Known returns how many members the cluster should have: the live members, and the members that failed within the last
// ten minutes without leaving. In its first ten minutes, a node cannot tell whether an absent node in [Config.Join]
// failed recently or long ago, so it returns at least [Peer.Expected].
func (p *Peer) Known() int { return p.table.countKnown(p.started) }

// countKnown implements [Peer.Known] for a node that was started at the given time.
func (t *memberTable) countKnown(started time.Time) int {
	t.mu.Lock()
	defer t.mu.Unlock()

	snapshot := t.current.Load()
	since := t.now().Add(-failedTTL)
	known := len(snapshot.members) + len(t.failedLocked())
	if started.After(since) {
		return max(known, snapshot.expected)
	}
	return known
}

// Failed returns the failed members that [Peer.Known] counts, sorted by name. They have only a name and an address,
// and Since is when they were lost.
func (p *Peer) Failed() []Member {
	p.table.mu.Lock()
	defer p.table.mu.Unlock()

	return p.table.failedLocked()
}

// IsLost reports whether a former member has disappeared without shutting down, even if a new one has replaced it.
func (p *Peer) IsLost(name string) bool {
	p.table.mu.Lock()
	defer p.table.mu.Unlock()

	lost, isLost := p.table.lost[name]
	return isLost && !lost.wasDraining
}

// failedLocked implements [Peer.Failed]. It leaves out lost members that were shutting down, or whose address a live
// member now uses.
func (t *memberTable) failedLocked() []Member {
	snapshot := t.current.Load()
	since := t.now().Add(-failedTTL)

	failed := map[string]Member{} // by address, because a node has a new name after each restart
	for name, lost := range t.lost {
		isRecent := lost.at.After(since)
		isReplaced := snapshot.addrs[lost.addr]
		hasDeparted := lost.wasDraining || t.left[lost.addr]
		if !isRecent || isReplaced || hasDeparted {
			continue
		}
		if lost.at.After(failed[lost.addr].Since) {
			failed[lost.addr] = Member{Name: name, Address: lost.addr, Since: lost.at}
		}
	}

	return slices.SortedFunc(maps.Values(failed), func(a, b Member) int { return cmp.Compare(a.Name, b.Name) })
}

// publishLocked stores a new snapshot. If several members have the same address, the snapshot contains only the one
// that started last. The others are earlier processes of the same node, whose failure has not been detected yet.
func (t *memberTable) publishLocked() {
	newest := make(map[string]int64, len(t.known))
	for _, e := range t.known {
		newest[e.member.Address] = max(newest[e.member.Address], e.started)
	}

	snapshot := &memberSnapshot{departed: t.departed, addrs: make(map[string]bool, len(t.known))}
	serving := 1 // this node
	leaving := maps.Clone(t.left)
	for _, e := range t.known {
		if !e.member.Self && e.started < newest[e.member.Address] {
			continue
		}

		snapshot.members = append(snapshot.members, e.member)
		if e.node == nil {
			continue // this node
		}

		snapshot.others = append(snapshot.others, e.node)
		snapshot.addrs[e.member.Address] = true
		if e.member.WithoutRedis {
			snapshot.withoutRedis++
		}
		if e.isDeparting() {
			leaving[e.member.Address] = true
		} else {
			serving++
		}
	}

	snapshot.expected = max(serving, 1+countNotIn(t.joinAddrs, leaving))
	slices.SortFunc(snapshot.members, func(a, b Member) int { return cmp.Compare(a.Name, b.Name) })
	for _, m := range snapshot.members {
		snapshot.names = append(snapshot.names, m.Name)
	}
	t.current.Store(snapshot)
}

// countNotIn returns how many addresses are not in a set.
func countNotIn(addrs []string, set map[string]bool) (count int) {
	for _, addr := range addrs {
		if !set[addr] {
			count++
		}
	}
	return count
}

// emitChangeLocked queues a membership change for logChanges, or drops it if the queue is full.
func (t *memberTable) emitChangeLocked(m Member, event memberEvent) {
	select {
	case t.changes <- change{member: m, event: event, size: len(t.known)}:
	default: // gossip must not wait for the log
	}
}

// logChanges logs the members that join, leave or are lost. It runs outside of memberlist's lock.
func (p *Peer) logChanges() {
	for {
		select {
		case <-p.ctx.Done():
			return
		case c := <-p.table.changes:
			level := zerolog.InfoLevel
			if c.event == memberLost {
				level = zerolog.WarnLevel
			}
			p.log.WithLevel(level).Str("peer", c.member.Name).Str("address", c.member.Address).
				Str("version", c.member.Version).Int("nodes", c.size).Msg(string(c.event))
		}
	}
}
