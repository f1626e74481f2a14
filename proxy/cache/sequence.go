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
	// maxSenders bounds the memory against faulty members. Each message of a further sender looks like a loss.
	maxSenders = 4096
)

// position is the place of a message among the messages of its sender.
type position struct {
	Sender   uint64 `json:"sender"`   // random, so a node that restarts is a new sender
	Sequence uint64 `json:"sequence"` // from 1
}

// sender is what this node has received from one sender.
type sender struct {
	highest  uint64          // the highest sequence number that is known to exist
	sentAt   time.Time       // the latest time at which the highest can have been sent
	complete uint64          // all numbers up to this one were received or reported as lost
	received map[uint64]bool // the numbers above complete
}

// completeUpTo stops waiting for the numbers up to sequence.
func (s *sender) completeUpTo(sequence uint64) {
	for s.complete = max(s.complete, sequence); s.received[s.complete+1]; {
		s.complete++
	}
	maps.DeleteFunc(s.received, func(n uint64, _ bool) bool { return n <= s.complete })
}

// lossDetector finds lost messages by a sequence number for each sender. A gap shows in the sender's next message, or
// in the version vector that anti-entropy carries. The vector has ages instead of times, so clocks may differ.
type lossDetector struct {
	mu *sync.Mutex // guards the fields below; it must be held for all methods, and is held for onLoss
	// onLoss is called if messages are lost, with the latest time at which they can have been sent. A node that joins
	// has lost all earlier messages, but has no response from before that time.
	onLoss  func(sentAt time.Time)
	self    uint64
	senders map[uint64]*sender
}

// next returns the position of this node's next message.
func (d *lossDetector) next() position {
	s := d.senders[d.self]
	if s == nil || time.Since(s.sentAt) > senderTTL { // the other nodes are about to drop the sender
		d.self = rand.Uint64()
		s = &sender{received: map[uint64]bool{}}
		d.senders[d.self] = s
	}
	s.highest++
	s.complete, s.sentAt = s.highest, time.Now()
	return position{d.self, s.highest}
}

// receive records a message. It returns false for a duplicate, and for a message that was reported as lost.
func (d *lossDetector) receive(p position) (isNew bool) {
	s := d.findSender(p.Sender)
	if p.Sequence <= s.complete || s.received[p.Sequence] {
		return false
	}
	s.received[p.Sequence] = true
	s.completeUpTo(0)
	d.expect(s, p.Sequence-1, time.Now())
	if p.Sequence > s.highest {
		s.highest, s.sentAt = p.Sequence, time.Now()
	}
	return true
}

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

// expect reports a loss unless all messages up to sequence arrive within reorderTime.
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

// appendVector appends an element with the highest sequence number of each sender, and its age in milliseconds.
func (d *lossDetector) appendVector(out []byte) []byte {
	var vector []byte
	for id, s := range d.senders {
		switch age := time.Since(s.sentAt); {
		case age > 2*senderTTL: // later than any node sends it, or it would return as a loss
			delete(d.senders, id)
		case age <= senderTTL:
			for _, n := range []uint64{id, s.highest, uint64(age.Milliseconds())} {
				vector = binary.AppendUvarint(vector, n)
			}
		}
	}
	return wire.AppendBytes(out, vector)
}

// mergeVector expects the messages that another node knows of.
func (d *lossDetector) mergeVector(r *wire.Reader) error {
	for r.More() {
		id := r.Uvarint()
		highest := r.Uvarint()
		ageMS := min(r.Uvarint(), uint64(senderTTL.Milliseconds()))
		if r.Err() == nil {
			d.expect(d.findSender(id), highest, time.Now().Add(-time.Duration(ageMS)*time.Millisecond))
		}
	}
	return r.Err()
}
