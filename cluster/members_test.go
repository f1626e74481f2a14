package cluster

import (
	"fmt"
	"math"
	"net"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/hashicorp/memberlist"

	"github.com/go-api-gateway-pro/gateway/tests/harness/testutil"
)

func newClock() *testutil.Clock { return testutil.NewClock(time.Unix(1_000_000, 0)) }

func TestMemberTable(t *testing.T) {
	t.Parallel()
	c := newClock()
	table := newMemberTable(Member{Name: "self", Self: true}, c.Now)
	table.record(0, node("self"))
	table.record(0, node("b"))
	c.Advance(time.Hour)
	again := node("b")
	again.Meta = wireMeta{Version: "v2"}.encode()
	table.record(0, again)
	table.record(0, node("a"))
	table.remove(0, "self")
	table.remove(0, "nobody")

	got := fmt.Sprint(table.members())
	want := fmt.Sprint([]Member{
		{Name: "a", Address: "10.0.0.1:7946", Since: c.Now()},
		{Name: "b", Address: "10.0.0.1:7946", Version: "v2", Since: c.Now().Add(-time.Hour)},
		{Name: "self", Address: "10.0.0.1:7946", Self: true},
	})
	if got != want {
		t.Errorf("got  %s\nwant %s", got, want)
	}
	if len(table.others()) != 2 || !table.knows("10.0.0.1:7946") {
		t.Errorf("got %d others", len(table.others()))
	}
}

// A node gets a new name on each restart. If several names share an address, only the latest counts.
func TestMemberTableShowsLatestRestart(t *testing.T) {
	t.Parallel()
	restart := func(name string, started int64) *memberlist.Node {
		n := node(name)
		n.Meta = wireMeta{Started: started, Version: "v"}.encode()
		return n
	}
	for _, order := range [][]*memberlist.Node{
		{restart("old", 1), restart("new", 2)},
		{restart("new", 2), restart("old", 1)},
	} {
		t.Run(order[0].Name+" first", func(t *testing.T) {
			table := newMemberTable(Member{Name: "self", Self: true}, time.Now)
			for _, n := range order {
				table.record(0, n)
			}
			if got := table.members(); table.size() != 2 || got[0].Name != "new" || len(table.others()) != 1 {
				t.Errorf("got %v, want new and self", got)
			}
			table.remove(0, "new")
			if got := table.members(); table.size() != 2 || got[0].Name != "old" {
				t.Errorf("got %v, want old again and self", got)
			}
		})
	}
}

func TestMemberTableKeepsAddressesOfLostMembers(t *testing.T) {
	t.Parallel()
	c := newClock()
	table := newMemberTable(Member{Name: "self", Self: true}, c.Now)
	expectLost := func(what string, want int) {
		t.Helper()
		if got := table.lostAddrs(); len(got) != want {
			t.Errorf("%s: missing are %v, want %d", what, got, want)
		}
	}
	table.record(0, node("a"))
	expectLost("alive", 0)
	table.remove(0, "a")
	expectLost("dead", 1)
	table.record(0, node("a"))
	expectLost("back", 0)
	table.markLeaving("a")
	table.remove(0, "a")
	expectLost("left", 0)
	table.record(0, node("b"))
	table.remove(0, "b")
	table.markLeaving("b")
	expectLost("its leave message came late", 0)
	table.record(0, node("c"))
	round := table.reset()
	expectLost("lost because this node changed its address", 1)
	table.record(0, node("d"))
	table.remove(0, "c")
	if table.size() != 1 {
		t.Error("an event from before the address change counts")
	}
	table.record(round, node("d"))
	c.Advance(lostTTL + 1)
	expectLost("an hour later", 0)
	for i := range 2 * maxLost {
		table.record(round, node(fmt.Sprint(i)))
		table.remove(round, fmt.Sprint(i))
	}
	expectLost("too many", maxLost)
}

// The cluster should have five nodes. Nodes that drain or have left are no longer expected, but a failed one is.
func TestExpectedMembers(t *testing.T) {
	t.Parallel()
	table := newMemberTable(Member{Name: "self", Self: true}, time.Now)
	expect := func(what string, want int) {
		t.Helper()
		if got := table.current.Load().expected; got != want {
			t.Errorf("%s: expects %d, want %d", what, got, want)
		}
	}
	member := func(i int, meta Meta) *memberlist.Node {
		n := node(fmt.Sprint("member-", i))
		n.Addr, n.Meta = net.IPv4(10, 0, 1, byte(i)), wireMeta{Meta: meta}.encode()
		return n
	}
	expect("alone", 1)
	table.setJoinAddrs([]string{"10.0.1.1:7946", "10.0.1.2:7946", "10.0.1.3:7946", "10.0.1.4:7946"}, true)
	expect("before it has joined", 5)
	table.setJoinAddrs([]string{"10.0.1.1:7946"}, false)
	expect("a name cannot be resolved", 5)
	for i := range 4 {
		table.record(0, member(i+1, Meta{}))
	}
	expect("all are live", 5)
	table.record(0, member(1, Meta{Draining: true}))
	expect("one drains", 4)
	table.markLeaving("member-1")
	table.remove(0, "member-1")
	expect("it has left", 4)
	table.remove(0, "member-2")
	expect("another has failed", 4)
	table.markLeaving("member-2")
	expect("it had left, but the message came late", 3)
	table.record(0, member(1, Meta{}))
	expect("the first is back", 4)
	table.setJoinAddrs(nil, true)
	expect("the list is empty, and three others are live", 4)
	if got := table.current.Load().departed; got != 2 {
		t.Errorf("%d members have said that they stop, want 2", got)
	}
}

