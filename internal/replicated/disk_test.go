package replicated

import (
	"context"
	"errors"
	"os"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/go-api-gateway-pro/gateway/internal/state"
	"github.com/go-api-gateway-pro/gateway/tests/harness/testutil"
)

// loadAll lets all nodes read Redis.
func (c *testCluster) loadAll() {
	for _, node := range c.nodes {
		if err := node.reconcile(); err != nil {
			c.t.Fatal(err)
		}
	}
}

// runFor runs the node's background work for a while, and delivers messages meanwhile.
func (n *testNode) runFor(d time.Duration) {
	ctx, cancel := context.WithTimeout(n.cluster.t.Context(), d)
	defer cancel()

	go n.group.Run(ctx)
	for ctx.Err() == nil {
		time.Sleep(time.Millisecond)
		n.cluster.deliver()
	}
}

// savedKeys returns how many keys of the map are in the node's file.
func (n *testNode) savedKeys() (count int) {
	_ = n.disk.Each(n.table(), func(string, []byte) error {
		count++
		return nil
	})
	return count
}

func TestSingleNodeKeepsWhatItHasAcknowledged(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		node := newClusterWithoutRedis(t, 1, MapOptions{Capacity: 10}).addDisks().nodes[0]
		node.setAndCommit("deleted", "1")
		node.setAndCommit("kept", "1")
		receipt := node.setAndCommit("deleted", "")

		node.kill()
		node.restart()

		if !receipt.Durable {
			t.Errorf("got %+v, want a durable change", receipt)
		}
		node.expectEntries(entries{"kept": "1"})
	})
}

func TestMemberSavesBeforeItConfirms(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		cluster := newClusterWithoutRedis(t, 2, MapOptions{Capacity: 10}).addDisks()
		cluster.nodes[0].setAndCommit("ann", "revoked")

		member := cluster.nodes[1]
		member.kill()
		member.restart()

		member.expectEntries(entries{"ann": "revoked"})
	})
}

func TestEntriesFromRedisAreSavedWithinASecond(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		cluster := newCluster(t, 2, MapOptions{Capacity: 10}).addDisks()
		cluster.network.DropIf(loseAll)
		cluster.loadAll()
		cluster.nodes[0].setAndCommit("ann", "revoked")

		member := cluster.nodes[1]
		member.runFor(saveInterval + time.Millisecond)
		member.kill()
		member.restart()

		member.expectEntries(entries{"ann": "revoked"})
	})
}

func TestChangeIsNotDurableOnAFailingDisk(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		node := newClusterWithoutRedis(t, 1, MapOptions{Capacity: 10}).addDisks().nodes[0]
		path := node.disk.Path()
		if err := os.Rename(path, path+".away"); err != nil {
			t.Fatal(err)
		}

		receipt := node.setAndCommit("ann", "revoked")
		if receipt.Durable || !strings.Contains(receipt.Warning, "cannot write "+path) {
			t.Errorf("got %+v, want a change that is not durable, and the cause", receipt)
		}

		// The node repeats the write by itself.
		if err := os.Rename(path+".away", path); err != nil {
			t.Fatal(err)
		}
		node.runFor(saveInterval + time.Millisecond)
		node.kill()
		node.restart()
		node.expectEntries(entries{"ann": "revoked"})
	})
}

func TestCommitDoesNotWaitForeverForTheDisk(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		node := newClusterWithoutRedis(t, 1, MapOptions{Capacity: 10}).addDisks().nodes[0]
		_ = node.group.disk.saver.Save(t.Context(), func() error {
			<-t.Context().Done()
			return nil
		})

		receipt := node.setAndCommit("ann", "revoked")

		if receipt.Durable || !strings.Contains(receipt.Warning, "the disk does not respond") {
			t.Errorf("got %+v, want a change that is not durable, and the cause", receipt)
		}
	})
}

