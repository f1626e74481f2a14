package replicated

import (
	"errors"
	"testing"
	"testing/synctest"

	"github.com/go-api-gateway-pro/gateway/internal/secret"
)

// The entries in Redis are encrypted with the cluster key, and Redis records which key owns them. A rotation has three
// steps, in which the nodes get the keys [old, new], then [new, old], and then [new].

// A rotation gives the nodes the keys [old, new], then [new, old], and then [new]. All nodes can restart after any of
// these steps.
func TestEntriesSurviveAChangeOfTheClusterKey(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		node := newCluster(t, 1, MapOptions{Capacity: 10}).nodes[0]
		node.restartWithKeys("old")
		node.setAndCommit("a", "1")
		_ = node.reconcile()

		// A start with a wrong key does no harm either: what it writes must not replace the entry.
		_ = node.restartAndLoad("wrong")
		node.setAndCommit("a", "of another cluster")

		for _, keys := range [][]secret.String{{"old"}, {"old", "new"}, {"new", "old"}, {"new"}} {
			_ = node.restartAndLoad(keys...)
			node.expectEntries(entries{"a": "1"})
		}
	})
}

// A node with a wrong or a retired key finds no entries. If it took its map for loaded, it would accept what has been
// revoked.
func TestAMapUnderAnotherKeyIsNotEmpty(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		cluster := newCluster(t, 1, MapOptions{Capacity: 10})
		node := cluster.nodes[0]
		loadsWith := func(keys ...secret.String) bool {
			_ = node.restartAndLoad(keys...)
			_ = node.reconcile() // a second try changes nothing
			return node.IsLoaded()
		}

		// The first key becomes the owner, even while there is no entry.
		if !loadsWith("old") {
			t.Error("the first key does not load")
		}
		if loadsWith("wrong") {
			t.Error("a wrong key loads")
		}
		if !loadsWith("old") {
			t.Error("the first key does not load after a wrong one")
		}
		node.setAndCommit("a", "1")
		_ = node.reconcile()

		// While Redis is full, the entry cannot be copied for the new key, so the old one stays the owner.
		cluster.redis.isFull = true
		if !loadsWith("new", "old") {
			t.Error("both keys do not load from a full Redis")
		}
		if loadsWith("new") {
			t.Error("the new key loads before the entry is copied")
		}

		// Once it is copied, the old key is retired.
		cluster.redis.isFull = false
		if !loadsWith("new", "old") {
			t.Error("both keys do not load")
		}
		if !loadsWith("new") {
			t.Error("the new key does not load after the rotation")
		}
		if loadsWith("old") {
			t.Error("the retired key loads")
		}
	})
}

// The old key is lost, so the operator deletes the record of owners, and a node with the new key takes over. A node
// that was fenced off with that new key must notice this without a restart.
func TestNodeWithAWrongKeyAdoptsANewOwner(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		cluster := newCluster(t, 2, MapOptions{Capacity: 10})
		cluster.network.DropIf(loseAll) // entries travel only through Redis
		owner, fencedOff := cluster.nodes[0], cluster.nodes[1]
		if err := owner.restartAndLoad("old"); err != nil {
			t.Fatal(err)
		}
		if err := fencedOff.restartAndLoad("new"); !errors.Is(err, errWrongKey) {
			t.Fatalf("got %v, want the node with the new key to be fenced off", err)
		}

		cluster.redis.loseData() // also deletes the record of owners
		if err := owner.restartAndLoad("new"); err != nil {
			t.Fatal(err)
		}
		owner.setAndCommit("a", "1")

		if err := fencedOff.reconcile(); err != nil {
			t.Fatalf("got %v, although the node has the key of the new owner", err)
		}
		fencedOff.expectEntries(entries{"a": "1"})
	})
}

