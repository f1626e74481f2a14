// Package fairmap is a map for state that clients can create, such as the buckets of rate limits. Each value belongs to
// a group, and values are evicted from the group that has the most. So a client that floods one group with new keys
// does not affect the others.
//
// Within a group, it evicts with the CLOCK algorithm (Corbató, "A Paging Experiment with the Multics System", 1968): a
// hand passes over the values, and spares those that were used since its last pass. That approximates LRU, and a use
// only sets a flag.
package fairmap

import (
	"iter"
	"runtime"
	"sync"
)

const (
	// evictScan is how many candidates an eviction looks at.
	evictScan = 16
	// valuesPerLock is how many values [Yielding] returns before it releases the lock.
	valuesPerLock = 256
)

// Worth says what evicting a value would cost.
type Worth uint8

// These are the values of [Worth].
const (
	Worthless Worth = iota // it can be evicted even if it was used recently
	Useful                 // it should stay as long as it is used
	Pinned                 // it must stay
)

// Map maps keys to values. No method takes a time that grows with the number of values. It is not safe for concurrent
// use.
type Map[V any] struct {
	entries map[string]*entry[V]
	groups  map[string]*group[V] // by name; none is empty
	largest *group[V]            // the group from which values are evicted
	added   int                  // how many values were added since the last call of Trim
}

type entry[V any] struct {
	key    string
	value  V
	group  *group[V]
	index  int32 // in group.entries
	weight int32
	isUsed bool // since the hand last passed
}

type group[V any] struct {
	name    string
	entries []*entry[V]
	weight  int // the sum of its entries' weights
	hand    int // the index of the last candidate for eviction
}

// New returns an empty map.
func New[V any]() *Map[V] {
	return &Map[V]{entries: map[string]*entry[V]{}, groups: map[string]*group[V]{}}
}

// Len returns the number of values.
func (m *Map[V]) Len() int { return len(m.entries) }

// Get returns the value for a key, or the zero value. That does not count as a use.
func (m *Map[V]) Get(key []byte) (value V) {
	if e := m.entries[string(key)]; e != nil {
		return e.value
	}
	return value
}

// Use is like [Map.Get], but protects the value from the next eviction that looks at it.
func (m *Map[V]) Use(key []byte) (value V) {
	if e := m.entries[string(key)]; e != nil {
		e.isUsed = true
		return e.value
	}
	return value
}

// Add adds a value to a group. The map must not contain the key. Add evicts nothing, see [Map.Trim].
func (m *Map[V]) Add(groupName, key string, value V) { m.AddWeighted(groupName, key, value, 1) }

// AddWeighted is like [Map.Add] for a value that counts weight times toward the size of its group, such as once for
// each of its bytes.
func (m *Map[V]) AddWeighted(groupName, key string, value V, weight int) {
	g := m.groups[groupName]
	if g == nil {
		g = &group[V]{name: groupName}
		m.groups[groupName] = g
	}

	e := &entry[V]{
		key:    key,
		value:  value,
		group:  g,
		index:  int32(len(g.entries)),
		weight: int32(weight),
		isUsed: true,
	}
	g.entries = append(g.entries, e)
	g.weight += weight
	m.entries[key] = e
	m.added++

	m.noteSize(g)
}

// noteSize makes g the largest group if it is.
func (m *Map[V]) noteSize(g *group[V]) {
	if m.largest == nil || g.weight > m.largest.weight {
		m.largest = g
	}
}

// Delete deletes the value for a key, which the map must contain.
func (m *Map[V]) Delete(key string) {
	e := m.entries[key]
	delete(m.entries, key)

	// The group's last entry fills the gap.
	g := e.group
	last := len(g.entries) - 1
	g.entries[e.index] = g.entries[last]
	g.entries[e.index].index = e.index
	g.entries[last] = nil
	g.entries = g.entries[:last]
	g.weight -= int(e.weight)

	if len(g.entries) > 0 {
		return
	}

	delete(m.groups, g.name)
	if g == m.largest {
		m.largest = nil
		for _, other := range m.groups {
			m.noteSize(other)
		}
	}
}

// Trim evicts values while the map has more than size, and passes each to evicted. Call it after each few additions.
//
// It tries only twice for each value that was added since its last call. So pinned values let the map grow beyond size,
// and it shrinks again as further values are added.
func (m *Map[V]) Trim(size int, worth func(V) Worth, evicted func(V)) {
	for tries := 2 * m.added; tries > 0 && m.Len() > size; tries-- {
		if value, ok := m.Evict(worth); ok {
			evicted(value)
		}
	}
	m.added = 0
}

// Evict evicts one value and returns it. It returns false if all candidates are pinned. The map must not be empty.
func (m *Map[V]) Evict(worth func(V) Worth) (value V, ok bool) {
	victim := m.largest.findVictim(worth)
	if victim == nil {
		return value, false
	}

	m.Delete(victim.key)
	return victim.value, true
}

// findVictim returns the next entry that is worthless or was not used recently. If there is none among the candidates,
// it returns the last one that is not pinned, or nil.
func (g *group[V]) findVictim(worth func(V) Worth) (victim *entry[V]) {
	for range evictScan {
		g.hand = (g.hand + 1) % len(g.entries)
		candidate := g.entries[g.hand]

		candidateWorth := worth(candidate.value)
		if candidateWorth == Pinned {
			continue
		}
		if candidateWorth == Worthless || !candidate.isUsed {
			return candidate
		}

		candidate.isUsed = false
		victim = candidate
	}
	return victim
}

// All iterates over the values. As with a Go map, values may be added and deleted during the loop.
func (m *Map[V]) All() iter.Seq[V] {
	return func(yield func(V) bool) {
		for _, e := range m.entries {
			if !yield(e.value) {
				return
			}
		}
	}
}

// Yielding is for a long loop whose goroutine holds lock. It iterates over values, and releases the lock now and then,
// so that other goroutines need not wait for the end. The loop can miss values that they add.
func Yielding[V any](lock sync.Locker, values iter.Seq[V]) iter.Seq[V] {
	return func(yield func(V) bool) {
		count := 0
		for value := range values {
			if !yield(value) {
				return
			}

			count++
			if count%valuesPerLock == 0 {
				lock.Unlock()
				runtime.Gosched() // otherwise this goroutine would get the lock again at once
				lock.Lock()
			}
		}
	}
}
