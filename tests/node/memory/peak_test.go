//go:build !race

package memory

import (
	"crypto/tls"
	"fmt"
	"slices"
	"sync"
	"testing"
	"time"

	"github.com/go-api-gateway-pro/gateway/tests/harness/testutil"
)

// scaled returns a size or a count that suits a container with 512 MiB. Without -container, it returns a quarter,
// because the node then has a quarter of that memory, and so of each budget.
func scaled(forContainer int) int {
	if *inContainer {
		return forContainer
	}
	return forContainer / 4
}

// memoryLimit returns the memory of a node from [startLimitedNode], in bytes.
func memoryLimit() int { return scaled(512 << 20) }

// clientsOfAddress returns a little less than the connections, and the requests, that such a node allows one address.
func clientsOfAddress() int { return scaled(450) }

// startLimitedNode starts a node with [memoryLimit] and the default budgets. The configuration ends with its routes, so
// routes can add some, and then other sections.
func startLimitedNode(t *testing.T, p protocol, routes string) *node {
	t.Helper()
	testutil.RequireLinux(t, "the peak of a process's resident memory in /proc")
	return startNodeWithLimit(t, p, routes, memoryLimit())
}

// halfOfMemory returns how much an attack may add to the peak of such a node. The node plans a quarter for the
// connections of one address, and the garbage collector lets the heap double.
func halfOfMemory() int { return memoryLimit() / 2 }

// checkPeak runs an attack, during which another address must be served. The attack may add the allowed bytes to the
// node's peak, which checkPeak returns.
//
// The kernel records the peak. To read the heap instead, a test would have to collect the garbage first, which also
// shrinks the stacks.
func checkPeak(node *node, allowed int, attack func() error) int {
	t := node.t
	t.Helper()
	honest, url := node.honestClient(new(tls.Config))
	checkServed(t, honest, newGet(url+"/plain/"))
	before := node.peakBytes()

	done := make(chan struct{})
	go func() {
		defer close(done)
		if err := attack(); err != nil {
			t.Error(err)
		}
	}()
	defer func() { <-done }() // the attack must not outlive a test that fails

	for isRunning := true; isRunning; {
		select {
		case <-done:
			isRunning = false
		case <-time.After(100 * time.Millisecond):
		}
		checkServed(t, honest, newGet(url+"/plain/"))
	}

	peak := node.peakBytes()
	node.saveProfile()
	t.Logf("the peak has grown from %d to %d MiB", before>>20, peak>>20)
	if peak-before > allowed {
		t.Errorf("the attack has added %d MiB to the peak, want at most %d MiB", (peak-before)>>20, allowed>>20)
	}
	return peak
}

// checkSameMemory runs a scenario with few and with many backends, routes or services. The bytes that it returns for
// many may exceed the bytes for few only by a margin. The load must reach the node's bound with few of them, or else
// even bounded memory would grow.
//
// The peaks of two equal runs differ by their garbage, which depends on when the collections ran. The margin is an
// eighth of the memory limit. That is the size of one budget, so not even one more copy of a budget fits into it.
func checkSameMemory(t *testing.T, sizes fewAndMany, scenario func(t *testing.T, count int) (bytes int)) {
	t.Helper()
	few, many := sizes.few, sizes.many
	used := map[int]int{}
	for _, count := range []int{few, many} {
		t.Run(fmt.Sprint(count), func(t *testing.T) { used[count] = scenario(t, count) })
	}

	hasBoth := len(used) == 2 // not if a run was skipped, or has killed its node
	if allowed := used[few] + memoryLimit()/8; hasBoth && used[many] > allowed {
		t.Errorf("the node needs %d MiB with %d and %d MiB with %d, want at most %d MiB",
			used[few]>>20, few, used[many]>>20, many, allowed>>20)
	}
}

// load is a series of requests from the hostile address.
type load struct {
	connections int // which share the requests, and work at the same time
	requests    int
	requestAt   func(i int) request // for 0 to requests-1

	wantStatuses []int // each response must have one of these
}

// always is the requestAt of a load whose requests are all the same.
func always(r request) func(int) request { return func(int) request { return r } }

// send sends a load, and checks its responses. A connection stops at its first error. The earliest one is returned.
func (n *node) send(l load) error {
	// Connect first, so that the requests arrive together.
	clients := make([]client, l.connections)
	for i := range clients {
		var err error
		clients[i], err = n.connect()
		if err != nil {
			return fmt.Errorf("connection %d: %w", i, err)
		}
	}

	failures := make(chan error, l.connections)
	var running sync.WaitGroup
	for first, client := range clients {
		running.Go(func() {
			for i := first; i < l.requests; i += l.connections {
				if err := expectStatus(client, l.requestAt(i), l.wantStatuses); err != nil {
					failures <- fmt.Errorf("request %d: %w", i, err)
					return
				}
			}
		})
	}
	running.Wait()
	close(failures)
	return <-failures
}

// expectStatus sends a request, and returns an error unless the response has one of the wanted statuses.
func expectStatus(c client, r request, want []int) error {
	r.timeout = 6 * testutil.Timeout // the last response of a crowd waits for the node's work on all the others
	status, err := c.exchange(r)
	if err != nil {
		return fmt.Errorf("%.40s: %w", r.target, err)
	}
	if !slices.Contains(want, status) {
		return fmt.Errorf("%.40s: got status %d, want one of %v", r.target, status, want)
	}
	return nil
}

// fewAndMany are two numbers of backends, routes or services.
type fewAndMany struct{ few, many int }
