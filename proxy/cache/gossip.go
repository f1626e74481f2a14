package cache

import (
	"encoding/hex"
	"encoding/json"
	"errors"
	"fmt"
	"maps"
	"math/rand/v2"
	"slices"
	"time"
)

const (
	// invalidationPause is the time between two messages with invalidations: at most ten a second.
	invalidationPause = 100 * time.Millisecond
	// maxInvalidations is how many URLs fit into a message of 175 KB: 50,000 a second. Further ones are counted as
	// dropped, and the other nodes keep those responses until they expire.
	maxInvalidations = 5000
	// maxBatchIDs is how many batches of invalidations a node remembers: as many as 100 nodes can send in a second.
	maxBatchIDs = 1000
)

// message is what the nodes send each other.
type message struct {
	Purges []KnownPurge `json:"purges,omitempty"`
	// Tombstones are the IDs of purges that are too old for gossip: the latest one, and any that the sender has just
	// found to have missed. A node that does not know one has missed it, and flushes its cache. That covers nodes that
	// were cut off together, and so were never isolated, see TestNodesThatWereCutOffTogetherLearnOfAPurge.
	Tombstones  []KnownPurge `json:"earlier,omitempty"`
	Invalidated []urlID      `json:"changed,omitempty"`   // the targets of unsafe requests, such as POST
	BatchID     uint64       `json:"change_id,omitempty"` // random, so that each node applies Invalidated once
}

func (m message) encode() []byte {
	text, _ := json.Marshal(m) // cannot fail
	return text
}

// SetBroadcast sets the function that sends a message to all nodes, which pass it to Merge. Call it before the first
// request or purge.
func (c *Cache) SetBroadcast(broadcast func([]byte)) { c.broadcast = broadcast }

// MarshalBinary returns the state for anti-entropy: the purges of the last five minutes, and tombstones for older ones.
func (c *Cache) MarshalBinary() ([]byte, error) {
	c.mu.Lock()
	defer c.mu.Unlock()
	var m message
	addTombstone := func(p KnownPurge) {
		m.Tombstones = append(m.Tombstones, KnownPurge{ID: p.ID, By: p.By, AgeS: p.ageS()})
	}
	latest := c.purges.latestExpired
	for _, p := range c.purges.recent {
		switch {
		case seconds(p.ageS()) < gossipTime:
			p.AgeS = p.ageS()
			m.Purges = append(m.Purges, p)
		case p.isTombstone && time.Since(p.learnedAt) < gossipTime: // its neighbors have probably missed it too
			addTombstone(p)
		case latest.ID == "" || p.ageS() <= latest.ageS():
			latest = p
		}
	}
	if latest.ID != "" {
		addTombstone(latest)
	}
	return m.encode(), nil
}

// Merge applies what another node has sent. It returns an error if the message is malformed or too long.
func (c *Cache) Merge(text []byte) error {
	var m message
	if err := json.Unmarshal(text, &m); err != nil {
		return fmt.Errorf("cannot decode the message of another cache: %w", err)
	}
	if len(m.Purges)+len(m.Tombstones) > maxPurges+1 || len(m.Invalidated) > maxInvalidations {
		return errors.New("the message of another cache is too long")
	}
	c.mu.Lock()
	// This node was isolated for so long that it may have missed a purge.
	if time.Since(c.purges.syncedAt) > gossipTime {
		clear(c.locks)
		for f := range c.running {
			f.isInvalidated = true
		}
		c.responses.deleteFunc(func(*resource) bool { return true })
	}
	c.purges.syncedAt = time.Now()
	// Gossip repeats each message. A repetition must not remove a response that was stored after the invalidation.
	if applied := &c.invalidations.applied; len(m.Invalidated) > 0 && !slices.Contains(*applied, m.BatchID) {
		*applied = appendBounded(*applied, m.BatchID, maxBatchIDs)
		c.invalidate(m.Invalidated...)
	}
	c.mu.Unlock()
	hasValidID := func(p KnownPurge) bool { return p.ID != "" && len(p.ID+p.By) <= maxSelector }
	for _, p := range m.Tombstones {
		if hasValidID(p) {
			p.Purge, p.learnedAt, p.isTombstone = Purge{All: true}, time.Now(), true
			c.mergeTombstone(p)
		}
	}
	for _, p := range m.Purges {
		if hasValidID(p) && p.Check() == nil {
			c.purge(p)
		}
	}
	return nil
}

// mergeTombstone flushes the cache if this node has missed the purge. A node that has started later only passes it on.
func (c *Cache) mergeTombstone(p KnownPurge) {
	if seconds(p.AgeS) < time.Since(c.purges.startedAt) {
		c.purge(p)
		return
	}
	c.mu.Lock()
	defer c.mu.Unlock()
	if !c.purges.knows(p.ID) {
		c.purges.expire(p)
	}
}

// invalidations collects the URLs that the other nodes must invalidate.
type invalidations struct {
	queued  map[urlID]bool // for the next message
	dropped int            // since the start
	timer   *time.Timer    // sends the next message; nil: nothing is queued
	applied []uint64       // the latest BatchIDs of other nodes
}

// invalidateEverywhere invalidates a URL on all nodes. A node that misses the message keeps its response until it
// expires.
func (c *Cache) invalidateEverywhere(id urlID) {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.invalidate(id)
	l := &c.invalidations
	if l.queued[id] || len(l.queued) < maxInvalidations {
		l.queued[id] = true
	} else {
		l.dropped++
	}
	if l.timer != nil {
		return
	}
	l.timer = time.AfterFunc(invalidationPause, c.sendInvalidations)
}

// sendInvalidations broadcasts the queued invalidations.
func (c *Cache) sendInvalidations() {
	c.mu.Lock()
	batch := c.invalidations.queued
	c.invalidations.queued, c.invalidations.timer = map[urlID]bool{}, nil
	c.mu.Unlock()
	c.broadcast(message{Invalidated: slices.Collect(maps.Keys(batch)), BatchID: rand.Uint64()}.encode())
}

// invalidate removes the responses to URLs, including those being received (RFC 9111 section 4.4). c.mu must be held.
func (c *Cache) invalidate(ids ...urlID) {
	isInvalid := make(map[urlID]bool, len(ids))
	for _, id := range ids {
		isInvalid[id] = true
		c.responses.delete(id)
	}
	for f := range c.running {
		if isInvalid[f.request.id] {
			f.isInvalidated = true
			c.releaseLock(f)
		}
	}
}

// MarshalText returns the ID for JSON.
func (id urlID) MarshalText() ([]byte, error) { return hex.AppendEncode(nil, id[:]), nil }

// UnmarshalText implements [encoding.TextUnmarshaler].
func (id *urlID) UnmarshalText(text []byte) error {
	if hex.DecodedLen(len(text)) != len(id) {
		return fmt.Errorf("ID of a URL must have %d hexadecimal digits, got %d", 2*len(id), len(text))
	}
	_, err := hex.Decode(id[:], text)
	return err
}