// Limits are divided by fewer nodes for each departure, so counting one twice would admit too much.
func TestDrainedMemberDepartsOnce(t *testing.T) {
	t.Parallel()
	table := newMemberTable(Member{Name: "self", Self: true}, time.Now)
	n := node("a")
	table.record(0, n)
	n.Meta = wireMeta{Meta: Meta{Draining: true}}.encode()
	table.record(0, n)
	table.remove(0, "a")
	table.markLeaving("a") // arrives after the gossip
	if got := table.current.Load().departed; got != 1 {
		t.Errorf("got %d departures, want 1", got)
	}
}

func TestMeta(t *testing.T) {
	t.Parallel()
	want := wireMeta{
		Started: 1234567890123456789,
		Version: "v1.2.3",
		Meta:    Meta{WithoutRedis: true, Draining: true, ConfigHash: "0123456789abcdef", Rejected: true, Unreachable: true},
	}
	if got := decodeMeta(want.encode()); got != want {
		t.Errorf("got %v, want %v", got, want)
	}
	worst := wireMeta{
		Started:  math.MaxInt64,
		Revision: math.MaxUint32,
		Protocol: math.MaxUint8,
		Version:  strings.Repeat("<", maxVersion),
		Meta:     want.Meta,
	}.encode()
	if len(worst) > memberlist.MetaMaxSize {
		t.Errorf("the metadata can have %d bytes, and memberlist allows %d", len(worst), memberlist.MetaMaxSize)
	}
	before := `{"started":5,"version":"v1","without_redis":true}` // sent by an earlier release
	if got := decodeMeta([]byte(before)); got != (wireMeta{Started: 5, Version: "v1", Meta: Meta{WithoutRedis: true}}) {
		t.Errorf("of an earlier release: got %v", got)
	}
	if got := decodeMeta([]byte("v1")); got != (wireMeta{}) {
		t.Errorf("of another program: got %v", got)
	}
}

// memberlist holds a lock while it reports events, so the table must not wait for a reader of changes.
func TestMemberTableNeverBlocks(t *testing.T) {
	t.Parallel()
	table := newMemberTable(Member{Name: "self", Self: true}, time.Now)
	var readers sync.WaitGroup
	for range 2 {
		readers.Go(func() {
			for range 1000 {
				if n := table.size(); n < 1 || len(table.members()) < 1 {
					t.Errorf("got size %d", n)
					return
				}
			}
		})
	}
	for i := range 3 * changeBuffer {
		table.record(0, node(fmt.Sprint(i%8)))
		table.remove(0, fmt.Sprint(i%8))
	}
	readers.Wait()
	if table.size() != 1 {
		t.Errorf("got size %d, want 1", table.size())
	}
}

func BenchmarkSize(b *testing.B) {
	table := newMemberTable(Member{Name: "self", Self: true}, time.Now)
	for b.Loop() {
		table.size()
	}
}

func TestLateMetadataIsIgnored(t *testing.T) {
	t.Parallel()
	table := newMemberTable(Member{Name: "a", Self: true}, time.Now)
	gossip := func(m wireMeta) {
		table.record(0, &memberlist.Node{Name: "b", Addr: net.IPv4(10, 0, 0, 2), Meta: m.encode()})
	}
	expect := func(want int, after string) {
		t.Helper()
		if got := table.current.Load().withoutRedis; got != want {
			t.Errorf("after %s: got %d members without Redis, want %d", after, got, want)
		}
	}
	older := wireMeta{Started: 1, Revision: 1}
	newer := wireMeta{Started: 1, Revision: 2, Meta: Meta{WithoutRedis: true}}
	table.recordMeta("b", newer)
	expect(0, "a message from a node that is not a member")
	gossip(older)
	table.recordMeta("b", newer)
	expect(1, "a message")
	gossip(older)
	expect(1, "late gossip")
	table.recordMeta("b", older)
	expect(1, "a late message")
	gossip(wireMeta{Started: 2})
	expect(0, "a restart")
	table.recordMeta("b", newer)
	expect(0, "a message from before the restart")
}
