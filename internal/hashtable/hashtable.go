// Package hashtable is an intrusive hash table: its members contain their own key and the link to the next member of
// their chain. It needs about 17 bytes for each member. A Go map repeats the key, and can be less than half full, so it
// needs up to 57 bytes for a string key and a pointer.
//
// It grows by linear hashing (Litwin, "Linear Hashing: A New Tool for File and Table Addressing", 1980): each addition
// splits at most one chain, so there is no pause in which all members are hashed again. Like a Go map, it never
// shrinks.
//
// Use a Go map unless there is a member for each client.
package hashtable

import "math/bits"

// Link makes the struct that embeds it a [Member]. V is the pointer to that struct.
type Link[V any] struct{ next V }

func (l *Link[V]) link() *Link[V] { return l }

// Member is a pointer to a struct that embeds a [Link]. It can be in one table at a time.
type Member[V any] interface {
	comparable
	link() *Link[V]
}

// Table is a set of members that are found by their hash. It is not safe for concurrent use.
type Table[V Member[V]] struct {
	hashOf func(V) uint64
	chains []V // the first member of each chain; there are at least as many chains as members
	count  int
}

// New returns an empty table. hashOf returns the hash of a member's key, which must not change while it is in the
// table. If clients choose the keys, the hash must have a random seed.
func New[V Member[V]](hashOf func(V) uint64) *Table[V] {
	return &Table[V]{hashOf: hashOf, chains: make([]V, 1)}
}

// Len returns the number of members.
func (t *Table[V]) Len() int { return t.count }

// Find returns the member with this hash for which matches returns true, or nil.
func (t *Table[V]) Find(hash uint64, matches func(V) bool) V {
	var none V

	member := *t.chainOf(hash)
	for member != none && !matches(member) {
		member = member.link().next
	}
	return member
}

// Add adds a member. The table must not have one with the same key.
func (t *Table[V]) Add(member V) {
	t.push(member)

	t.count++
	if t.count > len(t.chains) {
		t.split()
	}
}

// Delete deletes a member, which must be in the table.
func (t *Table[V]) Delete(member V) {
	reference := t.chainOf(t.hashOf(member))
	for *reference != member {
		reference = &(*reference).link().next
	}

	*reference = member.link().next
	*member.link() = Link[V]{} // whoever still has the member must not keep its chain in memory
	t.count--
}

// chainOf returns the start of the chain for a hash. The low bits of the hash are its index. If that chain does not
// exist yet, one bit less counts.
func (t *Table[V]) chainOf(hash uint64) *V {
	chains := uint64(len(t.chains))
	mask := uint64(1)<<bits.Len64(chains) - 1

	index := hash & mask
	if index >= chains {
		index &= mask >> 1
	}
	return &t.chains[index]
}

// push puts a member at the start of its chain.
func (t *Table[V]) push(member V) {
	chain := t.chainOf(t.hashOf(member))
	member.link().next = *chain
	*chain = member
}

// split adds a chain, and moves its members out of the chain that has had them so far.
func (t *Table[V]) split() {
	var none V

	parent := t.chainOf(uint64(len(t.chains)))
	member := *parent
	*parent = none
	t.chains = append(t.chains, none)

	for member != none {
		next := member.link().next
		t.push(member)
		member = next
	}
}
