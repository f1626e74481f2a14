// Package replicatedtest connects replicated maps in tests, without sockets.
package replicatedtest

import (
	"strconv"
	"sync"
	"time"

	"github.com/go-api-gateway-pro/gateway/internal/replicated"
	"github.com/go-api-gateway-pro/gateway/tests/harness/testutil"
)

// Cluster is replicated groups on a simulated network, whose messages arrive when the test delivers them. Its groups
// may send from any goroutine, but only one goroutine may call its methods.
type Cluster struct {
	testutil.Network

	mu     sync.Mutex // guards groups
	groups []*replicated.Group
}

// Add returns the group of a new node, named by its index.
func (c *Cluster) Add(now func() time.Time) *replicated.Group {
	c.mu.Lock()
	defer c.mu.Unlock()

	self := strconv.Itoa(len(c.groups))
	send := func(members []string, message []byte) {
		for _, to := range members {
			c.Send(self, to, func() { _ = c.group(to).Merge(message) })
		}
	}

	g := replicated.NewGroup(replicated.Options{Self: self, Members: c.members, Send: send, Now: now})
	c.groups = append(c.groups, g)
	return g
}

func (c *Cluster) members() (names []string) {
	c.mu.Lock()
	defer c.mu.Unlock()
	for i := range c.groups {
		names = append(names, strconv.Itoa(i))
	}
	return names
}

func (c *Cluster) group(name string) *replicated.Group {
	c.mu.Lock()
	defer c.mu.Unlock()
	i, _ := strconv.Atoi(name)
	return c.groups[i]
}

// Pull lets one node fetch what another one has. It also delivers the queued messages.
func (c *Cluster) Pull(from, to *replicated.Group) {
	digests, _ := from.MarshalBinary()
	_ = to.Merge(digests)
	c.Deliver()
}

// Sync lets each node fetch what the others have.
func (c *Cluster) Sync() {
	for _, from := range c.groups {
		for _, to := range c.groups {
			c.Pull(from, to)
		}
	}
}
