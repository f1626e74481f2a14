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
	// maxInvalidations is how many URLs fit into a message of 80 kB: 50,000 a second. Further ones are counted as
	// dropped, and the other nodes treat them as lost.
	maxInvalidations = 5000
)

// Kinds of messages.
const (
	kindInvalidations = iota + 1 // position, IDs of URLs
	kindVectors                  // version vectors for invalidations and purges, see [lossDetector.appendVector]
)

// SetBroadcast sets the function that sends a message to all other nodes, which pass it to Merge. Call it before the
// first request.
func (c *Cache) SetBroadcast(broadcast func([]byte)) { c.broadcast = broadcast }

// MarshalBinary returns the state for anti-entropy: how many invalidations and purges each node has sent.
func (c *Cache) MarshalBinary() ([]byte, error) {
	c.mu.Lock()
	defer c.mu.Unlock()
	return c.purges.losses.appendVector(c.invalidations.losses.appendVector([]byte{wire.Version, kindVectors})), nil
}

// Merge applies what another node has sent. It returns an error if the message is malformed or too long.
func (c *Cache) Merge(message []byte) error {
	c.mu.Lock()
	defer c.mu.Unlock()
	r := wire.Open(message)
	switch r.Uvarint() {
	case kindVectors:
		return errors.Join(c.invalidations.losses.mergeVector(r.Element()), c.purges.losses.mergeVector(r.Element()), r.Err())
	case kindInvalidations:
		const size = len(urlID{})
		at := position{r.Uvarint(), r.Uvarint()}
		list := r.Bytes()
		if len(list)%size != 0 || len(list) > maxInvalidations*size {
			return fmt.Errorf("invalidations must be up to %d IDs of %d bytes, got %d bytes", maxInvalidations, size, len(list))
		}
		// A duplicate must not remove a response that was stored after the invalidation.
		if r.Err() == nil && c.invalidations.losses.receive(at) {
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
	dropped       int            // since the start
	timer         *time.Timer    // sends the next message; nil: nothing is queued
	losses        lossDetector
}

// invalidateEverywhere invalidates a URL on this node, and after invalidationPause on the other nodes.
func (c *Cache) invalidateEverywhere(id urlID) {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.invalidate(map[urlID]bool{id: true})
	l := &c.invalidations
	if l.queued[id] || len(l.queued) < maxInvalidations {
		l.queued[id] = true
	} else {
		l.dropped = l.dropped + 1
		l.hasOverflowed = true
	}
	if l.timer == nil {
		l.timer = time.AfterFunc(invalidationPause, c.sendInvalidations)
	}
}

// sendInvalidations sends the queued invalidations, if there are any.
func (c *Cache) sendInvalidations() {
	c.mu.Lock()
	l := &c.invalidations
	if l.timer == nil {
		c.mu.Unlock()
		return
	}
	l.timer.Stop()
	if l.hasOverflowed {
		l.losses.next() // the dropped URLs are a message that never arrives
	}
	batch := l.queued
	at := l.losses.next()
	l.queued = map[urlID]bool{}
	l.hasOverflowed = false
	l.timer = nil
	c.mu.Unlock()
	var list []byte
	for id := range batch {
		list = append(list, id[:]...)
	}
	message := binary.AppendUvarint(binary.AppendUvarint([]byte{wire.Version, kindInvalidations}, at.Sender), at.Sequence)
	c.broadcast(wire.AppendBytes(message, list))
}

// invalidate removes the responses to URLs, including fetches in progress (RFC 9111 section 4.4). c.mu must be held.
func (c *Cache) invalidate(ids map[urlID]bool) {
	for id := range ids {
		c.responses.delete(id)
	}
	c.invalidateFetches(func(f *fetch) bool { return ids[f.request.id] })
}

// invalidateFetches keeps the responses of the matching fetches out of the cache. c.mu must be held.
func (c *Cache) invalidateFetches(match func(*fetch) bool) {
	for f := range c.running {
		if match(f) {
			f.isInvalidated = true
			c.releaseLock(f)
		}
	}
}

// MarkStale marks all responses as stale. Call it if invalidations may be lost together with the nodes that
// know of them.
func (c *Cache) MarkStale() {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.onLostInvalidations(time.Now())
}

// onLostInvalidations marks the responses that were requested until sentAt as stale. c.mu must be held.
func (c *Cache) onLostInvalidations(sentAt time.Time) {
	c.invalidateFetches(func(f *fetch) bool { return !f.sentAt.After(sentAt) })
	marked := 0
	c.responses.deleteFunc(func(r *resource) bool {
		for _, e := range r.variants {
			if !e.requestedAt.After(sentAt) && !e.isMarkedStale.Swap(true) {
				marked++
			}
		}
		return false
	})
	if marked > 0 {
		c.options.Log.Warn().Int("responses", marked).Msg("may have missed invalidations of another node, marking stored responses as stale")
	}
}
