package quota

import (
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

// The tests of a quota together with a rate are in tests/node/virtual, and those with a real Redis in
// tests/integration.

func TestMain(m *testing.M) {
	debug.SetGCPercent(400) // the fake Redis's scripts allocate a lot, but the live heap is small
	logging.Disable()
	goleak.VerifyTestMain(m)
}

// settleWait is long enough for the nodes to recover from a fault, and to report all usage.
const settleWait = 40 * time.Second

func quota(id string, tokens int, window string) *limiter.Limit {
	return &limiter.Limit{ID: id, Scope: limiter.ScopeUser, Kind: limiter.Quota, Capacity: tokens, Window: window}
}

func largeQuota() limiter.Bucket {
	return limiter.Bucket{Limit: quota("q", 1_000_000, limiter.Month), Key: "ann"}
}

// strictQuota returns a bucket of 100 tokens that asks Redis for each request.
func strictQuota() limiter.Bucket {
	limit := quota("q", 100, limiter.Month)
	limit.Strict = true
	return limiter.Bucket{Limit: limit, Key: "ann"}
}

// testOptions returns the options of one of several nodes. server is nil for a node without Redis.
func testOptions(server *fakeredis.Server, members int) Options {
	o := Options{Now: time.Now, Metrics: limiter.New(limiter.Options{})}
	if server != nil {
		o.Redis = server.Connect("")
	}

	start := time.Now()
	health := redisclient.NewHealth(o.Redis, redisclient.HealthOptions{
		Now: func() int64 { return int64(time.Since(start)) + 1 },
	})

	o.Health = health
	o.Cluster = func() limiter.ClusterView {
		return limiter.ClusterView{Members: members, Local: !health.IsAvailable()}
	}
	return o
}

// newTest returns one of several nodes, which is closed when the test ends.
func newTest(t testing.TB, server *fakeredis.Server, members int) *Set {
	t.Helper()
	s := New(testOptions(server, members))
	if server == nil {
		return s
	}

	ctx, stop := context.WithCancel(context.Background())
	var probing sync.WaitGroup
	probing.Go(func() { s.health.Run(ctx) })
	t.Cleanup(func() {
		s.Close()
		stop()
		probing.Wait()
	})

	synctest.Wait() // the connections are ready
	return s
}

// newWithoutProber is like newTest, but the node neither probes nor syncs by itself. So long times pass quickly.
func newWithoutProber(t testing.TB, server *fakeredis.Server, members int) *Set {
	t.Helper()
	s := newSet(testOptions(server, members))
	s.running.Go(func() { s.batcher.Run(s.ctx) })
	_ = watcher{s}.Prepare(s.ctx)
	t.Cleanup(s.Close)
	return s
}

func threeNodes(t *testing.T, server *fakeredis.Server) []*Set {
	t.Helper()
	return []*Set{newTest(t, server, 3), newTest(t, server, 3), newTest(t, server, 3)}
}

func threeWithoutProbers(t *testing.T, server *fakeredis.Server) []*Set {
	t.Helper()
	return []*Set{newWithoutProber(t, server, 3), newWithoutProber(t, server, 3), newWithoutProber(t, server, 3)}
}

// withAndWithoutRedis runs a test in virtual time.
func withAndWithoutRedis(t *testing.T, test func(t *testing.T, node *Set)) {
	t.Helper()
	t.Run("local", func(t *testing.T) {
		synctest.Test(t, func(t *testing.T) { test(t, newTest(t, nil, 1)) })
	})
	t.Run("redis", func(t *testing.T) {
		synctest.Test(t, func(t *testing.T) { test(t, newTest(t, fakeredis.New(t), 1)) })
	})
}

// wait advances the fake clock and lets the nodes finish their background work.
func wait(d time.Duration) {
	time.Sleep(d)
	synctest.Wait()
}

// outage makes a node decide locally until end is called. Then Redis is available again.
func outage(s *Set) (end func()) {
	for range redisclient.FailuresToOpen {
		s.health.Report(errors.New("connection refused"))
	}
	return func() {
		if !s.health.Recover(s.ctx) {
			panic("Redis is still unavailable")
		}
	}
}

func outageOfAll(nodes []*Set) (end func()) {
	var ends []func()
	for _, s := range nodes {
		ends = append(ends, outage(s))
	}
	return func() {
		for _, end := range ends {
			end()
		}
	}
}

// endOutageWithoutSync closes the breaker, as if requests came before the dirty counters are sent.
func endOutageWithoutSync(s *Set) {
	dirty := s.dirty
	s.dirty = map[*counter]struct{}{}
	s.health.Recover(s.ctx)
	s.dirty = dirty
}

// admitted counts how many of n checks pass.
func admitted(t testing.TB, s *Set, n int, buckets ...limiter.Bucket) (count int) {
	for range n {
		if s.Check(t.Context(), buckets, nil).Allowed {
			count++
		}
	}
	return count
}

// reserved is a decision with the reservations of its request.
type reserved struct {
	limiter.Decision

	list []limiter.Reservation
}

func reserve(ctx context.Context, s *Set, buckets []limiter.Bucket) *reserved {
	r := &reserved{}
	r.Decision = s.Check(ctx, buckets, &r.list)
	return r
}

// commitCost ends a request that was served, and has reported its cost.
func (r *reserved) commitCost(cost int) {
	for i := range r.list {
		r.list[i].CommitCost(cost, true)
	}
}

// refund ends a request that was not served.
func (r *reserved) refund() {
	for i := range r.list {
		r.list[i].Refund()
	}
}

// leftInRedis returns how many tokens of a quota a new node finds.
func leftInRedis(t *testing.T, server *fakeredis.Server, b limiter.Bucket) int {
	t.Helper()
	state, err := newWithoutProber(t, server, 1).State(b)
	if err != nil {
		t.Fatal(err)
	}
	return b.Limit.Capacity - state.Used
}

// billed returns the sum of what Redis lists for the callers of a quota in a period.
func billed(t *testing.T, server *fakeredis.Server, limit *limiter.Limit, period string) (sum int) {
	t.Helper()
	usage, err := newWithoutProber(t, server, 1).ListUsage(t.Context(), UsageQuery{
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

// padNextSync adds counters that fill a sync like further callers, but that cost the test no scripts.
func padNextSync(s *Set, counters int) {
	s.mu.Lock()
	defer s.mu.Unlock()

	for i := range counters {
		s.dirty[&counter{entry: entry{key: strconv.Itoa(i)}}] = struct{}{}
	}
}

// startCheck returns the call for a request, which the test must send or complete. It returns nil if the node has
// decided without a call.
func startCheck(s *Set, buckets ...limiter.Bucket) *call {
	c := newCall()
	if isDecided := s.decideWithoutCall(c, buckets, s.view()); isDecided {
		return nil
	}
	return c
}

// startSync returns the report that a sync would send now. The test must send or complete it.
func startSync(s *Set) *call { return s.takeDirty(s.dirtyCounters(), s.view()) }

// runInRedis lets Redis run a call, without telling the node of the reply.
func runInRedis(t *testing.T, s *Set, c *call) {
	t.Helper()
	s.redis.Run(t.Context(), s.script, []redisclient.Call{s.newScript(t.Context(), c.items)})
}
