package breaker

import (
	"testing"
	"time"
)

// A node that was isolated still has an override that was replaced. It must not bring it back after the new one has expired.
func TestReplacedOverrideDoesNotReturn(t *testing.T) {
	t.Parallel()
	now := time.Now()
	names := []string{"a", "b"}
	groups := map[string]*Group{}
	for _, name := range names {
		groups[name] = NewGroup(Options{Self: name, Now: func() time.Time { return now }, Members: func() []string { return names }})
		groups[name].Add(Backend{Name: "users", Upstream: "users", Config: DefaultConfig()})
	}
	exchange := func() {
		t.Helper()
		for _, pair := range [][2]string{{"a", "b"}, {"b", "a"}} {
			state, err := groups[pair[0]].MarshalBinary()
			if err != nil {
				t.Fatal(err)
			}
			if err := groups[pair[1]].Merge(state); err != nil {
				t.Fatal(err)
			}
		}
	}
	override := func(d time.Duration) {
		t.Helper()
		if err := groups["a"].Override("users", ForceOpen, d); err != nil {
			t.Fatal(err)
		}
	}
	override(24 * time.Hour)
	exchange()
	override(time.Minute) // b is isolated
	now = now.Add(2 * time.Minute)
	for _, g := range groups {
		g.Tick()
	}
	exchange()
	exchange()
	for name, g := range groups {
		if _, ok := g.backends["users"].breaker.Admit(); !ok {
			t.Errorf("node %s rejects requests, although the last override has expired", name)
		}
	}
}

func TestIsOpen(t *testing.T) {
	t.Parallel()
	now := time.Unix(1_000_000, 0)
	g := NewGroup(Options{Self: "a", Now: func() time.Time { return now }, Members: func() []string { return []string{"a"} }})
	b := g.Add(Backend{Name: backend, Config: testConfig()})
	f := func(name string, want bool) {
		t.Helper()
		if b.IsOpen() != want {
			t.Errorf("%s: got %t, want %t", name, !want, want)
		}
	}
	f("at the start", false)
	for ticket, ok := b.Admit(); ok; ticket, ok = b.Admit() {
		b.Done(ticket, Failure)
	}
	f("after failures", true)
	now = b.RetryAt().Add(time.Second)
	f("a probe is due", true)
	now = now.Add(maxProbeDelay)
	f("no request has come since then", false)
	b.Admit()
	f("during the probe", true)
	for _, mode := range []Mode{ForceClosed, ForceOpen} {
		if err := g.Override(backend, mode, time.Minute); err != nil {
			t.Fatal(err)
		}
		f("with an override", mode == ForceOpen)
	}
}
