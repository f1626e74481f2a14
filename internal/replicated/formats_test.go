package replicated

import (
	"bytes"
	"maps"
	"slices"
	"strings"
	"testing"

	"github.com/go-api-gateway-pro/gateway/internal/redisclient"
)

// storeFromTheFuture encrypts an entry of a later release and puts it into the hash of node 0's key.
func (c *testCluster) storeFromTheFuture(name, plain string) (hash string) {
	key := c.nodes[0].group.options.Store.keyring.Keys()[0]
	hash = hashOf("", key)
	f := redisclient.Field{Name: name, Version: strings.Repeat("0", 27) + "1"}
	f.Value = key.Seal(nil, nil, []byte(plain), associatedData(hash, f))
	if err := c.redis.Write(c.t.Context(), hash, []redisclient.Field{f}); err != nil {
		c.t.Fatal(err)
	}
	return hash
}

func TestOnlyEntriesThatCannotBeDecryptedAreDeleted(t *testing.T) {
	inBubble(t, func(t *testing.T) {
		c := newTestCluster(t, 1, withRedis, MapOptions{Capacity: 10})
		hash := c.storeFromTheFuture("later", "\x02\xff")
		forged := redisclient.Field{Name: "forged", Version: strings.Repeat("0", 28), Value: []byte("x")}
		c.redis.hashes[hash][forged.Name] = forged
		for range 3 {
			if err := c.reconcile(0); err != nil || !c.nodes[0].IsLoaded() {
				t.Fatalf("got %v, and loaded is %t", err, c.nodes[0].IsLoaded())
			}
		}
		if got := slices.Collect(maps.Keys(c.redis.hashes[hash])); !slices.Equal(got, []string{"later"}) {
			t.Errorf("Redis has %q, want only the entry of the later release", got)
		}
		if c.redis.scans != 1 {
			t.Errorf("the hash was read %d times, although it has not changed", c.redis.scans)
		}
	})
}

// A copy without the field would have the same version, so no later release could replace it with the whole entry.
func TestUnknownFieldsOfAnEntryArePassedOn(t *testing.T) {
	inBubble(t, func(t *testing.T) {
		c := newTestCluster(t, 2, withRedis, MapOptions{Capacity: 10})
		const entry = "\x01a\x011" + "\x00\x00\x01\x00" + "\x03new" // key and value; version and expiry; another field
		hash := c.storeFromTheFuture("later", "\x02\x0c"+entry)
		_ = c.reconcile(0)
		c.redis.flush()
		c.exchange(0, 1)
		_ = c.reconcile(1)
		c.expect("through a member", 1, "a:1")
		key := c.nodes[1].group.options.Store.keyring.Keys()[0]
		f := c.redis.hashes[hash][key.Hide(" a")]
		if plain, err := key.Open(nil, nil, f.Value, associatedData(hash, f)); !bytes.HasSuffix(plain, []byte(entry)) {
			t.Errorf("the member has stored %q (%v), want %q", plain, err, entry)
		}
	})
}
