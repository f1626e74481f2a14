package cache

import (
	"container/list"
	"crypto/sha256"
	"net/netip"
	"sync"
	"time"
)

// urlID identifies a URL on all nodes. It is a hash that nobody can imitate, so two URLs never share a resource.
type urlID [16]byte

func newURLID(key []byte) urlID {
	hash := sha256.Sum256(key)
	return urlID(hash[:16])
}

// resource is what the cache knows about one URL. It is replaced, never modified.
type resource struct {
	path     string
	variants []*entry // the newest first
	marks    marks
}

// marks are what the latest responses have shown about a URL.
type marks struct {
	isUnshared   bool      // the last one was of no use to others, so requests do not wait for each other
	forwardUntil time.Time // until then, requests are forwarded, which is cheaper than a fetch that stores nothing
	// storableUntil overrules forwardUntil, because a forwarded response could have been stored. Otherwise, a client whose own responses
	// cannot be stored would keep those of all others out.
	storableUntil time.Time
	failingUntil  time.Time // until then, requests get a stale response at once
}

// size returns the memory that a resource needs, roughly.
func (r *resource) size() int {
	n := resourceOverhead + len(r.path)
	for _, e := range r.variants {
		n += e.size
	}
	return n
}

const resourceOverhead = 512

// store keeps resources up to a total size, in three segments: by whether they were used once, again by the same client, or by several clients.
// The last segment can have three fifths of the memory, the last two together four fifths, and the first one what the others do not need. So
// requests for invented URLs only displace each other, not the popular responses, even if their client repeats them.
type store struct {
	max int // bytes

	mu        sync.Mutex
	items     map[urlID]*list.Element
	segments  [3]segment
	lost      int // bytes of max that cannot be used, see [Cache.SetFragmentation]
	evictions int
}

// These are the segments.
const (
	usedOnce = iota
	usedAgain
	usedBySeveral
)

type segment struct {
	recent list.List // of *item; the one that was used last is at the front
	size   int
}

type item struct {
	id       urlID
	resource *resource
	size     int
	segment  int
	client   netip.Addr // who has used it first
}

func newStore(maxBytes int) *store { return &store{items: map[urlID]*list.Element{}, max: maxBytes} }

// peek returns the resource of a URL, or nil. It does not count as a use.
func (s *store) peek(id urlID) *resource {
	s.mu.Lock()
	defer s.mu.Unlock()
	if e := s.items[id]; e != nil {
		return e.Value.(*item).resource
	}
	return nil
}

// get returns the resource of a URL, or nil.
func (s *store) get(id urlID, client netip.Addr) *resource {
	s.mu.Lock()
	defer s.mu.Unlock()
	e := s.items[id]
	if e == nil {
		return nil
	}
	it := e.Value.(*item)
	to := usedAgain
	if client != it.client {
		to = usedBySeveral
	}
	if it.segment >= to {
		s.segments[it.segment].recent.MoveToFront(e)
		return it.resource
	}
	s.remove(e)
	s.add(it, to)
	s.evict()
	return it.resource
}

// set adds or replaces a resource. It is not stored if it needs more than an eighth of the memory.
func (s *store) set(id urlID, r *resource, client netip.Addr) {
	s.mu.Lock()
	defer s.mu.Unlock()
	it := &item{id: id, resource: r, size: r.size(), client: client}
	if e := s.items[id]; e != nil {
		old := e.Value.(*item)
		it.segment, it.client = old.segment, old.client
		s.remove(e)
	}
	if it.size <= s.max/maxShare {
		s.add(it, it.segment)
		s.evict()
	}
}

// maxShare is the part of the memory that one resource can have, and that all bodies can need while they are received: an eighth.
const maxShare = 8

func (s *store) add(it *item, to int) {
	it.segment = to
	s.segments[to].size += it.size
	s.items[it.id] = s.segments[to].recent.PushFront(it)
}

func (s *store) remove(e *list.Element) {
	it := e.Value.(*item)
	s.segments[it.segment].recent.Remove(e)
	s.segments[it.segment].size -= it.size
	delete(s.items, it.id)
}

// evict moves the oldest resources down by one segment, and removes those of the first one, until all have the right size.
func (s *store) evict() {
	once, again, several := &s.segments[usedOnce], &s.segments[usedAgain], &s.segments[usedBySeveral]
	room := s.max - s.lost
	moveDown := func(from *segment) {
		oldest := from.recent.Back()
		s.remove(oldest)
		it := oldest.Value.(*item)
		s.add(it, it.segment-1)
	}
	for several.size > room/5*3 {
		moveDown(several)
	}
	for again.size+several.size > room/5*4 {
		moveDown(again)
	}
	for s.size() > room {
		s.remove(once.recent.Back())
		s.evictions++
	}
}

func (s *store) size() int {
	return s.segments[usedOnce].size + s.segments[usedAgain].size + s.segments[usedBySeveral].size
}

// setLost makes the store smaller by so many bytes. An eighth of it remains, so the largest resource still fits.
func (s *store) setLost(bytes int) {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.lost = min(max(bytes, 0), s.max-s.max/maxShare)
	s.evict()
}

func (s *store) delete(id urlID) {
	s.mu.Lock()
	defer s.mu.Unlock()
	if e := s.items[id]; e != nil {
		s.remove(e)
	}
}

// deleteFunc removes the resources for which match returns true, and returns their number.
func (s *store) deleteFunc(match func(*resource) bool) (removed int) {
	s.mu.Lock()
	defer s.mu.Unlock()
	for _, e := range s.items {
		if match(e.Value.(*item).resource) {
			s.remove(e)
			removed++
		}
	}
	return removed
}

func (s *store) stats() Stats {
	s.mu.Lock()
	defer s.mu.Unlock()
	return Stats{URLs: len(s.items), Bytes: s.size(), Evictions: s.evictions}
}
