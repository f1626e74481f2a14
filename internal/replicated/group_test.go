package replicated

import (
	"context"
	"errors"
	"maps"
	"math/rand/v2"
	"slices"
	"strconv"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/go-api-gateway-pro/gateway/tests/harness/testutil"
)

// Half of all messages are lost, nodes restart, and Redis loses its data. The clocks differ by less than the time
// between two writes, so the last write of a key must win everywhere. No fault destroys the last copy of an entry.
func TestReplicasConvergeOnTheLastWrite(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		for seed := range uint64(100) {
			random := rand.New(rand.NewPCG(seed, 1))
			cluster := newCluster(t, 4, MapOptions{Capacity: 100})
			cluster.network.DropIf(func(_, _ string) bool { return random.IntN(2) == 0 })
			reconcileAll := func() {
				for _, node := range cluster.nodes {
					_ = node.reconcile()
				}
			}

			want := entries{}
			redisHasAll := true // only then may a node restart, which empties its map
			for step := range 60 {
				time.Sleep(3 * time.Minute)
				node := cluster.nodes[random.IntN(4)]
				key := strconv.Itoa(random.IntN(10))

				switch random.IntN(8) {
				case 0: // a restart, with a clock that is off by up to a minute
					if redisHasAll {
						node.restart()
						node.skew = time.Duration(random.IntN(120)-60) * time.Second
					}

				case 1: // a loss of data
					reconcileAll() // so that Redis is not the only copy
					cluster.redis.loseData()
					redisHasAll = false

				case 2: // an exchange with a member
					node.pushPull(cluster.nodes[random.IntN(4)])

				case 3: // a comparison with Redis, which restores there what it has lost
					redisHasAll = node.reconcile() == nil

				default: // a write; a third of them are deletions
					if random.IntN(3) == 0 {
						node.setAndCommit(key, "")
						delete(want, key)
					} else {
						want[key] = strconv.Itoa(step)
						node.setAndCommit(key, want[key])
					}
				}
			}

			// The faults end. Redis collects all entries in the first round, and hands them out in the second.
			cluster.network.DropIf(nil)
			reconcileAll()
			reconcileAll()

			// A node can also get them from a member alone.
			cluster.nodes[0].restart()
			cluster.nodes[0].pushPull(cluster.nodes[1])

			for _, node := range cluster.nodes {
				if !maps.Equal(node.index, want) {
					t.Fatalf("seed %d: node %s has %v, want %v", seed, node.name, node.index, want)
				}
			}
		}
	})
}

// The later write wins, although the earlier one has a timestamp from a clock that is a day ahead.
func TestAWriteReplacesWhatItsWriterHasSeen(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		cluster := newClusterWithoutRedis(t, 2, MapOptions{Capacity: 10})
		ahead, onTime := cluster.nodes[0], cluster.nodes[1]
		ahead.skew = 24 * time.Hour

		ahead.setAndCommit("a", "old")
		onTime.setAndCommit("a", "new")

		ahead.expectEntries(entries{"a": "new"})
	})
}

// A member drops new entries at twice its capacity. Without Redis, the writer then has the only copy.
func TestMemberDoesNotConfirmWhatItDrops(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		cluster := newClusterWithoutRedis(t, 2, MapOptions{Capacity: 10})
		writer, member := cluster.nodes[0], cluster.nodes[1]
		writer.setAndCommit("a", "1")
		member.options.Capacity = 0 // so that any new key is one too many

		receipt := writer.setAndCommit("b", "one too many")

		if receipt.Durable {
			t.Errorf("got %+v, want a change that is not durable", receipt)
		}
	})
}

