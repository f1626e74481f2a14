package breaker

import (
	"errors"
	"fmt"
	"testing"
	"time"

	"github.com/go-api-gateway-pro/gateway/internal/replicated"
	"github.com/go-api-gateway-pro/gateway/tests/harness/testutil"
)

// An isolated node still has an override that was replaced. It must not restore it after the new one has expired. That
// is why the entry of the new one is kept for 24 hours (MaxOverride). The partitions end soon after the new override,
// and shortly before the old one.
func TestReplacedOverrideDoesNotReturn(t *testing.T) {
	t.Parallel()
	for _, partition := range []time.Duration{2 * time.Minute, 23 * time.Hour} {
		t.Run(partition.String(), func(t *testing.T) {
			cluster := newTestCluster(t, "a", "b")
			nodeA, nodeB := cluster.node("a"), cluster.node("b")
			nodeA.override(ForceOpen, 24*time.Hour)

			cluster.network.Isolate("b")
			nodeA.override(ForceOpen, time.Minute)
			cluster.clock.Advance(partition)
			cluster.advance(time.Second)       // with a tick
			cluster.expectStates(Closed, Open) // a's minute is over, and b still has the old override

			cluster.exchangeStates(nodeB, nodeA)
			cluster.expectStates(Closed, Closed)
		})
	}
}

// An operator can end an override through a node that has not heard of it.
func TestAutoEndsAnUnknownOverride(t *testing.T) {
	t.Parallel()
	cluster := newTestCluster(t, "a", "b")
	nodeA, nodeB := cluster.node("a"), cluster.node("b")
	cluster.network.Isolate("b")
	nodeA.override(ForceOpen, time.Hour)
	cluster.advance(time.Second) // the later change wins

	nodeB.cancelOverride()
	cluster.exchangeStates(nodeA, nodeB)

	cluster.expectStates(Closed, Closed)
}

func TestOverrideThatArrivesBeforeItsBackendAppliesAndEndsOnTime(t *testing.T) {
	t.Parallel()
	cluster := newTestCluster(t, "a")
	nodeA := cluster.node("a")
	nodeA.override(ForceOpen, time.Minute)

	// After 30 s, a new node loads the override. It has not resolved the backend yet.
	cluster.advance(30 * time.Second)
	nodeB := cluster.join("b")
	nodeB.Release() // removes the breaker that join has added
	cluster.exchangeStates(nodeA, nodeB)

	// It does so a second before the minute is over.
	cluster.advance(29 * time.Second)
	nodeB.Breaker = nodeB.addBackend(backend)
	cluster.expectStates(Open, Open)

	cluster.advance(time.Second)
	cluster.expectStates(Closed, Closed)
}

// receiveOverride stores an entry in the node's map of overrides, as if another node had written it.
func (n *testNode) receiveOverride(value string) {
	n.cluster.t.Helper()
	var neverExpires time.Time
	if _, err := n.group.overrides.Set(backend, []byte(value), neverExpires); err != nil {
		n.cluster.t.Fatal(err)
	}
}

// A later release may have further modes, such as mode 3.
func TestUnreadableOverrideEndsTheOldOne(t *testing.T) {
	t.Parallel()
	for _, value := range []string{`{"mode": 3, "expires": "2999-01-01T00:00:00Z"}`, "junk", ""} {
		t.Run(testutil.CaseName(value), func(t *testing.T) {
			node := newTestCluster(t, "a").node("a")
			node.override(ForceOpen, time.Minute)

			node.receiveOverride(value)

			node.expectState(Closed)
		})
	}
}

// The clock of the node that has set an override can be far ahead.
func TestReceivedOverrideEndsAfterADay(t *testing.T) {
	t.Parallel()
	cluster := newTestCluster(t, "a")
	cluster.node("a").receiveOverride(`{"mode": 1, "expires": "2999-01-01T00:00:00Z"}`) // 1 is ForceOpen

	// Skip most of the day, and tick only in its last two seconds.
	cluster.clock.Advance(24*time.Hour - 2*time.Second)
	cluster.advance(time.Second)
	cluster.expectStates(Open)

	cluster.advance(time.Second)
	cluster.expectStates(Closed)
}

func TestOverridesAreBounded(t *testing.T) {
	t.Parallel()
	cluster := newTestCluster(t, "a")
	node := cluster.node("a")
	// An override needs a known backend. After the release, only the override keeps that backend in the group.
	overrideAndRelease := func(name string) error {
		defer node.addBackend(name).Release()
		_, err := node.group.Override(name, ForceOpen, time.Minute)
		return err
	}

	for i := range 1024 { // maxOverrides
		if err := overrideAndRelease(fmt.Sprint("users:", i)); err != nil {
			t.Fatalf("override %d: %v", i+1, err)
		}
	}
	if err := overrideAndRelease("users:1024"); !errors.Is(err, replicated.ErrFull) {
		t.Fatalf("override 1025: got %v, want %v", err, replicated.ErrFull)
	}

	// When the overrides end, only the backend that the node still uses remains.
	cluster.advance(time.Minute)
	if got := len(node.group.backends); got != 1 {
		t.Errorf("%d backends are left, want 1", got)
	}
}

// Probes are requests of clients, so a backend without traffic may have recovered unnoticed.
func TestIsOpenHoldsUntilAProbeIsLongOverdue(t *testing.T) {
	t.Parallel()
	cluster := newTestCluster(t, "a")
	node := cluster.node("a")
	expectIsOpen := func(when string, want bool) {
		t.Helper()
		if got := node.IsOpen(); got != want {
			t.Errorf("%s: got %t, want %t", when, got, want)
		}
	}
	expectIsOpen("at the start", false)

	node.fail(3)
	expectIsOpen("after failures", true)

	cluster.clock.Set(node.RetryAt().Add(time.Second))
	expectIsOpen("a probe is due", true)

	cluster.clock.Advance(maxProbeDelay) // a minute
	expectIsOpen("no request has come since then", false)

	node.begin() // this request becomes the probe
	expectIsOpen("during the probe", true)

	node.override(ForceClosed, time.Minute)
	expectIsOpen("forced closed", false)

	node.override(ForceOpen, time.Minute)
	expectIsOpen("forced open", true)
}
