package virtual

import (
	"fmt"
	"net/http"
	"sync"
	"testing"
	"time"

	"github.com/go-api-gateway-pro/gateway/internal/redisclient"
	"github.com/go-api-gateway-pro/gateway/tests/harness/fakeredis"
	"github.com/go-api-gateway-pro/gateway/tests/harness/testutil"
)

func TestRequestsWaitInAQueue(t *testing.T) {
	t.Parallel()
	inBubble(t, nil, func(b *bubble) {
		g := b.start(`routes:
  - {path: /x, upstream: "${UPSTREAM}", rate_limit: {key_by: ip, rps: 20, burst: 1, wait_ms: 60000}}`)

		var all sync.WaitGroup
		for range 5 {
			all.Go(func() {
				if got := g.get("/x"); got != 200 {
					b.Errorf("got status %d, want 200 after a wait", got)
				}
			})
		}
		all.Wait()

		for _, ms := range []string{"50", "100", "150", "200"} {
			g.expectLog(`"queue_ms":` + ms)
		}
	})
}

// The log tells the time of the upstream from the wait for a connection, and from the backoff between two tries.
func TestAccessLogSaysWhereTheTimeWent(t *testing.T) {
	t.Parallel()
	inBubble(t, func(w http.ResponseWriter, r *http.Request) {
		time.Sleep(300 * time.Millisecond)
		if r.URL.Path == "/fails" {
			w.WriteHeader(http.StatusBadGateway)
		}
	}, func(b *bubble) {
		g := b.start(`routes:
  - path: "/*"
    upstream: "${UPSTREAM}"
    connections: {max: 1, max_per_client: 2, wait_ms: 1000}
    retry: {attempts: 1, backoff_ms: 100}`)

		var all sync.WaitGroup
		for range 2 {
			all.Go(func() { g.get("/x") })
		}
		all.Wait()
		g.expectLog(`"duration_ms":300,`, `"upstream_ms":300,"queue_ms":0,`)
		g.expectLog(`"duration_ms":600,`, `"upstream_ms":300,"queue_ms":300,`)

		g.get("/fails")
		g.expectLog(`"tries":2`, `"upstream_ms":600,"queue_ms":0,`)
	})
}

// The upstream gets no request whose client has given up just before it could start, because the client may send it
// again.
func TestRequestOfDisconnectedClientIsNotSent(t *testing.T) {
	t.Parallel()
	testutil.RequireDisconnectDetection(t)
	inBubble(t, nil, func(b *bubble) {
		g := b.start(`routes:
  - {path: /x, upstream: "${UPSTREAM}", rate_limit: {key_by: ip, rps: 5, burst: 1, wait_ms: 60000}}`)
		g.get("/x")

		client, _ := g.dial(get + "\r\n")
		time.Sleep(199 * time.Millisecond)
		b.must(client.Close())
		time.Sleep(time.Second)

		g.expectLog(`"status":499`, `"queue_ms":200`)
		if got := b.received.Load(); got != 1 {
			b.Errorf("the upstream got %d requests, want only the first one", got)
		}
	})
}

// withRedis gives all gateways that start later one Redis.
func (b *bubble) withRedis() *fakeredis.Server {
	server := fakeredis.New(b)
	b.redis = func() *redisclient.Client { return server.Connect("") }
	return server
}

// checkPassword is a login page.
func checkPassword(w http.ResponseWriter, r *http.Request) {
	time.Sleep(100 * time.Millisecond)
	if r.Header.Get("Authorization") != "Basic right" {
		w.WriteHeader(http.StatusUnauthorized)
	}
}

// loginCluster is three gateways that share a Redis, and allow five wrong passwords.
type loginCluster []*gateway

