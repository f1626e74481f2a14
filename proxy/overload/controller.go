package overload

import (
	"cmp"
	"slices"
	"time"

	"github.com/cespare/xxhash/v2"
)

// TickInterval is the time between two calls of [Controller.Tick].
const TickInterval = 100 * time.Millisecond

// Controller runs overload protection for one upstream on one node. Gate is safe for concurrent use, but calls of Tick
// and Receive must not overlap.
type Controller struct {
	Gate Gate

	self     string // this node's name in the cluster
	upstream string
	tuner    tuner // only in use on the coordinator
}

// NewController returns a controller for the member named self. All members must use the same name for the upstream.
func NewController(self, upstream string) *Controller {
	return &Controller{self: self, upstream: upstream}
}

// Tick updates the gate and, on the coordinator, the tuner. It must be called every [TickInterval]. members has the
// names of the live cluster members, including this node.
//
// It returns the messages to send to other members. There are none unless some gate has a limit, or has just had one.
func (c *Controller) Tick(now time.Duration, members []string) []Message {
	var messages []Message
	send := func(m Message) {
		m.From = c.self
		if m.To == c.self {
			c.deliver(now, m)
		} else {
			messages = append(messages, m)
		}
	}

	coordinator := Coordinator(c.upstream, members)
	if report := c.Gate.tick(now); report != nil {
		send(Message{To: coordinator, Report: report})
	}

	if coordinator != c.self {
		// Discard the tuner's state. If this node becomes the coordinator later, the gates' reports tell it which
		// limits are in effect.
		c.tuner = tuner{}
		return messages
	}

	orders := c.tuner.tick(now, members)
	for _, name := range members {
		if order, ok := orders[name]; ok {
			send(Message{To: name, Order: &order})
		}
	}
	return messages
}

// Receive handles a message from another member. It returns an error if the message is invalid.
func (c *Controller) Receive(now time.Duration, m Message) error {
	if err := m.validate(); err != nil {
		return err
	}

	c.deliver(now, m)
	return nil
}

// deliver passes a report to the tuner, and an order to the gate.
func (c *Controller) deliver(now time.Duration, m Message) {
	if m.Report != nil {
		c.tuner.receive(now, m.From, *m.Report)
	}
	if m.Order != nil {
		c.Gate.obey(now, *m.Order)
	}
}

// Coordinator returns the member that runs the tuner of an upstream. Rendezvous hashing needs no election, and spreads
// the upstreams over the members.
func Coordinator(upstream string, members []string) string {
	return slices.MinFunc(members, func(a, b string) int {
		return cmp.Compare(xxhash.Sum64String(a+upstream), xxhash.Sum64String(b+upstream))
	})
}
