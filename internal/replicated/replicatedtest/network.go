// Package replicatedtest connects replicated maps in tests, without sockets.
package replicatedtest

import (
	"strconv"
	"time"

	"github.com/go-api-gateway-pro/gateway/internal/replicated"
)

// Network is a cluster whose messages arrive when the test says so. It is not safe for concurrent use.
type Network struct {
	groups []*replicated.Group
	queue  []func()
}

// Add returns the group of a new node, named by its index.
func (n *Network) Add(now func() time.Time) *replicated.Group {
	g := replicated.NewGroup(replicated.Options{Self: strconv.Itoa(len(n.groups)), Now: now, Send: func(members []string, message []byte) {
		for _, member := range members {
			i, _ := strconv.Atoi(member)
			n.queue = append(n.queue, func() { _ = n.groups[i].Merge(message) })
		}
	}})
	n.groups = append(n.groups, g)
	return g
}

// Sync lets each node fetch what the others have.
func (n *Network) Sync() {
	for _, from := range n.groups {
		for _, to := range n.groups {
			digests, _ := from.MarshalBinary()
			for _ = to.Merge(digests); len(n.queue) > 0; n.queue = n.queue[1:] {
				n.queue[0]()
			}
		}
	}
}
