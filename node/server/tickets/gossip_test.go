package tickets

import (
	"bytes"
	"crypto/tls"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/go-api-gateway-pro/gateway/internal/secret"
	"github.com/go-api-gateway-pro/gateway/tests/harness/testutil"
)

func TestKeysAreSharedOnlyAmongNodesWithTheSameSecrets(t *testing.T) {
	tests := []struct {
		name          string
		first, second secret.List
		wantResumed   bool
	}{
		{name: "the same secret", first: secret.List{"old"}, second: secret.List{"old"}, wantResumed: true},
		{name: "another order", first: secret.List{"old", "new"}, second: secret.List{"new", "old"}, wantResumed: true},
		{name: "another secret", first: secret.List{"old"}, second: secret.List{"new"}, wantResumed: false},
		{name: "one of two", first: secret.List{"old", "new"}, second: secret.List{"old"}, wantResumed: false},
		{name: "one node has none", first: secret.List{"old"}, second: nil, wantResumed: false},
		{name: "both have none", first: nil, second: nil, wantResumed: false},
	}
	for _, test := range tests {
		t.Run(test.name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				c := newCluster(t)
				first := c.start("first", time.Now, test.first...)
				second := c.start("second", time.Now, test.second...)
				c.antiEntropy()

				session := begin(t, first, &tls.Config{})

				if !session.resumesOn(first) {
					t.Error("the session does not resume on its own node")
				}
				if got := session.resumesOn(second); got != test.wantResumed {
					t.Errorf("resumed on the other node: got %t, want %t", got, test.wantResumed)
				}
			})
		})
	}
}

// Whoever has a ticket key can forge a session with any client certificate.
func TestRotatingTheSecretEndsTheKeysOfItsHolder(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := newCluster(t, "a", "b", "c")
		members := c.nodes
		leftBehind := c.start("left behind", time.Now, clusterKey)
		session := begin(t, leftBehind, &tls.Config{})

		for _, step := range []secret.List{{clusterKey, "new"}, {"new", clusterKey}, {"new"}} {
			for _, node := range members {
				node.useSecrets(t, step...)
				begin(t, node, &tls.Config{})
				c.antiEntropy()
			}
		}

		for _, node := range members {
			if session.resumesOn(node) {
				t.Errorf("%s accepts a key that was shared under the old secret", node.name)
			}
			if begin(t, node, &tls.Config{}).resumesOn(leftBehind) {
				t.Errorf("the old secret is enough to get the key of %s", node.name)
			}
		}
		c.nodes = members
		c.expectAllResume("after the rotation")
	})
}

func TestMessageDoesNotShowAKey(t *testing.T) {
	node := &testNode{Keyring: New(time.Now)}
	node.useSecrets(t, clusterKey)
	k := node.encryptionKey()

	if bytes.Contains(testutil.Must(node.MarshalBinary()), k.secret[:]) {
		t.Error("the message has the key in plaintext")
	}
}

func TestDelayedMessageDoesNotExtendTheLifeOfAKey(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := newCluster(t, "a")
		session := begin(t, c.nodes[0], &tls.Config{})
		delayed := testutil.Must(c.nodes[0].MarshalBinary())

		// One node has the key already, and the other one first learns it from the delayed message.
		synctest.Sleep(2 * time.Hour)
		c.network.Isolate("b")
		c.start("b", time.Now, clusterKey)
		for _, node := range c.nodes {
			if err := node.Merge(delayed); err != nil {
				t.Fatal(err)
			}
		}
		c.network.Reconnect("b")
		c.antiEntropy()

		synctest.Sleep(22 * time.Hour)
		for _, node := range c.nodes {
			if session.resumesOn(node) {
				t.Errorf("the session resumes on %s after 24 hours", node.name)
			}
		}
	})
}

// A node that was paused finds old messages in its sockets.
func TestDelayedMessageDoesNotBringBackAnExpiredKey(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		node := newCluster(t, "a").nodes[0]
		session := begin(t, node, &tls.Config{})
		delayed := testutil.Must(node.MarshalBinary())

		synctest.Sleep(25 * time.Hour)
		if err := node.Merge(delayed); err != nil {
			t.Fatal(err)
		}

		if session.resumesOn(node) {
			t.Error("the session resumes after 25 hours")
		}
	})
}

// Nodes of adjacent releases exchange these messages, so the valid ones must stay valid.
func TestMessageFormat(t *testing.T) {
	keySecret := strings.Repeat("k", 32)

	tests := []struct {
		name      string
		plaintext string // the version, and for each key: the size of its element, the size of its secret, secret, age
		wantKeys  int
		wantError bool
	}{
		{name: "no keys", plaintext: "\x01", wantKeys: 0},
		{name: "one key", plaintext: "\x01\x22\x20" + keySecret + "\x05", wantKeys: 1},
		{name: "a later version with a further field", plaintext: "\x02\x23\x20" + keySecret + "\x05\x07", wantKeys: 1},
		{
			name:      "an age that overflows a duration",
			plaintext: "\x01\x2b\x20" + keySecret + "\xff\xff\xff\xff\xff\xff\xff\xff\xff\x01",
			wantKeys:  0,
		},
		{name: "no version", plaintext: "", wantError: true},
		{name: "no age", plaintext: "\x01\x21\x20" + keySecret, wantError: true},
		{name: "a short secret", plaintext: "\x01\x03\x01k\x05", wantError: true},
		{name: "a truncated second key", plaintext: "\x01\x22\x20" + keySecret + "\x05\x22", wantError: true},
	}
	for _, test := range tests {
		t.Run(test.name, func(t *testing.T) {
			node := &testNode{Keyring: New(time.Now)}
			node.useSecrets(t, clusterKey)

			err := node.Merge(node.sealer.Seal(nil, nil, []byte(test.plaintext), nil))

			if (err != nil) != test.wantError {
				t.Errorf("got the error %v, want one: %t", err, test.wantError)
			}
			if got := node.countKeys(); got != test.wantKeys {
				t.Errorf("got %d keys, want %d", got, test.wantKeys)
			}
		})
	}
}
