package breaker

import (
	"bytes"
	"errors"
	"fmt"
	"strings"
	"testing"
	"time"

	"github.com/go-api-gateway-pro/gateway/internal/wire"
	"github.com/go-api-gateway-pro/gateway/tests/harness/testutil"
)

// listener returns a group that only receives messages.
func listener(now func() time.Time) *Group {
	return NewGroup(Options{Self: "listener", Now: now, Members: func() []string { return nil }})
}

func full(t testing.TB, g *Group) []byte {
	t.Helper()
	state, err := g.MarshalBinary()
	if err != nil {
		t.Fatal(err)
	}
	return state
}

// messages returns what several nodes send during random events.
func messages(seed uint64, now func() time.Time) [][]byte {
	r := newRand(seed)
	var out [][]byte
	for i := range 3 {
		g := NewGroup(Options{Self: fmt.Sprintf("node%d", i), Now: now})
		g.SetBroadcast(func(m []byte) { out = append(out, m) })
		b := g.Add(Backend{Name: backend, Config: testConfig()})
		for range 20 {
			if ticket, ok := b.Admit(); ok {
				b.Done(ticket, Result(1+r.IntN(2)))
			}
		}
	}
	return out
}

// Merging is idempotent, commutative and associative: the order, the number of copies and the path of
// messages do not matter.
func TestMergeLaws(t *testing.T) {
	t.Parallel()
	clock := time.Unix(1_000_000, 0)
	now := func() time.Time { return clock }
	for seed := range uint64(50) {
		all := messages(seed, now)
		r := newRand(seed)
		var want []byte
		for round := range 4 {
			g := listener(now)
			relay := listener(now)
			for _, i := range r.Perm(len(all)) {
				for range 1 + r.IntN(2) {
					to := g
					if r.IntN(2) == 0 {
						to = relay
					}
					if err := to.Merge(all[i]); err != nil {
						t.Fatal(err)
					}
				}
			}
			if err := g.Merge(full(t, relay)); err != nil {
				t.Fatal(err)
			}
			if got := full(t, g); round == 0 {
				want = got
			} else if !bytes.Equal(got, want) {
				t.Fatalf("seed %d, round %d: %d bytes differ from the first round's %d",
					seed, round, len(got), len(want))
			}
		}
		if len(want) < 50 {
			t.Fatalf("seed %d: only %d bytes of state", seed, len(want))
		}
	}
}

func TestCopiesDoNotExtendLifetime(t *testing.T) {
	t.Parallel()
	l := newTestCluster(t, "a", "b", "c")
	a := l.nodes[0]
	b := l.nodes[1]
	c := l.nodes[2]
	a.play("fff")
	message := full(t, a.group)
	a.gone = true
	l.network.Isolate(a.name)
	for range 5 {
		l.advance(reportTTL / 5)
		if err := b.group.Merge(message); err != nil { // the same version, as if just sent
			t.Fatal(err)
		}
		l.exchange(b, c)
	}
	if b.reportFrom("a") != reportNone || c.reportFrom("a") != reportNone {
		t.Error("an expired report still counts")
	}
}

func TestNodesCannotForgeReportsOfOthers(t *testing.T) {
	t.Parallel()
	l := newTestCluster(t, "a", "b")
	report := &peerReport{version: 99, kind: reportOpen, expires: l.clock.Now().Add(reportTTL)}
	forged := appendReport([]byte{wire.Version}, backend, "a", report, l.clock.Now())
	if err := l.nodes[0].group.Merge(forged); err != nil {
		t.Fatal(err)
	}
	if got := l.nodes[0].reportFrom("a"); got != reportNone {
		t.Errorf("a accepted %d as its own report", got)
	}
}

