package integration

import (
	"context"
	"errors"
	"net"
	"slices"
	"strconv"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/go-api-gateway-pro/gateway/internal/redisclient"
	"github.com/go-api-gateway-pro/gateway/limiter"
	"github.com/go-api-gateway-pro/gateway/limiter/lockout"
	"github.com/go-api-gateway-pro/gateway/tests/harness"
	"github.com/go-api-gateway-pro/gateway/tests/harness/testutil"
)

// testLockout is the lockout of one node in a cluster of three, without the gateway.
type testLockout struct {
	*lockout.Lockout

	isLocal atomic.Bool // while it is true, the node decides without Redis
}

func (*testLockout) CountCall(error) {}

func (*testLockout) CountCheck(limiter.Source, time.Duration) {}

// startLockout runs the lockout of a node until the test ends. The node believes that the cluster has three members.
func startLockout(t *testing.T, config redisclient.Config) *testLockout {
	t.Helper()
	return startLockoutWithDialer(t, config, nil)
}

// startLockoutWithDialer is like [startLockout], but opens its connections with dial, unless that is nil.
func startLockoutWithDialer(t *testing.T, config redisclient.Config, dial redisclient.DialFunc) *testLockout {
	t.Helper()
	config.KeyPrefix = "rate:test"
	client, err := redisclient.New(config, dial, nil)
	if err != nil {
		t.Fatal(err)
	}

	start := time.Now()
	health := redisclient.NewHealth(client, redisclient.HealthOptions{
		Now: func() int64 { return int64(time.Since(start)) },
	})
	node := &testLockout{}
	node.Lockout = lockout.New(lockout.Options{
		Redis:   client,
		Health:  health,
		Metrics: node,
		Cluster: func() limiter.ClusterView { return limiter.ClusterView{Members: 3, Local: node.isLocal.Load()} },
	})
	t.Cleanup(func() {
		node.Close()
		_ = client.Close()
	})
	return node
}

// failuresOf returns the bucket of a caller: six failed logins an hour, and then a lockout of 15 minutes.
func failuresOf(key string) lockout.Bucket {
	limit := &limiter.Limit{ID: "login", Scope: limiter.ScopeIP, Rate: 6, Capacity: 6, Period: time.Hour}
	return lockout.Bucket{Limit: limit, Key: key, Block: 15 * time.Minute}
}

// login attempts a login with this outcome against the bucket [failuresOf], and returns whether it was admitted.
func (l *testLockout) login(key string, outcome lockout.Outcome) limiter.Decision {
	attempt, _ := l.Begin(failuresOf(key), lockout.Request{CanFail: true})
	defer attempt.End(outcome)
	return attempt.Check()
}

// checkLockoutIsShared locks a caller out on the first node, and checks that the second node rejects the caller and can
// refund failures. That uses every command that the package sends.
func checkLockoutIsShared(t *testing.T, first, second *testLockout, key string) {
	t.Helper()
	for failures := 1; failures <= 6; failures++ {
		got := first.login(key, lockout.Failed)
		if !got.Allowed || got.Remaining != 6-failures || got.Source != limiter.SourceRedis {
			t.Fatalf("failure %d of %s: got %+v, want it allowed by Redis, and %d left", failures, key, got, 6-failures)
		}
	}

	got := second.login(key, lockout.Succeeded)
	if got.Allowed || got.RetryAfter < 14*time.Minute || got.RetryAfter > 15*time.Minute { // a minute of slack
		t.Errorf("the other node got %+v, want a lockout of 15 minutes", got)
	}

	testutil.Must(second.Refund(failuresOf(key), 2))
	// A read that overlaps with the refresh in the background does not lower the debt.
	testutil.Eventually(t, "the first node sees the refund of 2", func() bool { return first.used(key) == 6-2 })
}

// Two nodes share their lockouts through a Redis Cluster, whichever master has the caller.
func testLockoutInCluster(t *testing.T, shards *redisCluster) {
	first := startLockout(t, shards.clientConfig())
	second := startLockout(t, shards.clientConfig())

	for caller := range 10 { // enough to have some on each master
		checkLockoutIsShared(t, first, second, strconv.Itoa(caller))
	}
}

func TestLockoutKeysHaveThePrefixAndExpire(t *testing.T) {
	t.Parallel()
	server := harness.StartRedis(t)
	config := reliableRedisAt(server.Addr)

	checkLockoutIsShared(t, startLockout(t, config), startLockout(t, config), "ann")

	// The key has the prefix, the limit, the caller, and the ms in which one of six tokens an hour is refilled.
	const want = "rate:test:rate:{login:ann}600000"
	if got := server.Client.Keys(t.Context(), "*").Val(); !slices.Equal(got, []string{want}) {
		t.Errorf("Redis has the keys %q, want only %s", got, want)
	}
	if ttl := server.Client.TTL(t.Context(), want).Val(); ttl <= 0 {
		t.Errorf("got the TTL %d, want that the key expires", ttl)
	}
}

// used returns how many failures of a caller the node knows of.
func (l *testLockout) used(key string) int { return testutil.Must(l.State(failuresOf(key))).Used }

// Without Redis, one of three nodes allows a third of the six failures. Afterwards, it reports the two that happened,
// and not the whole limit that they have used up locally.
func TestRedisLearnsTheRealNumberOfFailuresOfAnOutage(t *testing.T) {
	t.Parallel()
	server := harness.StartRedis(t)
	config := reliableRedisAt(server.Addr)
	cutOff := startLockout(t, config)
	other := startLockout(t, config)
	other.login("ann", lockout.Failed) // Redis has one failure, which the report must add to

	cutOff.isLocal.Store(true)
	for i, wantAllowed := range []bool{true, true, false} {
		if got := cutOff.login("ann", lockout.Failed); got.Allowed != wantAllowed {
			t.Errorf("failure %d: got %+v, want allowed: %t", i+1, got, wantAllowed)
		}
	}

	cutOff.isLocal.Store(false)
	testutil.Eventually(t, "both nodes know of 1 + 2 failures", func() bool {
		return other.used("ann") == 3 && cutOff.used("ann") == 3
	})
}

