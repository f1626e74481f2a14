// Package audit records who has changed what through the admin port. Each change is a line in the log of every node, and a row on the cluster page.
//
// The logs are the lasting record. The nodes only remember the last changes.
package audit

import (
	"cmp"
	"crypto/rand"
	"encoding/json"
	"fmt"
	"slices"
	"strings"
	"sync"
	"time"

	"github.com/rs/zerolog"

	"github.com/go-api-gateway-pro/gateway/internal/jsonlist"
)

const (
	// maxChanges is how many changes are remembered. The page shows them all.
	maxChanges = 200
	// maxText is the length of a field in bytes. Longer ones are cut.
	maxText = 2000
	// maxClockAhead is how far the clock of another node may be ahead. A later change would stay on top of the list.
	maxClockAhead = 10 * time.Minute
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

// Options configure a [Log].
type Options struct {
	Self string // the name of this node
	Now  func() time.Time
	Log  zerolog.Logger
}

// Log has the last changes of the whole cluster. It is a cluster.State and safe for concurrent use.
type Log struct {
	options   Options
	startedAt time.Time // earlier changes are in the logs of the nodes that ran then
	broadcast func([]byte)

	mu      sync.Mutex // guards changes
	changes []Change   // the newest first
}

// New returns an empty log.
func New(o Options) *Log {
	return &Log{options: o, startedAt: o.Now(), broadcast: func([]byte) {}}
}

// SetBroadcast sets the function that sends a message to all nodes. Call it before the first change.
func (l *Log) SetBroadcast(broadcast func([]byte)) { l.broadcast = broadcast }

// Record records a change on all nodes. It sets ID, At and Through.
func (l *Log) Record(c Change) {
	c.ID, c.At, c.Through = rand.Text(), l.options.Now().UTC(), l.options.Self
	c.shorten()
	l.add(c)
	l.write(c)
	if message, err := json.Marshal([]Change{c}); err == nil {
		l.broadcast(message)
	}
}

func (c *Change) shorten() {
	for _, field := range []*string{&c.ID, &c.Who, &c.Address, &c.Through, &c.Action, &c.Subject, &c.Old, &c.New} {
		if len(*field) > maxText {
			const more = "…"
			*field = strings.ToValidUTF8((*field)[:maxText-len(more)], "") + more
		}
	}
}

// add returns false if the change is known, or older than all that are remembered.
func (l *Log) add(c Change) bool {
	l.mu.Lock()
	defer l.mu.Unlock()
	i, isKnown := slices.BinarySearchFunc(l.changes, c, func(a, b Change) int { return cmp.Or(b.At.Compare(a.At), strings.Compare(a.ID, b.ID)) })
	if isKnown || i == maxChanges {
		return false
	}
	l.changes = slices.Insert(l.changes[:min(len(l.changes), maxChanges-1)], i, c)
	return true
}

// write writes a line with every log.level.
func (l *Log) write(c Change) {
	log := l.options.Log.Level(zerolog.WarnLevel)
	log.Warn().Str("change", c.ID).Str("who", c.Who).Str("address", c.Address).Str("through", c.Through).
		Str("action", c.Action).Str("subject", c.Subject).Str("old", c.Old).Str("new", c.New).Msg("changed by an administrator")
}

// Recent returns the last changes, the newest first.
func (l *Log) Recent() []Change {
	l.mu.Lock()
	defer l.mu.Unlock()
	return append([]Change{}, l.changes...)
}

// MarshalBinary returns the last changes.
func (l *Log) MarshalBinary() ([]byte, error) { return json.Marshal(l.Recent()) }

// Merge adds the changes that another node knows, and logs the new ones.
func (l *Log) Merge(message []byte) error {
	changes, err := jsonlist.Decode[Change](message)
	if err != nil {
		return fmt.Errorf("cannot decode changes: %w", err)
	}
	latest := l.options.Now().Add(maxClockAhead)
	for _, c := range slices.Backward(changes) { // the oldest first
		c.shorten()
		if c.ID != "" && c.At.Before(latest) && l.add(c) && !c.At.Before(l.startedAt) {
			l.write(c)
		}
	}
	return nil
}