func TestChangeIsNotDurableBesideUnseenNodes(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		node := newClusterWithoutRedis(t, 1, MapOptions{Capacity: 10}).addDisks().nodes[0]
		node.group.options.CheckUnseen = func(context.Context) error { return errDown }

		receipt := node.setAndCommit("ann", "revoked")

		if receipt.Durable || receipt.Warning != errDown.Error() {
			t.Errorf("got %+v, want a change that is not durable, and the cause", receipt)
		}
		if err := node.group.Refresh(t.Context()); !errors.Is(err, errDown) {
			t.Errorf("Refresh returns %v, want %v", err, errDown)
		}
	})
}

func TestExpiredAndEvictedEntriesLeaveTheFile(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		node := newClusterWithoutRedis(t, 1, MapOptions{Capacity: 2, KeepNewest: true}).addDisks().nodes[0]
		node.setAndCommit("evicted", "1")
		node.setAndCommit("kept", "1")
		node.commit(testutil.Must(node.Set("expiring", []byte("1"), time.Now())))
		if got := node.savedKeys(); got != 2 {
			t.Errorf("the file of a map with room for 2 keys has %d", got)
		}

		time.Sleep(2 * time.Hour)
		node.restart()
		node.runFor(saveInterval + time.Millisecond)

		if got := node.savedKeys(); got != 1 {
			t.Errorf("after the expiry, the file has %d keys, want 1", got)
		}
	})
}

func TestNodeMergesTheFilesOfNodesThatHaveNotComeBack(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		cluster := newClusterWithoutRedis(t, 2, MapOptions{Capacity: 10}).addDisks()
		first, second := cluster.nodes[0], cluster.nodes[1]
		second.stateDir = first.stateDir
		second.restart()
		cluster.network.DropIf(loseAll)
		first.setAndCommit("ann", "revoked")
		second.setAndCommit("bob", "revoked")

		first.kill()
		second.kill()
		first.restart()

		first.expectEntries(entries{"ann": "revoked", "bob": "revoked"})
	})
}

func TestOldFileDoesNotBringBackWhatWasDeleted(t *testing.T) {
	tests := map[string]struct {
		absence time.Duration
		remove  func(*Map) Change
	}{
		"within the life of the tombstone": {
			absence: MaxAbsence - 2*time.Hour,
			remove:  func(m *Map) Change { return m.SetFinal("key", nil, time.Now().Add(MaxAbsence)) },
		},
		"after the tombstone has expired": {
			absence: MaxAbsence + 2*time.Hour,
			remove:  func(m *Map) Change { return m.SetFinal("key", nil, time.Now().Add(MaxAbsence)) },
		},
		"after the expiry of an entry that has replaced it": {
			absence: 24 * time.Hour,
			remove:  func(m *Map) Change { return testutil.Must(m.Set("key", nil, time.Now().Add(time.Hour))) },
		},
	}
	for name, test := range tests {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				cluster := newClusterWithoutRedis(t, 2, MapOptions{Capacity: 10}).addDisks()
				running, absent := cluster.nodes[0], cluster.nodes[1]
				running.setAndCommit("key", "valid")
				absent.kill()
				running.commit(test.remove(running.Map))
				time.Sleep(test.absence)
				running.dropExpired(time.Now())

				// The second restart reads what the first one has made of the file.
				for range 2 {
					absent.restart()
					absent.pushPull(running)
					absent.runFor(saveInterval + time.Millisecond)
				}

				running.expectEntries(entries{})
				absent.expectEntries(entries{})
			})
		})
	}
}

func TestFailedStartDoesNotRenewAnOldFile(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		node := newClusterWithoutRedis(t, 2, MapOptions{Capacity: 10}).addDisks().nodes[0]
		node.setAndCommit("key", "valid")
		time.Sleep(2 * MaxAbsence)

		// A node that fails before Restore still saves when it stops.
		if err := NewGroup(Options{Disk: node.disk, Now: time.Now}).Save(t.Context()); err != nil {
			t.Fatal(err)
		}
		node.restart()

		node.expectEntries(entries{})
	})
}

