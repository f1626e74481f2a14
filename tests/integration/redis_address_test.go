package integration

import (
	"context"
	"strconv"
	"sync"
	"testing"

	"github.com/redis/go-redis/v9"
	"github.com/rs/zerolog"

	"github.com/go-api-gateway-pro/gateway/internal/redisclient"
	"github.com/go-api-gateway-pro/gateway/tests/harness"
	"github.com/go-api-gateway-pro/gateway/tests/harness/testutil"
)

// movingRedis is an address that can pass from one server to another, as a Kubernetes Service can, and a client for it.
type movingRedis struct {
	t         *testing.T
	old, next *harness.Redis
	move      func() // sends new connections to next

	client *redisclient.Client
	health *redisclient.Health // does not run, so the test makes each recovery attempt
	log    *testutil.Buffer
}

// startMovingRedis starts both servers, with the address at the old one. protocol is "TCP" or "TLS".
func startMovingRedis(t *testing.T, protocol string) *movingRedis {
	t.Helper()
	harness.Require(t, "an address that passes to another Redis", "redis-server")

	config := redisclient.DefaultConfig()
	start := func() (server *harness.Redis, addr string) {
		server = harness.StartRedisServer(t, testutil.Ports(t, 1)[0])
		return server, server.Addr
	}
	if protocol == "TLS" {
		requireRedisSetting(t, "Redis over TLS", "tls-port")
		certificate, key := testutil.WriteCertificate(t, t.TempDir(), "redis")
		config.TLS = redisclient.TLSConfig{Enabled: true, CAFile: certificate}
		start = func() (server *harness.Redis, addr string) {
			ports := testutil.Ports(t, 2)
			server = harness.StartRedisServer(t, ports[0], "--tls-port", strconv.Itoa(ports[1]),
				"--tls-auth-clients", "no", "--tls-cert-file", certificate, "--tls-key-file", key)
			return server, testutil.Loopback(ports[1])
		}
	}

	old, oldAddr := start()
	next, nextAddr := start()
	relay := harness.StartRelay(t, oldAddr)
	config.Addrs = []string{relay.Addr}
	client := newRedisClient(t, config)

	log := new(testutil.Buffer)
	options := redisclient.HealthOptions{Now: func() int64 { return 0 }, Log: zerolog.New(log)}

	return &movingRedis{
		t:      t,
		old:    old,
		next:   next,
		move:   func() { relay.SetTarget(nextAddr) },
		client: client,
		health: redisclient.NewHealth(client, options),
		log:    log,
	}
}

// openBreaker reports the error of call until Redis counts as down. That takes five failures. The test fails if they do
// not open the breaker.
func (m *movingRedis) openBreaker(call func() error) {
	m.t.Helper()
	for range redisclient.FailuresToOpen {
		m.health.Report(call())
	}
	if m.health.IsAvailable() {
		m.t.Fatal("the breaker is still closed")
	}
}

// write sends one command that a full Redis refuses.
func (m *movingRedis) write() error { return m.client.Incr(m.t.Context(), "writes").Err() }

// writeOnEveryConn writes once on each connection that the pool can hold, and returns how many writes have failed.
func (m *movingRedis) writeOnEveryConn() (failed int) {
	for range redisclient.MaxConns {
		conn := m.client.UniversalClient.(*redis.Client).Conn()
		defer conn.Close() // only at the end, so that the next write needs another connection

		err := conn.Incr(m.t.Context(), "writes").Err()
		if err != nil {
			failed++
		}
	}
	return failed
}

// An operator replaces a full Redis behind the same address. Open connections still lead to the old server, so the
// client must replace all of them.
func TestClientLeavesFullRedisWhoseAddressHasMoved(t *testing.T) {
	t.Parallel()
	for _, protocol := range []string{"TCP", "TLS"} {
		t.Run(protocol, func(t *testing.T) {
			t.Parallel()
			moving := startMovingRedis(t, protocol)

			moving.old.Configure("maxmemory", "1") // one byte, so Redis is full and refuses writes
			moving.openBreaker(moving.write)
			if moving.health.Recover(t.Context()) {
				t.Fatal("a full Redis counts as available")
			}

			// Fill the pool with connections to the old server that are newer than that attempt. They must go too.
			moving.writeOnEveryConn()

			moving.move()
			if !moving.health.Recover(t.Context()) {
				t.Fatalf("the recovery has failed: %s", moving.health.Failure())
			}
			if failed := moving.writeOnEveryConn(); failed > 0 {
				t.Errorf("%d connections have stayed with the old server", failed)
			}
		})
	}
}

// A subscription has a connection of its own, which must move to the new server too.
func TestSubscriptionLeavesFullRedisWhoseAddressHasMoved(t *testing.T) {
	t.Parallel()
	moving := startMovingRedis(t, "TCP")
	hasSubscriber := func(server *harness.Redis) func() bool {
		return func() bool {
			receivers := server.Client.Publish(t.Context(), moving.client.Prefix+"news", "hello").Val()
			return receivers == 1
		}
	}

	ctx, cancel := context.WithCancel(t.Context())
	var listening sync.WaitGroup
	listening.Go(func() { moving.client.Listen(ctx, "news", zerolog.Nop(), func(string) {}) })
	defer listening.Wait()
	defer cancel()
	testutil.Eventually(t, "the old server has the subscription", hasSubscriber(moving.old))

	moving.old.Configure("maxmemory", "1") // one byte, so Redis is full and refuses writes
	moving.openBreaker(moving.write)
	moving.move()
	moving.health.Recover(t.Context())

	testutil.Eventually(t, "the new server has the subscription", hasSubscriber(moving.next))
}

// Only a refused call is a reason for new connections. Nodes that moved for any other would split the counts.
func TestClientStaysWithRedisThatAcceptsWrites(t *testing.T) {
	t.Parallel()
	moving := startMovingRedis(t, "TCP")
	moving.writeOnEveryConn() // fills the pool with connections to the old server

	// The outage has another cause than a refusal.
	moving.openBreaker(func() error { return redis.ErrClosed })
	moving.move()
	if !moving.health.Recover(t.Context()) {
		t.Fatalf("the recovery has failed: %s", moving.health.Failure())
	}

	// The recovery has written its probe to the old server.
	if keys := moving.next.Client.DBSize(t.Context()).Val(); keys > 0 {
		t.Errorf("the new server has %d keys, want none", keys)
	}
}

// After a change of the password, only the old connections work.
func TestClientKeepsConnectionsThatItCannotReplace(t *testing.T) {
	t.Parallel()
	moving := startMovingRedis(t, "TCP")
	moving.writeOnEveryConn() // fills the pool

	// Redis is full for a moment, which would normally make the client replace its connections.
	moving.old.Configure("requirepass", "new") // open connections stay logged in
	moving.old.Configure("maxmemory", "1")     // one byte
	moving.openBreaker(moving.write)
	moving.old.Configure("maxmemory", "0") // no limit

	if !moving.health.Recover(t.Context()) {
		t.Errorf("the recovery has failed: %s", moving.health.Failure())
	}
	if moving.log.Line("new connections fail", "NOAUTH", "redis.password") == "" {
		t.Errorf("the log does not say why the connections stay:\n%s", moving.log)
	}
}
