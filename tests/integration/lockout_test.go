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

// testLockout is one of three nodes.
type testLockout struct {
	*lockout.Lockout

	isLocal atomic.Bool
}

func (*testLockout) CountCall(error) {}

func (*testLockout) CountCheck(limiter.Source, time.Duration) {}

func startLockout(t *testing.T, c redisclient.Config, dial redisclient.DialFunc) *testLockout {
	t.Helper()
	c.KeyPrefix = "rate:test"
	client, err := redisclient.New(c, dial)
	if err != nil {
		t.Fatal(err)
	}

	start := time.Now()
	health := redisclient.NewHealth(client, redisclient.HealthOptions{
		Now: func() int64 { return int64(time.Since(start)) },
	})
	l := &testLockout{}
	l.Lockout = lockout.New(lockout.Options{
		Redis:   client,
		Health:  health,
		Metrics: l,
		Cluster: func() limiter.ClusterView { return limiter.ClusterView{Members: 3, Local: l.isLocal.Load()} },
	})
	t.Cleanup(func() {
		l.Close()
		_ = client.Close()
	})
	return l
}

func failuresOf(key string) lockout.Bucket {
	limit := &limiter.Limit{ID: "login", Scope: limiter.ScopeIP, Rate: 6, Capacity: 6, Period: time.Hour}
	return lockout.Bucket{Limit: limit, Key: key, Block: 15 * time.Minute}
}

func (l *testLockout) login(key string, outcome lockout.Outcome) limiter.Decision {
	a, _ := l.Begin(failuresOf(key), lockout.Request{CanFail: true})
	defer a.End(outcome)
	return a.Check()
}

// checkLockoutIsShared uses every command that the package sends.
func checkLockoutIsShared(t *testing.T, first, second *testLockout, key string) {
	t.Helper()
	for i := range 6 {
		if d := first.login(key, lockout.Failed); !d.Allowed || d.Remaining != 5-i || d.Source != limiter.SourceRedis {
			t.Fatalf("failure %d of %s: got %+v", i+1, key, d)
		}
	}

	d := second.login(key, lockout.Succeeded)
	if d.Allowed || d.RetryAfter < 14*time.Minute || d.RetryAfter > 15*time.Minute {
		t.Errorf("the other node got %+v, want a lockout of 15 minutes", d)
	}

	testutil.Must(second.Refund(failuresOf(key), 2))
	// A read that overlaps with the refresh in the background does not lower the debt.
	testutil.Eventually(t, "the first node sees the refund of 2", func() bool { return first.used(key) == 4 })
}

func testLockoutInCluster(t *testing.T, c *redisCluster) {
	config := redisclient.DefaultConfig()
	config.Mode = redisclient.ModeCluster
	config.Addrs = testutil.Addresses(c.ports[:2])
	config.Username = "gateway"
	config.Password = "secret"
	config.TimeoutMS = noTimeout

	first := startLockout(t, config, nil)
	second := startLockout(t, config, nil)

	for i := range 10 { // on all masters
		checkLockoutIsShared(t, first, second, strconv.Itoa(i))
	}
}

func TestLockoutKeysHaveThePrefixAndExpire(t *testing.T) {
	t.Parallel()
	server := harness.StartRedis(t)
	c := reliableRedisAt(server.Addr)

	checkLockoutIsShared(t, startLockout(t, c, nil), startLockout(t, c, nil), "ann")

	const want = "rate:test:rate:{login:ann}600000"
	got := server.Client.Keys(t.Context(), "*").Val()
	if !slices.Equal(got, []string{want}) || server.Client.TTL(t.Context(), want).Val() <= 0 {
		t.Errorf("Redis has the keys %q, want %s with an expiry", got, want)
	}
}

func (l *testLockout) used(key string) int { return testutil.Must(l.State(failuresOf(key))).Used }

func TestRedisLearnsTheRealNumberOfFailuresOfAnOutage(t *testing.T) {
	t.Parallel()
	server := harness.StartRedis(t)
	c := reliableRedisAt(server.Addr)
	cutOff := startLockout(t, c, nil)
	other := startLockout(t, c, nil)
	other.login("ann", lockout.Failed)

	cutOff.isLocal.Store(true)
	for i := range 3 {
		if d := cutOff.login("ann", lockout.Failed); d.Allowed != (i < 2) {
			t.Errorf("failure %d got %+v, want that a third of 6 is allowed", i+1, d)
		}
	}

	cutOff.isLocal.Store(false)
	testutil.Eventually(t, "both nodes know of three failures", func() bool {
		return other.used("ann") == 3 && cutOff.used("ann") == 3
	})
}

