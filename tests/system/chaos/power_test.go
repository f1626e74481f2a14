//go:build linux

package chaos

import (
	"fmt"
	"math/rand/v2"
	"slices"
	"sync/atomic"
	"syscall"
	"testing"
	"time"

	"github.com/go-api-gateway-pro/gateway/tests/harness"
)

// stepsPerPowerFailure is how many of the -steps one power failure counts for, with its changes and restarts.
const stepsPerPowerFailure = 10

// failPower kills all nodes and Redis at once, during a series of changes. They return in random order with their
// disks: some before failPower returns, and the others in repair.
func (c *cluster) failPower(schedule *rand.Rand) (repair func()) {
	// The timing decides how many changes fit, so they must not draw from the schedule.
	random := rand.New(rand.NewPCG(schedule.Uint64(), 0))
	order := random.Perm(len(c.machines()))
	early := random.IntN(len(order) + 1)
	var pauses []time.Duration
	for range order {
		// After two seconds without Redis, a node turns to the disks.
		pausesMS := []time.Duration{0, 0, 300, 3000}
		pauses = append(pauses, pausesMS[random.IntN(len(pausesMS))]*time.Millisecond)
	}

	c.killDuringChanges(random)

	restart := func(indexes []int) {
		for _, i := range indexes {
			c.start(c.machines()[i])
			c.observeFor(pauses[i])
		}
	}
	restart(order[:early])
	return func() { restart(order[early:]) }
}

// machines returns the nodes and Redis.
func (c *cluster) machines() []*machine { return append(slices.Clone(c.nodes), c.redis) }

// killDuringChanges makes changes on random nodes without a pause, until all processes are killed.
func (c *cluster) killDuringChanges(random *rand.Rand) {
	const maxChanges = 10 // during the countdown; each adds a request to every later observation

	// From 0.1 to 100 ms, so that the kill can hit each phase of a change on a fast disk and on a slow one.
	delay := time.Duration(100+random.IntN(100)) * time.Microsecond << random.IntN(10)

	changes := c.accessChanges()
	makeChange := func() {
		m := c.nodes[random.IntN(len(c.nodes))]
		change := changes[random.IntN(len(changes))]
		if m.process != nil && !m.paused {
			change(m)
		}
	}
	for range 1 + random.IntN(3) {
		makeChange()
	}

	killed, finish := c.killAllAfter(delay)
	for i := 0; i < maxChanges && !killed(); i++ {
		makeChange()
	}
	finish()
}

// killAllAfter kills all processes after a delay, whatever the test does then. finish waits for that and records it,
// so the history has each acknowledgment before the end of its node. Until then, the test may only make changes.
func (c *cluster) killAllAfter(delay time.Duration) (killed func() bool, finish func()) {
	running := slices.DeleteFunc(c.machines(), func(m *machine) bool { return m.process == nil })
	var processes []*harness.Process
	for _, m := range running {
		if m.process.HasExited() {
			c.t.FailNow() // the cleanup names the process
		}
		processes = append(processes, m.process)
	}

	var isKilled atomic.Bool
	time.AfterFunc(delay, func() {
		for _, process := range processes {
			process.Signal(syscall.SIGKILL)
		}
		isKilled.Store(true)
	})

	return isKilled.Load, func() {
		for _, m := range running {
			c.awaitExit(m, syscall.SIGKILL)
			c.closeStreams(m)
			if m.paused {
				m.paused = false
				c.record(event{actor: m.name, action: "resumes"})
			}
			c.recordStop(m, syscall.SIGKILL)
		}
	}
}

// observeFor observes the nodes at least once, and until the time has passed.
func (c *cluster) observeFor(duration time.Duration) {
	harness.Poll(duration, pollInterval, func() bool {
		c.observe()
		return false
	})
}

// A cluster whose Redis has stock settings keeps every acknowledged change through power failures at random moments.
// Half of them come before the cluster has recovered from the last one.
func TestPowerFailures(t *testing.T) {
	t.Parallel()
	for seed := *firstSeed; seed < *firstSeed+*seeds; seed++ {
		t.Run(fmt.Sprint("seed=", seed), func(t *testing.T) {
			c := startCluster(t, stockSettings)
			random := rand.New(rand.NewPCG(seed, 0))
			c.insist(c.nodes[0], c.addKey, c.addKey, c.addKey, c.revoke, c.blockUser, c.blockAddress, c.override)

			for range max(*steps/stepsPerPowerFailure, 1) {
				// A snapshot brings back what is deleted after it.
				if random.IntN(2) == 0 {
					c.snapshot()
				}
				c.useLimits(200 * time.Millisecond)

				repair := c.failPower(random)
				c.useLimits(200 * time.Millisecond)
				repair()

				if random.IntN(2) == 0 {
					c.settle()
				}
			}
			c.settle()

			if c.checker.released > 0 {
				t.Errorf("the checker has given up %d promises, want none while all disks survive", c.checker.released)
			}
		})
	}
}

// After a power failure, one disk is all that has some changes. The other nodes must not serve without it, and the old
// snapshot of Redis must not undo the changes. A random schedule rarely leaves a single copy.
func TestOneDiskHasTheChangesAfterAPowerFailure(t *testing.T) {
	c := startCluster(t, stockSettings)
	g1 := c.nodes[0]
	g2 := c.nodes[1]
	g3 := c.nodes[2]
	c.insist(g1, c.addKey, c.addKey, c.blockUser)
	c.settle()
	c.snapshot()

	heal := c.cut(g3, g1, g2)
	c.deleteKey(g3)
	c.deleteException(g3)
	c.insist(g3, c.addKey, c.blockAddress, c.override, c.revoke)
	_, finish := c.killAllAfter(0)
	finish()
	heal()

	// These nodes have the old state on their disks, and may only answer 503 (rule 4).
	c.start(g1, g2)
	c.observeFor(5 * time.Second)

	// With the last disk, the nodes serve although Redis is still down.
	c.start(g3)
	c.settle()

	c.start(c.redis)
	c.awaitRedis(c.nodes...)
	c.settle()
}
