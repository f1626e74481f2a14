package quota

import (
	"math/rand/v2"
	"testing"
	"testing/synctest"
	"time"

	"github.com/go-api-gateway-pro/gateway/limiter"
	"github.com/go-api-gateway-pro/gateway/tests/harness/fakeredis"
	"github.com/go-api-gateway-pro/gateway/tests/harness/testutil"
)

// referenceQuota is a model of one caller's quota on three nodes, by the rules in DESIGN.md. It uses no code and no
// constant of the package. It has no refunds.
type referenceQuota struct {
	size     int // in tokens, as all amounts
	isStrict bool
	inRedis  int // the usage that Redis has
	nodes    [3]referenceNode
}

// referenceNode is what one node of a [referenceQuota] knows.
type referenceNode struct {
	isInOutage bool
	seen       int       // the usage in the last reply
	repliedAt  time.Time // zero before the first reply
	unreported int       // admitted without a call since that reply
}

// admit decides a request on node i, and charges it if it is admitted.
func (q *referenceQuota) admit(i, cost int) bool {
	node := &q.nodes[i]
	left := q.size - node.seen
	replyAge := time.Since(node.repliedAt)

	// Without Redis, a node admits its part of what was left, or one request if that is more.
	if node.isInOutage {
		share := max(left/len(q.nodes), cost)
		if node.unreported+cost > min(share, left) {
			return false
		}
		node.unreported += cost
		return true
	}

	// For a second, a node trusts a reply by which the request does not fit.
	if cost > left && node.unreported == 0 && replyAge < time.Second {
		return false
	}

	// With write-behind, the nodes share 1/64 of what was left.
	onAllNodes := len(q.nodes) * (node.unreported + cost) // if the others admit as much without a call
	if !q.isStrict && replyAge < 20*time.Second && onAllNodes <= left/64 {
		node.unreported += cost
		return true
	}

	q.report(i)
	if q.inRedis+cost > q.size {
		return false
	}
	q.inRedis += cost
	node.seen = q.inRedis
	return true
}

// report is a call of node i. It restores the usage that Redis has lost, and adds what the node has not reported.
func (q *referenceQuota) report(i int) {
	node := &q.nodes[i]
	q.inRedis = max(q.inRedis, node.seen) + node.unreported

	node.seen = q.inRedis
	node.repliedAt = time.Now()
	node.unreported = 0
}

// Random requests reach three nodes, while these lose Redis and Redis loses its data. Each decision and the final count
// in Redis must equal the model's. The caller gets the whole quota, but no more than twice as much.
func TestQuotaMatchesReference(t *testing.T) {
	t.Parallel()
	for seed := range testutil.Size[uint64](4, 20) {
		t.Run(testutil.CaseName("seed", seed), func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				random := rand.New(rand.NewPCG(seed, 7))
				redis := fakeredis.New(t)
				nodes := startManualCluster(t, redis, 3)
				quota := 50 + random.IntN(500)
				isStrict := seed%2 == 0
				limit := daily(limiter.Limit{Capacity: quota, Strict: isStrict})
				reference := referenceQuota{size: quota, isStrict: isStrict}

				used := 0
				send := func(i, cost int) (isAdmitted bool) {
					before := reference
					want := reference.admit(i, cost)
					got := sendRequest(t, nodes[i], limiter.Bucket{Key: "ann", Cost: cost, Limit: limit})
					if got.Allowed != want {
						t.Fatalf("a cost of %d on node %d: got %+v, want Allowed: %t; the model was %+v",
							cost, i, got, want, before)
					}

					if got.Allowed {
						used += cost
					}
					return got.Allowed
				}

				endOutage := make([]func(), 3) // by node
				returnToRedis := func(i int) {
					endOutage[i]()
					reference.nodes[i].isInOutage = false
					reference.report(i)
				}

				for range 400 {
					i := random.IntN(3)
					isInOutage := reference.nodes[i].isInOutage
					switch percent := random.IntN(100); {
					case percent == 0:
						redis.FlushAll()
						reference.inRedis = 0
					case percent < 5 && !isInOutage:
						endOutage[i] = beginOutage(nodes[i])
						reference.nodes[i].isInOutage = true
					case percent < 10 && isInOutage:
						returnToRedis(i)
					}

					send(i, 1+random.IntN(3))
					synctest.Sleep(time.Duration(random.IntN(50)) * time.Millisecond)
				}

				// All nodes return to Redis, and the caller takes whatever is left on each.
				for i := range nodes {
					if reference.nodes[i].isInOutage {
						returnToRedis(i)
					}
				}
				synctest.Sleep(time.Second) // a node remembers a used-up quota for a second
				for i := range nodes {
					for isAdmitted := true; isAdmitted; {
						isAdmitted = send(i, 1)
					}
				}

				if got := usedInRedis(t, redis, limiter.Bucket{Key: "ann", Limit: limit}); got != reference.inRedis {
					t.Errorf("Redis has counted %d of a quota of %d, want %d", got, quota, reference.inRedis)
				}
				// TestOutagesAddAtMostOneShareForEachNode tests the upper bound more closely.
				if used < quota || used > 2*quota {
					t.Errorf("used %d, want %d to %d", used, quota, 2*quota)
				}
			})
		})
	}
}
