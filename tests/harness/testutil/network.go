package testutil

import (
	"math/rand/v2"
	"sync"
	"time"
)

// Network simulates the links between named nodes: it decides whether and when a message arrives. A message is the
// callback that runs on arrival, so the network carries any protocol.
//
// The zero value has no faults, and queues messages until the test calls [Network.Deliver]. The methods are safe for
// concurrent use. The exported fields must not change after the first message.
type Network struct {
	// Delay returns the latency of one message. If it is set, messages arrive without a call to Deliver.
	// It runs in the sender's goroutine without the lock, so it may call the network's methods. If it uses Rand, the
	// callers of Send must be serialized.
	Delay func(from, to string) time.Duration

	// After runs a function after a delay, for simulations with an event loop of their own. The default is
	// [time.AfterFunc], which uses fake time in a synctest bubble.
	After func(time.Duration, func())

	// Rand selects the messages that [Network.SetLoss] drops.
	Rand *rand.Rand

	mu         sync.Mutex // guards the fields below
	loss       float64
	shouldDrop func(from, to string) bool
	sides      map[string]int
	isolated   map[string]bool
	brokenLink [2]string
	queue      []func()
	sent       int
}

// Send sends a message. It is lost if the nodes cannot reach each other when it is due.
func (n *Network) Send(from, to string, arrive func()) {
	deliver := func() {
		if n.CanReach(from, to) {
			arrive()
		}
	}

	n.mu.Lock()
	n.sent++
	isLost := (n.Rand != nil && n.Rand.Float64() < n.loss) || (n.shouldDrop != nil && n.shouldDrop(from, to))
	if !isLost && n.Delay == nil {
		n.queue = append(n.queue, deliver)
	}
	n.mu.Unlock()
	if isLost || n.Delay == nil {
		return
	}

	switch delay := n.Delay(from, to); {
	case n.After != nil:
		n.After(delay, deliver)
	case delay > 0:
		time.AfterFunc(delay, deliver)
	default:
		deliver() // timers would reorder the messages
	}
}

// Sent returns the number of messages so far, including lost ones.
func (n *Network) Sent() int {
	n.mu.Lock()
	defer n.mu.Unlock()
	return n.sent
}

// Deliver delivers the queued messages and the replies to them in order, and returns their number.
func (n *Network) Deliver() (count int) {
	for queue := n.takeQueue(); len(queue) > 0; queue = n.takeQueue() {
		for _, deliver := range queue {
			deliver()
		}
		count += len(queue)
	}
	return count
}

// Drop discards the queued messages.
func (n *Network) Drop() { n.takeQueue() }

func (n *Network) takeQueue() (queue []func()) {
	n.mu.Lock()
	defer n.mu.Unlock()
	queue, n.queue = n.queue, nil
	return queue
}

// DropIf drops the future messages that shouldDrop selects, or none if it is nil. It must not use the network.
func (n *Network) DropIf(shouldDrop func(from, to string) bool) {
	n.mu.Lock()
	defer n.mu.Unlock()
	n.shouldDrop = shouldDrop
}

// SetLoss sets the probability that a message is lost, from 0 to 1. It panics if the network has no Rand.
func (n *Network) SetLoss(probability float64) {
	if n.Rand == nil {
		panic("testutil: SetLoss needs Network.Rand")
	}
	n.mu.Lock()
	defer n.mu.Unlock()
	n.loss = probability
}

// Loss returns the probability that a message is lost.
func (n *Network) Loss() float64 {
	n.mu.Lock()
	defer n.mu.Unlock()
	return n.loss
}

// Partition lets only nodes on the same side reach each other. Nodes that are not named are on side 0, so nil heals
// the partition.
func (n *Network) Partition(sides map[string]int) {
	n.mu.Lock()
	defer n.mu.Unlock()
	n.sides = sides
}

// Isolate separates a node from all others, until [Network.Reconnect].
func (n *Network) Isolate(node string) {
	n.mu.Lock()
	defer n.mu.Unlock()
	if n.isolated == nil {
		n.isolated = map[string]bool{}
	}
	n.isolated[node] = true
}

// Reconnect ends the isolation of a node.
func (n *Network) Reconnect(node string) {
	n.mu.Lock()
	defer n.mu.Unlock()
	delete(n.isolated, node)
}

// BreakLink separates two nodes, which both still reach all others. Only one link is broken at a time.
func (n *Network) BreakLink(a, b string) {
	n.mu.Lock()
	defer n.mu.Unlock()
	n.brokenLink = [2]string{a, b}
}

// CanReach reports whether no partition, isolation or broken link separates two nodes.
func (n *Network) CanReach(from, to string) bool {
	n.mu.Lock()
	defer n.mu.Unlock()
	return n.sides[from] == n.sides[to] && !n.isolated[from] && !n.isolated[to] &&
		n.brokenLink != [2]string{from, to} && n.brokenLink != [2]string{to, from}
}
