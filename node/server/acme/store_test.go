package acme

import (
	"bytes"
	"context"
	"errors"
	"maps"
	"reflect"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/rs/zerolog"
)

// memory is an in-memory store that all nodes share.
type memory struct {
	mu     sync.Mutex
	values map[string][]byte
	locks  map[string]heldLock
	err    error // of Get
}

type heldLock struct {
	owner  string
	expiry time.Time
}

func newMemory() *memory { return &memory{values: map[string][]byte{}, locks: map[string]heldLock{}} }

func (m *memory) Get(_ context.Context, name string) ([]byte, error) {
	m.mu.Lock()
	defer m.mu.Unlock()
	return m.values[name], m.err
}

func (m *memory) Put(ctx context.Context, name string, value []byte) error {
	if err := ctx.Err(); err != nil {
		return err
	}

	m.mu.Lock()
	defer m.mu.Unlock()
	m.values[name] = value
	m.err = nil
	return nil
}

// flush deletes all values and locks, as a Redis without persistence does when it restarts.
func (m *memory) flush() {
	m.mu.Lock()
	defer m.mu.Unlock()
	clear(m.values)
	clear(m.locks)
}

func (m *memory) Lock(_ context.Context, name, owner string, d time.Duration) (bool, error) {
	m.mu.Lock()
	defer m.mu.Unlock()
	if held := m.locks[name]; held.owner != owner && time.Now().Before(held.expiry) {
		return false, nil
	}
	m.locks[name] = heldLock{owner: owner, expiry: time.Now().Add(d)}
	return true, nil
}

func (m *memory) Unlock(_ context.Context, name, owner string) error {
	m.mu.Lock()
	defer m.mu.Unlock()
	if m.locks[name].owner == owner {
		delete(m.locks, name)
	}
	return nil
}

// Each name in the store ends in the URL of the authority. A release that changes these names orders all certificates
// again, and cannot answer the challenges of older nodes.
func TestNamesInTheStore(t *testing.T) {
	t.Parallel()
	shared := newMemory()
	certificates := &store{values: shared, locks: shared, authority: "https://ca.example/directory"}

	if _, err := certificates.newLock("a.example", time.Minute).hold(t.Context()); err != nil {
		t.Fatal(err)
	}
	for _, name := range []string{"a.example", attemptsName("a.example"), tokensName} {
		if err := certificates.put(t.Context(), name, []byte("value")); err != nil {
			t.Fatal(err)
		}
	}

	want := []string{
		"a.example https://ca.example/directory",
		"attempts for a.example https://ca.example/directory",
		"challenge tokens https://ca.example/directory",
	}
	if got := slices.Sorted(maps.Keys(shared.values)); !slices.Equal(got, want) {
		t.Errorf("got the values %q, want %q", got, want)
	}
	if got := slices.Collect(maps.Keys(shared.locks)); !slices.Equal(got, want[:1]) {
		t.Errorf("got the locks %q, want %q", got, want[:1])
	}
}

// fullRedis refuses locks while isFull is set.
type fullRedis struct {
	*memory
	isFull atomic.Bool
}

func (r *fullRedis) Lock(ctx context.Context, name, owner string, d time.Duration) (bool, error) {
	if r.isFull.Load() {
		return false, errors.New("OOM command not allowed")
	}
	return r.memory.Lock(ctx, name, owner, d)
}

// Otherwise, the certificate would expire without a warning.
func TestStoreFailureIsReportedWhileACertificateIsDue(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		var log bytes.Buffer
		redis := &fullRedis{memory: newMemory()}
		options := Options{Domains: []string{domain}, Values: redis, Locks: redis, Log: zerolog.New(&log)}
		node, stop := startNode(t, options, (&issuer{}).order)
		time.Sleep(time.Minute)

		redis.isFull.Store(true)
		time.Sleep(lifetime / 2)
		if got := node.Statuses()[0]; !strings.Contains(got.Failure, "OOM") || !got.NextAttempt.After(time.Now()) {
			t.Errorf("got %+v, want the error of Redis, and a next attempt", got)
		}

		redis.isFull.Store(false)
		time.Sleep(time.Minute)
		expectSerial(t, []*Manager{node}, 2)
		if got := node.Statuses()[0]; got.Failure != "" {
			t.Errorf("after the repair: got %+v, want no failure", got)
		}

		stop()
		if got := strings.Count(log.String(), "OOM"); got != 1 {
			t.Errorf("got the error %d times in the log, want it once", got)
		}
	})
}

func TestStoredChainThatIsCutOffIsNotUsed(t *testing.T) {
	t.Parallel()
	issued, _ := issue(domain, 1, time.Now())
	issued.Certificate = append(issued.Certificate, issued.Certificate[0])
	text, _ := successor(nil, issued).encode()

	if got := decode(text[:len(text)-100]); got != nil {
		t.Errorf("got a chain of %d certificates, want none", len(got.Certificate.Certificate))
	}
}

// Later releases must read what this one stores.
func TestStoredRankAndOrderStayReadable(t *testing.T) {
	t.Parallel()
	issued, _ := issue(domain, 1, time.Unix(0, 0))
	text, _ := successor(nil, issued).encode()

	ranked := decode(append(text, "Rank: 1970-01-01T00:00:01Z\n"...))
	record := decodeAttempts([]byte(`{"version": 3, "replaces": "1", "order": {
		"url": "https://ca.example/order/1", "account": "abc",
		"key": "a2V5", "created": "2030-01-01T00:00:00Z", "validated": true
	}}`))

	if !ranked.isNewerThan(decode(text)) {
		t.Errorf("got the rank %v, want a second after NotBefore", ranked.rank)
	}
	want := attempts{Version: 3, Replaces: "1", Order: &pendingOrder{
		URL:         "https://ca.example/order/1",
		Account:     "abc",
		Key:         []byte("key"),
		Created:     time.Date(2030, 1, 1, 0, 0, 0, 0, time.UTC),
		IsValidated: true,
	}}
	if !reflect.DeepEqual(record, want) {
		t.Errorf("got %+v with the order %+v, want %+v", record, record.Order, want.Order)
	}
}