func TestFileOfASingleNodeNeverGetsTooOld(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		node := newClusterWithoutRedis(t, 1, MapOptions{Capacity: 10}).addDisks().nodes[0]
		node.setAndCommit("key", "valid")

		time.Sleep(2 * MaxAbsence)
		node.restart()

		node.expectEntries(entries{"key": "valid"})
	})
}

func TestStartWithoutRedis(t *testing.T) {
	tests := []struct {
		name       string
		nodes      int
		returning  int  // how many of them start again
		isLastNew  bool // the last one of those has an empty disk
		wantLoaded bool
	}{
		{name: "a single node has everything", nodes: 1, returning: 1, wantLoaded: true},
		{name: "all nodes together have everything", nodes: 3, returning: 3, wantLoaded: true},
		{name: "a missing node may have a deletion", nodes: 3, returning: 2},
		{name: "a new node does not stand in for a missing one", nodes: 3, returning: 3, isLastNew: true},
		{name: "an empty disk has nothing", nodes: 1, returning: 1, isLastNew: true},
	}
	for _, test := range tests {
		t.Run(test.name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				cluster := newCluster(t, test.nodes, MapOptions{Capacity: 10}).addDisks()
				cluster.loadAll()
				node := cluster.nodes[0]
				node.setAndCommit("ann", "blocked")
				for _, member := range cluster.nodes {
					member.kill()
				}
				cluster.redis.err = errDown
				if test.isLastNew {
					cluster.nodes[test.returning-1].stateDir = t.TempDir()
				}

				for _, member := range cluster.nodes[:test.returning] {
					member.restart()
				}
				node.runFor(diskDelay + time.Second)

				if node.IsLoaded() != test.wantLoaded {
					t.Errorf("the map is loaded: %t, want %t", node.IsLoaded(), test.wantLoaded)
				}
			})
		})
	}
}

// Otherwise, a slow first reply would let a node serve from its file although Redis has later changes.
func TestStartingNodeGivesRedisTimeToAnswer(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		cluster := newCluster(t, 1, MapOptions{Capacity: 10}).addDisks()
		cluster.loadAll()
		node := cluster.nodes[0]
		node.setAndCommit("ann", "blocked")
		cluster.redis.err = errDown

		node.restart()
		node.runFor(diskDelay - time.Millisecond)

		node.expectEntries(entries{"ann": "blocked"})
		if node.IsLoaded() {
			t.Error("the map is loaded already")
		}
	})
}

func TestNodesRestoreARedisThatHasLostItsData(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		cluster := newCluster(t, 1, MapOptions{Capacity: 10}).addDisks()
		cluster.loadAll()
		node := cluster.nodes[0]
		node.setAndCommit("ann", "revoked")

		cluster.redis.loseData()
		node.restart()
		cluster.loadAll()

		node.stateDir = t.TempDir()
		node.restart()
		cluster.loadAll()
		node.expectEntries(entries{"ann": "revoked"})
	})
}

func TestTablesOfALaterReleaseStayInTheFile(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		node := newClusterWithoutRedis(t, 1, MapOptions{Capacity: 10}).addDisks().nodes[0]
		err := node.disk.Write(
			state.Record{Table: "map later", Key: "key", Value: []byte("entry")},
			state.Record{Table: node.table(), Key: "key", Value: []byte("\x02an entry of another form")},
		)
		if err != nil {
			t.Fatal(err)
		}

		node.restart()
		node.setAndCommit("ann", "revoked")

		if value, _ := node.disk.Get("map later", "key"); value == nil || node.savedKeys() != 2 {
			t.Errorf("the later map has %q, and this map %d keys, want both unknown records", value, node.savedKeys())
		}
	})
}
