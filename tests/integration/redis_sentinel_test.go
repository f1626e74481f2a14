package integration

import (
	"fmt"
	"os"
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

func startSentinels(t *testing.T) *sentinelSetup {
	t.Helper()
	ports := testutil.Ports(t, 4)
	s := &sentinelSetup{
		t:       t,
		master:  harness.StartRedisServer(t, ports[0], "--repl-diskless-sync-delay", "0"),
		replica: harness.StartRedisServer(t, ports[1], "--replicaof", "127.0.0.1", fmt.Sprint(ports[0])),
	}
	waitForReplica(t, s.master, "replicated") // a sentinel looks for replicas only every 10 seconds

	for _, port := range ports[2:] {
		config := filepath.Join(t.TempDir(), "sentinel.conf")
		// Only the test starts a failover, however slowly the master responds.
		text := fmt.Sprintf("sentinel monitor main 127.0.0.1 %d 1\nsentinel down-after-milliseconds main 600000\n",
			ports[0])
		if err := os.WriteFile(config, []byte(text), 0o600); err != nil {
			t.Fatal(err)
		}
		s.sentinels = append(s.sentinels, harness.StartRedisServer(t, port, config, "--sentinel"))
	}

	for _, sentinel := range s.sentinels {
		testutil.Eventually(t, "the sentinel knows the replica and the other sentinel", func() bool {
			return strings.Contains(sentinel.Info("sentinel"), "slaves=1,sentinels=2")
		})
	}
	return s
}

// startLimiter runs a limiter. It returns the sentinel that the limiter listens to first, and the other.
func (s *sentinelSetup) startLimiter() (l *testLimiter, first, second *harness.Redis) {
	s.t.Helper()
	c := redisclient.DefaultConfig()
	c.Mode = redisclient.ModeSentinel
	c.MasterName = "main"
	c.TimeoutMS = shortTimeout
	c.Addrs = []string{s.sentinels[0].Addr, s.sentinels[1].Addr}
	c.Username = "gateway"
	c.Password = "secret"
	c.SentinelUsername = "gateway"
	c.SentinelPassword = "secret"

	for _, server := range []*harness.Redis{s.master, s.replica} {
		addRedisUser(s.t, server, testRights(s.t))
	}
	for _, sentinel := range s.sentinels {
		addRedisUser(s.t, sentinel, documentedRights(s.t, rightsOfSentinel))
	}

	l = startLimiter(s.t, c, nil)
	l.waitForRedis()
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
	return l, first, second
}

// failOver makes the replica the master.
func (s *sentinelSetup) failOver(sentinel *harness.Redis) {
	s.t.Helper()
	testutil.Eventually(s.t, "the sentinel starts a failover", func() bool {
		return sentinel.Client.Do(s.t.Context(), "sentinel", "failover", "main").Err() == nil
	})
}

func TestLimiterFollowsSentinelFailover(t *testing.T) {
	t.Parallel()
	harness.Require(t, "Redis Sentinel", "redis-server")
	b := limiter.Bucket{Limit: hourly("failover", 1000), Key: "ann"}

	t.Run("MasterIsKilled", func(t *testing.T) {
		t.Parallel()
		s := startSentinels(t)
		l, _, sentinel := s.startLimiter()

		checkOutage(t, l, outage{
			begin: func() {
				waitForReplica(t, s.master, "replicated")
				s.master.Stop()
			},
			end:     func() { s.failOver(sentinel) },
			servers: []*harness.Redis{s.replica},
		}, b)
	})

	// Connections to a machine that hangs stay open. The limiter has to leave the old master and its
	// sentinel by itself.
	t.Run("MasterAndSentinelHang", func(t *testing.T) {
		t.Parallel()
		s := startSentinels(t)
		l, hanging, sentinel := s.startLimiter()

		checkOutage(t, l, outage{
			begin: func() {
				waitForReplica(t, s.master, "replicated")
				s.master.Pause()
				hanging.Pause()
			},
			end:     func() { s.failOver(sentinel) },
			servers: []*harness.Redis{s.replica},
		}, b)

		before := tokensLeft(t, s.replica, b)
		hanging.Resume()
		s.master.Resume() // it still acts as the master
		testutil.Eventually(t, "the new master decides", func() bool {
			if l.allow(1, b) == 0 {
				t.Error("a request was denied after the old master was back")
			}
			return tokensLeft(t, s.replica, b) < before
		})
	})
}
