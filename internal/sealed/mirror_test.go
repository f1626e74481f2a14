package sealed

import (
	"context"
	"errors"
	"fmt"
	"strings"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/rs/zerolog"

	"github.com/go-api-gateway-pro/gateway/internal/testutil"
)

// counter is a list with one number.
type counter struct{ atomic.Int32 }

func (c *counter) MarshalBinary() ([]byte, error) { return fmt.Appendf(nil, "[%d]", c.Load()), nil }
func (c *counter) Merge([]byte) error             { return nil }

// countingStore has one value.
type countingStore struct {
	value  atomic.Value
	puts   atomic.Int32
	isDown atomic.Bool
}

func (s *countingStore) Get(context.Context, string) ([]byte, error) {
	if s.isDown.Load() {
		return nil, errors.New("down")
	}
	value, _ := s.value.Load().([]byte)
	return value, nil
}

func (s *countingStore) Put(ctx context.Context, _ string, value []byte) error {
	if ctx.Err() != nil {
		return ctx.Err()
	}
	s.puts.Add(1)
	s.value.Store(value)
	return nil
}

func TestMirrorStoresEveryChange(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		list, store, log := &counter{}, &countingStore{}, &testutil.Buffer{}
		mirror := NewMirror("list", list, store, zerolog.New(log))
		ctx, stop := context.WithCancel(t.Context())
		go mirror.Run(ctx)
		change := func() { list.Add(1); mirror.SyncSoon(); time.Sleep(time.Millisecond) }
		expect := func(when, want string, after time.Duration) {
			t.Helper()
			time.Sleep(after)
			synctest.Wait()
			if got := fmt.Sprintf("%s", store.value.Load()); got != want {
				t.Errorf("%s, the store has %s, want %s", when, got, want)
			}
		}
		for range 500 {
			change()
		}
		expect("after many changes", "[500]", minPause)
		if got := store.puts.Load(); got != 2 {
			t.Errorf("got %d writes, want 2", got)
		}

		store.isDown.Store(true)
		change()
		time.Sleep(30 * time.Second)
		store.isDown.Store(false)
		expect("after an outage", "[501]", retryInterval+minPause)
		if got := strings.Count(log.String(), "cannot store"); got != 1 {
			t.Errorf("got %d warnings, want 1", got)
		}

		change()
		change()
		stop()
		expect("after the end", "[503]", 0)
	})
}

// fullList has no room for what the store has.
type fullList struct{ counter }

func (*fullList) Merge([]byte) error { return errors.New("there is no room") }

// Otherwise, a key that is deleted from a full list would work again after a restart.
func TestFullListIsStored(t *testing.T) {
	t.Parallel()
	list, store, log := &fullList{}, &countingStore{}, &testutil.Buffer{}
	store.value.Store([]byte("[7]"))
	NewMirror("list", list, store, zerolog.New(log)).Sync()
	if got := fmt.Sprintf("%s", store.value.Load()); got != "[0]" || !strings.Contains(log.String(), "there is no room") {
		t.Errorf("the store has %s and the log %q, want [0] and the error", got, log)
	}
}

// slowList is like 20,000 API keys on a tenth of a processor.
type slowList struct{ counter }

func (*slowList) Merge([]byte) error { time.Sleep(2 * syncTimeout); return nil }

// Otherwise, a key that is deleted just before a node stops would work again.
func TestSlowListIsStored(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		store := &countingStore{}
		if !NewMirror("list", &slowList{}, store, zerolog.Nop()).Sync() || store.puts.Load() != 1 {
			t.Error("the list was not stored")
		}
	})
}
