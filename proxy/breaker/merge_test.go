package breaker

import (
	"bytes"
	"errors"
	"fmt"
	"maps"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/go-api-gateway-pro/gateway/internal/wire"
	"github.com/go-api-gateway-pro/gateway/tests/harness/testutil"
)

// stoppedClock always returns testStart.
func stoppedClock() time.Time { return testStart }

// newListener returns a group that has no breakers, and only receives messages.
func newListener(now func() time.Time) *Group {
	return NewGroup(Options{Self: "listener", Now: now, Members: func() []string { return nil }})
}

// openReport returns a report that a breaker is open. It is made at testStart, and valid for reportTTL (30 s).
func openReport() *peerReport {
	return &peerReport{kind: reportOpen, expires: testStart.Add(reportTTL)}
}

// encodeMessage returns a message with one report of a node about a backend, as it is sent at testStart.
func encodeMessage(backendName, node string, report *peerReport) []byte {
	return appendReport([]byte{wire.Version}, backendName, node, report, testStart)
}

// randomMessages returns what three nodes send while their requests succeed and fail at random.
func randomMessages(seed uint64) [][]byte {
	random := newRand(seed)
	var messages [][]byte
	for i := range 3 {
		group := NewGroup(Options{Self: fmt.Sprintf("node%d", i), Now: stoppedClock})
		group.SetBroadcast(func(message []byte) { messages = append(messages, message) })
		breaker := group.Add(Backend{Name: backend, Config: testConfig()})

		for range 20 {
			if ticket, ok := breaker.Admit(); ok {
				breaker.Done(ticket, []Result{Success, Failure}[random.IntN(2)])
			}
		}
	}
	return messages
}

// Merging is idempotent, commutative and associative.
func TestOrderCopiesAndPathOfMessagesDoNotMatter(t *testing.T) {
	t.Parallel()
	for seed := range uint64(50) {
		messages := randomMessages(seed)
		random := newRand(seed)

		// Each message arrives once or twice, in a random order, directly or in the full state of a relay.
		stateAfterRandomDelivery := func() []byte {
			node := newListener(stoppedClock)
			relay := newListener(stoppedClock)
			for _, i := range random.Perm(len(messages)) {
				for range 1 + random.IntN(2) {
					if random.IntN(2) == 0 {
						mustMerge(t, relay, messages[i])
					} else {
						mustMerge(t, node, messages[i])
					}
				}
			}
			mustMerge(t, node, fullState(t, relay))
			return fullState(t, node)
		}

		want := stateAfterRandomDelivery()
		if len(want) < 50 { // a report has about 45 bytes, so this asks for two
			t.Fatalf("seed %d: the state has only %d bytes, so there is little to compare", seed, len(want))
		}
		for range 3 { // other random deliveries of the same messages
			if got := stateAfterRandomDelivery(); !bytes.Equal(got, want) {
				t.Fatalf("seed %d: got the state %x, and before it %x", seed, got, want)
			}
		}
	}
}

// Otherwise, nodes could keep the report of a stopped node alive by passing it around.
func TestCopiesDoNotExtendLifetime(t *testing.T) {
	t.Parallel()
	cluster := newTestCluster(t, "a", "b", "c")
	nodeA, nodeB, nodeC := cluster.node("a"), cluster.node("b"), cluster.node("c")
	nodeA.fail(3)
	message := fullState(t, nodeA.group)
	nodeA.isStopped = true
	cluster.network.Isolate("a")

	// Throughout the report's lifetime, copies arrive that look as if they were just sent.
	for range 5 {
		cluster.advance(reportTTL / 5)
		mustMerge(t, nodeB.group, message)
		cluster.exchangeStates(nodeB, nodeC)
	}

	nodeB.expectReport("a", reportNone)
	nodeC.expectReport("a", reportNone)
}

func TestNodeIgnoresReportsInItsOwnName(t *testing.T) {
	t.Parallel()
	nodeA := newTestCluster(t, "a", "b").node("a")
	forged := openReport()
	forged.version = 99 // newer than any report of the node itself

	mustMerge(t, nodeA.group, encodeMessage(backend, "a", forged))

	nodeA.expectReport("a", reportNone)
}

