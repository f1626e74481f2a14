// Package audit is the audit log of changes made through the admin port. Each change is a line in the log of every
// node, and a row on the cluster page.
//
// The logs are the lasting record. The nodes only remember the last changes.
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

	"github.com/go-api-gateway-pro/gateway/internal/replicated"
)

const (
	// maxEvents is how many events the nodes remember. The page shows them all.
	maxEvents = 200
	// maxFieldBytes is the longest field that the nodes remember. The node that receives a change logs all of it.
	maxFieldBytes = 8 << 10
)

// Event is something that an administrator has done.
type Event struct {
	ID      string    `json:"id"`
	At      time.Time `json:"at"`
	Who     string    `json:"who"`
	Address string    `json:"address"` // the administrator's IP address
	Through string    `json:"through"` // the node that has received it
	Action  string    `json:"action"`  // a constant, such as add_key
	Subject string    `json:"subject"` // what was changed, such as the name of the key
	Old     string    `json:"old"`
	New     string    `json:"new"`
}

// Log has the last changes of the whole cluster. It is an index of a replicated map, and safe for concurrent use.
type Log struct {
	self      string
	now       func() time.Time
	log       zerolog.Logger
	startedAt time.Time // earlier changes are in the logs of the nodes that ran then
	shared    *replicated.Map

	mu     sync.Mutex       // guards events
	events map[string]Event // by ID
}

// New returns an empty log. self is the name of this node. It writes a line for each change regardless of log.level.
func New(group *replicated.Group, self string, log zerolog.Logger) *Log {
	l := &Log{
		self:      self,
		now:       group.Now,
		log:       log.Level(zerolog.WarnLevel),
		startedAt: group.Now(),
		events:    map[string]Event{},
	}
	l.shared = group.NewMap(replicated.MapOptions{Name: "audit", Capacity: maxEvents, KeepNewest: true, OnChange: l.index})
	return l
}

// Record logs a change, and returns what to commit for the other nodes. It sets ID, At and Through.
func (l *Log) Record(e Event) replicated.Change {
	e.ID, e.At, e.Through = rand.Text(), l.now().UTC(), l.self
	l.write(e)
	value, _ := json.Marshal(e.shortened())
	change, _ := l.shared.Set(e.ID, value, time.Time{}) // it fits, and the map evicts
	return change
}

func (l *Log) index(entry replicated.Entry) {
	l.mu.Lock()
	defer l.mu.Unlock()
	var e Event
	if json.Unmarshal(entry.Value, &e) != nil {
		delete(l.events, entry.Key) // it was evicted
		return
	}
	l.events[entry.Key] = e.shortened()
	if e.Through != l.self && !e.At.Before(l.startedAt) {
		l.write(e)
	}
}

func (e Event) shortened() Event {
	for _, field := range []*string{&e.ID, &e.Who, &e.Address, &e.Through, &e.Action, &e.Subject, &e.Old, &e.New} {
		if len(*field) > maxFieldBytes {
			*field = strings.ToValidUTF8((*field)[:maxFieldBytes-len("…")], "") + "…"
		}
	}
	return e
}

func (l *Log) write(e Event) {
	l.log.Warn().Str("change", e.ID).Str("who", e.Who).Str("address", e.Address).Str("through", e.Through).
		Str("action", e.Action).Str("subject", e.Subject).Str("old", e.Old).Str("new", e.New).Msg("changed by an administrator")
}

// Recent returns the last changes, newest first.
func (l *Log) Recent() []Event {
	l.mu.Lock()
	defer l.mu.Unlock()
	recent := slices.AppendSeq([]Event{}, maps.Values(l.events))
	slices.SortFunc(recent, func(a, b Event) int { return cmp.Or(b.At.Compare(a.At), strings.Compare(a.ID, b.ID)) })
	return recent
}
