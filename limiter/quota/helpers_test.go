package quota

import (
	"cmp"
	"context"
	"errors"
	"runtime/debug"
	"strconv"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/redis/go-redis/v9/logging"
	"go.uber.org/goleak"

	"github.com/go-api-gateway-pro/gateway/internal/redisclient"
	"github.com/go-api-gateway-pro/gateway/limiter"
	"github.com/go-api-gateway-pro/gateway/tests/harness/fakeredis"
)

// More tests of a quota together with a rate are in tests/node/virtual, and those with a real Redis are in
// tests/integration.

func TestMain(m *testing.M) {
	debug.SetGCPercent(400) // the fake Redis's scripts allocate a lot, but the live heap is small
	logging.Disable()
	goleak.VerifyTestMain(m)
}

// settleWait is long enough for the nodes to recover from a fault, and to report all usage. They try Redis again after
// at most 5 s, and sync once a second.
const settleWait = 40 * time.Second

// monthly returns a quota of Capacity tokens a month for each user. Unless it is set, its ID is "q".
func monthly(limit limiter.Limit) *limiter.Limit { return quotaPer(limiter.Month, limit) }

// daily is like [monthly], for a day.
func daily(limit limiter.Limit) *limiter.Limit { return quotaPer(limiter.Day, limit) }

// quotaPer is like [monthly], for any window.
func quotaPer(window string, limit limiter.Limit) *limiter.Limit {
	limit.ID = cmp.Or(limit.ID, "q")
	limit.Scope = limiter.ScopeUser
	limit.Kind = limiter.Quota
	limit.Window = window
	return &limit
}

// largeQuota returns ann's bucket of a million tokens a month. A node asks Redis for her first request. It admits the
// following ones by write-behind: without a call, and reports them with its next sync.
func largeQuota() limiter.Bucket {
	return limiter.Bucket{Key: "ann", Limit: monthly(limiter.Limit{Capacity: 1_000_000})}
}

// strictQuota returns ann's bucket of 100 tokens a month. A node asks Redis for each of her requests.
func strictQuota() limiter.Bucket {
	return limiter.Bucket{Key: "ann", Limit: monthly(limiter.Limit{Capacity: 100, Strict: true})}
}

// nodeOptions returns the options of one of several members. redis is nil for a node without Redis.
func nodeOptions(redis *fakeredis.Server, members int) Options {
	options := Options{Now: time.Now, Metrics: limiter.New(limiter.Options{})}
	if redis != nil {
		options.Redis = redis.Connect("")
	}

	start := time.Now()
	health := redisclient.NewHealth(options.Redis, redisclient.HealthOptions{
		Now: func() int64 { return int64(time.Since(start)) + 1 },
	})

	options.Health = health
	options.Cluster = func() limiter.ClusterView {
		return limiter.ClusterView{Members: members, Local: !health.IsAvailable()}
	}
	return options
}

// newNodeWithoutRedis returns a single node that counts only in its memory.
func newNodeWithoutRedis() *Set { return New(nodeOptions(nil, 1)) }

// startNode returns a node that takes itself to be the only one. It probes Redis and syncs with it every second, until
// the test ends. Its requests wait for Redis for 50 ms. The clock of a fake Redis starts on January 15, 2027.
func startNode(t *testing.T, redis *fakeredis.Server) *Set {
	t.Helper()
	return startCluster(t, redis, 1)[0]
}

// startCluster is like [startNode], for several nodes that know their number.
func startCluster(t *testing.T, redis *fakeredis.Server, size int) (nodes []*Set) {
	t.Helper()
	for range size {
		node := New(nodeOptions(redis, size))
		nodes = append(nodes, node)

		ctx, stop := context.WithCancel(context.Background())
		var probing sync.WaitGroup
		probing.Go(func() { node.health.Run(ctx) })
		t.Cleanup(func() {
			node.Close()
			stop()
			probing.Wait()
		})
		synctest.Wait() // the connections are ready
	}
	return nodes
}

// startManualNode is like [startNode], but the node neither probes nor syncs by itself. So an outage lasts until the
// test ends it, and long times pass quickly.
func startManualNode(t *testing.T, redis *fakeredis.Server) *Set {
	t.Helper()
	return startManualCluster(t, redis, 1)[0]
}

// startManualCluster is like [startManualNode], for several nodes that know their number.
func startManualCluster(t *testing.T, redis *fakeredis.Server, size int) (nodes []*Set) {
	t.Helper()
	for range size {
		node := newSet(nodeOptions(redis, size))
		nodes = append(nodes, node)

		node.running.Go(func() { node.batcher.Run(node.ctx) })
		_ = watcher{node}.Prepare(node.ctx)
		t.Cleanup(node.Close)
	}
	return nodes
}

// withAndWithoutRedis runs a test twice in virtual time: with a node that has no Redis, and with one that has.
func withAndWithoutRedis(t *testing.T, test func(t *testing.T, node *Set)) {
	t.Helper()
	t.Run("local", func(t *testing.T) {
		synctest.Test(t, func(t *testing.T) { test(t, newNodeWithoutRedis()) })
	})
	t.Run("redis", func(t *testing.T) {
		synctest.Test(t, func(t *testing.T) { test(t, startNode(t, fakeredis.New(t))) })
	})
}