func TestMergeRejectsInvalidMessages(t *testing.T) {
	t.Parallel()
	now := time.Unix(1_000_000, 0)
	report := &peerReport{kind: reportOpen, expires: now.Add(reportTTL)}
	good := appendReport([]byte{wire.Version}, backend, "a", report, now)
	bad := func(change func(r *peerReport)) []byte {
		r := &peerReport{kind: reportOpen, expires: now.Add(reportTTL)}
		change(r)
		return appendReport([]byte{wire.Version}, backend, "a", r, now)
	}
	f := func(message []byte, want string) {
		t.Helper()
		t.Run(testutil.CaseName(message), func(t *testing.T) {
			t.Helper()
			g := listener(func() time.Time { return now })
			err := g.Merge(message)
			if err == nil || !strings.Contains(err.Error(), want) {
				t.Errorf("got %v, want %s", err, want)
			}
			if len(g.backends) != 0 {
				t.Error("it changed something")
			}
		})
	}
	f(nil, "truncated")
	f([]byte{0}, "no version")
	for n := 2; n < len(good); n++ {
		f(good[:n], "")
	}
	f(bad(func(r *peerReport) { r.attempt = maxAttempt + 1 }), "attempt")
	f(appendReport([]byte{wire.Version}, "", "a", &peerReport{}, now), "1 to 512 bytes, got 0")
	f(appendReport([]byte{wire.Version}, strings.Repeat("x", 513), "a", &peerReport{}, now), "got 513")
	f(append(bytes.Clone(good), entryReport), "truncated")
}

// An invalid entry does not affect the other entries.
func TestMergeKeepsValidEntries(t *testing.T) {
	t.Parallel()
	now := time.Unix(1_000_000, 0)
	message := appendReport([]byte{wire.Version}, "", "a", &peerReport{}, now)
	message = appendReport(message, backend, "a", &peerReport{kind: reportOpen, expires: now.Add(reportTTL)}, now)
	g := listener(func() time.Time { return now })
	if err := g.Merge(message); err == nil || g.backends[backend] == nil {
		t.Errorf("got %v and %d backends, want an error and the valid entry", err, len(g.backends))
	}
}

// A node with a later release may send unknown entry types.
func TestMergeSkipsUnknownEntries(t *testing.T) {
	t.Parallel()
	now := time.Unix(1_000_000, 0)
	end := now.Add(reportTTL)
	message := wire.AppendBytes([]byte{wire.Version + 1}, "\x63another kind")
	message = appendReport(message, "x", "a", &peerReport{kind: reportKindCount, expires: end}, now)
	message = appendReport(message, backend, "a", &peerReport{kind: reportOpen, expires: end}, now)
	g := listener(func() time.Time { return now })
	if err := g.Merge(message); err != nil || len(g.backends) != 1 || g.backends[backend] == nil {
		t.Errorf("got %d backends and %v, want only %s", len(g.backends), err, backend)
	}
}

// Times in the future are limited to what a correct node could send.
func TestTimesInMessagesAreBounded(t *testing.T) {
	t.Parallel()
	l := newTestCluster(t, "a", "b")
	a := l.nodes[0]
	far := l.clock.Now().Add(1000 * time.Hour)
	r := &peerReport{
		version:    1,
		kind:       reportOpen,
		firsthand:  true,
		incidentID: 1,
		attempt:    3,
		probeAt:    far,
		expires:    far,
	}
	if err := a.group.Merge(appendReport([]byte{wire.Version}, backend, "b", r, l.clock.Now())); err != nil {
		t.Fatal(err)
	}
	a.play("f")
	if a.state != Open || a.clusterProbeScheduleLocked(l.clock.Now()).at.After(l.clock.Now().Add(time.Second)) {
		t.Errorf("state %v, next probe %v from now",
			a.state, a.clusterProbeScheduleLocked(l.clock.Now()).at.Sub(l.clock.Now()))
	}
	if left := a.backend.reports["b"].expires.Sub(l.clock.Now()); left > reportTTL {
		t.Errorf("the row lives for %v", left)
	}
}

func TestMemoryIsBounded(t *testing.T) {
	t.Parallel()
	clock := testutil.NewClock(time.Unix(1_000_000, 0))
	g := listener(clock.Now)
	var err error
	for i := range maxReports + 10 {
		name := fmt.Sprintf("%s-%d", backend, i)
		report := &peerReport{kind: reportOpen, expires: clock.Now().Add(reportTTL)}
		err = errors.Join(err, g.Merge(appendReport([]byte{wire.Version}, name, "a", report, clock.Now())))
	}
	if !errors.Is(err, ErrTooManyReports) || g.reportCount != maxReports || len(g.backends) != maxReports {
		t.Errorf("%d rows, %d backends, error %v", g.reportCount, len(g.backends), err)
	}
	clock.Advance(2 * reportTTL)
	g.Tick()
	if g.reportCount != 0 || len(g.backends) != 0 {
		t.Errorf("%d rows of %d backends are left", g.reportCount, len(g.backends))
	}
}