func TestRefundWithoutRedisErasesNoFailures(t *testing.T) {
	t.Parallel()
	server := harness.StartRedis(t)
	c := reliableRedisAt(server.Addr)
	cutOff := startLockout(t, c, nil)
	other := startLockout(t, c, nil)
	for range 5 {
		other.login("ann", lockout.Failed)
	}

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

// In random order, 100 per second, the reports would take minutes.
func TestUnsentFailuresDoNotWaitBehindLockouts(t *testing.T) {
	t.Parallel()
	server := harness.StartRedis(t)
	l := startLockout(t, reliableRedisAt(server.Addr), nil)

	l.isLocal.Store(true)
	for i := range 40_000 {
		l.Charge(failuresOf("flood "+strconv.Itoa(i)), 6)
	}
	for i := range 250 {
		l.login(strconv.Itoa(i), lockout.Failed)
	}

	l.isLocal.Store(false)
	testutil.Eventually(t, "Redis knows of all failures", func() bool {
		return server.Client.DBSize(t.Context()).Val() == 250
	})
}

func TestRefundSurvivesARestartOfRedis(t *testing.T) {
	t.Parallel()
	server := harness.StartRedis(t)
	c := reliableRedisAt(server.Addr)
	first := startLockout(t, c, nil)
	second := startLockout(t, c, nil)
	for range 6 {
		first.login("ann", lockout.Failed)
	}

	testutil.Must(second.Refund(failuresOf("ann"), 6))
	testutil.Eventually(t, "a node without requests learns of the refund", func() bool {
		_, isLockedOut := first.Peek(func() lockout.Bucket { return failuresOf("ann") })
		return !isLockedOut
	})

	server.Stop()
	if d := first.login("ann", lockout.Succeeded); !d.Allowed || d.Source != limiter.SourceLocal {
		t.Errorf("during the restart: got %+v", d)
	}

	server.Start() // without data and scripts
	testutil.Eventually(t, "Redis admits the caller", func() bool {
		d := first.login("ann", lockout.Succeeded)
		return d.Allowed && d.Source == limiter.SourceRedis
	})
}

func TestLockoutWithAWrongPasswordForRedisCountsLocally(t *testing.T) {
	t.Parallel()
	c := redisAt(harness.StartRedis(t).Addr)
	c.Username = "nobody"
	c.Password = "wrong"

	if d := startLockout(t, c, nil).login("ann", lockout.Failed); !d.Allowed || d.Source != limiter.SourceLocal {
		t.Errorf("got %+v", d)
	}
}

// distantConn counts round trips, and takes 30 ms for each.
type distantConn struct {
	net.Conn
	roundTrips *atomic.Int64
}

func (c distantConn) Write(b []byte) (int, error) {
	c.roundTrips.Add(1)
	time.Sleep(30 * time.Millisecond)
	return c.Conn.Write(b)
}

// Concurrent logins are pipelined. With a round trip each, these would take two seconds, and half of them would exceed
// the longest redis.timeout_ms. The test is not parallel, so that the logins start together.
func TestDistantRedisDecidesManyLoginsAtOnce(t *testing.T) {
	var roundTrips atomic.Int64
	c := reliableRedisAt(harness.StartRedis(t).Addr)
	l := startLockout(t, c, func(ctx context.Context, network, addr string) (net.Conn, error) {
		conn, err := (&net.Dialer{}).DialContext(ctx, network, addr)
		return distantConn{Conn: conn, roundTrips: &roundTrips}, err
	})

	var all sync.WaitGroup
	for i := range 500 {
		all.Go(func() {
			if d := l.login(strconv.Itoa(i), lockout.Succeeded); !d.Allowed || d.Source != limiter.SourceRedis {
				t.Errorf("login %d: got %+v", i, d)
			}
		})
	}
	all.Wait()

	if got := roundTrips.Load(); got > 100 {
		t.Errorf("500 logins took %d round trips, want at most 100", got)
	}
}