func (b *bubble) startLoginCluster() (c loginCluster, redis *fakeredis.Server) {
	redis = b.withRedis()
	b.members = 3

	for range b.members {
		c = append(c, b.start(`routes:
  - path: /login
    upstream: "${UPSTREAM}"
    rate_limit: {key_by: ip, rate: 5, per: hour, cost_from: "status:401,403", block_s: 900, name: login}`))
	}
	return c, redis
}

func (c loginCluster) login(node int, password string) (status int) {
	return c[node%len(c)].get("/login", "Authorization", "Basic "+password)
}

// logins is a series of attempts with one password.
type logins struct {
	count      int
	password   string
	wantStatus int
}

// expect sends a password to one node after the other.
func (c loginCluster) expect(l logins) {
	c[0].Helper()
	for i := range l.count {
		if got := c.login(i, l.password); got != l.wantStatus {
			c[0].Errorf("attempt %d with the %s password: got status %d, want %d", i, l.password, got, l.wantStatus)
		}
	}
}

// A client that sends five wrong passwords is locked out on all nodes, even with the right password. Successful logins
// do not count.
func TestLockoutAppliesOnAllNodes(t *testing.T) {
	t.Parallel()
	inBubble(t, checkPassword, func(b *bubble) {
		c, _ := b.startLoginCluster()
		c.expect(logins{count: 20, password: "right", wantStatus: 200})
		c.expect(logins{count: 5, password: "wrong", wantStatus: 401})
		c.expect(logins{count: 3, password: "wrong", wantStatus: 429})
		c.expect(logins{count: 3, password: "right", wantStatus: 429})
		if got := b.received.Load(); got != 25 {
			b.Errorf("the application has checked %d passwords, want 25", got)
		}

		c[0].refund("login", "127.0.0.1", 1000)
		time.Sleep(time.Second) // until the other nodes read the lockout again
		c.expect(logins{count: 3, password: "right", wantStatus: 200})
		c.expect(logins{count: 1, password: "wrong", wantStatus: 401})
	})
}

func TestParallelFailedLoginsCauseLockout(t *testing.T) {
	t.Parallel()
	inBubble(t, checkPassword, func(b *bubble) {
		c, _ := b.startLoginCluster()
		var all sync.WaitGroup
		for i := range 1000 {
			all.Go(func() { c.login(i, fmt.Sprint("wrong", i)) })
		}
		all.Wait()
		if got := b.received.Load(); got < 5 || got > 10 {
			b.Errorf("%d passwords were checked, want 5 to 10: at most twice the limit", got)
		}
		c.expect(logins{count: 3, password: "right", wantStatus: 429})
	})
}

// Concurrent logins from one address are queued, and none is rejected.
func TestParallelLoginsWait(t *testing.T) {
	t.Parallel()
	inBubble(t, checkPassword, func(b *bubble) {
		c, _ := b.startLoginCluster()
		var all sync.WaitGroup
		for i := range 60 {
			all.Go(func() {
				if got := c.login(i, "right"); got != 200 {
					b.Errorf("login %d: got status %d, want 200", i, got)
				}
			})
		}
		all.Wait()
	})
}

func TestRedisCallsPerLogin(t *testing.T) {
	t.Parallel()
	inBubble(t, checkPassword, func(b *bubble) {
		c, redis := b.startLoginCluster()
		c.expect(logins{count: 1, password: "right", wantStatus: 200}) // loads the script

		before := redis.Scripts()
		c.expect(logins{count: 50, password: "right", wantStatus: 200})
		if got := redis.Scripts() - before; got != 50 {
			b.Errorf("50 logins have cost %d scripts, want one each", got)
		}

		c.expect(logins{count: 5, password: "wrong", wantStatus: 401})
		c.expect(logins{count: 3, password: "wrong", wantStatus: 429})
		before = redis.Scripts()
		c.expect(logins{count: 200, password: "wrong", wantStatus: 429})
		if got := redis.Scripts() - before; got != 0 {
			b.Errorf("200 attempts during a lockout have cost %d scripts, want none", got)
		}
	})
}
