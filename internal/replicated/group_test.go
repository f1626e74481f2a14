package replicated

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"math/rand/v2"
	"slices"
	"strconv"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/go-api-gateway-pro/gateway/internal/redisclient"
	"github.com/go-api-gateway-pro/gateway/internal/sealed"
	"github.com/go-api-gateway-pro/gateway/internal/secret"
	"github.com/go-api-gateway-pro/gateway/tests/harness/testutil"
)

// fakeRedis is an in-memory version of [redisclient.Hashes]. tests/integration uses the real one.
type fakeRedis struct {
	mu     sync.Mutex
	hashes map[string]map[string]redisclient.Field
	err    error
	owners []string
	isFull bool // writes fail
	scans  int
	bytes  int // written
}

func (r *fakeRedis) Digest(_ context.Context, hash string) (sum uint32, err error) {
	r.mu.Lock()
	defer r.mu.Unlock()
	for _, f := range r.hashes[hash] {
		nonce, _ := strconv.ParseUint(f.Version[18:], 10, 32)
		sum += uint32(nonce)
	}
	return sum, r.err
}

func (r *fakeRedis) Scan(_ context.Context, hash string, each func(redisclient.Field)) error {
	r.mu.Lock()
	defer r.mu.Unlock()
	r.scans++
	if r.err == nil {
		for _, f := range r.hashes[hash] {
			each(f)
		}
	}
	return r.err
}

func (r *fakeRedis) Write(_ context.Context, hash string, fields []redisclient.Field) error {
	r.mu.Lock()
	defer r.mu.Unlock()
	if r.isFull && len(fields) > 0 {
		return errors.New("OOM")
	} else if r.err != nil {
		return r.err
	}
	if r.hashes[hash] == nil {
		r.hashes[hash] = map[string]redisclient.Field{}
	}
	for _, f := range fields {
		r.bytes += len(f.Name) + len(f.Version) + len(f.Value)
		if old := r.hashes[hash][f.Name]; len(f.Value) == 0 && f.Version == old.Version {
			delete(r.hashes[hash], f.Name)
		} else if len(f.Value) > 0 && f.Version > old.Version {
			r.hashes[hash][f.Name] = f
		}
	}
	return nil
}

