package exceptions

import (
	"iter"
	"net/netip"
)

// networkTable holds the blocked networks. Finding an address takes one map lookup for each prefix length in use.
type networkTable struct {
	terms map[netip.Prefix]*Terms

	// These arrays count the networks with each prefix length.
	ipv4Lengths [32 + 1]int
	ipv6Lengths [128 + 1]int
}

// lengths returns the counts for the family of an address, indexed by prefix length.
func (t *networkTable) lengths(ip netip.Addr) []int {
	if ip.Is4() {
		return t.ipv4Lengths[:]
	}
	return t.ipv6Lengths[:]
}

// setOrDelete stores the terms of a network, or deletes the network if they are nil.
func (t *networkTable) setOrDelete(network netip.Prefix, terms *Terms) {
	before := len(t.terms)
	setOrDelete(t.terms, network, terms)
	t.lengths(network.Addr())[network.Bits()] += len(t.terms) - before
}

// containing iterates over the networks that contain an address, widest first.
func (t *networkTable) containing(ip netip.Addr) iter.Seq2[netip.Prefix, *Terms] {
	return func(yield func(netip.Prefix, *Terms) bool) {
		for bits, count := range t.lengths(ip) {
			if count == 0 {
				continue
			}

			network, _ := ip.Prefix(bits) // cannot fail, because the length is valid in the address's family
			terms := t.terms[network]
			if terms != nil && !yield(network, terms) {
				return
			}
		}
	}
}