// A change is durable if Redis has it or, in a cluster without Redis, another member. The receipt also names the
// members that have not confirmed it. The writer is node 0, and keeps the change in any case.
func TestReceiptSaysWhoHasTheChange(t *testing.T) {
	t.Parallel()
	loseAllToNode2 := func(_, to string) bool { return to == "2" }
	messages := 0
	loseFirstThree := func(_, _ string) bool { // a commit repeats them every 250 ms for 2 s
		messages++
		return messages <= 3
	}

	tests := []struct {
		name     string
		nodes    int
		hasRedis bool
		redisErr error
		isLost   func(from, to string) bool

		wantDurable     bool
		wantUnconfirmed []string
	}{
		{name: "all is well", nodes: 3, hasRedis: true, wantDurable: true},
		{name: "Redis is down", nodes: 3, hasRedis: true, redisErr: errDown, wantDurable: false},
		{
			name:            "one member is cut off",
			nodes:           3,
			hasRedis:        true,
			isLost:          loseAllToNode2,
			wantDurable:     true,
			wantUnconfirmed: []string{"2"},
		},
		{
			name:            "only Redis responds",
			nodes:           3,
			hasRedis:        true,
			isLost:          loseAll,
			wantDurable:     true,
			wantUnconfirmed: []string{"1", "2"},
		},
		{
			name:            "without Redis, one member is enough",
			nodes:           3,
			isLost:          loseAllToNode2,
			wantDurable:     true,
			wantUnconfirmed: []string{"2"},
		},
		{
			name:            "without Redis, and cut off",
			nodes:           3,
			isLost:          loseAll,
			wantDurable:     false,
			wantUnconfirmed: []string{"1", "2"},
		},
		{name: "without Redis, and alone", nodes: 1, wantDurable: false},
		{name: "lost messages are repeated", nodes: 3, isLost: loseFirstThree, wantDurable: true},
	}
	for _, test := range tests {
		t.Run(test.name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				cluster := newClusterWithoutRedis(t, test.nodes, MapOptions{Capacity: 10})
				if test.hasRedis {
					cluster = newCluster(t, test.nodes, MapOptions{Capacity: 10})
					cluster.redis.err = test.redisErr
				}
				cluster.network.DropIf(test.isLost)
				writer := cluster.nodes[0]

				got := writer.setAndCommit("a", "1")

				if got.Durable != test.wantDurable {
					t.Errorf("durable is %t, want %t", got.Durable, test.wantDurable)
				}
				if !slices.Equal(got.Unconfirmed, test.wantUnconfirmed) {
					t.Errorf("unconfirmed are %q, want %q", got.Unconfirmed, test.wantUnconfirmed)
				}
				writer.expectEntries(entries{"a": "1"})
			})
		})
	}
}

// A change reaches a member, but not Redis. That member stores it in the background, even if the writer has crashed.
func TestRunStoresWhatWasNotDurable(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		cluster := newCluster(t, 2, MapOptions{Capacity: 10})
		writer, member := cluster.nodes[0], cluster.nodes[1]
		_ = member.reconcile() // the member has already found Redis in order once
		cluster.redis.err = errDown
		writer.setAndCommit("a", "1")
		cluster.redis.err = nil

		// A restarted node gets no gossip here, so it has only what Redis has.
		expectStoredSoon := func() {
			t.Helper()
			time.Sleep(reconcileInterval + time.Millisecond) // Run compares the map with Redis every 5 s
			writer.restart()
			_ = writer.reconcile()
			writer.expectEntries(entries{"a": "1"})
		}

		go member.group.Run(t.Context())
		expectStoredSoon()

		// It stores the entry again whenever Redis loses it. Twice: the second loss looks just like the first, and must
		// not pass for a state that was already dealt with.
		cluster.redis.loseData()
		expectStoredSoon()
		cluster.redis.loseData()
		expectStoredSoon()
	})
}

// A map that is not loaded must not pass for an empty one, or a node would accept what has been revoked.
func TestOnlyRedisOrALoadedMemberLoadsAMap(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		cluster := newCluster(t, 3, MapOptions{Capacity: 10})
		nodes := cluster.nodes
		expectLoaded := func(want ...*testNode) {
			t.Helper()
			for _, node := range nodes {
				if got := node.IsLoaded(); got != slices.Contains(want, node) {
					t.Errorf("node %s: loaded is %t, want %t", node.name, got, !got)
				}
			}
		}

		// In a cold start while Redis is down, members do not load each other.
		cluster.redis.err = errDown
		_ = nodes[0].reconcile()
		nodes[0].pushPull(nodes[1])
		expectLoaded()

		// Redis loads a map, even if it is empty.
		cluster.redis.err = nil
		_ = nodes[2].reconcile()
		expectLoaded(nodes[2])

		// So does a loaded member.
		nodes[1].pushPull(nodes[2])
		expectLoaded(nodes[1], nodes[2])
	})
}

