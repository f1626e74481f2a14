// Package fairmap is a map for state that clients can create, such as the buckets of rate limits. Each value belongs to
// a group, and values are evicted from the group that has the most. So a client that floods one group with new keys
// does not affect the others.
//
// Within a group, it evicts with the CLOCK algorithm (Corbató, "A Paging Experiment with the Multics System", 1968): a
// hand passes over the values, and spares those that were used since its last pass. That approximates LRU, and a use
// only sets a flag.
//
// There can be a value for each client, so the map is intrusive: a value embeds the [Node] with its key, and the map
// allocates nothing for it.
package fairmap

import (
	"hash/maphash"
	"iter"
	"runtime"
	"sync"

	"github.com/go-api-gateway-pro/gateway/internal/hashtable"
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

// Node makes the struct that embeds it a [Value]. V is the pointer to that struct.
type Node[V any] struct {
	hashtable.Link[V]

	// Key is set by [Map.Add], and must not change while the value is in the map.
	Key string

	group  *group[V]
	index  int32 // in group.values
	weight int32
}

func (n *Node[V]) node() *Node[V] { return n }

// Value is a pointer to a struct that embeds a [Node]. It can be in one map at a time, and under one key.
type Value[V any] interface {
	hashtable.Member[V]
	node() *Node[V]
}

// Map maps keys to values. No method takes a time that grows with the number of values. It is not safe for concurrent
// use.
type Map[V Value[V]] struct {
	seed    maphash.Seed
	values  *hashtable.Table[V]
	groups  map[string]*group[V] // by name; none is empty
	largest *group[V]            // the group from which values are evicted
	added   int                  // how many values were added since the last call of Trim
}

type group[V any] struct {
	name   string
	values []V
	isUsed []bool // for each value, whether it was used since the hand last passed
	weight int    // the sum of its values' weights
	hand   int    // the index of the last candidate for eviction
}

// New returns an empty map.
func New[V Value[V]]() *Map[V] {
	seed := maphash.MakeSeed()
	hashOf := func(value V) uint64 { return maphash.String(seed, value.node().Key) }

	return &Map[V]{seed: seed, values: hashtable.New(hashOf), groups: map[string]*group[V]{}}
}

// Len returns the number of values.
func (m *Map[V]) Len() int { return m.values.Len() }

// Get returns the value for a key, or nil. That does not count as a use.
func (m *Map[V]) Get(key []byte) V {
	return m.values.Find(maphash.Bytes(m.seed, key), func(value V) bool { return value.node().Key == string(key) })
}

// Use is like [Map.Get], but protects the value from the next eviction that looks at it.
func (m *Map[V]) Use(key []byte) V {
	var none V

	value := m.Get(key)
	if value != none {
		n := value.node()
		n.group.isUsed[n.index] = true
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

	*value.node() = Node[V]{Key: key, group: g, index: int32(len(g.values)), weight: int32(weight)}
	g.values = append(g.values, value)
	g.isUsed = append(g.isUsed, true)
	g.weight += weight
	m.values.Add(value)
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
func (m *Map[V]) Delete(key string) { m.delete(m.Get([]byte(key))) }

func (m *Map[V]) delete(value V) {
	m.values.Delete(value)

	n := value.node()
	g := n.group
	g.weight -= int(n.weight)
	n.group = nil

	// The group's last value fills the gap.
	last := len(g.values) - 1
	g.values[last].node().index = n.index
	g.values[n.index] = g.values[last]
	g.isUsed[n.index] = g.isUsed[last]
	clear(g.values[last:])
	g.values = g.values[:last]
	g.isUsed = g.isUsed[:last]

	if len(g.values) > 0 {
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
	value, ok = m.largest.findVictim(worth)
	if ok {
		m.delete(value)
	}
	return value, ok
}

// findVictim returns the next value that is worthless or was not used recently. If there is none among the candidates,
// it returns the last one that is not pinned.
func (g *group[V]) findVictim(worth func(V) Worth) (victim V, ok bool) {
	for range evictScan {
		g.hand = (g.hand + 1) % len(g.values)
		candidate := g.values[g.hand]

		candidateWorth := worth(candidate)
		if candidateWorth == Pinned {
			continue
		}
		if candidateWorth == Worthless || !g.isUsed[g.hand] {
			return candidate, true
		}

		g.isUsed[g.hand] = false
		victim = candidate
		ok = true
	}
	return victim, ok
}

// All iterates over the values. Values may be added and deleted during the loop. It can then miss the new ones, and
// return others twice.
func (m *Map[V]) All() iter.Seq[V] {
	return func(yield func(V) bool) {
		for _, g := range m.groups {
			// A deletion moves a value toward the front, so a loop from the back misses none.
			for i := len(g.values) - 1; i >= 0; i = min(i, len(g.values)) - 1 {
				if !yield(g.values[i]) {
					return
				}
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
