package virtual

import (
	"fmt"
	"net/http"
	"sync"
	"testing"
	"time"

	"github.com/go-api-gateway-pro/gateway/tests/harness/fakeredis"
	"github.com/go-api-gateway-pro/gateway/tests/harness/testutil"
)

func TestRequestsWaitInAQueue(t *testing.T) {
	t.Parallel()
	inBubble(t, respondOK, func(b *bubble) {
		node := b.start(`
routes:
  - path: /x
    upstream: "${UPSTREAM}"
    rate_limit: {key_by: ip, rps: 20, burst: 1, wait_ms: 60000}
`)

		var clients sync.WaitGroup
		for range 5 {
			clients.Go(func() {
				if got := node.get("/x"); got != 200 {
					b.Errorf("got status %d, want 200 after a wait", got)
				}
			})
		}
		clients.Wait()

		// One request gets the burst. Each of the others waits for one more token, which takes 50 ms.
		for _, ms := range []string{"50", "100", "150", "200"} {
			node.expectLog(`"queue_ms":` + ms + ".0,")
		}
	})
}

// The upstream gets no request whose client has given up just before it could start, because the client may send it
// again. The server looks for disconnects only every 250 ms, so this needs a check at the end of the queue.
func TestRequestOfDisconnectedClientIsNotSent(t *testing.T) {
	t.Parallel()
	testutil.RequireDisconnectDetection(t)
	inBubble(t, respondOK, func(b *bubble) {
		node := b.start(`
routes:
  - path: /x
    upstream: "${UPSTREAM}"
    rate_limit: {key_by: ip, rps: 5, burst: 1, wait_ms: 60000}
`)
		node.get("/x") // takes the burst, so the next request waits for 200 ms

		conn, _ := node.dial(getRequest)
		time.Sleep(199 * time.Millisecond)
		b.must(conn.Close())
		time.Sleep(time.Second)

		node.expectLog(`"status":499`, `"queue_ms":200.0,`)
		b.expectReceived(1) // only the first request
	})
}

// checkPassword is an upstream with a login page. It takes 100 ms, and accepts only the password "right".
func checkPassword(w http.ResponseWriter, r *http.Request) {
	time.Sleep(100 * time.Millisecond)
	if r.Header.Get("Authorization") != "Basic right" {
		w.WriteHeader(http.StatusUnauthorized)
	}
}

// loginCluster is three gateways that share a Redis, and allow five wrong passwords.
type loginCluster []*gateway

// startLoginCluster starts three gateways with one Redis. They lock an address out after five wrong passwords.
func (b *bubble) startLoginCluster() (cluster loginCluster, redis *fakeredis.Server) {
	redis = b.startRedis()
	b.members = 3

	for range b.members {
		cluster = append(cluster, b.start(`
routes:
  - path: /login
    upstream: "${UPSTREAM}"
    rate_limit: {key_by: ip, rate: 5, per: hour, cost_from: "status:401,403", block_s: 900, name: login}
`))
	}
	return cluster, redis
}

// login sends a password. The number of the attempt selects the node, round-robin.
func (c loginCluster) login(attempt int, password string) (status int) {
	return c[attempt%len(c)].get("/login", "Authorization", "Basic "+password)
}

// logins is a series of attempts with one password.
type logins struct {
	count      int
	password   string
	wantStatus int
}

// expect sends a password count times, to the three nodes in turn, and checks the status of each response. So a count
// of 3 tries each node once.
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
		cluster, _ := b.startLoginCluster()

		cluster.expect(logins{count: 20, password: "right", wantStatus: 200})
		cluster.expect(logins{count: 5, password: "wrong", wantStatus: 401})
		cluster.expect(logins{count: 3, password: "wrong", wantStatus: 429})
		cluster.expect(logins{count: 3, password: "right", wantStatus: 429})
		b.expectReceived(20 + 5) // none during the lockout

		// An operator ends the lockout on one node. Any refund of five or more clears all failures.
		cluster[0].refund("login", "127.0.0.1", 1000)
		time.Sleep(time.Second) // the other nodes read a lockout from Redis once a second
		cluster.expect(logins{count: 3, password: "right", wantStatus: 200})
		cluster.expect(logins{count: 1, password: "wrong", wantStatus: 401}) // is checked again, not refused
	})
}

// The cost of a login is only known after its response, so an attacker sends all attempts at once. Each node lets only
// its share of the five run at a time. That keeps the total within twice the limit.
func TestParallelFailedLoginsCauseLockout(t *testing.T) {
	t.Parallel()
	inBubble(t, checkPassword, func(b *bubble) {
		cluster, _ := b.startLoginCluster()

		var attackers sync.WaitGroup
		for i := range 1000 {
			attackers.Go(func() { cluster.login(i, fmt.Sprint("wrong", i)) })
		}
		attackers.Wait()

		// A lockout takes at least five failures. Afterwards, each node refuses even the right password.
		if got := b.received.Load(); got < 5 || got > 10 {
			b.Errorf("%d passwords were checked, want 5 to 10: at most twice the limit", got)
		}
		cluster.expect(logins{count: 3, password: "right", wantStatus: 429})
	})
}

// At most five passwords may be checked at a time, because all could be wrong. Further logins are queued, not rejected.
// Each of the three nodes checks one at a time (5/3, rounded down), so its 20 logins take 2 s, of the 10 s that a login
// may wait.
func TestParallelLoginsWait(t *testing.T) {
	t.Parallel()
	inBubble(t, checkPassword, func(b *bubble) {
		cluster, _ := b.startLoginCluster()

		// Each user has a cookie of their own. Logins with the same credentials would be one attempt, and never wait.
		var users sync.WaitGroup
		for i := range 60 {
			users.Go(func() {
				node := cluster[i%len(cluster)]
				got := node.get("/login", "Authorization", "Basic right", "Cookie", fmt.Sprint("user=", i))
				if got != 200 {
					b.Errorf("login %d: got status %d, want 200", i, got)
				}
			})
		}
		users.Wait()
	})
}

// A script is a call to Redis. An attacker who is locked out must not be able to put load on Redis.
func TestLoginCostsOneScriptAndALockoutNone(t *testing.T) {
	t.Parallel()
	inBubble(t, checkPassword, func(b *bubble) {
		cluster, redis := b.startLoginCluster()
		cluster.expect(logins{count: 1, password: "right", wantStatus: 200}) // loads the script

		before := redis.Scripts()
		cluster.expect(logins{count: 50, password: "right", wantStatus: 200})
		if got := redis.Scripts() - before; got != 50 {
			b.Errorf("50 logins have cost %d scripts, want one each", got)
		}

		// Five failures cause the lockout, and the next three attempts show it to each node. A node then trusts that
		// for a second, and the rejections take no virtual time.
		cluster.expect(logins{count: 5, password: "wrong", wantStatus: 401})
		cluster.expect(logins{count: 3, password: "wrong", wantStatus: 429})

		before = redis.Scripts()
		cluster.expect(logins{count: 200, password: "wrong", wantStatus: 429})
		if got := redis.Scripts() - before; got != 0 {
			b.Errorf("200 attempts during a lockout have cost %d scripts, want none", got)
		}
	})
}