// One node completes a rotation, while another one misses some of its steps and keeps serving. A change of that node
// counts as durable only if it can be read with the new key. The three steps are the keys [old, new], [new, old] and
// [new].
func TestNodeThatMissesARotationWritesWithTheNewKeyOrNotAtAll(t *testing.T) {
	t.Parallel()
	tests := []struct {
		name     string
		keys     []secret.String // of the node that lags behind
		restarts bool            // that node, after the rotation

		wantDurable bool
		wantValue   string // that a node with only the new key reads
	}{
		{name: "misses all steps", keys: []secret.String{"old"}, wantDurable: false, wantValue: "before"},
		{name: "misses two steps", keys: []secret.String{"old", "new"}, wantDurable: true, wantValue: "after"},
		{
			name:        "misses two steps, and restarts",
			keys:        []secret.String{"old", "new"},
			restarts:    true,
			wantDurable: true,
			wantValue:   "after",
		},
	}
	for _, test := range tests {
		t.Run(test.name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				cluster := newCluster(t, 2, MapOptions{Capacity: 10})
				cluster.network.DropIf(loseAll) // entries travel only through Redis
				lagging, rotating := cluster.nodes[0], cluster.nodes[1]
				_ = lagging.restartAndLoad(test.keys...)
				lagging.setAndCommit("a", "before")

				_ = rotating.restartAndLoad("new", "old")
				_ = rotating.restartAndLoad("new")
				if test.restarts {
					_ = lagging.restartAndLoad(test.keys...)
				}

				if got := lagging.setAndCommit("a", "after").Durable; got != test.wantDurable {
					t.Errorf("durable is %t, want %t", got, test.wantDurable)
				}
				_ = lagging.reconcile()
				if !lagging.IsLoaded() {
					t.Error("the node that lags behind is not loaded any more")
				}

				_ = rotating.restartAndLoad("new")
				rotating.expectEntries(entries{"a": test.wantValue})
			})
		})
	}
}

// One node is a step of the rotation behind when Redis loses its data. If the old key became the owner again, the new
// one would stay locked out.
func TestRotationSurvivesALossOfData(t *testing.T) {
	tests := []struct {
		name            string
		ownersAfterLoss func(before []string) []string // newest first
	}{
		{"empty Redis", func([]string) []string { return nil }},
		{"old backup", func(before []string) []string { return before[1:] }}, // from before the new key
		{"a node with a wrong key has found Redis empty", func([]string) []string { return []string{"wrong"} }},
	}
	for _, test := range tests {
		t.Run(test.name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				cluster := newCluster(t, 2, MapOptions{Capacity: 10})
				behind, ahead := cluster.nodes[0], cluster.nodes[1]
				_ = behind.restartAndLoad("old", "new")
				_ = ahead.restartAndLoad("new", "old")
				loseData := func() {
					before := cluster.redis.owners
					cluster.redis.loseData()
					cluster.redis.owners = test.ownersAfterLoss(before)
				}

				// Both nodes keep working, and can complete the rotation.
				loseData()
				err := errors.Join(
					ahead.reconcile(),
					behind.reconcile(),
					behind.restartAndLoad("new", "old"),
					ahead.restartAndLoad("new"),
				)
				if err != nil {
					t.Fatalf("during the rotation: %v", err)
				}

				// A second loss must not lock out the node that now has only the new key.
				loseData()
				if err := ahead.reconcile(); err != nil {
					t.Errorf("after the rotation: %v", err)
				}
			})
		})
	}
}

// A member that has loaded its map before a rotation may lack everything since. It must not load a restarted node that
// has missed that rotation too.
func TestNodeWithAWrongKeyDoesNotLoadFromAMember(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		cluster := newCluster(t, 2, MapOptions{Capacity: 10})
		member, restarted := cluster.nodes[0], cluster.nodes[1]
		_ = member.reconcile()
		cluster.redis.owners = []string{"of a rotation that both nodes have missed"}

		restarted.restart()
		_ = restarted.reconcile()
		member.pushPull(restarted)

		if restarted.IsLoaded() {
			t.Error("the node is loaded")
		}
	})
}

// A node takes its key for wrong once it has seen another owner in Redis, and until it has that owner's key.
func TestOnlyTheOwnerDecidesWhetherAKeyIsWrong(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		cluster := newCluster(t, 2, MapOptions{Capacity: 10})
		owner, node := cluster.nodes[0], cluster.nodes[1]
		_ = owner.restartAndLoad("right")
		node.restartWithKeys("wrong")
		store := node.group.options.Store
		expectFailureToLoad := func() {
			t.Helper()
			if err := node.reconcile(); err == nil || node.IsLoaded() {
				t.Errorf("got %v and loaded %t, want an error and false", err, node.IsLoaded())
			}
		}

		cluster.redis.err = errDown
		expectFailureToLoad()
		if store.HasWrongKey() {
			t.Error("the key counts as wrong, although Redis is only down")
		}

		cluster.redis.err = nil
		expectFailureToLoad()
		if !store.HasWrongKey() {
			t.Error("the key does not count as wrong, although Redis has another owner")
		}

		// The node remembers the owner, so it does not take over an empty Redis.
		cluster.redis.loseData()
		expectFailureToLoad()
		if !store.HasWrongKey() {
			t.Error("the key no longer counts as wrong after Redis has lost its data")
		}

		_ = store.keyring.Use([]secret.String{"right"})
		if err := node.reconcile(); err != nil || store.HasWrongKey() {
			t.Errorf("with the right key: got %v and wrong key %t, want neither", err, store.HasWrongKey())
		}
	})
}
