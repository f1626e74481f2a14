// Package replicatedtest connects replicated maps in tests, without sockets.
package replicatedtest

import (
	"strconv"
	"sync"
	"time"

	"github.com/go-api-gateway-pro/gateway/internal/replicated"
)

// Network is a cluster whose messages arrive when the test says so. Its groups may send from any goroutine, but only
// one goroutine may call its methods.
type Network struct {
	mu     sync.Mutex // guards the fields below
	groups []*replicated.Group
	queue  []packet
}

type packet struct {
	to      *replicated.Group
	message []byte
}

// Add returns the group of a new node, named by its index.
func (n *Network) Add(now func() time.Time) *replicated.Group {
	n.mu.Lock()
	defer n.mu.Unlock()
	g := replicated.NewGroup(replicated.Options{Self: strconv.Itoa(len(n.groups)), Members: n.members, Send: n.send, Now: now})
	n.groups = append(n.groups, g)
	return g
}

func (n *Network) members() (names []string) {
	n.mu.Lock()
	defer n.mu.Unlock()
	for i := range n.groups {
		names = append(names, strconv.Itoa(i))
	}
	return names
}

func (n *Network) send(members []string, message []byte) {
	n.mu.Lock()
	defer n.mu.Unlock()
	for _, member := range members {
		i, _ := strconv.Atoi(member)
		n.queue = append(n.queue, packet{n.groups[i], message})
	}
}

func (n *Network) take() (queue []packet) {
	n.mu.Lock()
	defer n.mu.Unlock()
	queue, n.queue = n.queue, nil
	return queue
}

// Drop loses all queued messages.
func (n *Network) Drop() { n.take() }

// Deliver delivers all queued messages and the replies to them, and returns their number.
func (n *Network) Deliver() (delivered int) {
	for queue := n.take(); len(queue) > 0; queue = n.take() {
		for _, p := range queue {
			_ = p.to.Merge(p.message)
		}
		delivered += len(queue)
	}
	return delivered
}

// Pull lets one node fetch what another one has. It also delivers the queued messages.
func (n *Network) Pull(from, to *replicated.Group) {
	digests, _ := from.MarshalBinary()
	_ = to.Merge(digests)
	n.Deliver()
}

// Sync lets each node fetch what the others have.
func (n *Network) Sync() {
	for _, from := range n.groups {
		for _, to := range n.groups {
			n.Pull(from, to)
		}
	}
}