// A Redis that is out of memory refuses the node's new entry, but can still be read.
func TestAFullRedisLoadsAMap(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		cluster := newCluster(t, 1, MapOptions{Capacity: 10})
		node := cluster.nodes[0]
		cluster.redis.isFull = true
		node.setLocally("a", "1")

		err := node.reconcile()

		if err == nil {
			t.Error("the refused write is not reported")
		}
		if !node.IsLoaded() {
			t.Error("the map is not loaded")
		}
	})
}

// A node deletes an entry in Redis only if it has expired by both its own clock and that of Redis.
func TestAClockThatIsAheadDeletesNothingInRedis(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		node := newCluster(t, 1, MapOptions{Capacity: 10}).nodes[0]
		node.commit(testutil.Must(node.Set("a", []byte("1"), time.Now().Add(time.Hour))))

		// By the wrong clock, the entry has expired long ago.
		node.restart()
		node.skew = 1000 * time.Hour
		_ = node.reconcile()

		// With the right time, the node finds it again.
		node.restart()
		_ = node.reconcile()
		node.expectEntries(entries{"a": "1"})
	})
}

// Two nodes each add an entry at the same time, although there is only room for one. The merge keeps both.
func TestFullMapsConverge(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		cluster := newClusterWithoutRedis(t, 2, MapOptions{Capacity: 2})
		first, second := cluster.nodes[0], cluster.nodes[1]
		first.setAndCommit("a", "1")
		first.setLocally("b", "2")
		second.setLocally("c", "3")

		// A merge exceeds the capacity.
		first.pushPull(second)
		first.expectEntries(entries{"a": "1", "b": "2", "c": "3"})

		// The full map refuses a new key, but not a deletion.
		if _, err := first.Set("d", []byte("4"), time.Time{}); !errors.Is(err, ErrFull) {
			t.Errorf("got %v, want ErrFull", err)
		}
		first.setAndCommit("a", "")
		second.expectEntries(entries{"b": "2", "c": "3"})
	})
}

// The order of the writes decides which entries are the newest, even if the clock of one writer is behind.
func TestKeepNewestAlsoEvictsInRedis(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		cluster := newCluster(t, 2, MapOptions{Capacity: 2, KeepNewest: true})
		onTime, behind := cluster.nodes[0], cluster.nodes[1]
		behind.skew = -time.Hour

		onTime.setAndCommit("a", "1")
		behind.setAndCommit("b", "1")
		onTime.setAndCommit("c", "1")
		behind.setAndCommit("d", "1")
		_ = onTime.reconcile()

		onTime.expectEntries(entries{"c": "1", "d": "1"})
		if got := len(cluster.redis.storedFields()); got != 2 {
			t.Errorf("Redis has %d entries, want 2", got)
		}
	})
}

// Entries are dropped only at the next whole hour after their expiry, or the digests would differ all the time.
func TestExpiredEntriesLeaveNodesAndRedis(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		cluster := newCluster(t, 1, MapOptions{Capacity: 2})
		node := cluster.nodes[0]
		testutil.Must(node.Set("a", []byte("1"), time.Now().Add(90*time.Minute))) // the clock starts at midnight
		go node.group.Run(t.Context())

		time.Sleep(90*time.Minute + time.Second)
		node.expectEntries(entries{"a": "1"})
		if got := cluster.redis.storedFields(); len(got) != 1 {
			t.Errorf("Redis has %v, want the entry", got)
		}

		time.Sleep(time.Hour) // until 02:30; Redis is scanned at least every 10 minutes
		node.expectEntries(entries{})
		if got := cluster.redis.storedFields(); len(got) > 0 {
			t.Errorf("Redis still has %v", got)
		}
	})
}

