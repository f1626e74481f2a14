// Package audit is the audit log of changes made through the admin port. Each change is a line in the log of every
// node, and a row on the cluster page.
//
// The log output is the permanent record. In memory, the nodes only keep the latest changes, for the page.
package audit

import (
	"cmp"
	"crypto/rand"
	"encoding/json"
	"maps"
	"slices"
	"strings"
	"sync"
	"time"

	"github.com/rs/zerolog"

	"github.com/go-api-gateway-pro/gateway/internal/printable"
	"github.com/go-api-gateway-pro/gateway/internal/replicated"
)

const (
	// maxEvents is how many events the nodes remember. The page shows them all.
	maxEvents = 200
	// maxFieldBytes is the length to which each field of an event is truncated before it is replicated. So only the
	// node that has handled the admin request logs the event in full.
	maxFieldBytes = 8 << 10
)

// Event is something that an administrator has done.
type Event struct {
	ID      string    `json:"id"`
	At      time.Time `json:"at"`
	Who     string    `json:"who"`
	Address string    `json:"address"` // the administrator's IP address
	Through string    `json:"through"` // the node that handled the admin request
	Action  string    `json:"action"`  // one of [Actions]
	Subject string    `json:"subject"` // what was changed, such as the name of the key
	Old     string    `json:"old"`
	New     string    `json:"new"`

	// IsLocal keeps the event out of the shared list, so only the node that has handled the admin request logs it.
	IsLocal bool `json:"-"`
}

// Log holds the latest changes made in the whole cluster. It is an index over a replicated map, and is safe for
// concurrent use.
type Log struct {
	self string
	now  func() time.Time
	log  zerolog.Logger
	// startedAt is when this node started. It does not log older events, because the nodes that ran then have done so.
	startedAt time.Time
	shared    *replicated.Map

	mu     sync.Mutex       // guards events
	events map[string]Event // by ID
}

// New returns an empty audit log for the node named self. It writes a line to log for each change, regardless of the
// log.level setting.
func New(group *replicated.Group, self string, log zerolog.Logger) *Log {
	l := &Log{
		self:      self,
		now:       group.Now,
		log:       log,
		startedAt: group.Now(),
		events:    map[string]Event{},
	}
	l.shared = group.NewMap(replicated.MapOptions{
		Name:       "audit",
		Capacity:   maxEvents,
		KeepNewest: true,
		OnChange:   l.index,
	})
	return l
}

// Record fills in the event's ID, At and Through, and logs it. The caller must commit the returned changes so that the
// event reaches the other nodes.
func (l *Log) Record(e Event) []replicated.Change {
	e.ID = rand.Text()
	e.At = l.now().UTC()
	e.Through = l.self
	l.write(e)

	if e.IsLocal {
		return nil
	}

	// Set cannot fail: a shortened event fits into an entry, and a full map evicts its oldest one.
	value, _ := json.Marshal(e.shortened())
	change, _ := l.shared.Set(e.ID, value, time.Time{})
	return []replicated.Change{change}
}

// index is called for each change of the replicated map. It updates l.events, and logs the events that other nodes
// have recorded since this node started.
func (l *Log) index(entry replicated.Entry) {
	l.mu.Lock()
	defer l.mu.Unlock()

	var e Event
	if err := json.Unmarshal(entry.Value, &e); err != nil {
		delete(l.events, entry.Key) // an entry without a value has been evicted from the replicated map
		return
	}

	l.events[entry.Key] = e.shortened()
	if e.Through != l.self && !e.At.Before(l.startedAt) {
		l.write(e)
	}
}

// shortened returns the event with each field truncated to maxFieldBytes.
func (e Event) shortened() Event {
	for _, field := range []*string{&e.ID, &e.Who, &e.Address, &e.Through, &e.Action, &e.Subject, &e.Old, &e.New} {
		if len(*field) > maxFieldBytes {
			*field = strings.ToValidUTF8((*field)[:maxFieldBytes-len("…")], "") + "…"
		}
	}
	return e
}

func (l *Log) write(e Event) {
	// Unlike Warn, Log writes its line at every log.level.
	l.log.Log().
		Str(zerolog.LevelFieldName, zerolog.LevelWarnValue).
		Str("change", e.ID).
		Str("who", printable.Text(e.Who)).
		Str("address", printable.Text(e.Address)).
		Str("through", printable.Text(e.Through)).
		Str("action", e.Action).
		Str("subject", printable.Text(e.Subject)).
		Str("old", printable.Text(e.Old)).
		Str("new", printable.Text(e.New)).
		Msg("changed by an administrator")
}

// Recent returns the last changes, newest first.
func (l *Log) Recent() []Event {
	l.mu.Lock()
	defer l.mu.Unlock()

	recent := slices.AppendSeq([]Event{}, maps.Values(l.events))
	slices.SortFunc(recent, func(a, b Event) int { return cmp.Or(b.At.Compare(a.At), strings.Compare(a.ID, b.ID)) })
	return recent
}
