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
	for text := range strings.SplitSeq(*nodes, ",") {
		nodeCount, err := strconv.Atoi(text)
		if err != nil {
			t.Fatal(err)
		}

		roundRobin := measureScriptsPerRequest(t, nodeCount, func(_, request int) int { return request % nodeCount })
		byUser := measureScriptsPerRequest(t, nodeCount, func(user, _ int) int { return user % nodeCount })
		t.Logf("| %d | %.3f | %.3f |", nodeCount, roundRobin, byUser) // a row of the benchmark's table

		if byUser > .05 { // one call admits 25 requests (its own and a lease of 24), so .04 and some slack
			t.Errorf("%d nodes: %.3f scripts per request if balanced by user, want at most .05", nodeCount, byUser)
		}
		// Round robin splits the leases among the nodes. The .2 is a chosen budget for small clusters.
		if nodeCount <= 3 && roundRobin > .2 { // more nodes get smaller leases, and have no bound
			t.Errorf("%d nodes: %.3f scripts per request with round robin, want at most .2", nodeCount, roundRobin)
		}
	}
}

// measureScriptsPerRequest simulates users who send 10 requests per second and may send 100. Users do not affect each
// other, so a few are enough.
func measureScriptsPerRequest(t *testing.T, nodes int, chooseNode func(user, request int) int) (ratio float64) {
	t.Helper()
	const users, requestsPerSecond = 20, 10
	limit := perSecond(limiter.Limit{Scope: limiter.ScopeUser, Rate: 100, Capacity: 100})

	synctest.Test(t, func(t *testing.T) {
		cluster := startCluster(t, nodes)
		random := rand.New(rand.NewPCG(1, 1))
		send := func(lasts time.Duration) (requests int) {
			for range lasts / time.Millisecond {
				for user := range users {
					if random.IntN(1000) >= requestsPerSecond {
						continue
					}
					requests++

					node := cluster.nodes[chooseNode(user, requests)]
					if got := node.sendRequest(t, limiter.Bucket{Key: strconv.Itoa(user), Limit: limit}); !got.Allowed {
						t.Fatalf("%d nodes: after %s got %+v, want allowed", nodes, time.Since(cluster.start), got)
					}
				}
				time.Sleep(time.Millisecond)
			}
			return requests
		}
		send(2 * time.Second) // does not count, because the first leases are small

		scriptsBefore := cluster.redis.Scripts()
		requests := send(10 * time.Second)
		ratio = float64(cluster.redis.Scripts()-scriptsBefore) / float64(requests)
	})
	return ratio
}

// However a user moves between nodes, the cluster never exceeds the burst and the rate in any interval. It also admits
// nearly as much as one exact bucket.
func TestClusterAdmitsLimitWhenUserMoves(t *testing.T) {
	t.Parallel()
	for seed := range testutil.Size[uint64](2, 16) {
		t.Run(testutil.CaseName("seed", seed), func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				cluster := startCluster(t, size)
				random := rand.New(rand.NewPCG(seed, 9))
				limit := randomLimit(random)
				ann := limiter.Bucket{Key: "ann", Limit: limit}

				// Ann sends in ten phases of up to 6 s, and pauses for up to 8 s after a third of them.
				for range 10 {
					spread := randomSpread(random)
					lasts := time.Duration(200+random.IntN(6000)) * time.Millisecond
					percentOfRate := []int{10, 80, 300, 1000}[random.IntN(4)]
					demand := max(limit.Rate*percentOfRate/100, 1)
					cluster.send(load{bucket: ann, perSecond: demand, spread: spread}, lasts)

					if random.IntN(3) == 0 {
						time.Sleep(time.Duration(random.IntN(8000)) * time.Millisecond)
					}
				}
				cluster.requests.Wait()

				// The most that any interval admits beyond its refill, as a multiple of the burst.
				bursts := cluster.largestBurstSince(cluster.start, float64(limit.Rate)) / float64(limit.Capacity)
				ratio := float64(cluster.admittedSince(cluster.start)) / float64(cluster.admittedByExactBucket(ann))
				t.Logf("worst period %.3f bursts; admitted %.3f of the exact bucket", bursts, ratio)
				if bursts > 1.001 { // the stored times are rounded, so a token can come a moment too early
					t.Errorf("%+v: some period has %.3f bursts beyond the rate, want at most 1", *limit, bursts)
				}
				if ratio < .95 { // chosen slack for tokens that are leased to a node that ann has left
					t.Errorf("%+v: admitted %.3f of the exact bucket, want at least .95", *limit, ratio)
				}
			})
		})
	}
}

// randomLimit returns a rate of 5 to 400 a second, whose burst lasts for one or three seconds. A quarter of the limits
// are global, and the others are per user.
func randomLimit(random *rand.Rand) *limiter.Limit {
	limit := limiter.Limit{Scope: limiter.ScopeUser, Rate: []int{5, 20, 40, 400}[random.IntN(4)]}
	limit.Capacity = limit.Rate * []int{1, 3}[random.IntN(2)]
	if random.IntN(4) == 0 {
		limit.Scope = limiter.ScopeGlobal
	}
	return perSecond(limit)
}

// randomSpread returns a spread over one node, two, or all three.
func randomSpread(random *rand.Rand) []float64 {
	spread := make([]float64, size)
	first := random.IntN(size)

	switch random.IntN(4) {
	case 0:
		return []float64{1. / 3, 1. / 3, 1. / 3}
	case 1:
		spread[first] = .5
		spread[(first+1)%size] = .5
	default:
		spread[first] = 1
	}
	return spread
}
