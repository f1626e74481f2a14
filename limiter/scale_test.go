package limiter_test

import (
	"flag"
	"math/rand/v2"
	"strconv"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/go-api-gateway-pro/gateway/limiter"
	"github.com/go-api-gateway-pro/gateway/tests/harness/testutil"
)

// nodes is set by `go run -C tests/system ./bench/scale -only simulation`.
var nodes = flag.String("nodes", "3,10", "numbers of nodes for TestCalmUsersNeedFewScripts")

// Users that stay far below their limit need few scripts. If the load balancer sends each one to the same node, the
// number of nodes does not matter.
func TestCalmUsersNeedFewScripts(t *testing.T) {
	t.Parallel()
	for _, text := range strings.Split(*nodes, ",") {
		n, err := strconv.Atoi(text)
		if err != nil {
			t.Fatal(err)
		}
		roundRobin := scriptsPerRequest(t, n, func(_, request int) int { return request % n })
		byUser := scriptsPerRequest(t, n, func(user, _ int) int { return user % n })
		t.Logf("| %d | %.3f | %.3f |", n, roundRobin, byUser)
		if byUser > .05 || (n <= size && roundRobin > .2) {
			t.Errorf("%d nodes: %.3f scripts per request with round robin, want at most .2 on %d nodes; "+
				"%.3f by user, want at most .05",
				n, roundRobin, size, byUser)
		}
	}
}

// scriptsPerRequest simulates users who send 10 requests per second and may send 100. Users do not affect each other,
// so a few are enough.
func scriptsPerRequest(t *testing.T, nodes int, chooseNode func(user, request int) int) (ratio float64) {
	t.Helper()
	const users, perSecond = 20, 10
	l := &limiter.Limit{ID: "u", Scope: limiter.ScopeUser, Rate: 100, Capacity: 100, Period: time.Second}
	synctest.Test(t, func(t *testing.T) {
		c := newClusterOf(t, nodes)
		rng := rand.New(rand.NewPCG(1, 1))
		requests := 0
		before := 0
		for ms := range 12_000 {
			if ms == 2000 { // the first leases are small
				requests, before = 0, c.redis.Scripts()
			}
			for user := range users {
				if rng.IntN(1000) >= perSecond {
					continue
				}
				requests++
				b := []limiter.Bucket{{Limit: l, Key: strconv.Itoa(user)}}
				if d := c.nodes[chooseNode(user, requests)].limiter.Load().Check(t.Context(), b, nil); !d.Allowed {
					t.Fatalf("%d nodes: after %d ms got %+v, want allowed", nodes, ms, d)
				}
			}
			time.Sleep(time.Millisecond)
		}
		ratio = float64(c.redis.Scripts()-before) / float64(requests)
	})
	return ratio
}

// However a user moves between nodes, the cluster never exceeds the burst and the rate in any interval. It also admits
// nearly as much as one exact bucket.
func TestClusterAdmitsLimitWhenUserMoves(t *testing.T) {
	t.Parallel()
	schedules := testutil.Size[uint64](2, 16)
	worst := 0.
	least := 1.
	sum := 0.
	for seed := range schedules {
		t.Run(testutil.CaseName("seed", seed), func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				c := newCluster(t)
				l := c.moveUser(rand.New(rand.NewPCG(seed, 9)))
				// The stored times are rounded, so a token can come a moment too early.
				excess := c.excess(c.start, float64(l.Rate)) / float64(l.Capacity)
				ratio := float64(c.since(c.start)) / float64(c.exact(l, 1))

				worst = max(worst, excess)
				least = min(least, ratio)
				sum += ratio

				if excess > 1.001 || ratio < .95 {
					t.Errorf("schedule %d, %+v: some period has %.3f bursts beyond the rate, want 1 at most; "+
						"admitted %.3f of the exact bucket, want .95",
						seed, *l, excess, ratio)
				}
			})
		})
	}
	t.Logf("worst period %.3f bursts; admitted %.3f of the exact bucket at least, %.3f on average",
		worst, least, sum/float64(schedules))
}

// moveUser sends the requests of a user to one node, two, or all, in ten phases with pauses. It returns the limit.
func (c *cluster) moveUser(rng *rand.Rand) *limiter.Limit {
	c.t.Helper()
	rate := []int{5, 20, 40, 400}[rng.IntN(4)]
	burst := rate * (1 + 2*rng.IntN(2))
	l := &limiter.Limit{ID: "u", Scope: limiter.ScopeUser, Rate: rate, Capacity: burst, Period: time.Second}
	if rng.IntN(4) == 0 {
		l.Scope = limiter.ScopeGlobal
	}
	for range 10 {
		parts := make([]float64, size)
		switch first := rng.IntN(size); rng.IntN(4) {
		case 0:
			parts = even()
		case 1:
			parts[first], parts[(first+1)%size] = .5, .5
		default:
			parts[first] = 1
		}
		lasts := time.Duration(200+rng.IntN(6000)) * time.Millisecond
		c.load(lasts, max(rate*[]int{1, 8, 30, 100}[rng.IntN(4)]/10, 1), parts, limiter.Bucket{Limit: l, Key: "ann"})
		if rng.IntN(3) == 0 {
			time.Sleep(time.Duration(rng.IntN(8000)) * time.Millisecond)
		}
	}
	c.requests.Wait()
	return l
}