func TestMergeRejectsInvalidMessages(t *testing.T) {
	t.Parallel()
	f := func(name string, message []byte, wantErr string) {
		t.Run(name, func(t *testing.T) {
			group := newListener(stoppedClock)

			err := group.Merge(message)

			if err == nil || !strings.Contains(err.Error(), wantErr) {
				t.Errorf("%x: got %v, want an error with %q", message, err, wantErr)
			}
			if len(group.backends) != 0 {
				t.Errorf("%x: %d backends were stored, want none", message, len(group.backends))
			}
		})
	}

	f("empty", nil, "truncated")
	f("version 0", []byte{0}, "no version")
	f("no backend", encodeMessage("", "a", &peerReport{}), "1 to 512 bytes, got 0")
	f("a long backend", encodeMessage(strings.Repeat("x", 513), "a", &peerReport{}), "got 513") // one byte too many

	tooManyProbes := openReport()
	tooManyProbes.attempt = maxAttempt + 1
	f("too many probes", encodeMessage(backend, "a", tooManyProbes), "attempt")

	// The first byte alone would be a valid message without entries.
	const anyError = ""
	valid := encodeMessage(backend, "a", openReport())
	for length := 2; length < len(valid); length++ {
		f(fmt.Sprint("cut off after ", length), valid[:length], anyError)
	}
	f("the start of a second entry", append(bytes.Clone(valid), entryReport), "truncated")
}

func TestMergeKeepsTheValidEntryAfterAnInvalidOne(t *testing.T) {
	t.Parallel()
	message := encodeMessage("", "a", &peerReport{}) // a backend needs a name
	message = appendReport(message, backend, "a", openReport(), testStart)
	group := newListener(stoppedClock)

	err := group.Merge(message)

	if err == nil || group.backends[backend] == nil {
		t.Errorf("got %v and %d backends, want an error and the valid entry", err, len(group.backends))
	}
}

// A node with a later release may send a higher version, and unknown kinds of entries and reports.
func TestMergeSkipsUnknownEntries(t *testing.T) {
	t.Parallel()
	unknownReport := openReport()
	unknownReport.kind = reportKindCount // the first number that is no known kind
	message := wire.AppendBytes([]byte{wire.Version + 1}, "\x63an entry of kind 99")
	message = appendReport(message, "other", "a", unknownReport, testStart)
	message = appendReport(message, backend, "a", openReport(), testStart)
	group := newListener(stoppedClock)

	mustMerge(t, group, message)

	if got := slices.Collect(maps.Keys(group.backends)); !slices.Equal(got, []string{backend}) {
		t.Errorf("got the backends %q, want only %s", got, backend)
	}
}

// A faulty peer must not postpone probes, or keep its report alive, for longer than a correct one could.
func TestTimesInMessagesAreBounded(t *testing.T) {
	t.Parallel()
	nodeA := newTestCluster(t, "a", "b").node("a")
	farAhead := testStart.Add(1000 * time.Hour)
	// The report of a peer that has opened its breaker. Only its two times are faulty; the numbers are arbitrary.
	report := &peerReport{
		version:    1,
		kind:       reportOpen,
		firsthand:  true,
		incidentID: 1,
		attempt:    3,
		probeAt:    farAhead,
		expires:    farAhead,
	}

	// The report makes the breaker suspect. One failure then opens it, and it adopts the peer's probe schedule.
	mustMerge(t, nodeA.group, encodeMessage(backend, "b", report))
	nodeA.fail(1)

	nodeA.expectState(Open)
	if wait := nodeA.clusterProbeScheduleLocked(testStart).at.Sub(testStart); wait > openFor {
		t.Errorf("the next probe is due in %v, want at most %v", wait, openFor)
	}
	if lifetime := nodeA.backend.reports["b"].expires.Sub(testStart); lifetime > reportTTL {
		t.Errorf("the report lives for %v, want at most %v", lifetime, reportTTL)
	}
}

func TestMemoryIsBounded(t *testing.T) {
	t.Parallel()
	clock := testutil.NewClock(testStart)
	group := newListener(clock.Now)

	// A peer reports more backends than a group stores.
	var err error
	for i := range maxReports + 10 {
		message := encodeMessage(fmt.Sprintf("%s-%d", backend, i), "a", openReport())
		err = errors.Join(err, group.Merge(message))
	}
	if !errors.Is(err, ErrTooManyReports) {
		t.Errorf("got %v, want %v", err, ErrTooManyReports)
	}
	if group.reportCount != maxReports || len(group.backends) != maxReports {
		t.Errorf("got %d reports of %d backends, want %d each", group.reportCount, len(group.backends), maxReports)
	}

	// A report expires after one reportTTL, and is deleted after another.
	clock.Advance(2 * reportTTL)
	group.Tick()
	if group.reportCount != 0 || len(group.backends) != 0 {
		t.Errorf("%d reports of %d backends are left, want none", group.reportCount, len(group.backends))
	}
}

