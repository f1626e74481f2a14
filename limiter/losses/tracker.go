// Package losses keeps the record of faults that can have lowered a bill. Invoices are written weeks after a fault, by
// another process, so the record is stored in Redis beside the usage. The nodes also gossip it, because a loss tends to
// happen just when Redis is unreachable or empty. All copies merge as a state-based CRDT (Shapiro et al., "Conflict-free
// Replicated Data Types", 2011).
//
// # Rules
//
//  1. Markers say since when Redis has been counting. If that time changes, Redis or one of its shards was emptied.
//  2. Each sync advances a generation counter. If it is lower than any node has seen, Redis has gone back to an older
//     copy, or the nodes use two servers.
//  3. If a server's count of evicted keys changes, usage may be among them.
//  4. A node that admits requests without Redis announces their periods, and deletes that entry once it has sent the
//     usage. If the node stops or crashes before, the entry stays.
//
// The first three concern all periods that had begun by then, and the last one only the periods that it names.
//
// # Trade-offs
//
// The record does not know how much is missing, which may be nothing. And a loss needs a witness: if all nodes stop
// during an outage, or Redis is restored while none runs, that looks like a cluster that was switched off.
//
// It is not a map of package replicated, because these are only stored with a cluster key, which a bill does not need.
package losses

import (
	"context"
	"encoding/json"
	"fmt"
	"slices"
	"sync"
	"time"

	"github.com/go-api-gateway-pro/gateway/internal/redisclient"
)

const (
	// syncInterval is the time between two syncs while nothing happens.
	syncInterval = 10 * time.Second
	// valueName is the name of the record among the [redisclient.Values].
	valueName = "losses"
)

// Tracker is one node's copy of the record. It implements cluster.State, and is safe for concurrent use.
type Tracker struct {
	redis *redisclient.Client
	node  string

	mu        sync.Mutex // guards the fields below
	record    record
	syncDue   time.Time // on this node's clock; zero if this node has news for Redis
	broadcast func([]byte)
}

// New returns an empty tracker. node must be unique for each process.
func New(client *redisclient.Client, node string) *Tracker {
	return &Tracker{
		redis:     client,
		node:      node,
		record:    record{Unsent: map[string]unsent{}, Evictions: map[string]evictions{}},
		broadcast: func([]byte) {},
	}
}

// SetBroadcast sets the function that passes a message to [Tracker.Merge] on the other nodes. It must not block.
func (t *Tracker) SetBroadcast(broadcast func([]byte)) {
	t.mu.Lock()
	defer t.mu.Unlock()

	t.broadcast = broadcast
}

// MarshalBinary returns the record for [Tracker.Merge].
func (t *Tracker) MarshalBinary() ([]byte, error) {
	t.mu.Lock()
	defer t.mu.Unlock()

	return json.Marshal(t.record)
}

// Merge adds another copy of the record.
func (t *Tracker) Merge(data []byte) error {
	other, err := decodeRecord(data)
	if err != nil {
		return err
	}

	t.mu.Lock()
	defer t.mu.Unlock()

	t.record.merge(other)
	return nil
}

// NoteDataLoss records that Redis has lost data.
func (t *Tracker) NoteDataLoss(now time.Time) {
	t.mu.Lock()
	defer t.mu.Unlock()

	t.announceLocked(record{LostAt: now})
}

// SetUnsent records the sorted names of all periods for which this node has usage that Redis lacks.
func (t *Tracker) SetUnsent(periods []string, now time.Time) {
	t.mu.Lock()
	defer t.mu.Unlock()

	old := t.record.Unsent[t.node]
	if slices.Equal(periods, old.Periods) {
		return
	}

	entry := unsent{Periods: periods, At: latest(now, old.At.Add(time.Microsecond))}
	t.announceLocked(record{Unsent: map[string]unsent{t.node: entry}})
}

// announceLocked merges this node's news, and sends them to the other nodes.
func (t *Tracker) announceLocked(news record) {
	t.record.merge(news)
	t.syncDue = time.Time{}

	message, _ := json.Marshal(news) // cannot fail
	t.broadcast(message)
}

// NeedsSync reports whether [Tracker.Sync] is due.
func (t *Tracker) NeedsSync() bool {
	t.mu.Lock()
	defer t.mu.Unlock()

	return !time.Now().Before(t.syncDue)
}

// Sync merges the record in Redis, looks for new losses, and writes the result to Redis and to the other nodes. Two
// nodes can overwrite each other's write, which their next sync repairs. Errors include the [redisclient.Client.Advice].
func (t *Tracker) Sync(ctx context.Context) error {
	t.setSyncDue(time.Now().Add(syncInterval))

	err := t.sync(ctx)
	if err != nil {
		t.setSyncDue(time.Time{})
	}

	if advice := t.redis.Advice(err); advice != "" {
		return fmt.Errorf("%w; %s", err, advice)
	}
	return err
}

func (t *Tracker) setSyncDue(due time.Time) {
	t.mu.Lock()
	defer t.mu.Unlock()

	t.syncDue = due
}

func (t *Tracker) sync(ctx context.Context) error {
	values := redisclient.Values{Client: t.redis}
	stored, err := values.Get(ctx, valueName)
	if err != nil {
		return err
	}
	isUnreadable := stored != nil && t.Merge(stored) != nil

	t.mu.Lock()
	knownGeneration := t.record.Generation
	t.mu.Unlock()

	seen, err := observe(ctx, t.redis, knownGeneration)
	if err != nil {
		return err
	}
	if isUnreadable {
		t.NoteDataLoss(seen.at) // it may have held a warning
	}

	updated, err := t.update(seen)
	if err != nil {
		return err
	}
	return values.Put(ctx, valueName, updated)
}

// update applies an observation. It sends the resulting record to the other nodes, and returns it.
func (t *Tracker) update(seen observation) ([]byte, error) {
	t.mu.Lock()
	defer t.mu.Unlock()

	t.record.observe(seen)
	t.record.expire(seen.at)

	data, err := json.Marshal(t.record)
	if err != nil {
		return nil, err
	}

	t.broadcast(data)
	return data, nil
}

// CountingSince returns when a node first found this Redis, or one of its shards, empty. It is zero before a sync.
func (t *Tracker) CountingSince() time.Time {
	t.mu.Lock()
	defer t.mu.Unlock()

	return t.record.CountingSince.UTC().Truncate(time.Second)
}

// Warnings returns why the usage of the period with this name and start may be too low.
func (t *Tracker) Warnings(period string, start time.Time) []string {
	t.mu.Lock()
	defer t.mu.Unlock()

	return t.record.warnings(period, start)
}