// A caller may fail six times. A node without Redis does not know the caller's count, so it must refuse a refund, and
// still report its own failure later.
func TestRefundWithoutRedisErasesNoFailures(t *testing.T) {
	t.Parallel()
	server := harness.StartRedis(t)
	config := reliableRedisAt(server.Addr)
	cutOff := startLockout(t, config)
	other := startLockout(t, config)
	for range 5 {
		other.login("ann", lockout.Failed)
	}

	// The node without Redis sees the sixth failure, and refuses to refund all six.
	cutOff.isLocal.Store(true)
	cutOff.login("ann", lockout.Failed)
	_, err := cutOff.Refund(failuresOf("ann"), 6)
	if !errors.Is(err, limiter.ErrUsageUnknown) {
		t.Errorf("got %v, want %v", err, limiter.ErrUsageUnknown)
	}

	cutOff.isLocal.Store(false)
	testutil.Eventually(t, "both nodes know of six failures", func() bool {
		return cutOff.used("ann") == 6 && other.used("ann") == 6
	})
}

// After an outage, a node sends Redis the failures that it has counted on its own. It also refreshes its lockouts from
// Redis, but only 100 a second. If 250 failures had to wait among 40,000 lockouts, that would take minutes.
func TestUnsentFailuresDoNotWaitBehindLockouts(t *testing.T) {
	t.Parallel()
	server := harness.StartRedis(t)
	node := startLockout(t, reliableRedisAt(server.Addr))

	node.isLocal.Store(true) // the outage begins
	for i := range 40_000 {
		node.Charge(failuresOf("flood "+strconv.Itoa(i)), 6) // locks the caller out, and leaves nothing to send
	}
	for i := range 250 {
		node.login(strconv.Itoa(i), lockout.Failed)
	}

	// The outage ends. Eventually gives up long before 40,000 lockouts are refreshed, which takes 400 s.
	node.isLocal.Store(false)
	testutil.Eventually(t, "Redis has a key for each of the 250 failed logins", func() bool {
		return server.Client.DBSize(t.Context()).Val() == 250
	})
}

// An operator ends a lockout through another node. The first node must not restore the old lockout when Redis comes
// back empty.
func TestRefundSurvivesARestartOfRedis(t *testing.T) {
	t.Parallel()
	server := harness.StartRedis(t)
	config := reliableRedisAt(server.Addr)
	first := startLockout(t, config)
	second := startLockout(t, config)
	for range 6 { // all the allowed failures, which locks ann out
		first.login("ann", lockout.Failed)
	}

	testutil.Must(second.Refund(failuresOf("ann"), 6))
	testutil.Eventually(t, "a node without requests learns of the refund", func() bool {
		_, isLockedOut := first.Peek(func() lockout.Bucket { return failuresOf("ann") })
		return !isLockedOut
	})

	// Without Redis, the node decides by what it remembers, which must not be the old lockout.
	server.Stop()
	if got := first.login("ann", lockout.Succeeded); !got.Allowed || got.Source != limiter.SourceLocal {
		t.Errorf("during the restart: got %+v, want that the node itself allows the login", got)
	}

	server.Start() // without data and scripts
	testutil.Eventually(t, "Redis admits the caller", func() bool {
		d := first.login("ann", lockout.Succeeded)
		return d.Allowed && d.Source == limiter.SourceRedis
	})
}

func TestLockoutWithAWrongPasswordForRedisCountsLocally(t *testing.T) {
	t.Parallel()
	config := redisAt(harness.StartRedis(t).Addr)
	config.Username = "nobody"
	config.Password = "wrong"

	got := startLockout(t, config).login("ann", lockout.Failed)

	if !got.Allowed || got.Source != limiter.SourceLocal {
		t.Errorf("got %+v, want that the node itself allows the login", got)
	}
}

// distantConn counts round trips, and takes 30 ms for each.
type distantConn struct {
	net.Conn
	roundTrips *atomic.Int64
}

// Write counts a round trip, and delays it.
func (c distantConn) Write(b []byte) (int, error) {
	c.roundTrips.Add(1)
	time.Sleep(30 * time.Millisecond)
	return c.Conn.Write(b)
}

// Concurrent logins are pipelined, up to 128 in one round trip. With a round trip of 30 ms each, 500 logins would keep
// the 16 connections of the pool busy for about a second, which is the longest redis.timeout_ms. The test is not
// parallel, so that the logins start together.
func TestDistantRedisDecidesManyLoginsAtOnce(t *testing.T) {
	var roundTrips atomic.Int64
	config := reliableRedisAt(harness.StartRedis(t).Addr)
	node := startLockoutWithDialer(t, config, func(ctx context.Context, network, addr string) (net.Conn, error) {
		conn, err := (&net.Dialer{}).DialContext(ctx, network, addr)
		return distantConn{Conn: conn, roundTrips: &roundTrips}, err
	})

	var all sync.WaitGroup
	for i := range 500 {
		all.Go(func() {
			got := node.login(strconv.Itoa(i), lockout.Succeeded)
			if !got.Allowed || got.Source != limiter.SourceRedis {
				t.Errorf("login %d: got %+v, want that Redis allows it", i, got)
			}
		})
	}
	all.Wait()

	if got := roundTrips.Load(); got > 100 { // far below one each, with room for handshakes and small batches
		t.Errorf("500 logins took %d round trips, want at most 100", got)
	}
}
