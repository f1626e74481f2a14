package replicated

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"maps"
	"time"

	"github.com/go-api-gateway-pro/gateway/internal/deadline"
	"github.com/go-api-gateway-pro/gateway/internal/state"
	"github.com/go-api-gateway-pro/gateway/internal/wire"
)

// MaxAbsence is how long a replica can be away and still be merged. So a tombstone must be kept for that long, or for
// as long as the entry that it deletes.
const MaxAbsence = 400 * 24 * time.Hour

const (
	// saveInterval is how often the entries that no commit has saved are written to the disk.
	saveInterval = time.Second
	// diskDelay is how long a starting node tries Redis before it falls back on the disks.
	diskDelay = 2 * time.Second
)

// These are the names in the state file. Each map has a table whose records are encoded entries.
const (
	mapTablePrefix = "map "
	replicaTable   = "replica"
	replicaKey     = "replica"
)

// replica says how current the maps in a state file are. It is stored as JSON.
type replica struct {
	// Nodes is how many nodes the cluster had when the maps were last loaded, or 0 if they never were.
	Nodes int `json:"nodes"`
	// Time is the hour in which that was, or in which the file was created.
	Time time.Time `json:"time"`
}

// disk is the state of the replica on this node's disk.
type disk struct {
	// These are constant after [Group.Restore].
	isRestored bool    // Restore has succeeded; a save before that could make a stale file look current
	restored   replica // what the file had at the start

	saver state.Saver
	saved replica // what the file has now; only used by the saver's writes
}

// Restore merges the node's state file and all spare ones into the maps. Call it once, after the last [Group.NewMap]
// and before the group runs or gets messages. It does not make the maps loaded, see [Group.loadFromDisks].
func (g *Group) Restore() error {
	file := g.options.Disk

	own, isStale, err := g.restore(file)
	if err != nil {
		return err
	}
	g.disk.saved = own
	if !isStale {
		g.disk.restored = own
	} else if err := g.dropStaleMaps(); err != nil {
		return err
	}

	err = file.EachSpare(func(spare *state.File) error {
		_, _, err := g.restore(spare)
		return err
	})
	g.disk.isRestored = err == nil
	return err
}

// restore merges the maps of a file, unless it is stale: it could then bring back entries whose tombstones are gone.
func (g *Group) restore(file *state.File) (r replica, isStale bool, err error) {
	text, err := file.Get(replicaTable, replicaKey)
	if err == nil && text != nil {
		err = json.Unmarshal(text, &r)
	}
	if err != nil {
		return replica{}, false, err
	}

	// If there was no other replica, nothing can have been deleted elsewhere.
	isOwn := file == g.options.Disk
	wasOnlyReplica := isOwn && r.Nodes == 1 && g.options.Store == nil
	if text != nil && g.Now().Sub(r.Time) > MaxAbsence && !wasOnlyReplica {
		g.options.Log.Warn().Str("file", file.Path()).Time("written", r.Time).
			Msg("ignoring a state file that is older than 400 days, because it may lack deletions")
		return r, true, nil
	}

	for _, m := range g.maps {
		err := file.Each(m.table(), func(key string, value []byte) error {
			e := decodeEntry(wire.Open(value).Element())
			if e == nil {
				return nil // a later release wrote it, and it stays in the file for that release
			}

			m.merge(e)
			if isOwn {
				m.noteRestored(e)
			}
			return nil
		})
		if err != nil {
			return replica{}, false, err
		}
	}
	return r, false, nil
}

// dropStaleMaps deletes all maps from the node's file, before a save makes the file look current.
func (g *Group) dropStaleMaps() error {
	file := g.options.Disk
	if file.IsReadOnly() {
		return nil
	}

	tables, err := file.Tables(mapTablePrefix)
	for _, table := range tables {
		err = errors.Join(err, file.DropTable(table))
	}
	g.disk.saved = replica{}
	return err
}

// loadFromDisks declares the maps loaded although Redis does not answer, if no change can be missing from them: every
// node of the cluster is back, and has sent what its file has. For a single node, that is its own file.
//
// With fewer nodes, one that is still down may have deleted a key after this one stopped.
func (g *Group) loadFromDisks() {
	if g.disk.restored.Nodes == 0 || g.options.Store.HasWrongKey() {
		return
	}
	nodes := max(g.disk.restored.Nodes, g.expected())
	others := g.others()
	now := time.Now()

	g.mu.Lock()
	defer g.mu.Unlock()

	for _, m := range g.maps {
		if m.loaded.Load() {
			continue
		}

		restored := 1 // this node
		for _, member := range others {
			key := pullKey{m: m, from: member}
			if m.restoredPeers[member] {
				restored++
			} else if _, isPulling := g.pulls[key]; !isPulling {
				// The next exchange of digests with this member may be many seconds away.
				g.askLocked(key, pullState{next: firstPage(), progressAt: now}, now)
			}
		}
		if restored >= nodes {
			m.loaded.Store(true)
		}
	}
}

