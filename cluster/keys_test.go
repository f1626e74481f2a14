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
	const next = "the key that comes after, long enough"
	peers, records, send := startThree(t, func(conf *memberlist.Config) {
		fastGossip(conf)
		conf.PushPullInterval = 0 // it would repair a lost message
	})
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
	for step, keys := range []Keys{{testKey, next}, {next, testKey}, {next}} {
		for i, p := range peers {
			if err := p.UseKeys(keys); err != nil {
				t.Fatal(err)
			}
			broadcast(fmt.Sprintf("%d of %d", i, step))
		}
	}
	if got := count(t, peers[0].metrics.rejected.WithLabelValues("key")); got != 0 {
		t.Errorf("%v messages were rejected", got)
	}
	old := start(t, options("old", peers[0].Addr()))
	join(t, old)
	o := options("new", peers[0].Addr())
	o.Config.SecretKey = Keys{next}
	join(t, start(t, o))
	testutil.Eventually(t, "a peer with the new key has joined", func() bool {
		return names(peers[1]) == "new node-0 node-1 node-2"
	})
	if old.Size() != 1 {
		t.Errorf("a peer with the old key has joined: %s", names(old))
	}
}

func TestUseKeysErrors(t *testing.T) {
	t.Parallel()

	type testCase struct {
		running Keys
		next    Keys
		want    error
	}
	f := func(test testCase) {
		t.Helper()
		t.Run(testutil.CaseName(test.running, test.next), func(t *testing.T) {
			t.Helper()
			o := options("one")
			o.Config.SecretKey = test.running
			if got := start(t, o).UseKeys(test.next); !errors.Is(got, test.want) {
				t.Errorf("from %d to %d keys: got %v, want %v", len(test.running), len(test.next), got, test.want)
			}
		})
	}

	f(testCase{running: nil, next: Keys{testKey}, want: ErrEncryptionFixed})
	f(testCase{running: Keys{testKey}, next: nil, want: ErrEncryptionFixed})
	f(testCase{running: nil, next: nil})
	f(testCase{running: Keys{testKey}, next: Keys{testKey}})
	if err := start(t, Options{Name: "alone"}).UseKeys(Keys{testKey}); err != nil {
		t.Errorf("without sockets: %v", err)
	}
}
