package cluster

import (
	"errors"
	"fmt"
	"testing"

	"github.com/hashicorp/memberlist"

	"github.com/go-api-gateway-pro/gateway/tests/harness/testutil"
)

// Rotating the key in the documented steps loses no message. Afterwards, peers with the old key are rejected.
func TestKeysAreReplacedInRunningCluster(t *testing.T) {
	t.Parallel()
	const newKey = "the key that comes after, long enough"
	peers, records, send := startThree(t, func(conf *memberlist.Config) {
		fastGossip(conf)
		conf.PushPullInterval = 0 // it would repair a lost message
	})

	// broadcast sends a record from each peer, and waits until all peers have all three.
	broadcast := func(text string) {
		t.Helper()
		for i := range peers {
			send[i](records[i].Set([]byte(text)))
		}
		want := fmt.Sprintf("node-0=%[1]s node-1=%[1]s node-2=%[1]s", text)
		testutil.Eventually(t, "every peer receives "+text, func() bool {
			return payloads(records[0]) == want && payloads(records[1]) == want && payloads(records[2]) == want
		})
	}

	steps := []Keys{
		{testKey, newKey}, // accept the new key
		{newKey, testKey}, // send with it
		{newKey},          // drop the old key
	}
	// One peer after the other takes each step, and messages must arrive in each mixed state.
	for step, keys := range steps {
		for i, peer := range peers {
			if err := peer.UseKeys(keys); err != nil {
				t.Fatal(err)
			}
			broadcast(fmt.Sprintf("step %d.%d", step, i))
		}
	}
	for i, peer := range peers {
		if got := counterValue(t, peer.metrics.rejected.WithLabelValues("key")); got != 0 {
			t.Errorf("node-%d rejected %v messages, want 0", i, got)
		}
	}

	// Two newcomers try to join: one with testKey, the default of peerOptions, and one with the new key.
	withOldKey := startPeer(t, peerOptions("old", peers[0].Addr()))
	join(t, withOldKey)
	opts := peerOptions("new", peers[0].Addr())
	opts.Config.SecretKey = Keys{newKey}
	join(t, startPeer(t, opts))

	testutil.Eventually(t, "a peer with the new key has joined", func() bool {
		return memberNames(peers[1]) == "new node-0 node-1 node-2"
	})
	if withOldKey.Size() != 1 {
		t.Errorf("a peer with the old key has joined: %s", memberNames(withOldKey))
	}
}

// Gossip is encrypted if there is a key. Changing that needs a restart of all members.
func TestUseKeysCannotTurnEncryptionOnOrOff(t *testing.T) {
	t.Parallel()
	tests := []struct {
		name          string
		running, next Keys
		wantErr       error
	}{
		{name: "turned on", next: Keys{testKey}, wantErr: ErrEncryptionFixed},
		{name: "turned off", running: Keys{testKey}, wantErr: ErrEncryptionFixed},
		{name: "stays off"},
		{name: "stays on", running: Keys{testKey}, next: Keys{testKey}},
	}
	for _, test := range tests {
		t.Run(test.name, func(t *testing.T) {
			opts := peerOptions("one")
			opts.Config.SecretKey = test.running
			peer := startPeer(t, opts)

			if err := peer.UseKeys(test.next); !errors.Is(err, test.wantErr) {
				t.Errorf("got %v, want %v", err, test.wantErr)
			}
		})
	}

	t.Run("a peer that does not gossip accepts any keys", func(t *testing.T) {
		peer := startPeer(t, Options{Name: "alone"})
		if err := peer.UseKeys(Keys{testKey}); err != nil {
			t.Error(err)
		}
	})
}
