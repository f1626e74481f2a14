package replicated

import (
	"bytes"
	"maps"
	"slices"
	"strings"
	"testing"
	"testing/synctest"

	"github.com/go-api-gateway-pro/gateway/internal/redisclient"
)

// storeFromTheFuture stores a field named "later" in Redis, as a later release would: encrypted with the node's
// cluster key, but with any plain text. It returns the name of the hash.
func (n *testNode) storeFromTheFuture(plain string) (hash string) {
	key := n.group.options.Store.keyring.Keys()[0]
	hash = hashOf("", key)
	field := redisclient.Field{Name: "later", Version: strings.Repeat("0", 27) + "1"}
	field.Value = key.Seal(nil, nil, []byte(plain), associatedData(hash, field))

	if err := n.cluster.redis.Write(n.cluster.t.Context(), hash, []redisclient.Field{field}); err != nil {
		n.cluster.t.Fatal(err)
	}
	return hash
}

// An entry that a node can decrypt but not decode is from a later release. It stays in Redis, and must not make the
// node read the whole hash again and again.
func TestOnlyEntriesThatCannotBeDecryptedAreDeleted(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		cluster := newCluster(t, 1, MapOptions{Capacity: 10})
		node, redis := cluster.nodes[0], cluster.redis
		hash := node.storeFromTheFuture("\x02\xff") // format version 2, and a length that breaks off
		redis.hashes[hash]["forged"] = redisclient.Field{
			Name:    "forged",
			Version: strings.Repeat("0", 28), // a version has 28 digits
			Value:   []byte("x"),             // cannot be decrypted
		}

		// The first round reads the hash. The other two must find no reason to read it again.
		for range 3 {
			if err := node.reconcile(); err != nil || !node.IsLoaded() {
				t.Fatalf("got %v and loaded %t, want a loaded map", err, node.IsLoaded())
			}
		}

		if got := slices.Collect(maps.Keys(redis.hashes[hash])); !slices.Equal(got, []string{"later"}) {
			t.Errorf("Redis has %q, want only the entry of the later release", got)
		}
		if redis.scans != 1 {
			t.Errorf("the hash was read %d times, want once", redis.scans)
		}
	})
}

// A copy without the field would have the same version, so no later release could replace it with the whole entry.
func TestUnknownFieldsOfAnEntryArePassedOn(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		cluster := newCluster(t, 2, MapOptions{Capacity: 10})
		first, second, redis := cluster.nodes[0], cluster.nodes[1], cluster.redis
		const entry = "\x01a" + "\x011" + // the key "a" and the value "1", each after its length
			"\x00\x00\x01\x00" + // the version and the expiry
			"\x03new" // a field that this release does not know
		hash := first.storeFromTheFuture("\x02\x0c" + entry) // format version 2, and the length of the entry (12)

		// The entry goes from Redis to the first node, on to the second, and back into an empty Redis.
		_ = first.reconcile()
		redis.loseData()
		first.pushPull(second)
		_ = second.reconcile()

		second.expectEntries(entries{"a": "1"})

		// Decrypted, what the second node has stored still ends with the unknown field.
		key := second.group.options.Store.keyring.Keys()[0]
		field := redis.hashes[hash][key.Hide(" a")] // the map's name is empty
		plain, err := key.Open(nil, nil, field.Value, associatedData(hash, field))
		if !bytes.HasSuffix(plain, []byte(entry)) {
			t.Errorf("the second node has stored %q (%v), want %q", plain, err, entry)
		}
	})
}