func (r *fakeRedis) flush() {
	r.mu.Lock()
	defer r.mu.Unlock()
	clear(r.hashes)
	r.owners = nil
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

// testCluster is a set of nodes with one map each. Messages are queued until deliver is called.
type testCluster struct {
	t       *testing.T
	options MapOptions
	redis   *fakeRedis // nil: none
	keys    []secret.String
	nodes   []*testNode
	network testutil.Network
	bytes   atomic.Int64 // sent
}

type testNode struct {
	*Map
	index map[string]string // built from the calls to OnChange
	skew  time.Duration
}

// These are the values for the parameter hasRedis of newTestCluster.
const (
	withRedis    = true
	withoutRedis = false
)

func newTestCluster(t *testing.T, size int, hasRedis bool, o MapOptions) *testCluster {
	c := &testCluster{t: t, options: o, keys: []secret.String{"key"}, nodes: make([]*testNode, size)}
	if hasRedis {
		c.redis = &fakeRedis{hashes: map[string]map[string]redisclient.Field{}}
	}
	for i := range size {
		c.restart(i)
	}
	return c
}

// restart replaces a node with an empty one.
func (c *testCluster) restart(i int) *testNode {
	n := &testNode{index: map[string]string{}}
	o := Options{Self: strconv.Itoa(i), Now: func() time.Time { return time.Now().Add(n.skew) }}
	o.Send = func(members []string, message []byte) { c.send(i, members, message) }
	o.Members = func() (names []string) {
		for i := range c.nodes {
			names = append(names, strconv.Itoa(i))
		}
		return names
	}
	if c.redis != nil {
		keyring := new(sealed.Keyring)
		_ = keyring.Use(c.keys) // there is a key
		o.Store = NewStore(c.redis, keyring)
	}
	options := c.options
	options.OnChange = func(e Entry) {
		n.index[e.Key] = string(e.Value)
		if len(e.Value) == 0 {
			delete(n.index, e.Key)
		}
	}
	n.Map, c.nodes[i] = NewGroup(o).NewMap(options), n
	return n
}

func (c *testCluster) send(from int, members []string, message []byte) {
	for _, member := range members {
		c.bytes.Add(int64(len(message)))
		to, _ := strconv.Atoi(member)
		c.network.Send(strconv.Itoa(from), member, func() { _ = c.nodes[to].group.Merge(message) })
	}
}

// deliver delivers messages until no goroutine sends any more.
func (c *testCluster) deliver() {
	synctest.Wait()
	for c.network.Deliver() > 0 {
		synctest.Wait()
	}
}

// exchange runs a push/pull between two members.
func (c *testCluster) exchange(a, b int) {
	for _, pair := range [][2]int{{a, b}, {b, a}} {
		digests, _ := c.nodes[pair[0]].group.MarshalBinary()
		c.send(pair[0], []string{strconv.Itoa(pair[1])}, digests)
	}
	c.deliver()
}

func (c *testCluster) set(i int, key, value string) Change {
	c.t.Helper()
	change, err := c.nodes[i].Set(key, []byte(value), time.Time{})
	if err != nil {
		c.t.Fatal(err)
	}
	return change
}

func (c *testCluster) commit(i int, change Change) (receipt Receipt) {
	done := make(chan Receipt, 1)
	go func() { done <- c.nodes[i].group.Commit(c.t.Context(), change) }()
	for c.deliver(); len(done) == 0; c.deliver() {
		time.Sleep(100 * time.Millisecond)
	}
	return <-done
}

func (c *testCluster) reconcile(i int) error { return c.nodes[i].group.Reconcile(c.t.Context()) }

func (c *testCluster) expect(what string, i int, want string) {
	c.t.Helper()
	c.nodes[i].mu.RLock()
	defer c.nodes[i].mu.RUnlock()
	if got := fmt.Sprint(c.nodes[i].index); got != "map["+want+"]" {
		c.t.Errorf("%s: node %d has %.200s, want %s", what, i, got, want)
	}
}

func inBubble(t *testing.T, f func(t *testing.T)) {
	t.Parallel()
	synctest.Test(t, f)
}

// Half of all messages are lost, nodes restart, and Redis loses its data. The clocks differ by less than the time
// between two writes, so the last write of a key must win everywhere, unless a fault has destroyed its last copy.
func TestReplicasConvergeOnTheLastWrite(t *testing.T) {
	inBubble(t, func(t *testing.T) {
		for seed := range uint64(100) {
			random := rand.New(rand.NewPCG(seed, 1))
			c := newTestCluster(t, 4, withRedis, MapOptions{Capacity: 100})
			c.network.DropIf(func(_, _ string) bool { return random.IntN(2) == 0 })
			want := map[string]string{}
			isStored := true
			for step := range 60 {
				time.Sleep(3 * time.Minute)
				switch i, key := random.IntN(4), strconv.Itoa(random.IntN(10)); random.IntN(8) {
				case 0:
					if isStored {
						c.restart(i).skew = time.Duration(random.IntN(120)-60) * time.Second
					}
				case 1:
					for i := range c.nodes { // so that Redis is not the only copy
						_ = c.reconcile(i)
					}
					c.redis.flush()
					isStored = false
				case 2:
					c.exchange(i, random.IntN(4))
				case 3:
					isStored = c.reconcile(i) == nil
				default:
					value := []string{"", fmt.Sprint(step), fmt.Sprint(step)}[random.IntN(3)]
					c.commit(i, c.set(i, key, value))
					want[key] = value
					if value == "" {
						delete(want, key)
					}
				}
			}
			c.network.DropIf(nil)
			for i := range 8 {
				_ = c.reconcile(i % 4)
			}
			c.restart(0)
			c.exchange(0, 1)
			for i, n := range c.nodes {
				if !maps.Equal(n.index, want) {
					t.Fatalf("seed %d: node %d has %v, want %v", seed, i, n.index, want)
				}
			}
		}
	})
}

func TestAWriteReplacesWhatItsWriterHasSeen(t *testing.T) {
	inBubble(t, func(t *testing.T) {
		c := newTestCluster(t, 2, withoutRedis, MapOptions{Capacity: 10})
		c.nodes[0].skew = 24 * time.Hour
		c.commit(0, c.set(0, "a", "old"))
		c.commit(1, c.set(1, "a", "new"))
		c.expect("the writer's clock is behind", 0, "a:new")
		c.nodes[0].skew = 0
		c.nodes[1].options.Capacity = 0
		if receipt := c.commit(0, c.set(0, "b", "one too many")); receipt.Durable {
			t.Error("a member has confirmed what it has dropped")
		}
	})
}

func TestReceipts(t *testing.T) {
	t.Parallel()

	type testCase struct {
		nodes    int
		redisErr error // errors.ErrUnsupported if there is no Redis
		isLost   func(from, to string) bool
		want     string // Durable and Unconfirmed
	}
	f := func(what string, tc testCase) {
		t.Helper()
		t.Run(what, func(t *testing.T) {
			t.Helper()
			synctest.Test(t, func(t *testing.T) {
				hasRedis := !errors.Is(tc.redisErr, errors.ErrUnsupported)
				c := newTestCluster(t, tc.nodes, hasRedis, MapOptions{Capacity: 10})
				c.network.DropIf(tc.isLost)
				if c.redis != nil {
					c.redis.err = tc.redisErr
				}
				receipt := c.commit(0, c.set(0, "a", "1"))
				if got := fmt.Sprintf("{%t %v}", receipt.Durable, receipt.Unconfirmed); got != tc.want {
					t.Errorf("%s: got %s, want %s", what, got, tc.want)
				}
				c.expect(what, 0, "a:1")
			})
		})
	}

	none := func(_, _ string) bool { return false }
	all := func(_, _ string) bool { return true }
	third := func(_, to string) bool { return to == "2" }
	noRedis := errors.ErrUnsupported
	down := errors.New("down")
	lost := 0

	f("all is well", testCase{nodes: 3, isLost: none, want: "{true []}"})
	f("one member is cut off", testCase{nodes: 3, isLost: third, want: "{true [2]}"})
	f("only Redis responds", testCase{nodes: 3, isLost: all, want: "{true [1 2]}"})
	f("Redis is down", testCase{nodes: 3, redisErr: down, isLost: none, want: "{false []}"})
	f("a cluster without Redis", testCase{nodes: 3, redisErr: noRedis, isLost: third, want: "{true [2]}"})
	f("cut off, without Redis", testCase{nodes: 3, redisErr: noRedis, isLost: all, want: "{false [1 2]}"})
	f("a single node", testCase{nodes: 1, redisErr: noRedis, isLost: none, want: "{false []}"})
	f("the first messages are lost", testCase{
		nodes:    3,
		redisErr: noRedis,
		isLost:   func(_, _ string) bool { lost++; return lost <= 3 },
		want:     "{true []}",
	})
}

func TestRunStoresWhatWasNotDurable(t *testing.T) {
	inBubble(t, func(t *testing.T) {
		c := newTestCluster(t, 2, withRedis, MapOptions{Capacity: 10})
		_ = c.reconcile(1)
		c.redis.err = errors.New("down")
		c.commit(0, c.set(0, "a", "1"))
		c.redis.err = nil
		go c.nodes[1].group.Run(t.Context()) // the writer has crashed
		for _, what := range []string{"Redis is back", "Redis has lost its data", "Redis has lost its data again"} {
			time.Sleep(reconcileInterval + time.Millisecond)
			c.restart(0)
			_ = c.reconcile(0)
			c.expect(what, 0, "a:1")
			c.redis.flush()
		}
	})
}

func TestOnlyRedisOrALoadedMemberLoadsAMap(t *testing.T) {
	inBubble(t, func(t *testing.T) {
		c := newTestCluster(t, 3, withRedis, MapOptions{Capacity: 10})
		expectLoaded := func(what string, want ...bool) {
			t.Helper()
			got := []bool{c.nodes[0].IsLoaded(), c.nodes[1].IsLoaded(), c.nodes[2].IsLoaded()}
			if !slices.Equal(got, want) {
				t.Errorf("%s: loaded are %v, want %v", what, got, want)
			}
		}
		c.redis.err = errors.New("down")
		_ = c.reconcile(0)
		c.exchange(0, 1)
		expectLoaded("a cold start without Redis", false, false, false)
		c.redis.err = nil
		_ = c.reconcile(2)
		expectLoaded("an empty Redis", false, false, true)
		c.exchange(1, 2)
		expectLoaded("a member with an empty map", false, true, true)
	})
}

func TestAFullRedisLoadsAMap(t *testing.T) {
	inBubble(t, func(t *testing.T) {
		c := newTestCluster(t, 1, withRedis, MapOptions{Capacity: 10})
		c.redis.isFull = true
		c.set(0, "a", "1")
		if err := c.reconcile(0); err == nil || !c.nodes[0].IsLoaded() {
			t.Errorf("got %v, and loaded is %t", err, c.nodes[0].IsLoaded())
		}
	})
}

func TestAClockThatIsAheadDeletesNothingInRedis(t *testing.T) {
	inBubble(t, func(t *testing.T) {
		c := newTestCluster(t, 1, withRedis, MapOptions{Capacity: 10})
		change, _ := c.nodes[0].Set("a", []byte("1"), time.Now().Add(time.Hour))
		c.commit(0, change)
		for _, skew := range []time.Duration{1000 * time.Hour, 0} {
			c.restart(0).skew = skew
			_ = c.reconcile(0)
		}
		c.expect("with the right time again", 0, "a:1")
	})
}

// Two nodes each add an entry at the same time, although there is only room for one.
func TestFullMapsConverge(t *testing.T) {
	inBubble(t, func(t *testing.T) {
		c := newTestCluster(t, 2, withoutRedis, MapOptions{Capacity: 2})
		c.commit(0, c.set(0, "a", "1"))
		c.set(0, "b", "2")
		c.set(1, "c", "3")
		c.exchange(0, 1)
		c.expect("after the exchange", 0, "a:1 b:2 c:3")
		if _, err := c.nodes[0].Set("d", []byte("4"), time.Time{}); !errors.Is(err, ErrFull) {
			t.Errorf("got %v, want ErrFull", err)
		}
		c.commit(0, c.set(0, "a", ""))
		c.expect("a deletion in a full map", 1, "b:2 c:3")
	})
}

func TestKeepNewestAlsoEvictsInRedis(t *testing.T) {
	inBubble(t, func(t *testing.T) {
		c := newTestCluster(t, 2, withRedis, MapOptions{Capacity: 2, KeepNewest: true})
		c.nodes[1].skew = -time.Hour
		for i, key := range []string{"a", "b", "c", "d"} {
			c.commit(i%2, c.set(i%2, key, "1"))
		}
		_ = c.reconcile(0)
		c.expect("the newest two", 0, "c:1 d:1")
		for _, hash := range c.redis.hashes {
			if len(hash) != 2 {
				t.Errorf("Redis has %d entries, want 2", len(hash))
			}
		}
	})
}

func TestExpiredEntriesLeaveNodesAndRedis(t *testing.T) {
	inBubble(t, func(t *testing.T) {
		c := newTestCluster(t, 1, withRedis, MapOptions{Capacity: 2})
		n := c.nodes[0]
		_, _ = n.Set("a", []byte("1"), time.Now().Add(90*time.Minute))
		go n.group.Run(t.Context())
		time.Sleep(90*time.Minute + time.Second)
		c.expect("at its expiry", 0, "a:1")
		time.Sleep(time.Hour)
		c.expect("an hour later", 0, "")
		c.redis.mu.Lock()
		defer c.redis.mu.Unlock()
		if got := slices.Collect(maps.Values(c.redis.hashes)); len(got[0]) > 0 {
			t.Errorf("Redis still has %v", got)
		}
	})
}

func TestStaleReplicaCannotUndoAShorterExpiry(t *testing.T) {
	inBubble(t, func(t *testing.T) {
		c := newTestCluster(t, 1, withRedis, MapOptions{Capacity: 2})
		n := c.nodes[0]
		stale, _ := n.Set("a", []byte("month"), time.Now().Add(30*24*time.Hour))
		_, _ = n.Set("a", []byte("hour"), time.Now().Add(time.Hour))

		time.Sleep(3 * time.Hour)
		n.dropExpired(time.Now())
		n.merge(stale.entry)

		c.expect("after the merge", 0, "a:hour")
	})
}

// All nodes can restart after any of the three documented steps.
func TestEntriesSurviveAChangeOfTheClusterKey(t *testing.T) {
	inBubble(t, func(t *testing.T) {
		c := newTestCluster(t, 1, withRedis, MapOptions{Capacity: 10})
		c.commit(0, c.set(0, "a", "1"))
		_ = c.reconcile(0)
		c.keys = []secret.String{"wrong"}
		c.restart(0)
		_ = c.reconcile(0)
		c.commit(0, c.set(0, "a", "of another cluster"))
		for _, c.keys = range [][]secret.String{{"key"}, {"key", "new"}, {"new", "key"}, {"new"}} {
			c.restart(0)
			_ = c.reconcile(0)
			c.expect(fmt.Sprint(len(c.keys), " keys"), 0, "a:1")
		}
	})
}

// A node with a wrong or a retired key would accept what has been revoked.
func TestAMapUnderAnotherKeyIsNotEmpty(t *testing.T) {
	inBubble(t, func(t *testing.T) {
		c := newTestCluster(t, 1, withRedis, MapOptions{Capacity: 10})
		expectLoaded := func(want bool, keys ...secret.String) {
			t.Helper()
			c.keys = keys
			c.restart(0)
			if _, _ = c.reconcile(0), c.reconcile(0); c.nodes[0].IsLoaded() != want {
				t.Errorf("with %d keys, the first of which is %s: loaded is %t", len(keys), string(keys[0]), !want)
			}
		}
		expectLoaded(true, "old")
		expectLoaded(false, "wrong, although there is no entry yet")
		expectLoaded(true, "old")
		c.commit(0, c.set(0, "a", "1"))
		_ = c.reconcile(0)
		c.redis.isFull = true
		expectLoaded(true, "new", "old")
		expectLoaded(false, "new")
		c.redis.isFull = false
		expectLoaded(true, "new", "old")
		expectLoaded(true, "new")
		expectLoaded(false, "old")
	})
}

// The old key is lost, so the operator deletes the record of owners, and a node with the new key takes over. A node
// that was fenced off with that new key must notice this without a restart.
func TestNodeWithAWrongKeyAdoptsANewOwner(t *testing.T) {
	inBubble(t, func(t *testing.T) {
		c := newTestCluster(t, 2, withRedis, MapOptions{Capacity: 10})
		c.network.DropIf(func(_, _ string) bool { return true })
		if err := c.reconcile(0); err != nil {
			t.Fatal(err)
		}

		c.keys = []secret.String{"new"}
		c.restart(1)
		if err := c.reconcile(1); !errors.Is(err, errWrongKey) {
			t.Fatalf("got %v, want the node with the new key to be fenced off", err)
		}

		c.redis.flush()
		c.restart(0)
		if err := c.reconcile(0); err != nil {
			t.Fatal(err)
		}
		c.commit(0, c.set(0, "a", "1"))

		if err := c.reconcile(1); err != nil {
			t.Fatalf("got %v, although the node has the key of the new owner", err)
		}
		c.expect("after the new owner has stored an entry", 1, "a:1")
	})
}

// Node 0 misses some steps of a rotation that node 1 completes. What it calls durable must be readable with the new
// key.
func TestANodeThatMissesARotation(t *testing.T) {
	t.Parallel()

	type testCase struct {
		restarts bool
		want     string          // what a node with only the new key reads
		keys     []secret.String // of node 0
	}
	f := func(what string, tc testCase) {
		t.Run(what, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				c := newTestCluster(t, 2, withRedis, MapOptions{Capacity: 10})
				c.network.DropIf(func(_, _ string) bool { return true })
				start := func(i int, keys ...secret.String) {
					c.keys = keys
					c.restart(i)
					_ = c.reconcile(i)
				}
				start(0, tc.keys...)
				c.commit(0, c.set(0, "a", "1"))
				start(1, "new", "old")
				start(1, "new")
				if tc.restarts {
					start(0, tc.keys...)
				}
				if got := c.commit(0, c.set(0, "a", "2")).Durable; got != (tc.want == "a:2") {
					t.Errorf("durable is %t", got)
				}
				_ = c.reconcile(0)
				if !c.nodes[0].IsLoaded() {
					t.Error("the node is not loaded any more")
				}
				start(1, "new")
				c.expect("with the new key", 1, tc.want)
			})
		})
	}

	f("all steps", testCase{want: "a:1", keys: []secret.String{"old"}})
	f("the last two steps", testCase{want: "a:2", keys: []secret.String{"old", "new"}})
	f("the last two steps, and restarts", testCase{restarts: true, want: "a:2", keys: []secret.String{"old", "new"}})
}