// The renewal of many reports is split into several packets.
func TestRenewalFitsPackets(t *testing.T) {
	t.Parallel()
	clock := testutil.NewClock(time.Unix(1_000_000, 0))
	var sizes []int
	g := NewGroup(Options{Self: "a", Now: clock.Now})
	for i := range 100 {
		b := g.Add(Backend{Name: fmt.Sprintf("%s-%d", backend, i), Config: testConfig()})
		for range 3 {
			ticket, _ := b.Admit()
			b.Done(ticket, Failure)
		}
	}
	g.SetBroadcast(func(m []byte) { sizes = append(sizes, len(m)) })
	clock.Advance(reportTTL / 2)
	g.Tick()
	if len(sizes) < 5 || len(sizes) > 30 {
		t.Errorf("%d messages for 100 rows", len(sizes))
	}
	for _, n := range sizes {
		if n > maxPacketSize {
			t.Errorf("a message has %d bytes", n)
		}
	}
}

func FuzzMerge(f *testing.F) {
	now := time.Unix(1_000_000, 0)
	report := &peerReport{version: 3, kind: reportProbing, incidentID: 2, attempt: 4, expires: now.Add(reportTTL)}
	f.Add(appendReport([]byte{wire.Version}, backend, "b", report, now))
	f.Add([]byte{})
	f.Fuzz(func(t *testing.T, message []byte) {
		g := NewGroup(Options{
			Self:    "a",
			Now:     func() time.Time { return now },
			Members: func() []string { return []string{"a", "b"} },
		})
		b := g.Add(Backend{Name: backend, Config: testConfig()})
		if g.Merge(message) != nil {
			return
		}
		again := full(t, g)
		if err := g.Merge(again); err != nil {
			t.Fatalf("its own state is rejected: %v", err)
		}
		if !bytes.Equal(again, full(t, g)) {
			t.Error("merging the same twice changed it")
		}
		if ticket, ok := b.Admit(); ok {
			b.Done(ticket, Failure)
		}
		g.Tick()
		g.Status()
	})
}

// A copy that was delayed expires no later than the other copies.
func TestShorterLifetimeWins(t *testing.T) {
	t.Parallel()
	l := newTestCluster(t, "a", "b", "c")
	a := l.nodes[0]
	b := l.nodes[1]
	c := l.nodes[2]
	l.network.Isolate(c.name)
	a.play("fff")
	message := full(t, a.group)
	a.gone = true
	l.network.Reconnect(c.name)
	l.advance(reportTTL / 3)
	if err := c.group.Merge(message); err != nil {
		t.Fatal(err)
	}
	l.exchange(b, c)
	l.advance(reportTTL * 2 / 3)
	if got := c.reportFrom("a"); got != reportNone {
		t.Errorf("c has the report %d longer than b", got)
	}
}

// If a faulty node sends two different reports with the same version, all nodes still agree on one of them.
func TestConflictingReportsWithSameVersion(t *testing.T) {
	t.Parallel()
	now := time.Unix(1_000_000, 0)
	message := func(c reportKind) []byte {
		report := &peerReport{version: 7, kind: c, expires: now.Add(reportTTL)}
		return appendReport([]byte{wire.Version}, backend, "a", report, now)
	}
	one := listener(func() time.Time { return now })
	other := listener(func() time.Time { return now })
	for _, m := range []reportKind{reportSuccess, reportOpen} {
		_ = one.Merge(message(m))
	}
	for _, m := range []reportKind{reportOpen, reportSuccess} {
		_ = other.Merge(message(m))
	}
	if !bytes.Equal(full(t, one), full(t, other)) {
		t.Error("the order of arrival decides")
	}
}