// An entry for a month is replaced by one for an hour. The new one must stay in the map for the whole month. Otherwise
// a member that has missed it could bring the old one back.
func TestStaleReplicaCannotUndoAShorterExpiry(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		node := newCluster(t, 1, MapOptions{Capacity: 2}).nodes[0]
		stale := testutil.Must(node.Set("a", []byte("month"), time.Now().Add(30*24*time.Hour)))
		testutil.Must(node.Set("a", []byte("hour"), time.Now().Add(time.Hour)))

		time.Sleep(3 * time.Hour) // on its own, the new entry would be dropped after 2 hours
		node.dropExpired(time.Now())
		node.merge(stale.entry)

		node.expectEntries(entries{"a": "hour"})
	})
}

// Reading a large map from Redis is followed by a long pause. What Redis lacks must be written during that pause too.
func TestWritesDoNotWaitForThePauseBetweenScans(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		cluster := newCluster(t, 2, MapOptions{Capacity: 10})
		writer, reader := cluster.nodes[0], cluster.nodes[1]
		writer.setLocally("a", "1")
		_ = writer.reconcile()
		writer.stored.nextScan = time.Now().Add(time.Hour) // as after a slow scan

		reconcileAndExpectInRedis := func(want entries) {
			t.Helper()
			const isPaced = true // as in Run, which respects the pause
			_ = writer.group.reconcile(t.Context(), isPaced)

			reader.restart()
			_ = reader.reconcile()
			reader.expectEntries(want)
		}

		writer.setLocally("b", "2")
		reconcileAndExpectInRedis(entries{"a": "1", "b": "2"})

		// After a loss of data, that includes the entries that it has written before.
		cluster.redis.loseData()
		reconcileAndExpectInRedis(entries{"a": "1", "b": "2"})
	})
}

// A starting node finds Redis empty, and pulls a large map from two members. One of them stops responding.
func TestAnInterruptedPullIsResumed(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		const keys = 2000 // of 200 bytes, which need about ten pages of 48 KiB
		cluster := newCluster(t, 3, MapOptions{Capacity: keys})
		failing, healthy, starting := cluster.nodes[0], cluster.nodes[1], cluster.nodes[2]
		for i := range keys {
			failing.setLocally(strconv.Itoa(i), strings.Repeat("v", 200))
		}
		_ = failing.reconcile()
		failing.pushPull(healthy)
		cluster.redis.loseData()
		_ = starting.reconcile()

		// The node hears from both members, but fetches further pages from only one at a time. The failing one gets no
		// request after the first three messages in the cluster.
		messages := 0
		cluster.network.DropIf(func(_, to string) bool {
			messages++
			return to == failing.name && messages > 3
		})
		_ = starting.group.Merge(failing.digests())
		_ = starting.group.Merge(healthy.digests())
		cluster.deliver()

		// The node gives up waiting for the rest. It must not take its incomplete map for loaded.
		canceled, cancel := context.WithCancel(t.Context())
		cancel()
		starting.group.CatchUp(canceled)
		if starting.IsLoaded() || len(starting.index) == keys {
			t.Fatalf("got %d entries and loaded %t, want some and false", len(starting.index), starting.IsLoaded())
		}

		// After the timeout for a page, the other member sends the rest.
		time.Sleep(pageTimeout)
		starting.group.resumePulls()
		cluster.deliver()
		if got := len(starting.index); got != keys {
			t.Errorf("the node has %d entries, want all %d", got, keys)
		}

		// The map is loaded once the first pull has ended too.
		cluster.network.DropIf(nil)
		time.Sleep(pageTimeout)
		starting.group.resumePulls()
		cluster.deliver()
		starting.group.resumePulls() // finds that no pull is left, and only then marks the map as loaded
		if !starting.IsLoaded() {
			t.Error("the map is not loaded after all pulls")
		}
	})
}

