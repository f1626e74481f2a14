// Package ledger stores the counts of quotas in a node's state file, if there is no Redis. It also records the periods
// whose counts may be incomplete. With Redis, it stores the usage that an outage has held up (unsent.go).
//
// # Format
//
// Each quota has a table for each period, so an expired period is dropped as a whole. The table is named
// "quota/PERIOD/HASH", where HASH is 32 hex digits of the SHA-256 of the quota's ID, because names of tables are not
// sealed. Its keys and values are those of the counts in Redis, without the key prefix:
//
//	{LIMIT:CALLER:PERIOD}:count    TAKEN REFUNDED AT QUOTA CLAIMED PLAN
//
// If customers can invent a part of these keys, the table "quota/PERIOD/HASH/rows" has the number of keys of each
// [Customer], in decimal.
//
// The history of these counts is in a table "quota/PERIOD/HASH/MONTH" for each month, such as 2026-12, so that the old
// days of a lifetime can be dropped. It has the [history.Rows] of each caller and day, as JSON:
//
//	{LIMIT:CALLER:PERIOD}:count DAY    {"DAY\tROUTE\tSPLIT": TOKENS}
//
// The key "index" of the table "quota" has an [index] as JSON. It lists these tables, and is written in the same
// transaction as their first counts. A release may add fields to the index that others can ignore. Any other change
// needs a higher version, which earlier releases refuse to open. The key "redis" of the same table exists if
// the quotas were last counted in Redis.
//
// # Crashes
//
// A request does not wait for the disk, so a crash loses the latest counts. To notice that, a node lists a period as
// open before it serves requests in it, and closes all periods when it stops. A period that a starting node finds open
// has a loss. This is the dirty bit of a file system, for each period.
package ledger

import (
	"crypto/sha256"
	"encoding/hex"
	"maps"
	"path"
	"slices"
	"strings"
	"sync/atomic"
	"time"

	"github.com/go-api-gateway-pro/gateway/internal/state"
	"github.com/go-api-gateway-pro/gateway/limiter/quota/losses"
)

// File is the part of a [state.File] that a ledger uses.
type File interface {
	Write(records ...state.Record) error
	Get(table, key string) ([]byte, error)
	Each(table string, each func(key string, value []byte) error) error
	DropTable(table string) error
}

// Table identifies the counts of one quota in one period, or one month of their history.
type Table struct {
	LimitID string
	Period  string // the name, such as 2026-12
	Month   string // such as 2026-12 for a history, and empty for the counts
}

// name returns the name of the table in the file.
func (t Table) name() string {
	hash := sha256.Sum256([]byte(t.LimitID))
	return path.Join(indexTable, t.Period, hex.EncodeToString(hash[:16]), t.Month)
}

// Count is what one caller has used in a period, or on one day of it.
type Count struct {
	Table     Table
	Key       string
	Value     string
	ExpiresAt time.Time // the table is kept at least until then
}

// Ledger is the part of a state file that has the counts. Only one goroutine at a time may call the methods that change
// it. The others are safe for concurrent use, and do not wait for a change.
type Ledger struct {
	file File

	// hasRedisNote is set until the note that Open has found is replaced by [index.RedisUntil].
	hasRedisNote bool

	unsent map[string]*Process // see [Ledger.TakeUnsent]
	spares []string            // the fingerprints of the processes in spare files

	// index is replaced after it was written, and never modified.
	index atomic.Pointer[index]
}

// Open reads the index of the ledger in a file, and the unsent usage. It writes nothing.
func Open(file File, now time.Time) (*Ledger, error) {
	stored, err := file.Get(indexTable, indexKey)
	if err != nil {
		return nil, err
	}
	found, err := decodeIndex(stored)
	if err != nil {
		return nil, err
	}

	for _, period := range found.Open {
		found.addLoss(Loss{Period: period, Cause: Crash}, now)
	}
	found.Open = nil

	redisNote, err := file.Get(indexTable, redisKey)
	if err != nil {
		return nil, err
	}

	unsent, err := readUnsent(file)
	if err != nil {
		return nil, err
	}

	l := &Ledger{file: file, hasRedisNote: len(redisNote) > 0, unsent: unsent}
	l.index.Store(found)
	return l, nil
}

// Get returns the value of a count, or "" if there is none.
func (l *Ledger) Get(table Table, key string) (string, error) {
	value, err := l.file.Get(table.name(), key)
	return string(value), err
}

// Each visits the counts of a table, in no order. visit must not call the ledger.
func (l *Ledger) Each(table Table, visit func(key, value string) error) error {
	return l.file.Each(table.name(), func(key string, value []byte) error { return visit(key, string(value)) })
}