// Node 0 is one step of the rotation behind. If the old key became the owner again, the new one would stay locked out.
func TestRotationSurvivesALossOfData(t *testing.T) {
	for name, restored := range map[string]func(owners []string) []string{
		"empty Redis": func([]string) []string { return nil },
		"old backup":  func(owners []string) []string { return owners[1:] },
		"a node with a wrong key has found Redis empty": func([]string) []string { return []string{"wrong"} },
	} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				c := newTestCluster(t, 2, withRedis, MapOptions{Capacity: 10})
				start := func(i int, keys ...secret.String) error {
					c.keys = keys
					c.restart(i)
					return c.reconcile(i)
				}
				_, _ = start(0, "old", "new"), start(1, "new", "old")
				loseData := func() {
					owners := c.redis.owners
					c.redis.flush()
					c.redis.owners = restored(owners)
				}
				loseData()
				err := errors.Join(c.reconcile(1), c.reconcile(0), start(0, "new", "old"), start(1, "new"))
				if err != nil {
					t.Fatalf("during the rotation: %v", err)
				}
				loseData()
				if c.reconcile(1) != nil {
					t.Error("after the rotation, the node takes its key for a wrong one")
				}
			})
		})
	}
}

func TestNodeWithAWrongKeyDoesNotLoadFromAMember(t *testing.T) {
	inBubble(t, func(t *testing.T) {
		c := newTestCluster(t, 2, withRedis, MapOptions{Capacity: 10})
		_ = c.reconcile(0)
		c.redis.owners = []string{"of a rotation that both nodes have missed"}
		c.restart(1)
		_ = c.reconcile(1)
		c.exchange(0, 1)
		if c.nodes[1].IsLoaded() {
			t.Error("the node is loaded")
		}
	})
}

