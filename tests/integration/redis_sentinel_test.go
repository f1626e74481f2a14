package integration

import (
	"fmt"
	"path/filepath"
	"strings"
	"testing"

	"github.com/go-api-gateway-pro/gateway/internal/redisclient"
	"github.com/go-api-gateway-pro/gateway/limiter"
	"github.com/go-api-gateway-pro/gateway/tests/harness"
	"github.com/go-api-gateway-pro/gateway/tests/harness/testutil"
)

// sentinelSetup is a master with a replica, and two sentinels that know both.
type sentinelSetup struct {
	t               *testing.T
	master, replica *harness.Redis
	sentinels       []*harness.Redis
}

// startSentinels returns when both sentinels know the replica and each other. They call the master "main".
func startSentinels(t *testing.T) *sentinelSetup {
	t.Helper()
	ports := testutil.Ports(t, 4)
	setup := &sentinelSetup{
		t:       t,
		master:  harness.StartRedisServer(t, ports[0], "--repl-diskless-sync-delay", "0"),
		replica: harness.StartRedisServer(t, ports[1], "--replicaof", "127.0.0.1", fmt.Sprint(ports[0])),
	}
	waitForReplica(t, setup.master, "replicated") // a sentinel looks for replicas only every 10 seconds

	for _, port := range ports[2:] {
		config := filepath.Join(t.TempDir(), "sentinel.conf")
		// Only the test starts a failover, however slowly the master responds.
		text := fmt.Sprintf("sentinel monitor main 127.0.0.1 %d 1\nsentinel down-after-milliseconds main 600000\n",
			ports[0])
		writeFile(t, config, text)
		setup.sentinels = append(setup.sentinels, harness.StartRedisServer(t, port, config, "--sentinel"))
	}

	for _, sentinel := range setup.sentinels {
		testutil.Eventually(t, "the sentinel knows the replica and the other sentinel", func() bool {
			return strings.Contains(sentinel.Info("sentinel"), "slaves=1,sentinels=2")
		})
	}
	return setup
}

// startLimiter runs a limiter. It returns the sentinel that the limiter listens to first, and the other.
func (s *sentinelSetup) startLimiter() (rateLimiter *testLimiter, first, second *harness.Redis) {
	s.t.Helper()
	config := redisclient.DefaultConfig()
	config.Mode = redisclient.ModeSentinel
	config.MasterName = "main"
	config.TimeoutMS = shortTimeout
	config.Addrs = []string{s.sentinels[0].Addr, s.sentinels[1].Addr}
	config.Username = "gateway"
	config.Password = "secret"
	config.SentinelUsername = "gateway"
	config.SentinelPassword = "secret"

	for _, server := range []*harness.Redis{s.master, s.replica} {
		addRedisUser(s.t, server, testRights(s.t))
	}
	for _, sentinel := range s.sentinels {
		addRedisUser(s.t, sentinel, documentedRights(s.t, rightsOfSentinel))
	}

	rateLimiter = startLimiter(s.t, config)
	rateLimiter.waitForRedis()
	testutil.Eventually(s.t, "the limiter listens to a sentinel", func() bool {
		for i, sentinel := range s.sentinels {
			list, err := sentinel.Client.Do(s.t.Context(), "client", "list", "type", "pubsub").Text()
			if err == nil && list != "" {
				first = sentinel
				second = s.sentinels[1-i]
			}
		}
		return first != nil
	})
	return rateLimiter, first, second
}

// failOver makes the replica the master.
func (s *sentinelSetup) failOver(sentinel *harness.Redis) {
	s.t.Helper()
	testutil.Eventually(s.t, "the sentinel starts a failover", func() bool {
		return sentinel.Client.Do(s.t.Context(), "sentinel", "failover", "main").Err() == nil
	})
}

// The master fails, and a sentinel promotes the replica. No request is denied, and the new master is charged for each
// request once: see [checkOutage].
func TestLimiterFollowsSentinelFailover(t *testing.T) {
	t.Parallel()
	harness.Require(t, "Redis Sentinel", "redis-server")
	bucket := limiter.Bucket{Limit: hourly("failover", 1000), Key: "ann"} // room for all requests

	t.Run("MasterIsKilled", func(t *testing.T) {
		t.Parallel()
		setup := startSentinels(t)
		// The sentinel that the limiter does not listen to starts the failover.
		rateLimiter, _, sentinel := setup.startLimiter()

		checkOutage(t, rateLimiter, outage{
			begin: func() {
				waitForReplica(t, setup.master, "replicated") // so that the failover loses no charge
				setup.master.Stop()
			},
			end:     func() { setup.failOver(sentinel) },
			servers: []*harness.Redis{setup.replica},
		}, bucket)
	})

	// Connections to a machine that hangs stay open. The limiter has to leave the old master and its
	// sentinel by itself.
	t.Run("MasterAndSentinelHang", func(t *testing.T) {
		t.Parallel()
		setup := startSentinels(t)
		rateLimiter, hanging, sentinel := setup.startLimiter()

		checkOutage(t, rateLimiter, outage{
			begin: func() {
				waitForReplica(t, setup.master, "replicated")
				setup.master.Pause()
				hanging.Pause()
			},
			end:     func() { setup.failOver(sentinel) },
			servers: []*harness.Redis{setup.replica},
		}, bucket)

		// When the old master is back, the limiter must stay with the new one, which therefore loses tokens.
		before := tokensLeft(t, setup.replica, bucket)
		hanging.Resume()
		setup.master.Resume() // it still acts as the master
		testutil.Eventually(t, "the new master decides", func() bool {
			if rateLimiter.allow(1, bucket) == 0 {
				t.Error("a request was denied after the old master was back")
			}
			return tokensLeft(t, setup.replica, bucket) < before
		})
	})
}