// Tables returns all tables, with the times at which they expire.
func (l *Ledger) Tables() map[Table]time.Time {
	tables := map[Table]time.Time{}
	for name, entry := range l.index.Load().Tables {
		table := Table{LimitID: entry.LimitID, Period: entry.Period}
		if month, isHistory := strings.CutPrefix(name, table.name()+"/"); isHistory {
			table.Month = month
		}
		tables[table] = entry.ExpiresAt
	}
	return tables
}

// ID returns a random name for the counts in the ledger. [Ledger.Clear] ends it, and the next count gets a new one.
func (l *Ledger) ID() string { return l.index.Load().ID }

// CountingSince returns when the first period was opened.
func (l *Ledger) CountingSince() time.Time { return l.index.Load().CountingSince }

// NoteRedis records that the quotas are counted in Redis, for a later start without it. It is safe for concurrent use.
func (l *Ledger) NoteRedis() error {
	return l.file.Write(state.Record{Table: indexTable, Key: redisKey, Value: []byte("1")})
}

// RedisUntil returns when the ledger last took over from Redis, whose counts it lacks. It is zero if it never has.
func (l *Ledger) RedisUntil() time.Time { return l.index.Load().RedisUntil }

// Losses returns the faults that can have changed the counts, in the order in which they were noticed.
func (l *Ledger) Losses() []Loss { return slices.Clone(l.index.Load().Losses) }

// Change is what [Ledger.Save] writes.
type Change struct {
	Counts []Count
	Rows   map[RowGroup]int // the new sizes of the groups to which Counts add rows
	Open   []string         // the sorted names of all periods that can get counts before the next change
	Losses []Loss           // their times are set to Now; known losses are ignored
	Now    time.Time

	// Keep has later expiry times for tables that exist.
	Keep map[Table]time.Time
}

// Save writes a change in one transaction, and syncs it. If it changes nothing, nothing is written. After an error,
// the file may or may not have the change.
func (l *Ledger) Save(change Change) error {
	next := l.index.Load().clone()
	next.Open = change.Open
	if len(change.Open) > 0 || len(change.Counts) > 0 {
		next.begin(change.Now)
	}
	for _, loss := range change.Losses {
		next.addLoss(loss, change.Now)
	}

	for table, until := range change.Keep {
		next.addCount(table.name(), Count{Table: table, ExpiresAt: until})
	}

	names := map[Table]string{}
	records := make([]state.Record, 0, len(change.Counts)+1)
	for _, count := range change.Counts {
		if names[count.Table] == "" {
			names[count.Table] = count.Table.name()
		}
		name := names[count.Table]

		next.addCount(name, count)
		records = append(records, state.Record{Table: name, Key: count.Key, Value: []byte(count.Value)})
	}

	records = append(records, next.setRows(change.Rows)...)

	takesOver := l.hasRedisNote && len(change.Open) > 0
	if takesOver {
		next.RedisUntil = change.Now.UTC()
		records = append(records, state.Record{Table: indexTable, Key: redisKey})
	}

	if err := l.write(next, records); err != nil {
		return err
	}
	if takesOver {
		l.hasRedisNote = false
	}
	return nil
}

// Expire drops the tables and the losses whose time is over.
func (l *Ledger) Expire(now time.Time) error {
	next := l.index.Load().clone()
	next.Losses = slices.DeleteFunc(next.Losses, func(loss Loss) bool { return now.Sub(loss.At) > losses.Retention })

	for name, entry := range next.Tables {
		if now.Before(entry.ExpiresAt) {
			continue
		}
		if err := l.dropTable(name); err != nil {
			return err
		}
		delete(next.Tables, name)
	}
	return l.write(next, nil)
}

// Clear deletes all counts. The index goes last, so that no table is ever left without its entry.
func (l *Ledger) Clear() error {
	for name := range maps.Keys(l.index.Load().Tables) {
		if err := l.dropTable(name); err != nil {
			return err
		}
	}
	return l.write(newIndex(), nil)
}

// dropTable deletes a table of counts, and the sizes of its groups.
func (l *Ledger) dropTable(name string) error {
	if err := l.file.DropTable(name + rowsSuffix); err != nil {
		return err
	}
	return l.file.DropTable(name)
}

// write stores records together with the next index, if that has changed.
func (l *Ledger) write(next *index, records []state.Record) error {
	if !next.equals(l.index.Load()) {
		records = append(records, state.Record{Table: indexTable, Key: indexKey, Value: next.encode()})
	}
	if len(records) == 0 {
		return nil
	}

	if err := l.file.Write(records...); err != nil {
		return err
	}
	l.index.Store(next)
	return nil
}
