package cache

import (
	"encoding/binary"
	"maps"
	"math/rand/v2"
	"sync"
	"time"

	"github.com/go-api-gateway-pro/gateway/internal/wire"
)

const (
	// reorderTime is how long a node waits for a missing sequence number before it considers the message lost.
	reorderTime = 3 * time.Second
	// senderTTL is how long the nodes gossip the last sequence number of a sender, even one that has stopped.
	senderTTL = 24 * time.Hour
	// maxSenders limits how many senders are tracked, so that faulty members cannot use unbounded memory. Further
	// senders have no state, so each of their messages seems to follow a gap and is reported as a loss.
	maxSenders = 4096
)

// position identifies a message by its sender and its sequence number.
type position struct {
	Sender   uint64 `json:"sender"`   // random, so a node that restarts is a new sender
	Sequence uint64 `json:"sequence"` // starts at 1
}

// sender tracks which sequence numbers this node has received from one sender.
type sender struct {
	highest  uint64          // the highest sequence number that is known to exist
	sentAt   time.Time       // upper bound for when the message numbered highest was sent
	complete uint64          // all numbers up to this one were received or reported as lost
	received map[uint64]bool // the numbers above complete that were received
}

// completeUpTo stops waiting for the numbers up to sequence. It also advances complete past the received numbers that
// follow without a gap.
func (s *sender) completeUpTo(sequence uint64) {
	s.complete = max(s.complete, sequence)
	for s.received[s.complete+1] {
		s.complete++
	}
	maps.DeleteFunc(s.received, func(n uint64, _ bool) bool { return n <= s.complete })
}

// lossDetector finds lost messages by keeping a sequence number for each sender. A gap shows in the sender's next
// message, or in the version vector that anti-entropy carries. The vector has ages instead of times, so the clocks of
// the nodes may differ.
//
// For example, if messages 1, 2 and 4 arrive, the detector waits reorderTime for message 3, and then calls onLoss.
type lossDetector struct {
	mu *sync.Mutex // guards the fields below; it must be held for all methods, and is held for onLoss
	// onLoss is called if messages are lost, with the latest time at which they can have been sent. It is also called
	// on a node that has just joined, for the messages from before its start. That is harmless, because all responses
	// on that node are newer than sentAt.
	onLoss  func(sentAt time.Time)
	self    uint64 // this node's sender ID
	senders map[uint64]*sender
}

// next allocates the sender ID and sequence number for this node's next message.
func (d *lossDetector) next() position {
	s := d.senders[d.self]
	// Take a new sender ID for the first message, and after senderTTL without messages, because the other nodes then
	// stop gossiping the old ID and later delete it.
	if s == nil || time.Since(s.sentAt) > senderTTL {
		d.self = rand.Uint64()
		s = &sender{received: map[uint64]bool{}}
		d.senders[d.self] = s
	}

	s.highest++
	s.complete = s.highest
	s.sentAt = time.Now()
	return position{Sender: d.self, Sequence: s.highest}
}

// receive records a message. It returns false for a duplicate, and for a message that was reported as lost.
func (d *lossDetector) receive(p position) (isNew bool) {
	s := d.findSender(p.Sender)
	if p.Sequence <= s.complete || s.received[p.Sequence] {
		return false
	}

	s.received[p.Sequence] = true
	s.completeUpTo(0) // only advance past the numbers that are now contiguous

	d.expect(s, p.Sequence-1, time.Now())
	if p.Sequence > s.highest {
		s.highest = p.Sequence
		s.sentAt = time.Now()
	}
	return true
}

// findSender returns the state for a sender, and creates it if necessary. Beyond maxSenders, new state is not kept.
func (d *lossDetector) findSender(id uint64) *sender {
	s := d.senders[id]
	if s == nil {
		s = &sender{received: map[uint64]bool{}}
		if len(d.senders) < maxSenders {
			d.senders[id] = s
		}
	}
	return s
}

// expect records that s has sent all messages up to sequence, no later than sentAt. If any of them is still missing
// after reorderTime, it calls onLoss.
func (d *lossDetector) expect(s *sender, sequence uint64, sentAt time.Time) {
	if sequence <= s.highest {
		return
	}

	s.highest = sequence
	s.sentAt = sentAt
	time.AfterFunc(reorderTime, func() {
		d.mu.Lock()
		defer d.mu.Unlock()
		if s.complete < sequence {
			s.completeUpTo(sequence)
			d.onLoss(sentAt)
		}
	})
}

// appendVector appends this node's version vector to out, as one length-prefixed element. For each sender, the vector
// has three uvarints: its ID, its highest sequence number, and that message's age in milliseconds.
func (d *lossDetector) appendVector(out []byte) []byte {
	var vector []byte
	for id, s := range d.senders {
		switch age := time.Since(s.sentAt); {
		case age > 2*senderTTL:
			// A sender is left out of the vector after senderTTL, but deleted only after twice that time. If it were
			// deleted while another node still gossips it, it would look like a new sender with lost messages.
			delete(d.senders, id)
		case age <= senderTTL:
			for _, n := range []uint64{id, s.highest, uint64(age.Milliseconds())} {
				vector = binary.AppendUvarint(vector, n)
			}
		}
	}
	return wire.AppendBytes(out, vector)
}

// mergeVector reads another node's version vector, and starts to expect the messages that this node has not received.
func (d *lossDetector) mergeVector(r *wire.Reader) error {
	for r.More() {
		id := r.Uvarint()
		highest := r.Uvarint()
		ageMS := min(r.Uvarint(), uint64(senderTTL.Milliseconds()))
		if r.Err() == nil {
			sentAt := time.Now().Add(-time.Duration(ageMS) * time.Millisecond)
			d.expect(d.findSender(id), highest, sentAt)
		}
	}
	return r.Err()
}
