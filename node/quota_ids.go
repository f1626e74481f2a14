package node

import (
	"bytes"
	"cmp"
	"context"
	"fmt"
	"slices"
	"sync"
	"time"

	"github.com/rs/zerolog"

	"github.com/go-api-gateway-pro/gateway/internal/redisclient"
	"github.com/go-api-gateway-pro/gateway/internal/state"
	"github.com/go-api-gateway-pro/gateway/limiter/quota"
	"github.com/go-api-gateway-pro/gateway/node/pipeline/limits/quotaid"
)

const (
	// quotaIDsName names the table of IDs in the state file, in Redis and in gossip.
	quotaIDsName = "quota_ids"
	// These are the keys in the state file.
	quotaTableKey    = "table"
	runningQuotasKey = "running"

	// quotaIDsInterval is how often a node with quotas compares its table with the one in Redis.
	quotaIDsInterval = 5 * time.Second
)

// quotaIDs keeps the table that says under which ID each quota counts; see package quotaid. The table is in the node's
// state file. Nodes that count in one Redis must agree, so they also share it through Redis and gossip. It implements
// cluster.State, and is safe for concurrent use.
type quotaIDs struct {
	write func(...state.Record) error // to the state file
	redis *redisclient.Client         // nil if Redis is not configured
	now   func() time.Time
	log   zerolog.Logger

	gossiped chan struct{} // has a value if gossip has changed the table; capacity 1

	mu      sync.Mutex // guards the fields below; never held during I/O
	table   quotaid.Table
	running []quotaid.Quota // the quotas in use; before the first configuration, those of the last run
	// isInformed means that the table has come from somewhere, or that there is none. Until then, the IDs in use are
	// only a guess, which must not be stored: a new node cannot know of any edit while Redis is down.
	isInformed bool
	guessed    []quotaid.Quota // the quotas in use until then

	saver state.Saver
	saved []byte // what the file has; only used by the saver's writes
}

// newQuotaIDs loads the table from the node's state file.
func newQuotaIDs(n *Node) (*quotaIDs, error) {
	load := func(key string) (quotaid.Table, error) {
		data, err := n.state.Get(quotaIDsName, key)
		if err != nil {
			return quotaid.Table{}, fmt.Errorf("cannot read the IDs of quotas: %w", err)
		}
		return quotaid.Decode(data)
	}

	table, err := load(quotaTableKey)
	if err != nil {
		return nil, err
	}
	running, err := load(runningQuotasKey)
	if err != nil {
		return nil, err
	}

	return &quotaIDs{
		write:      n.state.Write,
		saver:      state.NewSaver(),
		redis:      n.redis,
		now:        n.options.Now,
		log:        n.log,
		gossiped:   make(chan struct{}, 1),
		table:      table,
		running:    running.Quotas,
		isInformed: n.redis == nil || len(table.Quotas) > 0,
	}, nil
}

// assignment is the result of [quotaIDs.assign] or [quotaIDs.resolve].
type assignment struct {
	quotas   []quotaid.Quota
	isGuess  bool            // see [quotaIDs.isInformed]
	previous []quotaid.Quota // the quotas that this node or the cluster has used so far
	warnings []string        // about the choices of [quotaid.Table.Resolve]
}

// assign returns the quotas of a configuration with their IDs, or an error if they are ambiguous. It changes nothing.
func (q *quotaIDs) assign(described []quotaid.Quota) (assignment, error) {
	table, running, isGuess := q.current()
	quotas, err := table.Assign(running, described, q.now())
	return assignment{quotas: quotas, isGuess: isGuess, previous: table.Previous(running)}, err
}

// resolve is [quotaIDs.assign] for a configuration that the node cannot refuse.
func (q *quotaIDs) resolve(described []quotaid.Quota) assignment {
	table, running, isGuess := q.current()
	quotas, warnings := table.Resolve(running, described, q.now())
	return assignment{quotas: quotas, isGuess: isGuess, previous: table.Previous(running), warnings: warnings}
}

// resolveFirst asks Redis, and then resolves the quotas with which the node starts.
func (q *quotaIDs) resolveFirst(described []quotaid.Quota) assignment {
	if len(described) == 0 {
		return q.resolve(nil)
	}

	q.syncBriefly(true)
	if _, _, isGuess := q.current(); isGuess {
		// Try once more now: as soon as there are counts under a guessed ID, it looks like the right one.
		q.syncBriefly(true)
	}
	return q.resolve(described)
}

// current returns what the next assignment is based on.
func (q *quotaIDs) current() (_ quotaid.Table, running []quotaid.Quota, isGuess bool) {
	q.mu.Lock()
	defer q.mu.Unlock()

	if !q.isInformed {
		return q.table, q.guessed, true
	}
	return q.table, q.running, false
}