func TestOnlyTheOwnerDecidesWhetherAKeyIsWrong(t *testing.T) {
	inBubble(t, func(t *testing.T) {
		c := newTestCluster(t, 2, withRedis, MapOptions{Capacity: 10})
		_ = c.reconcile(0)
		c.keys = []secret.String{"wrong"}
		store := c.restart(1).group.options.Store
		expectWrong := func(what string, want bool) {
			t.Helper()
			if err := c.reconcile(1); err == nil || store.HasWrongKey() != want || c.nodes[1].IsLoaded() {
				t.Errorf("%s: got %v, wrong key %t, loaded %t", what, err, store.HasWrongKey(), c.nodes[1].IsLoaded())
			}
		}
		c.redis.err = errors.New("down")
		expectWrong("Redis is down", false)
		c.redis.err = nil
		expectWrong("Redis is back", true)
		c.redis.flush()
		expectWrong("Redis has lost its data", true)
		_ = store.keyring.Use([]secret.String{"key"})
		if err := c.reconcile(1); err != nil || store.HasWrongKey() {
			t.Errorf("with the right key: got %v", err)
		}
	})
}

func TestWritesDoNotWaitForThePauseBetweenScans(t *testing.T) {
	inBubble(t, func(t *testing.T) {
		c := newTestCluster(t, 2, withRedis, MapOptions{Capacity: 10})
		c.set(0, "a", "1")
		_ = c.reconcile(0)
		c.nodes[0].stored.nextScan = time.Now().Add(time.Hour) // as with a large map
		c.set(0, "b", "2")
		for _, what := range []string{"a change that was not stored", "after Redis has lost its data"} {
			_ = c.nodes[0].group.reconcile(t.Context(), true)
			c.restart(1)
			_ = c.reconcile(1)
			c.expect(what, 1, "a:1 b:2")
			c.redis.flush()
		}
	})
}

