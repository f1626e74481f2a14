package cluster

import (
	"maps"
	"slices"

	"github.com/go-api-gateway-pro/gateway/internal/wire"
)

// State is data that the members share under one key. Its methods must be safe for concurrent use. They must accept
// any input, because it can come from another version of the program or from an attacker.
type State interface {
	// MarshalBinary returns the full state. It should be small, because every member sends it to another one every 15
	// seconds.
	MarshalBinary() ([]byte, error)

	// Merge merges a full state or a broadcast message. It must be idempotent, commutative and associative, because
	// messages can arrive twice, late and in any order. It must not block, and must not keep or modify its argument.
	Merge([]byte) error
}

// AddState shares s under a key. The key is a topic whose handler is s.Merge, so the rules of [Peer.Handle] apply, and
// the returned function broadcasts a message. Call AddState before Join, or s stays empty until the next anti-entropy
// round.
//
// A message can be lost. Anti-entropy repairs the loss, so change s before you broadcast the change.
func (p *Peer) AddState(key string, s State) (broadcast func([]byte)) {
	return p.subscribe(key, subscriber{handle: s.Merge, state: s})
}

// fullState encodes every registered [State] for an anti-entropy exchange. A state that cannot be encoded is skipped.
func (p *Peer) fullState() []byte {
	all := p.topics.all()
	out := []byte{wire.Version}
	for _, key := range slices.Sorted(maps.Keys(all)) {
		if all[key].state == nil {
			continue
		}

		data, err := all[key].state.MarshalBinary()
		if err != nil {
			p.log.Error().Err(err).Str("state", key).Msg("cannot marshal shared state")
			continue
		}
		out = appendEnvelope(out, envelope{topic: key, data: data})
	}
	return out
}
