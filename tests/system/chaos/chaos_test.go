//go:build linux

package chaos

import (
	"flag"
	"fmt"
	"math/rand/v2"
	"slices"
	"syscall"
	"testing"
	"time"
)

var (
	firstSeed = flag.Uint64("first-seed", 1, "seed of the first random schedule")
	seeds     = flag.Uint64("seeds", 2, "number of random schedules")
	steps     = flag.Int("steps", 60, "number of faults, repairs and changes in each schedule")
)

const maxFaults = 4 // at the same time

// Under a random schedule of faults, repairs and changes, the cluster keeps the rules in doc.go: it loses no
// acknowledged change while a copy survives, and admits no more than the limits allow. The checkers judge each event as
// it is recorded, and settle checks the final state. With an odd seed, each crash of Redis loses its recent writes.
func TestRandomFaults(t *testing.T) {
	t.Parallel()
	for seed := *firstSeed; seed < *firstSeed+*seeds; seed++ {
		t.Run(fmt.Sprint("seed=", seed), func(t *testing.T) {
			c := startCluster(t, []persistence{appendOnly, stockSettings}[seed%2])
			random := rand.New(rand.NewPCG(seed, 0))
			// The first faults already have something to lose, and the first deletions something to delete.
			c.insist(c.nodes[0], c.addKey, c.addKey, c.addKey, c.revoke, c.blockUser, c.blockAddress, c.override)

			changes := append(c.accessChanges(), c.purge)
			var repairs []func()
			for range *steps {
				// Of ten steps, about three are faults, two are repairs, one is a race, and the rest are changes.
				switch dice := random.IntN(10); {
				case dice < 3 && len(repairs) < maxFaults:
					repairs = append(repairs, c.injectFault(random))
				case dice < 5 && len(repairs) > 0:
					i := random.IntN(len(repairs))
					repairs[i]()
					repairs = slices.Delete(repairs, i, i+1)
				case dice == 9:
					c.runRace(c.drawRace(random))
				default:
					m := c.nodes[random.IntN(len(c.nodes))]
					change := changes[random.IntN(len(changes))]
					if m.process != nil && !m.paused {
						change(m)
					}
				}

				// Half of the steps follow at once, such as a crash right after an answer. During a pause, callers use
				// the limits. A few pauses are long, so some faults outlast the 5 to 12 s of failure detection.
				pausesMS := []time.Duration{0, 0, 0, 0, 0, 50, 200, 500, 1000, 4000}
				if pause := pausesMS[random.IntN(10)]; pause > 0 {
					c.observe()
					c.useLimits(pause * time.Millisecond)
					c.observe()
				}
			}

			for _, repair := range repairs {
				repair()
			}
			c.settle()

			c.insist(c.nodes[0], c.addKey) // the cluster still accepts changes
			c.settle()
		})
	}
}

// injectFault draws the same random numbers whatever the processes do, so that a seed repeats its schedule.
func (c *cluster) injectFault(random *rand.Rand) (repair func()) {
	order := random.Perm(len(c.nodes))
	a := c.nodes[order[0]]
	b := c.nodes[order[1]]
	other := c.nodes[order[2]]
	switch random.IntN(15) {
	case 0:
		c.stop(syscall.SIGKILL, a)
	case 1:
		c.stop(syscall.SIGTERM, a)
	case 2:
		c.loseDisk(a)
	case 3:
		c.setPaused(a, true)
		return func() { c.setPaused(a, false) }
	case 4:
		return c.cut(a, b)
	case 5:
		return c.cut(a, b, other)
	case 6:
		return c.cut(a, c.redis)
	case 7:
		return c.cut(a, b, other, c.redis)
	case 8:
		c.stop(syscall.SIGKILL, c.redis)
		return func() { c.start(c.redis) }
	case 9:
		c.loseDisk(c.redis)
		c.start(c.redis)
	case 10:
		c.setPaused(c.redis, true)
		return func() { c.setPaused(c.redis, false) }
	case 11:
		return c.lagReplica()
	case 12:
		return c.failPower(random)
	case 13: // a supervisor restarts a crashed process at once
		c.stop(syscall.SIGKILL, a)
		c.start(a)
	case 14: // what a later crash of Redis goes back to
		c.snapshot()
		return func() {}
	}
	return func() { c.start(a) }
}

// A node that is cut off must not acknowledge a change that its restart then loses. This sequence once restored access
// that an administrator had revoked. Each settle checks that all nodes keep what was acknowledged.
func TestChangesOnAnIsolatedNodeThatRestarts(t *testing.T) {
	c := startCluster(t, appendOnly)
	g1 := c.nodes[0]
	g2 := c.nodes[1]
	g3 := c.nodes[2]
	c.insist(g1, c.addKey, c.addKey, c.addKey) // to be deleted later; deleteKey spares the newest
	c.settle()

	// g3 reaches nobody, so it cannot make these changes durable before it stops. It may refuse them, or answer 202.
	heal := c.cut(g3, g1, g2, c.redis)
	c.deleteKey(g3)
	c.revoke(g3)
	c.purge(g3)
	c.addKey(g3)
	c.stop(syscall.SIGTERM, g3)
	heal()
	c.start(g3)
	c.settle()

	// g3 reaches only Redis, acknowledges a deletion, and crashes. The other nodes must learn of it from Redis.
	heal = c.cut(g3, g1, g2)
	// Each attempt at the deletion uses up a key, so it adds one first.
	c.insist(g3, func(m *machine) bool { return c.addKey(m) && c.deleteKey(m) })
	c.stop(syscall.SIGKILL, g3)
	heal()
	c.settle()
}

// Nodes that start without Redis and with empty disks know no keys, revocations or blocks. They may answer 503, but
// must never show the old state (rule 4). This sequence once restored access that an administrator had revoked.
func TestGatewaysStartBeforeRedis(t *testing.T) {
	c := startCluster(t, appendOnly)
	c.insist(c.nodes[0], c.addKey, c.revoke, c.blockUser, c.blockAddress, c.override)
	c.settle()

	c.loseDisk(c.nodes...)
	c.stop(syscall.SIGTERM, c.redis)

	// The checker judges every answer that the nodes give while Redis is still down.
	c.start(c.nodes...)
	for _, m := range c.nodes {
		c.observeUntilReady(m)
	}

	c.start(c.redis)
	c.settle()
}