// record makes an assignment the latest one in the table. Call [quotaIDs.sync] afterwards.
func (q *quotaIDs) record(a assignment) {
	q.mu.Lock()
	defer q.mu.Unlock()

	if a.isGuess {
		q.guessed = a.quotas
		return
	}
	q.table = q.table.With(a.quotas, q.now())
	q.running = a.quotas
}

// sync merges the table with the one in Redis, unless usesRedis is false, and stores the result there and on the disk.
// Two nodes can overwrite each other's tables in Redis. The next sync repairs that.
func (q *quotaIDs) sync(ctx context.Context, usesRedis bool) {
	if q.redis != nil && usesRedis {
		if err := q.syncRedis(ctx); err != nil {
			q.log.Debug().Err(err).Msg("cannot compare the IDs of quotas with Redis") // the limiter reports outages
		}
	}

	if err := q.save(ctx); err != nil {
		q.log.Debug().Err(err).Msg("cannot store the IDs of quotas") // the status reports a disk that fails
	}
}

// syncBriefly is [quotaIDs.sync] for a start or a reload, which must not wait for the scan of a large Redis. That scan
// is left to [reloader.followQuotaIDs], which has no deadline.
func (q *quotaIDs) syncBriefly(usesRedis bool) {
	ctx, cancel := context.WithTimeout(context.Background(), catchUpTimeout)
	defer cancel()

	q.sync(ctx, usesRedis)
}

func (q *quotaIDs) syncRedis(ctx context.Context) error {
	callCtx, cancel := q.redis.WithTimeout(ctx, q.redis.SetupTimeout)
	defer cancel()

	values := redisclient.Values{Client: q.redis}
	stored, err := values.Get(callCtx, quotaIDsName)
	if err != nil {
		return err
	}

	theirs, _ := quotaid.Decode(stored) // what cannot be decoded is overwritten
	merged, _ := q.merge(theirs)

	if len(merged.Quotas) == 0 {
		return q.inferFromCounts(ctx)
	}
	if encoded := merged.Encode(); !bytes.Equal(encoded, stored) {
		return values.Put(callCtx, quotaIDsName, encoded)
	}
	return nil
}

// inferFromCounts finds out which quotas have been in use, for a Redis that has counts but no table.
func (q *quotaIDs) inferFromCounts(ctx context.Context) error {
	found, err := quota.StoredIDs(ctx, q.redis)
	if err != nil {
		return err // some of the IDs could match a quota whose own counts were not found
	}

	var inferred []quotaid.Quota
	for stored := range found {
		if described, isQuota := quotaid.Infer(stored.ID, stored.Window); isQuota {
			inferred = append(inferred, described)
		}
	}
	slices.SortFunc(inferred, func(a, b quotaid.Quota) int { return cmp.Compare(a.ID, b.ID) }) // alike on all nodes

	q.mu.Lock()
	defer q.mu.Unlock()

	if len(q.running) == 0 {
		q.running = inferred
	}
	q.isInformed = true
	return nil
}

// merge adds what Redis or another node knows.
func (q *quotaIDs) merge(other quotaid.Table) (merged quotaid.Table, hasChanged bool) {
	q.mu.Lock()
	defer q.mu.Unlock()

	merged = q.table.Merge(other, q.now())
	hasChanged = !bytes.Equal(merged.Encode(), q.table.Encode())

	q.table = merged
	if len(merged.Quotas) > 0 { // without a table, only the counts tell which IDs are in use
		q.isInformed = true
	}
	return merged, hasChanged
}

// save writes the table to the state file if it has changed. It waits until ctx is done, and for at most
// [state.WriteTimeout].
func (q *quotaIDs) save(ctx context.Context) error { return q.saver.Save(ctx, q.writeUnsaved) }

func (q *quotaIDs) writeUnsaved() error {
	q.mu.Lock()
	isEmpty := len(q.table.Quotas) == 0
	table := q.table.Encode()
	running := quotaid.Table{Quotas: q.running}.Encode()
	q.mu.Unlock()

	both := bytes.Join([][]byte{table, running}, nil)
	if isEmpty || bytes.Equal(both, q.saved) {
		return nil
	}

	err := q.write(
		state.Record{Table: quotaIDsName, Key: quotaTableKey, Value: table},
		state.Record{Table: quotaIDsName, Key: runningQuotasKey, Value: running},
	)
	if err == nil {
		q.saved = both
	}
	return err
}

// MarshalBinary returns the table for another node.
func (q *quotaIDs) MarshalBinary() ([]byte, error) {
	q.mu.Lock()
	defer q.mu.Unlock()

	return q.table.Encode(), nil
}

// Merge adds the table of another node.
func (q *quotaIDs) Merge(data []byte) error {
	other, err := quotaid.Decode(data)
	if err != nil || len(other.Quotas) == 0 {
		return err
	}

	if _, hasChanged := q.merge(other); hasChanged {
		select {
		case q.gossiped <- struct{}{}:
		default:
		}
	}
	return nil
}
