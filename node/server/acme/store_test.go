package acme

import (
	"context"
	"sync"
	"time"
)

// memory is an in-memory store that all nodes share.
type memory struct {
	mu     sync.Mutex
	values map[string][]byte
	locks  map[string]time.Time // expiry times
	err    error                // of Get
}

func newMemory() *memory { return &memory{values: map[string][]byte{}, locks: map[string]time.Time{}} }

func (m *memory) Get(_ context.Context, name string) ([]byte, error) {
	m.mu.Lock()
	defer m.mu.Unlock()
	return m.values[name], m.err
}

func (m *memory) Put(_ context.Context, name string, value []byte) error {
	m.mu.Lock()
	defer m.mu.Unlock()
	m.values[name], m.err = value, nil
	return nil
}

func (m *memory) Lock(_ context.Context, name string, d time.Duration) (bool, error) {
	m.mu.Lock()
	defer m.mu.Unlock()
	if time.Now().Before(m.locks[name]) {
		return false, nil
	}
	m.locks[name] = time.Now().Add(d)
	return true, nil
}

func (m *memory) Unlock(_ context.Context, name string) error {
	m.mu.Lock()
	defer m.mu.Unlock()
	delete(m.locks, name)
	return nil
}
