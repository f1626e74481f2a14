package replicated

import (
	"context"
	"errors"
	"maps"
	"slices"
	"strconv"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/go-api-gateway-pro/gateway/internal/redisclient"
	"github.com/go-api-gateway-pro/gateway/internal/sealed"
	"github.com/go-api-gateway-pro/gateway/internal/secret"
	"github.com/go-api-gateway-pro/gateway/internal/state"
	"github.com/go-api-gateway-pro/gateway/tests/harness/testutil"
)

var errDown = errors.New("down")

// nonceOffset is where the random part of a stored version begins. The digits before it are its time.
const nonceOffset = 18

// fakeRedis is an in-memory version of [redisclient.Hashes]. tests/integration uses the real one.
type fakeRedis struct {
	mu     sync.Mutex
	hashes map[string]map[string]redisclient.Field
	owners []string // the cluster keys that own the maps, newest first

	err    error // makes calls fail
	isFull bool  // makes only writes fail

	scans        int
	bytesWritten int
}

func (r *fakeRedis) Digest(_ context.Context, hash string) (sum uint32, err error) {
	r.mu.Lock()
	defer r.mu.Unlock()

	for _, field := range r.hashes[hash] {
		nonce, _ := strconv.ParseUint(field.Version[nonceOffset:], 10, 32)
		sum += uint32(nonce)
	}
	return sum, r.err
}

func (r *fakeRedis) Scan(_ context.Context, hash string, each func(redisclient.Field)) error {
	r.mu.Lock()
	defer r.mu.Unlock()

	r.scans++
	if r.err != nil {
		return r.err
	}
	for _, field := range r.hashes[hash] {
		each(field)
	}
	return nil
}

func (r *fakeRedis) Write(_ context.Context, hash string, fields []redisclient.Field) error {
	r.mu.Lock()
	defer r.mu.Unlock()

	if r.isFull && len(fields) > 0 {
		return errors.New("OOM")
	}
	if r.err != nil {
		return r.err
	}

	if r.hashes[hash] == nil {
		r.hashes[hash] = map[string]redisclient.Field{}
	}
	for _, field := range fields {
		r.bytesWritten += len(field.Name) + len(field.Version) + len(field.Value)

		old := r.hashes[hash][field.Name]
		switch {
		case len(field.Value) == 0 && field.Version == old.Version:
			delete(r.hashes[hash], field.Name)
		case len(field.Value) > 0 && field.Version > old.Version:
			r.hashes[hash][field.Name] = field
		}
	}
	return nil
}

func (r *fakeRedis) Now(context.Context) (time.Time, error) { return time.Now(), nil }

func (r *fakeRedis) Owners(context.Context) ([]string, error) {
	r.mu.Lock()
	defer r.mu.Unlock()
	return slices.Clone(r.owners), r.err
}

func (r *fakeRedis) SetOwners(_ context.Context, owners []string) error {
	r.mu.Lock()
	defer r.mu.Unlock()
	r.owners = owners
	return nil
}

func (r *fakeRedis) OwnersKey() string { return "owner" }

// loseData deletes all entries, and the record of their owners.
func (r *fakeRedis) loseData() {
	r.mu.Lock()
	defer r.mu.Unlock()
	clear(r.hashes)
	r.owners = nil
}

// storedFields returns the encrypted entries of all hashes.
func (r *fakeRedis) storedFields() (fields []redisclient.Field) {
	r.mu.Lock()
	defer r.mu.Unlock()
	for _, hash := range r.hashes {
		fields = slices.AppendSeq(fields, maps.Values(hash))
	}
	return fields
}

// testCluster is a set of nodes with one map each. Messages are queued until deliver is called. It must be used in a
// synctest bubble.
type testCluster struct {
	t         *testing.T
	options   MapOptions
	redis     *fakeRedis // nil if there is none
	nodes     []*testNode
	network   testutil.Network // names each node by its index
	bytesSent atomic.Int64
}

// newCluster returns nodes that share an empty Redis, and have the cluster key "key". They have not read Redis yet.
func newCluster(t *testing.T, size int, options MapOptions) *testCluster {
	redis := &fakeRedis{hashes: map[string]map[string]redisclient.Field{}}
	cluster := &testCluster{t: t, options: options, redis: redis}
	cluster.addNodes(size)
	return cluster
}

// newClusterWithoutRedis returns nodes that have only each other.
func newClusterWithoutRedis(t *testing.T, size int, options MapOptions) *testCluster {
	cluster := &testCluster{t: t, options: options}
	cluster.addNodes(size)
	return cluster
}

// addNodes starts the nodes of a new cluster.
func (c *testCluster) addNodes(size int) {
	for i := range size {
		node := &testNode{cluster: c, name: strconv.Itoa(i)}
		node.restartWithKeys("key")
		c.nodes = append(c.nodes, node)
	}
}

// members returns the names of all nodes that are not down.
func (c *testCluster) members() (names []string) {
	for _, node := range c.nodes {
		if !node.isDown.Load() {
			names = append(names, node.name)
		}
	}
	return names
}

