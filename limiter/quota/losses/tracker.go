// Package losses keeps the record of faults that can have changed a bill. Invoices are written weeks after a fault, by
// another process, so the record is stored in Redis beside the usage. The nodes also gossip it, because a loss tends to
// happen just when Redis is unreachable or empty. All copies merge as a state-based CRDT (Shapiro et al.,
// "Conflict-free Replicated Data Types", 2011).
//
// # Rules
//
//  1. Markers say since when Redis has been counting. If that time advances, Redis or one of its shards was emptied.
//     If it goes back, the backup of an earlier Redis was restored.
//  2. Each sync advances a generation counter. If it is lower than any node has seen, Redis has gone back to an older
//     copy, or the nodes use two servers.
//  3. If a server's count of evicted keys changes, usage may be among them.
//  4. A node whose usage or refunds do not reach Redis announces their periods, and deletes that entry once it has sent
//     them. If the node stops or crashes before, the entry stays.
//
// The first three concern all periods that had begun by then, and the last one only the periods that it names.
//
// # Trade-offs
//
// The record does not know how much is missing, which may be nothing. It misses a loss of only what has happened since
// the last sync. And a loss needs a witness, which can be a state file (see [Saver]): if all nodes end during an outage
// and lose their disks, or Redis is restored while none runs, that looks like a cluster that was switched off.
//
// It is not a map of package replicated, because these are only stored with a cluster key, which a bill does not need.
package losses

import (
	"cmp"
	"context"
	"encoding/json"
	"slices"
	"sync"
	"time"

	"github.com/go-api-gateway-pro/gateway/internal/redisclient"
)

// valueName is the name of the record among the [redisclient.Values].
const valueName = "losses"

// Tracker is one node's copy of the record. It implements cluster.State, and is safe for concurrent use.
type Tracker struct {
	redis       *redisclient.Client
	node        string
	onNewServer func()
	onTime      ClockFunc

	mu            sync.Mutex // guards the fields below
	record        record
	servers       map[string]bool // the Redis processes that this node has seen
	countingSince time.Time       // what the markers said at markersReadAt
	markersReadAt time.Time
	broadcast     func([]byte)
}

// ClockFunc receives what the Redis clock has shown in a call that has just ended, and how long that call took.
type ClockFunc func(shown time.Time, took time.Duration)

// New returns an empty tracker. node must be unique for each process.
//
// [Tracker.Sync] calls onNewServer after a restart or a failover of Redis. That can lose the writes since the last sync
// without a trace, so the node should send again what it knows. It calls onTime whenever it has read the Redis clock.
func New(client *redisclient.Client, node string, onNewServer func(), onTime ClockFunc) *Tracker {
	return &Tracker{
		redis:       client,
		node:        node,
		onNewServer: onNewServer,
		onTime:      onTime,
		record:      record{Unsent: map[string]unsent{}, Evictions: map[string]evictions{}},
		servers:     map[string]bool{},
		broadcast:   func([]byte) {},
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
func (t *Tracker) SetUnsent(periods []string, now time.Time) { t.SetUnsentOf(t.node, periods, now) }

// SetUnsentOf is like [Tracker.SetUnsent] for a source of usage that outlasts the process, such as a state file.
func (t *Tracker) SetUnsentOf(source string, periods []string, now time.Time) {
	t.mu.Lock()
	defer t.mu.Unlock()

	old := t.record.Unsent[source]
	if slices.Equal(periods, old.Periods) {
		return
	}

	entry := unsent{Periods: periods, At: latest(now, old.At.Add(time.Microsecond))}
	t.announceLocked(record{Unsent: map[string]unsent{source: entry}})
}

// announceLocked merges this node's news, and sends them to the other nodes.
func (t *Tracker) announceLocked(news record) {
	t.record.merge(news)

	message, _ := json.Marshal(news) // cannot fail
	t.broadcast(message)
}

// Sync merges the record in Redis, looks for new losses, and writes the result to Redis and to the other nodes. Two
// nodes can overwrite each other's write, which their next sync repairs.
func (t *Tracker) Sync(ctx context.Context) error {
	values := redisclient.Values{Client: t.redis}
	stored, err := values.Get(ctx, valueName)
	if err != nil {
		return err
	}
	inRedis, err := decodeRecord(stored)
	isUnreadable := stored != nil && err != nil

	t.mu.Lock()
	t.record.merge(inRedis)
	generation := t.record.Generation
	// The backup of another Redis can have a higher generation. Only its earlier CountingSince reveals it.
	hasOtherStart := !inRedis.CountingSince.Equal(t.record.CountingSince)
	needsMarkers := hasOtherStart || !t.markersReadAt.After(latest(t.record.LostAt, t.record.EvictedAt))
	t.mu.Unlock()

	seen, err := t.observe(ctx, generation, needsMarkers)
	if err != nil {
		return err
	}
	if isUnreadable {
		t.NoteDataLoss(seen.at) // it may have held a warning
	}

	hasNewServer := t.apply(seen)
	if hasNewServer {
		t.onNewServer()
	}

	// This erases the evidence of a loss, so it comes after that is recorded.
	generation, err = nextGeneration(ctx, t.redis, generation)
	if err != nil {
		return err
	}
	t.announceGeneration(generation)

	updated, err := t.MarshalBinary()
	if err != nil {
		return err
	}
	return values.Put(ctx, valueName, updated)
}

// apply adds an observation to the record, and reports whether a Redis process has appeared since the first one.
func (t *Tracker) apply(seen observation) (hasNewServer bool) {
	t.mu.Lock()
	defer t.mu.Unlock()

	t.record.observe(seen)
	t.record.expire(seen.at)
	if !seen.countingSince.IsZero() {
		if seen.countingSince.Before(t.countingSince) {
			t.record.merge(record{LostAt: seen.at}) // a restore has replaced all that was counted until now
		}
		t.countingSince = seen.countingSince
		t.markersReadAt = seen.at
	}

	serversBefore := len(t.servers)
	for server := range seen.evictions {
		t.servers[server] = true
	}
	return serversBefore > 0 && len(t.servers) > serversBefore
}

// announceGeneration tells the other nodes of a new generation. If they use another Redis, they learn it only this way.
func (t *Tracker) announceGeneration(generation int64) {
	t.mu.Lock()
	defer t.mu.Unlock()

	t.announceLocked(record{Generation: generation, LostAt: t.record.LostAt})
}

// CountingSince returns when a node first found this Redis, or one of its shards, empty. It is zero before a sync.
// It comes from the markers and not from the record, so after a restore it is the backup's.
func (t *Tracker) CountingSince() time.Time {
	t.mu.Lock()
	defer t.mu.Unlock()

	return cmp.Or(t.countingSince, t.record.CountingSince).UTC().Truncate(time.Second)
}

// Warnings returns why the usage of the period with this name and start may be wrong.
func (t *Tracker) Warnings(period string, start time.Time) []string {
	t.mu.Lock()
	defer t.mu.Unlock()

	return t.record.warnings(period, start)
}
