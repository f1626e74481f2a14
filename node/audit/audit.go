// Package audit records who has changed what through the admin port. Each change is a line in the log of every node, and a row on the cluster page.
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
	// maxShared and maxShown are the length in bytes of a field that is sent to the other nodes, and of one that the page
	// shows. The log of the node that has received a change always has all of it.
	maxShared, maxShown = 64 << 10, 2000
)

// Change is something that an administrator has done.
type Change struct {
	ID      string    `json:"id"`
	At      time.Time `json:"at"`
	Who     string    `json:"who"`
	Address string    `json:"address"` // of the administrator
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

	mu      sync.Mutex        // guards changes
	changes map[string]Change // by ID
}

// New returns an empty log. self is the name of this node. It writes a line for each change with every log.level.
func New(group *replicated.Group, self string, log zerolog.Logger) *Log {
	l := &Log{self: self, now: group.Now, log: log.Level(zerolog.WarnLevel), startedAt: group.Now(), changes: map[string]Change{}}
	l.shared = group.NewMap(replicated.MapOptions{Name: "audit", Capacity: maxEvents, KeepNewest: true, OnChange: l.index})
	return l
}

// Record logs a change, and returns what to commit for the other nodes. It sets ID, At and Through.
func (l *Log) Record(c Change) replicated.Change {
	c.ID, c.At, c.Through = rand.Text(), l.now().UTC(), l.self
	l.write(c)
	value, _ := json.Marshal(c.shortened(maxShared))
	change, _ := l.shared.Set(c.ID, value, time.Time{}) // only Old and New can be long, so it fits
	return change
}

func (l *Log) index(e replicated.Entry) {
	l.mu.Lock()
	defer l.mu.Unlock()
	var c Change
	if json.Unmarshal(e.Value, &c) != nil {
		delete(l.changes, e.Key) // it was evicted
		return
	}
	l.changes[e.Key] = c.shortened(maxShown)
	if c.Through != l.self && !c.At.Before(l.startedAt) {
		l.write(c)
	}
}

func (c Change) shortened(length int) Change {
	for _, field := range []*string{&c.ID, &c.Who, &c.Address, &c.Through, &c.Action, &c.Subject, &c.Old, &c.New} {
		limit := maxShown
		if field == &c.Old || field == &c.New {
			limit = length
		}
		if len(*field) > limit {
			const more = "…"
			*field = strings.ToValidUTF8((*field)[:limit-len(more)], "") + more
		}
	}
	return c
}

func (l *Log) write(c Change) {
	l.log.Warn().Str("change", c.ID).Str("who", c.Who).Str("address", c.Address).Str("through", c.Through).
		Str("action", c.Action).Str("subject", c.Subject).Str("old", c.Old).Str("new", c.New).Msg("changed by an administrator")
}

// Recent returns the last changes, the newest first.
func (l *Log) Recent() []Change {
	l.mu.Lock()
	defer l.mu.Unlock()
	recent := slices.AppendSeq([]Change{}, maps.Values(l.changes))
	slices.SortFunc(recent, func(a, b Change) int { return cmp.Or(b.At.Compare(a.At), strings.Compare(a.ID, b.ID)) })
	return recent
}
