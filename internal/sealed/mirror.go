package sealed

import (
	"bytes"
	"context"
	"errors"
	"time"

	"github.com/rs/zerolog"
)

const (
	syncInterval  = time.Minute
	retryInterval = 5 * time.Second
	// minPause is the time between two writes. So a script that makes thousands of changes causes few of them.
	minPause = time.Second
	// syncTimeout is how long a node waits for the store when it starts and stops.
	syncTimeout = time.Second
)

// List is a list in JSON that the nodes share by gossip. Merge must accept the same elements more than once.
type List interface {
	MarshalBinary() ([]byte, error)
	Merge([]byte) error
}

// Mirror keeps a copy of a list in a store, for the time in which no node is running.
type Mirror struct {
	name    string
	list    List
	store   Values
	log     zerolog.Logger
	syncNow chan struct{} // has a value if the store must be updated at once
	failed  bool          // the last sync has failed
}

// NewMirror returns a mirror that uses the value with this name.
func NewMirror(name string, list List, store Values, log zerolog.Logger) *Mirror {
	return &Mirror{name: name, list: list, store: store, log: log.With().Str("value", name).Logger(), syncNow: make(chan struct{}, 1)}
}

// Sync makes the list and the store equal, and reports whether it has succeeded. Each call of the store can take a second. Call it before
// the first request. It must not be called while [Mirror.Run] runs.
func (m *Mirror) Sync() bool {
	m.sync(syncTimeout)
	return !m.failed
}

// Run keeps the list and the store equal until ctx ends. Then it stores the last changes.
func (m *Mirror) Run(ctx context.Context) {
	for ctx.Err() == nil {
		interval := syncInterval
		if m.failed {
			interval = retryInterval
		}
		select {
		case <-ctx.Done():
			continue
		case <-time.After(interval):
		case <-m.syncNow:
		}
		m.sync(syncInterval) // the client of the store has shorter timeouts
		select {
		case <-ctx.Done():
		case <-time.After(minPause):
		}
	}
	m.Sync()
}

// SyncSoon updates the store within a second instead of a minute. Call it after a change, and when the store has other keys.
func (m *Mirror) SyncSoon() {
	select {
	case m.syncNow <- struct{}{}:
	default: // it is about to happen
	}
}

// sync adds what only the store knows to the list, and what only the list knows to the store. If another node writes at the same
// time, the next sync adds what was lost.
func (m *Mirror) sync(timeout time.Duration) {
	ctx, cancel := context.WithTimeout(context.Background(), timeout)
	defer cancel()
	stored, err := m.store.Get(ctx, m.name)
	if errors.Is(err, ErrUnreadable) {
		m.log.Warn().Err(err).Msg("ignoring a value in Redis")
		err = nil
	}
	if stored == nil {
		stored = []byte("[]") // so that an empty list never replaces what may be readable with another key
	}
	if err == nil {
		if err := m.list.Merge(stored); err != nil { // the list is full, but its withdrawals must still be stored
			m.log.Error().Err(err).Msg("dropping a part of a value in Redis")
		}
	}
	if own, _ := m.list.MarshalBinary(); err == nil && !bytes.Equal(own, stored) {
		ctx, cancel := context.WithTimeout(context.Background(), timeout) // merging a long list may have used up the first one
		defer cancel()
		err = m.store.Put(ctx, m.name, own)
	}
	if err != nil && !m.failed {
		m.log.Warn().Err(err).Msg("cannot store a value in Redis, trying again")
	}
	m.failed = err != nil
}
