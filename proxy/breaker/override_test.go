package breaker

import (
	"errors"
	"fmt"
	"testing"
	"time"

	"github.com/go-api-gateway-pro/gateway/internal/replicated"
	"github.com/go-api-gateway-pro/gateway/tests/harness/testutil"
)

// An isolated node still has an override that was replaced. It must not restore it after the new one has expired.
func TestReplacedOverrideDoesNotReturn(t *testing.T) {
	t.Parallel()
	for _, pause := range []time.Duration{2 * time.Minute, 23 * time.Hour} {
		t.Run(pause.String(), func(t *testing.T) {
			l := newTestCluster(t, "a", "b")
			a := l.nodes[0]
			b := l.nodes[1]
			a.override(ForceOpen, 24*time.Hour)
			l.network.Isolate(b.name)
			a.override(ForceOpen, time.Minute)
			l.clock.Advance(pause)
			l.advance(time.Second)
			l.want("closed open")
			l.exchange(b, a)
			l.want("closed closed")
		})
	}
}

// An operator can end an override through a node that has not heard of it.
func TestAutoEndsAnUnknownOverride(t *testing.T) {
	t.Parallel()
	l := newTestCluster(t, "a", "b")
	a := l.nodes[0]
	b := l.nodes[1]
	l.network.Isolate(b.name)
	a.override(ForceOpen, time.Hour)
	l.advance(time.Second)
	b.override(Auto, 0)
	l.exchange(a, b)
	l.want("closed closed")
}

// A node that starts can load an override before it has resolved the backend. The override still ends on time.
func TestOverrideArrivesBeforeItsBackend(t *testing.T) {
	t.Parallel()
	l := newTestCluster(t, "a")
	l.nodes[0].override(ForceOpen, time.Minute)
	l.advance(30 * time.Second)
	b := l.join("b")
	b.Release()
	l.exchange(l.nodes[0], b)
	l.advance(29 * time.Second)
	b.Breaker = b.add(backend)
	l.want("open open")
	l.advance(time.Second)
	l.want("closed closed")
}

// A later release may have further modes.
func TestUnreadableOverrideEndsTheOldOne(t *testing.T) {
	t.Parallel()
	for _, value := range []string{`{"mode": 3, "expires": "2999-01-01T00:00:00Z"}`, "junk", ""} {
		t.Run(testutil.CaseName(value), func(t *testing.T) {
			l := newTestCluster(t, "a")
			l.nodes[0].override(ForceOpen, time.Minute)
			if _, err := l.nodes[0].group.overrides.Set(backend, []byte(value), time.Time{}); err != nil {
				t.Fatal(err)
			}
			l.want("closed")
		})
	}
}

// The clock of the node that has set an override can be far ahead.
func TestReceivedOverrideEndsAfterADay(t *testing.T) {
	t.Parallel()
	l := newTestCluster(t, "a")
	value := []byte(`{"mode": 1, "expires": "2999-01-01T00:00:00Z"}`)
	if _, err := l.nodes[0].group.overrides.Set(backend, value, time.Time{}); err != nil {
		t.Fatal(err)
	}
	l.clock.Advance(24*time.Hour - 2*time.Second)
	l.advance(time.Second)
	l.want("open")
	l.advance(time.Second)
	l.want("closed")
}

func TestOverridesAreBounded(t *testing.T) {
	t.Parallel()
	l := newTestCluster(t, "a")
	a := l.nodes[0]
	for i := range 1025 {
		name := fmt.Sprint("users:", i)
		b := a.add(name)
		if _, err := a.group.Override(name, ForceOpen, time.Minute); errors.Is(err, replicated.ErrFull) != (i == 1024) {
			t.Fatalf("override %d: %v", i+1, err)
		}
		b.Release()
	}
	l.advance(time.Minute)
	if len(a.group.backends) != 1 {
		t.Errorf("%d backends are left after the overrides have ended, want 1", len(a.group.backends))
	}
}

func TestIsOpen(t *testing.T) {
	t.Parallel()
	clock := testutil.NewClock(time.Unix(1_000_000, 0))
	g := NewGroup(Options{Self: "a", Now: clock.Now, Members: func() []string { return []string{"a"} }})
	b := g.Add(Backend{Name: backend, Config: testConfig()})
	expect := func(name string, want bool) {
		t.Helper()
		if b.IsOpen() != want {
			t.Errorf("%s: got %t, want %t", name, !want, want)
		}
	}
	expect("at the start", false)
	for ticket, ok := b.Admit(); ok; ticket, ok = b.Admit() {
		b.Done(ticket, Failure)
	}
	expect("after failures", true)
	clock.Set(b.RetryAt().Add(time.Second))
	expect("a probe is due", true)
	clock.Advance(maxProbeDelay)
	expect("no request has come since then", false)
	b.Admit()
	expect("during the probe", true)
	for _, mode := range []Mode{ForceClosed, ForceOpen} {
		if _, err := g.Override(backend, mode, time.Minute); err != nil {
			t.Fatal(err)
		}
		expect("with an override", mode == ForceOpen)
	}
}
