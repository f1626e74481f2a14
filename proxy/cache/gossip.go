package cache

import (
	"encoding/binary"
	"errors"
	"fmt"
	"slices"
	"time"

	"github.com/go-api-gateway-pro/gateway/internal/wire"
)

const (
	// invalidationPause is the time between two messages with invalidations: at most ten a second.
	invalidationPause = 100 * time.Millisecond
	// maxInvalidations is how many URLs fit into one message of 80 kB, which allows 50,000 a second. Further URLs are
	// dropped and counted, and the other nodes react as if they had lost a message.
	maxInvalidations = 5000
)

// Kinds of messages.
const (
	kindInvalidations = iota + 1 // a sender ID and sequence number, followed by URL IDs
	kindVectors                  // version vectors for invalidations and purges, see [lossDetector.appendVector]
)

// SetBroadcast sets the function that sends a message to all other nodes, which pass it to Merge. Call it before the
// first request.
func (c *Cache) SetBroadcast(broadcast func([]byte)) { c.broadcast = broadcast }

// MarshalBinary returns the state for anti-entropy: each node's latest sequence numbers for invalidations and purges. A
// node that merges this state finds out whether it has missed messages.
func (c *Cache) MarshalBinary() ([]byte, error) {
	c.mu.Lock()
	defer c.mu.Unlock()

	state := []byte{wire.Version, kindVectors}
	state = c.invalidations.losses.appendVector(state)
	state = c.purges.losses.appendVector(state)
	return state, nil
}

// Merge applies a message from another node: either a batch of invalidations, or the result of [Cache.MarshalBinary].
// It returns an error if the message is malformed or too long.
func (c *Cache) Merge(message []byte) error {
	c.mu.Lock()
	defer c.mu.Unlock()

	r := wire.Open(message)
	switch r.Uvarint() {
	case kindVectors:
		invalidationsErr := c.invalidations.losses.mergeVector(r.Element())
		purgesErr := c.purges.losses.mergeVector(r.Element())
		return errors.Join(invalidationsErr, purgesErr, r.Err())

	case kindInvalidations:
		const size = len(urlID{})
		at := position{Sender: r.Uvarint(), Sequence: r.Uvarint()}
		list := r.Bytes()
		if len(list)%size != 0 || len(list) > maxInvalidations*size {
			return fmt.Errorf("invalidations must be up to %d IDs of %d bytes, got %d bytes",
				maxInvalidations, size, len(list))
		}

		// Ignore a duplicate message. Applying it again would remove responses that were stored since the first copy.
		isNew := r.Err() == nil && c.invalidations.losses.receive(at)
		if isNew {
			ids := make(map[urlID]bool, len(list)/size)
			for id := range slices.Chunk(list, size) {
				ids[urlID(id)] = true
			}
			c.invalidate(ids)
		}
	}
	return r.Err()
}

// invalidations collects the URLs that the other nodes must invalidate.
type invalidations struct {
	queued        map[urlID]bool // for the next message
	hasOverflowed bool           // a URL did not fit into the next message
	dropped       int            // URLs that did not fit, since the cache was created
	timer         *time.Timer    // sends the next message; nil if nothing is queued
	losses        lossDetector
}

// invalidateEverywhere invalidates a URL on this node at once, and queues it for the next message to the other nodes,
// which is sent within invalidationPause.
func (c *Cache) invalidateEverywhere(id urlID) {
	c.mu.Lock()
	defer c.mu.Unlock()

	c.invalidate(map[urlID]bool{id: true})

	pending := &c.invalidations
	if pending.queued[id] || len(pending.queued) < maxInvalidations {
		pending.queued[id] = true
	} else {
		pending.dropped++
		pending.hasOverflowed = true
	}

	if pending.timer == nil {
		pending.timer = time.AfterFunc(invalidationPause, c.sendInvalidations)
	}
}

// sendInvalidations sends the queued invalidations, if there are any.
func (c *Cache) sendInvalidations() {
	c.mu.Lock()
	pending := &c.invalidations
	if pending.timer == nil {
		c.mu.Unlock()
		return
	}
	pending.timer.Stop()

	if pending.hasOverflowed {
		pending.losses.next() // skip a sequence number, so that the other nodes see the dropped URLs as a lost message
	}
	batch := pending.queued
	at := pending.losses.next()

	pending.queued = map[urlID]bool{}
	pending.hasOverflowed = false
	pending.timer = nil
	c.mu.Unlock()

	var list []byte
	for id := range batch {
		list = append(list, id[:]...)
	}

	message := []byte{wire.Version, kindInvalidations}
	message = binary.AppendUvarint(message, at.Sender)
	message = binary.AppendUvarint(message, at.Sequence)
	c.broadcast(wire.AppendBytes(message, list))
}

// invalidate removes the stored responses for the URLs, and keeps their running fetches out of the cache (RFC 9111
// section 4.4). c.mu must be held.
func (c *Cache) invalidate(ids map[urlID]bool) {
	for id := range ids {
		c.responses.delete(id)
	}
	c.invalidateFetches(func(f *fetch) bool { return ids[f.request.id] })
}

// invalidateFetches keeps the responses of the matching fetches from being stored. It also releases their cache locks,
// so that new requests do not wait for an outdated response. c.mu must be held.
func (c *Cache) invalidateFetches(match func(*fetch) bool) {
	for f := range c.running {
		if match(f) {
			f.isInvalidated = true
			c.releaseLock(f)
		}
	}
}

// MarkStale marks all stored responses as stale, so that they are revalidated before their next use. Call it when nodes
// have disappeared from the cluster: they may have known of an invalidation that never reached this node.
func (c *Cache) MarkStale() {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.onLostInvalidations(time.Now())
}

// onLostInvalidations handles lost invalidations that were sent no later than sentAt. Their URLs are unknown, so it
// marks every response that was requested by then as stale. c.mu must be held.
func (c *Cache) onLostInvalidations(sentAt time.Time) {
	c.invalidateFetches(func(f *fetch) bool { return !f.sentAt.After(sentAt) })

	marked := 0
	c.responses.deleteFunc(func(r *resource) bool {
		for _, e := range r.variants {
			if e.requestedAt.After(sentAt) {
				continue
			}
			wasMarked := e.isMarkedStale.Swap(true)
			if !wasMarked {
				marked++
			}
		}
		return false // only visit the resources, and delete none
	})

	if marked > 0 {
		c.options.Log.Warn().Int("responses", marked).
			Msg("may have missed invalidations of another node, marking stored responses as stale")
	}
}
