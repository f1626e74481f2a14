package tickets

import (
	"crypto/tls"
	"fmt"
	"testing"
	"testing/synctest"
	"time"

	"github.com/go-api-gateway-pro/gateway/tests/harness/testutil"
)

func TestSessionResumesAcrossRotationsUntilItsKeyExpires(t *testing.T) {
	forEachVersion(t, func(t *testing.T, version uint16) {
		c := newCluster(t, "a", "b", "c")
		old := begin(t, c.nodes[0], &tls.Config{MaxVersion: version})

		synctest.Sleep(23*time.Hour + 59*time.Minute)
		c.start("new", time.Now, clusterKey)
		recent := begin(t, c.nodes[1], &tls.Config{MaxVersion: version})
		for _, node := range c.nodes {
			if !old.resumesOn(node) {
				t.Errorf("the session does not resume on %s a minute before its key expires", node.name)
			}
		}

		synctest.Sleep(time.Minute)
		c.antiEntropy()
		for _, node := range c.nodes {
			if old.resumesOn(node) {
				t.Errorf("the session resumes on %s after 24 hours", node.name)
			}
			if !recent.resumesOn(node) {
				t.Errorf("a session with a later key does not resume on %s", node.name)
			}
		}
	})
}

// A key that stayed in memory would let an intruder decrypt old traffic.
func TestIdleNodeDeletesExpiredKeys(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		node := newCluster(t, "a").nodes[0]
		name := begin(t, node, &tls.Config{}).keyName()

		synctest.Sleep(24*time.Hour + time.Minute)

		node.mu.Lock()
		defer node.mu.Unlock()
		if node.findLocked(name) != nil {
			t.Error("the node still has its first key")
		}
	})
}

func TestKeysAreNotDerivedFromTheSecret(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		before := newCluster(t, "a")
		session := begin(t, before.nodes[0], &tls.Config{})

		afterFullRestart := newCluster(t, "a")

		if session.resumesOn(afterFullRestart.nodes[0]) {
			t.Error("the secret is enough to open a ticket")
		}
	})
}

func TestNewKeyIsNotUsedBeforeAntiEntropyHasSpreadIt(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := newCluster(t, "a", "b", "c")
		first := begin(t, c.nodes[0], &tls.Config{})
		c.network.DropIf(func(_, _ string) bool { return true })

		for c.nodes[0].countKeys()+c.nodes[1].countKeys()+c.nodes[2].countKeys() == 3 {
			synctest.Sleep(time.Second) // until one node has a second key
		}
		synctest.Sleep(4 * time.Minute)
		c.expectAllResume("four minutes after a lost broadcast")

		c.network.DropIf(nil)
		c.antiEntropy()
		synctest.Sleep(time.Minute)
		c.expectAllResume("after anti-entropy")
		if begin(t, c.nodes[0], &tls.Config{}).keyName() == first.keyName() {
			t.Error("the first key is still used five minutes after a rotation")
		}
	})
}

func TestSessionsOfBothSidesResumeAfterAPartition(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := newCluster(t, "a", "b", "c")
		connected, isolated := c.nodes[0], c.nodes[2]

		c.network.Isolate(isolated.name)
		synctest.Sleep(2 * time.Hour)
		fromConnected := begin(t, connected, &tls.Config{})
		fromIsolated := begin(t, isolated, &tls.Config{})
		if !fromIsolated.resumesOn(isolated) || fromIsolated.resumesOn(connected) {
			t.Error("during the partition, a session must resume on its own side, and only there")
		}

		c.network.Reconnect(isolated.name)
		c.antiEntropy()
		for _, node := range c.nodes {
			if !fromConnected.resumesOn(node) || !fromIsolated.resumesOn(node) {
				t.Errorf("%s does not resume the sessions of both sides", node.name)
			}
		}
	})
}

func TestClockSkewNeitherShortensNorExtendsTheLifeOfAKey(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := newCluster(t, "right")
		c.start("ahead", func() time.Time { return time.Now().Add(48 * time.Hour) }, clusterKey)
		c.start("behind", func() time.Time { return time.Now().Add(-48 * time.Hour) }, clusterKey)
		session := begin(t, c.nodes[1], &tls.Config{})

		synctest.Sleep(23 * time.Hour)
		c.antiEntropy()
		c.expectAllResume("after 23 hours")
		for _, node := range c.nodes {
			if !session.resumesOn(node) {
				t.Errorf("the first session does not resume on %s after 23 hours", node.name)
			}
		}

		synctest.Sleep(time.Hour)
		c.antiEntropy()
		for _, node := range c.nodes {
			if session.resumesOn(node) {
				t.Errorf("the first session resumes on %s after 24 hours", node.name)
			}
		}
	})
}

func TestNodesAndRestartsAddNoKeys(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := newCluster(t)
		for i := range 10 {
			c.start(fmt.Sprint("first ", i), time.Now, clusterKey)
		}

		// Replace all nodes three times.
		for i := range 30 {
			c.nodes[0].stop()
			c.network.Isolate(c.nodes[0].name)
			c.nodes = c.nodes[1:]
			c.start(fmt.Sprint("replacement ", i), time.Now, clusterKey)
		}
		if got := c.nodes[0].countKeys(); got != 1 {
			t.Errorf("got %d keys after the restarts, want 1", got)
		}

		synctest.Sleep(30 * time.Hour)
		const want = 29 // one every 50 minutes for 24 hours
		if got := c.nodes[0].countKeys(); got > want {
			t.Errorf("got %d keys after 30 hours, want at most %d", got, want)
		}
	})
}

// Nodes that all start at once, before they find each other, each bring a key.
func TestOldestKeysAreEvictedAtTheBound(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		node := newCluster(t, "a").nodes[0]

		var newest *key
		for range maxKeys + 10 {
			synctest.Sleep(time.Millisecond)
			other := &testNode{Keyring: New(time.Now)}
			other.useSecrets(t, clusterKey)
			newest = other.encryptionKey()

			if err := node.Merge(testutil.Must(other.MarshalBinary())); err != nil {
				t.Fatal(err)
			}
		}

		if got := node.countKeys(); got != maxKeys {
			t.Errorf("got %d keys, want %d", got, maxKeys)
		}
		if node.decryptionKey(newest.name) == nil {
			t.Error("the newest key was evicted")
		}
	})
}