func TestRenewedReportsAreBatchedIntoPackets(t *testing.T) {
	t.Parallel()
	clock := testutil.NewClock(testStart)
	group := NewGroup(Options{Self: "a", Now: clock.Now})
	for i := range 100 {
		breaker := group.Add(Backend{Name: fmt.Sprintf("%s-%d", backend, i), Config: testConfig()})
		for range 3 { // opens it
			ticket, _ := breaker.Admit()
			breaker.Done(ticket, Failure)
		}
	}

	// Reports are renewed after a third of their lifetime.
	var sizes []int
	group.SetBroadcast(func(message []byte) { sizes = append(sizes, len(message)) })
	clock.Advance(reportTTL / 2)
	group.Tick()

	// 100 reports of about 45 bytes fill about 8 packets of 600 bytes. Both bounds are slack: without batches, there
	// would be 100 messages.
	if len(sizes) < 5 || len(sizes) > 30 {
		t.Fatalf("got %d messages, want 5 to 30", len(sizes))
	}
	if largest := slices.Max(sizes); largest > maxPacketSize {
		t.Errorf("a message has %d bytes, want at most %d", largest, maxPacketSize)
	}
}

// No message causes a panic. After a valid one, the group can merge its own state, which changes nothing.
func FuzzMerge(f *testing.F) {
	f.Add(encodeMessage(backend, "b", &peerReport{
		version:    3,
		kind:       reportProbing,
		incidentID: 2,
		attempt:    4,
		expires:    testStart.Add(reportTTL),
	}))
	f.Add([]byte{})

	f.Fuzz(func(t *testing.T, message []byte) {
		group := NewGroup(Options{Self: "a", Now: stoppedClock, Members: func() []string { return []string{"a", "b"} }})
		breaker := group.Add(Backend{Name: backend, Config: testConfig()})
		if group.Merge(message) != nil {
			return
		}

		state := fullState(t, group)
		mustMerge(t, group, state)
		if !bytes.Equal(state, fullState(t, group)) {
			t.Error("merging its own state has changed the group")
		}

		// These must not panic on what the message has stored.
		if ticket, ok := breaker.Admit(); ok {
			breaker.Done(ticket, Failure)
		}
		group.Tick()
		group.Status()
	})
}

// A message says how long its report has left, so a delayed copy seems to expire later than the others.
func TestEarlierExpiryOfTwoCopiesWins(t *testing.T) {
	t.Parallel()
	cluster := newTestCluster(t, "a", "b", "c")
	nodeA, nodeB, nodeC := cluster.node("a"), cluster.node("b"), cluster.node("c")

	// Only b gets the report at once.
	cluster.network.Isolate("c")
	nodeA.fail(3)
	delayed := fullState(t, nodeA.group)
	nodeA.isStopped = true
	cluster.network.Reconnect("c")

	// A third of its lifetime later, c gets the delayed copy, and then the copy of b.
	cluster.advance(reportTTL / 3)
	mustMerge(t, nodeC.group, delayed)
	cluster.exchangeStates(nodeB, nodeC)

	cluster.advance(reportTTL * 2 / 3) // b's copy expires now; the delayed one would last another third
	nodeC.expectReport("a", reportNone)
}

// Only a faulty node sends two different reports with the same version.
func TestNodesAgreeOnOneOfTwoReportsWithTheSameVersion(t *testing.T) {
	t.Parallel()
	stateAfter := func(kinds ...reportKind) []byte {
		group := newListener(stoppedClock)
		for _, kind := range kinds {
			report := &peerReport{version: 7, kind: kind, expires: testStart.Add(reportTTL)}
			mustMerge(t, group, encodeMessage(backend, "a", report))
		}
		return fullState(t, group)
	}

	one := stateAfter(reportSuccess, reportOpen)
	other := stateAfter(reportOpen, reportSuccess)

	if !bytes.Equal(one, other) {
		t.Errorf("the order of arrival decides: got the states %x and %x", one, other)
	}
}
