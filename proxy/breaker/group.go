package breaker

import (
	"errors"
	"maps"
	"slices"
	"sync"
	"time"

	"github.com/go-api-gateway-pro/gateway/internal/replicated"

	"github.com/go-api-gateway-pro/gateway/internal/wire"
)

// maxPacketSize is the size in bytes up to which entries share a message, so that it fits into one
// gossip packet.
const maxPacketSize = 600

// ErrTooManyReports is returned by [Group.Merge] if it dropped entries because 4096 reports are stored
// already. The other entries were merged.
var ErrTooManyReports = errors.New("too many breaker reports")

// Options configure a [Group]. All fields are optional.
type Options struct {
	// Self is the name of this node. It must change whenever the process restarts.
	Self string
	Now  func() time.Time
	// Members returns the live members including this node. It is only called while a backend
	// fails. It must not call the Group.
	Members func() []string
	// Shared gets the map of overrides. Without it, overrides stay on this node.
	Shared *replicated.Group
}

// Group holds all breakers of one node and the reports of its peers. It is safe for concurrent use.
type Group struct {
	options   Options
	start     time.Time
	overrides *replicated.Map // by backend; it calls onOverride, so mu must not be held when it is used

	mu               sync.Mutex // guards the fields below and all breakers
	send             func([]byte)
	backends         map[string]*backendState
	reportCount      int    // for all backends
	version          uint64 // last one used for a report or incident
	successesResetAt time.Time
	suppressedUntil  time.Time // see isSuppressedLocked
	contradictedAt   time.Time // last success reported for a backend that fails here
}

// NewGroup returns an empty group. It sends no messages until SetBroadcast is called.
func NewGroup(o Options) *Group {
	if o.Self == "" {
		o.Self = "self"
	}
	if o.Now == nil {
		o.Now = time.Now
	}
	if o.Members == nil {
		alone := []string{o.Self}
		o.Members = func() []string { return alone }
	}
	if o.Shared == nil {
		o.Shared = replicated.NewGroup(replicated.Options{Now: o.Now})
	}
	now := o.Now()
	g := &Group{options: o, start: now, successesResetAt: now, backends: make(map[string]*backendState)}
	g.overrides = o.Shared.NewMap(replicated.MapOptions{Name: "overrides", Capacity: maxOverrides, OnChange: g.onOverride})
	return g
}

// SetBroadcast sets the function that sends a message to all peers. It is called with the group
// locked, so it must neither block nor call the Group.
func (g *Group) SetBroadcast(send func(message []byte)) {
	g.mu.Lock()
	defer g.mu.Unlock()
	g.send = send
}

// Backend describes a breaker to add. Name must be the same on all nodes.
type Backend struct {
	Name     string
	Upstream string // the upstream that Name is an address of
	Config   Config // must be valid
	// Notify is called for every transition, in order. It is called with the group locked and must
	// not call the Group. It may be nil.
	Notify func(Change)
}

// Add returns the breaker of a backend. If one exists, it keeps its settings and Notify. Breakers
// are reference-counted: during a reload the new configuration adds the backend before the old one
// releases it.
func (g *Group) Add(of Backend) *Breaker {
	g.mu.Lock()
	defer g.mu.Unlock()
	s := g.backendLocked(of.Name)
	s.refs++
	if s.breaker != nil {
		return s.breaker
	}
	now := g.options.Now()
	b := &Breaker{group: g, backend: s, upstream: of.Upstream, notify: of.Notify, since: now}
	b.settings.Store(&of.Config)
	if b.notify == nil {
		b.notify = func(Change) {}
	}
	s.breaker = b
	b.applyOverrideLocked(now)
	b.replayReportsLocked(now)
	b.updateFastPathLocked(now)
	return b
}

func (g *Group) backendLocked(backend string) *backendState {
	s := g.backends[backend]
	if s == nil {
		s = &backendState{group: g, name: backend, reports: make(map[string]*peerReport)}
		g.backends[backend] = s
	}
	return s
}

// Release undoes one Add. It returns true for the last one. Then this node's report is retracted, and requests in
// flight no longer affect the breaker.
func (b *Breaker) Release() (last bool) {
	g := b.group
	g.mu.Lock()
	defer g.mu.Unlock()
	if b.isReleased() {
		return false
	}
	b.backend.refs--
	if b.backend.refs > 0 {
		return false
	}
	b.publishLocked(reportNone, g.options.Now())
	b.backend.breaker = nil
	g.removeIfUnusedLocked(b.backend)
	return true
}

func (b *Breaker) isReleased() bool { return b.backend.breaker != b }

func (g *Group) removeIfUnusedLocked(s *backendState) {
	if s.breaker == nil && s.override == nil && len(s.reports) == 0 {
		delete(g.backends, s.name)
	}
}

// Tick renews reports, ends overrides and removes expired entries. Call it about once per second.
func (g *Group) Tick() {
	g.mu.Lock()
	defer g.mu.Unlock()
	now := g.options.Now()
	g.resetSuccessesLocked(now)
	if !g.suppressedUntil.IsZero() && !now.Before(g.suppressedUntil) {
		g.resumeReportsLocked(now)
	}
	var renewed message
	for _, backend := range slices.Sorted(maps.Keys(g.backends)) {
		s := g.backends[backend]
		g.expireLocked(s, now)
		if r := g.renewReportLocked(s, now); r != nil {
			renewed.add(appendReport(nil, backend, g.options.Self, r, now))
		}
		if b := s.breaker; b != nil {
			b.applyOverrideLocked(now)
			b.replayReportsLocked(now)
			b.updateFastPathLocked(now)
		}
		g.removeIfUnusedLocked(s)
	}
	for _, m := range renewed.packets {
		g.sendLocked(m)
	}
}

// renewReportLocked extends this node's negative report if a third of its lifetime has passed. It
// returns nil if there is nothing to renew.
func (g *Group) renewReportLocked(s *backendState, now time.Time) *peerReport {
	r := s.reports[g.options.Self]
	if r == nil || !r.kind.isNegative() || r.expires.Sub(now) > reportTTL*2/3 {
		return nil
	}
	r.version, r.expires = g.nextVersionLocked(), now.Add(reportTTL)
	return r
}

func (g *Group) expireLocked(s *backendState, now time.Time) {
	for node, r := range s.reports {
		if now.Sub(r.expires) >= reportTTL {
			delete(s.reports, node)
			g.reportCount--
		}
	}
	if o := s.override; o != nil && !now.Before(o.Expires) {
		if s.breaker != nil {
			s.breaker.applyOverrideLocked(now)
		}
		s.override = nil
	}
}

func (g *Group) nextVersionLocked() uint64 {
	g.version++
	return g.version
}

func (g *Group) sendLocked(message []byte) {
	if g.send != nil {
		g.send(message)
	}
}

// message groups entries into packets.
type message struct{ packets [][]byte }

func (m *message) add(entry []byte) {
	last := len(m.packets) - 1
	if last < 0 || len(m.packets[last])+len(entry) > maxPacketSize {
		m.packets = append(m.packets, []byte{wire.Version})
		last++
	}
	m.packets[last] = append(m.packets[last], entry...)
}