// A starting node pulls from a member that fails after the first page. Redis is empty.
func TestAnInterruptedPullIsResumed(t *testing.T) {
	inBubble(t, func(t *testing.T) {
		const keys = 2000
		c := newTestCluster(t, 3, withRedis, MapOptions{Capacity: keys})
		for i := range keys {
			c.set(0, fmt.Sprint(i), strings.Repeat("v", 200))
		}
		_ = c.reconcile(0)
		c.exchange(0, 1)
		c.redis.flush()
		starting := c.nodes[2]
		questions := 0
		_ = c.reconcile(2)
		c.network.DropIf(func(_, to string) bool { questions++; return to == "0" && questions > 3 })
		for i := range 2 {
			digests, _ := c.nodes[i].group.MarshalBinary()
			_ = starting.group.Merge(digests)
		}
		c.deliver()
		ended, cancel := context.WithCancel(t.Context())
		cancel()
		starting.group.CatchUp(ended)
		if starting.IsLoaded() || len(starting.index) == keys {
			t.Fatalf("with %d entries, loaded is %t", len(starting.index), starting.IsLoaded())
		}
		time.Sleep(pageTimeout)
		starting.group.resumePulls()
		c.deliver()
		if len(starting.index) != keys {
			t.Errorf("the other member has sent %d entries", len(starting.index))
		}
		c.network.DropIf(nil)
		time.Sleep(pageTimeout)
		starting.group.resumePulls()
		c.deliver()
		starting.group.resumePulls()
		if !starting.IsLoaded() {
			t.Error("the map is not loaded after all pulls")
		}
	})
}