// delayBy returns a fault that delays all data.
func delayBy(d time.Duration) fakeredis.Fault {
	return func(data []byte) ([]byte, bool) {
		time.Sleep(d)
		return data, true
	}
}

// breakConnection is a fault that closes a connection instead of transmitting the data.
func breakConnection([]byte) (transmitted []byte, open bool) { return nil, false }

// beginOutage opens the circuit breakers of the nodes, as failed calls do, so that they decide locally. endOutage
// returns them to Redis, and reports what they have admitted meanwhile. During an outage, each node admits its share
// of what was left.
func beginOutage(nodes ...*Set) (endOutage func()) {
	for _, node := range nodes {
		for range redisclient.FailuresToOpen {
			node.health.Report(errors.New("connection refused"))
		}
	}

	return func() {
		for _, node := range nodes {
			if !node.health.Recover(node.ctx) {
				panic("Redis is still unavailable")
			}
		}
	}
}

// endOutageWithoutSync returns a node to Redis, but leaves its usage unreported. That is what the first requests after
// an outage find.
func endOutageWithoutSync(node *Set) {
	dirty := node.dirty
	node.dirty = map[*counter]struct{}{}
	node.health.Recover(node.ctx)
	node.dirty = dirty
}

// sendRequest checks one request, which needs tokens from all of the buckets.
func sendRequest(t testing.TB, node *Set, buckets ...limiter.Bucket) limiter.Decision {
	return node.Check(t.Context(), buckets, nil)
}

// sendRequests checks n requests without a pause, and returns how many were admitted.
func sendRequests(t testing.TB, node *Set, n int, buckets ...limiter.Bucket) (admitted int) {
	for range n {
		if sendRequest(t, node, buckets...).Allowed {
			admitted++
		}
	}
	return admitted
}

// openRequest is a request that has been checked, and whose reservations are not settled yet.
type openRequest struct {
	limiter.Decision

	reservations []limiter.Reservation
}

// reserve checks a request, and keeps its reservations so that the test can commit or refund them.
func reserve(t *testing.T, node *Set, buckets ...limiter.Bucket) *openRequest {
	r := &openRequest{}
	r.Decision = node.Check(t.Context(), buckets, &r.reservations)
	return r
}

// commitCost ends a request that was served, and has reported its cost.
func (r *openRequest) commitCost(cost int) {
	for i := range r.reservations {
		r.reservations[i].CommitCost(cost, true)
	}
}

// commitUnknownCost ends a request that was served, but has reported no cost.
func (r *openRequest) commitUnknownCost() {
	for i := range r.reservations {
		r.reservations[i].CommitCost(0, false)
	}
}

// refund ends a request that was not served.
func (r *openRequest) refund() {
	for i := range r.reservations {
		r.reservations[i].Refund()
	}
}

// usedInRedis returns how many tokens of a bucket are used, as a new node finds it.
func usedInRedis(t *testing.T, redis *fakeredis.Server, bucket limiter.Bucket) int {
	t.Helper()
	state, err := startManualNode(t, redis).State(bucket)
	if err != nil {
		t.Fatal(err)
	}
	return state.Used
}

// billed returns the sum of what Redis lists for the callers of a quota in a period.
func billed(t *testing.T, redis *fakeredis.Server, limit *limiter.Limit, period string) (sum int) {
	t.Helper()
	usage, err := startManualNode(t, redis).ListUsage(t.Context(), UsageQuery{
		Quota:    limit,
		Period:   period,
		Top:      1_000_000,
		Includes: func(id string) bool { return id == limit.ID },
	})
	if err != nil {
		t.Fatal(err)
	}

	for _, caller := range usage.Callers {
		sum += caller.Used
	}
	return sum
}

// stepToEndOfPeriod sets the clock of Redis so that the current period of a quota has this much time left.
func stepToEndOfPeriod(redis *fakeredis.Server, limit *limiter.Limit, timeLeft time.Duration) {
	redis.StepClock(PeriodAt(limit, redis.Now()).End.Sub(redis.Now()) - timeLeft)
}

// padNextSync adds counters that fill a sync like further callers, but that cost the test no scripts.
func padNextSync(node *Set, counters int) {
	node.mu.Lock()
	defer node.mu.Unlock()

	for i := range counters {
		node.dirty[&counter{key: strconv.Itoa(i)}] = struct{}{}
	}
}

// startCheck returns the call for a request, which the test must send or complete. It returns nil if the node has
// decided without a call.
func startCheck(node *Set, buckets ...limiter.Bucket) *call {
	c := newCall()
	if isDecided := node.decideWithoutCall(c, buckets, node.view()); isDecided {
		return nil
	}
	return c
}

// startSync returns the report that a sync would send now. The test must send or complete it.
func startSync(node *Set) *call { return node.takeDirty(node.dirtyCounters(), node.view()) }

// runInRedis lets Redis run a call, without telling the node of the reply.
func runInRedis(t *testing.T, node *Set, c *call) {
	t.Helper()
	node.redis.Run(t.Context(), []redisclient.Call{node.newScript(t.Context(), c, c.items)})
}

// failCall completes a call for one bucket with an error.
func failCall(node *Set, c *call, err error) { node.complete(c, []reply{{err: err}}) }