// Entries are encrypted, and their version is authenticated with them. So a node deletes an entry whose version
// somebody has changed.
func TestRedisCanNeitherReadNorForgeEntries(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		cluster := newCluster(t, 2, MapOptions{Capacity: 10})
		writer, reader := cluster.nodes[0], cluster.nodes[1]

		writer.setAndCommit("alice", "allowed")
		allowed := cluster.redis.storedFields()[0]
		stored := allowed.Name + string(allowed.Value)
		if strings.Contains(stored, "alice") || strings.Contains(stored, "allowed") {
			t.Errorf("Redis has %q, want that key and value are hidden", stored)
		}

		// After a revocation, an attacker puts the old value back, with a time that makes it the newest.
		writer.setAndCommit("alice", "revoked")
		forged := allowed
		forged.Version = strings.Repeat("9", nonceOffset) + allowed.Version[nonceOffset:]
		for _, hash := range cluster.redis.hashes { // there is only one
			hash[forged.Name] = forged
		}

		// The running node repairs Redis, where a restarted one then finds the revocation.
		_ = writer.reconcile()
		reader.restart()
		_ = reader.reconcile()
		reader.expectEntries(entries{"alice": "revoked"})
	})
}

func TestTrafficDependsOnTheDifferenceNotOnTheSize(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		const keys, valueSize = 20_000, 200
		value := strings.Repeat("v", valueSize)
		cluster := newCluster(t, 4, MapOptions{Capacity: 2 * keys})
		writer, member, joining := cluster.nodes[0], cluster.nodes[1], cluster.nodes[3]

		// Redis and the first three nodes have a map of 4 MB.
		for i := range keys {
			writer.setLocally(strconv.Itoa(i), value)
		}
		_ = writer.reconcile()
		writer.pushPull(member)
		writer.pushPull(cluster.nodes[2])
		_ = member.reconcile()

		// expectTraffic checks the bytes of gossip and of writes to Redis together, and that Redis is not scanned.
		expectTraffic := func(name string, maxBytes int, action func()) {
			t.Helper()
			cluster.bytesSent.Store(0)
			cluster.redis.bytesWritten = 0
			cluster.redis.scans = 0

			action()

			if got := int(cluster.bytesSent.Load()) + cluster.redis.bytesWritten; got > maxBytes {
				t.Errorf("%s: %d bytes, want at most %d", name, got, maxBytes)
			}
			if cluster.redis.scans > 0 {
				t.Errorf("%s: %d scans of Redis, want none", name, cluster.redis.scans)
			}
		}

		// A new node gets one copy of the map with some overhead, and not one from each member. Half a copy is
		// allowed for the overhead.
		expectTraffic("a node joins three others", keys*valueSize*3/2, func() {
			for _, node := range cluster.nodes[:3] {
				node.send([]string{joining.name}, node.digests())
			}
			cluster.deliver()
		})
		if len(joining.index) != keys || !joining.IsLoaded() {
			t.Errorf("the new node has %d keys, loaded %t; want all, true", len(joining.index), joining.IsLoaded())
		}

		// Each side sends only its 256 digests, of up to 7 bytes each. That is 1792, rounded up.
		expectTraffic("nothing differs", 2*2000, func() {
			writer.pushPull(member)
			_ = member.reconcile()
		})

		// Three members and Redis get a copy of the entry: 4 × 200 bytes. The rest is for overhead and slack.
		expectTraffic("one change", 2000, func() { writer.setAndCommit("one more", value) })

		// Each side pulls the one range of 256 that differs, which has about 80 entries or 18 KB. With the digests,
		// that makes 40 KB. The rest is slack.
		expectTraffic("a lost change", 60_000, func() {
			writer.setLocally("lost", "v")
			writer.pushPull(member)
		})
	})
}

// No message makes a node panic, or fills its map beyond twice the capacity.
func FuzzMerge(f *testing.F) {
	const capacity, commitID = 10, 1
	group := NewGroup(Options{Now: time.Now, Send: func([]string, []byte) {}})
	replica := group.NewMap(MapOptions{Name: "m", Capacity: capacity})
	change := testutil.Must(replica.Set("a", []byte("1"), time.Time{}))

	// The seeds are valid messages: the digests, a commit, and a page of a pull.
	f.Add(testutil.Must(group.MarshalBinary()))
	f.Add(group.encodeChanges(commitID, []Change{change}))
	f.Add(group.encodePage([]byte(replica.options.Name), cursor{}, &[ranges]uint32{}))

	f.Fuzz(func(t *testing.T, message []byte) {
		_ = group.Merge(message)

		if replica.size > 2*capacity {
			t.Errorf("the map has %d entries, want at most %d", replica.size, 2*capacity)
		}
	})
}