// deliver delivers messages until no goroutine sends any more.
func (c *testCluster) deliver() {
	synctest.Wait()
	for c.network.Deliver() > 0 {
		synctest.Wait()
	}
}

// loseAll is a condition for [testutil.Network.DropIf] that cuts all nodes off from each other.
func loseAll(_, _ string) bool { return true }

// entries is the content of a map, by key.
type entries map[string]string

// testNode is a member of a [testCluster].
type testNode struct {
	*Map
	cluster *testCluster
	name    string
	keys    []secret.String // the cluster keys; the first one encrypts
	index   entries         // built from the calls to OnChange
	skew    time.Duration   // how far its clock is ahead
	isDown  atomic.Bool

	stateDir string // if it is set, the node has a state file
	disk     *state.File
}

// restart gives the node an empty map and the right time. It has not read Redis yet.
func (n *testNode) restart() { n.restartWithKeys(n.keys...) }

// restartWithKeys is like [testNode.restart], with other cluster keys.
func (n *testNode) restartWithKeys(keys ...secret.String) {
	index := entries{}
	n.index = index
	n.keys = keys
	n.skew = 0
	n.isDown.Store(false)

	options := Options{
		Self:    n.name,
		Members: n.cluster.members,
		Send:    n.send,
		Now:     func() time.Time { return time.Now().Add(n.skew) },
	}
	if n.cluster.redis != nil {
		keyring := new(sealed.Keyring)
		_ = keyring.Use(keys) // there is a key
		options.Store = NewStore(n.cluster.redis, keyring)
	}

	mapOptions := n.cluster.options
	mapOptions.OnChange = func(entry Entry) {
		if len(entry.Value) == 0 {
			delete(index, entry.Key)
		} else {
			index[entry.Key] = string(entry.Value)
		}
	}
	if n.stateDir == "" {
		n.Map = NewGroup(options).NewMap(mapOptions)
		return
	}

	n.closeDisk()
	n.disk = testutil.Must(state.Open(state.Options{Dir: n.stateDir, Keys: keys}))
	options.Disk = n.disk
	n.Map = NewGroup(options).NewMap(mapOptions)
	if err := n.group.Restore(); err != nil {
		n.cluster.t.Fatal(err)
	}
}

// addDisks restarts each node with a state directory of its own.
func (c *testCluster) addDisks() *testCluster {
	for _, node := range c.nodes {
		node.stateDir = c.t.TempDir()
		node.restart()
		c.t.Cleanup(node.closeDisk)
	}
	return c
}

func (n *testNode) closeDisk() {
	if n.disk != nil {
		_ = n.disk.Close()
	}
}

// kill ends a node without letting it save anything.
func (n *testNode) kill() {
	n.isDown.Store(true)
	n.closeDisk()
}

// restartAndLoad restarts the node with these cluster keys, and lets it read Redis.
func (n *testNode) restartAndLoad(keys ...secret.String) error {
	n.restartWithKeys(keys...)
	return n.reconcile()
}

// reconcile lets the node compare its map with Redis and repair both, as it does every five seconds.
func (n *testNode) reconcile() error { return n.group.Reconcile(n.cluster.t.Context()) }

// send queues a message for other members.
func (n *testNode) send(members []string, message []byte) {
	for _, member := range members {
		n.cluster.bytesSent.Add(int64(len(message)))
		receiver := n.cluster.nodes[testutil.Must(strconv.Atoi(member))]
		n.cluster.network.Send(n.name, member, func() { _ = receiver.group.Merge(message) })
	}
}

// digests returns the message with which the node begins a push/pull. Its receiver pulls what differs.
func (n *testNode) digests() []byte { return testutil.Must(n.group.MarshalBinary()) }

// pushPull runs anti-entropy between two members, in both directions.
func (n *testNode) pushPull(other *testNode) {
	n.send([]string{other.name}, n.digests())
	other.send([]string{n.name}, other.digests())
	n.cluster.deliver()
}

// setLocally changes an entry only on this node. An empty value deletes it.
func (n *testNode) setLocally(key, value string) Change {
	n.cluster.t.Helper()
	change, err := n.Set(key, []byte(value), time.Time{})
	if err != nil {
		n.cluster.t.Fatal(err)
	}
	return change
}

// commit sends a change to Redis and to the other members, and waits for their confirmations or the timeout of 2 s.
func (n *testNode) commit(change Change) Receipt {
	done := make(chan Receipt, 1)
	go func() { done <- n.group.Commit(n.cluster.t.Context(), change) }()

	n.cluster.deliver()
	for len(done) == 0 {
		time.Sleep(100 * time.Millisecond)
		n.cluster.deliver()
	}
	return <-done
}

// setAndCommit changes an entry for the whole cluster. An empty value deletes it.
func (n *testNode) setAndCommit(key, value string) Receipt {
	n.cluster.t.Helper()
	return n.commit(n.setLocally(key, value))
}

// expectEntries checks the whole content of the node's map.
func (n *testNode) expectEntries(want entries) {
	n.cluster.t.Helper()
	n.mu.RLock()
	defer n.mu.RUnlock()

	if !maps.Equal(n.index, want) {
		n.cluster.t.Errorf("node %s has %v, want %v", n.name, n.index, want)
	}
}