func TestRedisCanNeitherReadNorForgeEntries(t *testing.T) {
	inBubble(t, func(t *testing.T) {
		c := newTestCluster(t, 2, withRedis, MapOptions{Capacity: 10})
		c.commit(0, c.set(0, "alice", "allowed"))
		hash := slices.Collect(maps.Values(c.redis.hashes))[0]
		old := slices.Collect(maps.Values(hash))[0]
		if text := old.Name + string(old.Value); strings.Contains(text, "alice") || strings.Contains(text, "allowed") {
			t.Errorf("Redis has %q", text)
		}
		c.commit(0, c.set(0, "alice", "revoked"))
		old.Version = strings.Repeat("9", 18) + old.Version[18:]
		hash[old.Name] = old
		_ = c.reconcile(0)
		c.restart(1)
		_ = c.reconcile(1)
		c.expect("after an old value was passed off as the newest", 1, "alice:revoked")
	})
}

func TestTrafficDependsOnTheDifferenceNotOnTheSize(t *testing.T) {
	inBubble(t, func(t *testing.T) {
		const keys, size = 20_000, 200
		c := newTestCluster(t, 4, withRedis, MapOptions{Capacity: 2 * keys})
		for i := range keys {
			c.set(0, fmt.Sprint(i), strings.Repeat("v", size))
		}
		_ = c.reconcile(0)
		expectTraffic := func(what string, most int, do func()) {
			t.Helper()
			c.bytes.Store(0)
			c.redis.bytes = 0
			c.redis.scans = 0

			do()
			if int(c.bytes.Load())+c.redis.bytes > most || c.redis.scans > 0 {
				t.Errorf("%s: %d bytes of gossip, %d bytes and %d scans in Redis, want at most %d bytes",
					what, c.bytes.Load(), c.redis.bytes, c.redis.scans, most)
			}
		}
		c.exchange(0, 1)
		c.exchange(0, 2)
		_ = c.reconcile(1)
		expectTraffic("a node joins three others", keys*size*3/2, func() {
			for i := range 3 {
				digests, _ := c.nodes[i].group.MarshalBinary()
				c.send(i, []string{"3"}, digests)
			}
			c.deliver()
		})
		if n := c.nodes[3]; len(n.index) != keys || !n.IsLoaded() {
			t.Errorf("the new node has %d keys, and loaded is %t", len(n.index), n.IsLoaded())
		}
		expectTraffic("nothing differs", 2*2000, func() { c.exchange(0, 1); _ = c.reconcile(1) })
		expectTraffic("one change", 2000, func() { c.commit(0, c.set(0, "one more", strings.Repeat("v", size))) })
		expectTraffic("a lost change", 60_000, func() { c.set(0, "lost", "v"); c.exchange(0, 1) })
	})
}

func FuzzMerge(f *testing.F) {
	g := NewGroup(Options{Now: time.Now, Send: func([]string, []byte) {}})
	m := g.NewMap(MapOptions{Name: "m", Capacity: 10})
	change, _ := m.Set("a", []byte("1"), time.Time{})
	digests, _ := g.MarshalBinary()
	f.Add(digests)
	f.Add(g.encodeChanges(1, []Change{change}))
	f.Add(g.encodePage([]byte(m.options.Name), cursor{}, &[ranges]uint32{}))
	f.Fuzz(func(t *testing.T, message []byte) {
		if _ = g.Merge(message); m.size > 20 {
			t.Errorf("the map has %d entries", m.size)
		}
	})
}