// saveRegularly saves the entries that arrive without a commit, and repeats failed saves, until ctx is canceled.
func (g *Group) saveRegularly(ctx context.Context) {
	var lastErr error
	for deadline.Sleep(ctx, saveInterval) {
		err := g.Save(ctx)
		if err != nil && lastErr == nil && ctx.Err() == nil {
			g.options.Log.Error().Err(err).Msg("cannot save shared state, trying again")
		}
		lastErr = err
	}
}

// Save returns nil once all entries that the maps have now are synced to the disk, or if the group has not restored
// them from one. It waits until ctx is done, and for at most ten seconds. Concurrent calls share their transactions.
func (g *Group) Save(ctx context.Context) error {
	file := g.options.Disk
	if file == nil {
		return nil
	}
	if file.IsReadOnly() {
		return file.Err()
	}
	if !g.disk.isRestored {
		return nil
	}

	err := g.disk.saver.Save(ctx, g.writeUnsaved)
	if errors.Is(err, state.ErrHung) {
		return fmt.Errorf("cannot write %s: %w", file.Path(), err)
	}
	return err
}

// writeUnsaved writes what the file lacks in one transaction. Only the saver may call it.
func (g *Group) writeUnsaved() error {
	var records []state.Record

	unsaved := make([]map[string]*Entry, len(g.maps))
	for i, m := range g.maps {
		unsaved[i] = m.copyUnsaved()
		for key, e := range unsaved[i] {
			record := state.Record{Table: m.table(), Key: key}
			if e != nil {
				record.Value = wire.AppendBytes([]byte{wire.Version}, e.encode())
			}
			records = append(records, record)
		}
	}

	current := g.currentReplica()
	isUnchanged := current.Nodes == g.disk.saved.Nodes && current.Time.Equal(g.disk.saved.Time)
	if len(records) == 0 && isUnchanged && g.options.Disk.Err() == nil {
		return nil
	}

	text, err := json.Marshal(current)
	if err != nil {
		return err
	}
	records = append(records, state.Record{Table: replicaTable, Key: replicaKey, Value: text})
	if err := g.options.Disk.Write(records...); err != nil {
		return err
	}

	g.disk.saved = current
	for i, m := range g.maps {
		m.markSaved(unsaved[i])
	}
	return nil
}

// currentReplica describes the file as it is after a save.
func (g *Group) currentReplica() replica {
	hour := g.Now().UTC().Truncate(time.Hour)
	saved := g.disk.saved

	switch {
	case g.IsLoaded() && g.hasJoined():
		return replica{Nodes: g.expected(), Time: hour}
	case g.IsLoaded():
		// The nodes that this one has not reached yet still count.
		return replica{Nodes: max(g.expected(), saved.Nodes), Time: hour}
	case saved.Time.IsZero():
		return replica{Time: hour}
	default:
		return saved
	}
}

func (m *Map) table() string { return mapTablePrefix + m.options.Name }

// noteRestored records that the file has an entry, which the map has just merged. If the map has not kept the entry
// because it has expired, the next save deletes it.
func (m *Map) noteRestored(e *Entry) {
	m.mu.Lock()
	defer m.mu.Unlock()

	if current := m.findLocked(e.Key); current == e {
		delete(m.unsaved, e.Key)
	} else if m.unsaved != nil {
		m.unsaved[e.Key] = current
	}
}

func (m *Map) copyUnsaved() map[string]*Entry {
	m.mu.RLock()
	defer m.mu.RUnlock()
	return maps.Clone(m.unsaved)
}

// markSaved records that the file has these entries. A key stays unsaved if it has changed again.
func (m *Map) markSaved(saved map[string]*Entry) {
	m.mu.Lock()
	defer m.mu.Unlock()

	// A Go map never shrinks, and after a large transfer, each later save would have to walk its empty groups.
	rest := map[string]*Entry{}
	for key, e := range m.unsaved {
		if savedEntry, ok := saved[key]; !ok || savedEntry != e {
			rest[key] = e
		}
	}
	m.unsaved = rest
}
