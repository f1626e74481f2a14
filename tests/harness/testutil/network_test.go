package testutil

import (
	"math/rand/v2"
	"strings"
	"testing"
)

// If a fault had no effect, the simulations that rely on it would still pass. Each case lists the messages that arrive,
// of four. Lost ones still count as sent.
func TestNetworkFaults(t *testing.T) {
	t.Parallel()
	f := func(name, want string, inject func(*Network)) {
		t.Helper()
		t.Run(name, func(t *testing.T) {
			t.Helper()
			n := &Network{Rand: rand.New(rand.NewPCG(1, 1))}
			inject(n)

			// "ab" is a message from a to b.
			var arrived []string
			for _, link := range []string{"ab", "ba", "ac", "bc"} {
				n.Send(link[:1], link[1:], func() { arrived = append(arrived, link) })
			}
			n.Deliver()

			if got := strings.Join(arrived, " "); got != want || n.Sent() != 4 {
				t.Errorf("got %q of %d messages, want %q of 4", got, n.Sent(), want)
			}
		})
	}

	f("none", "ab ba ac bc", func(*Network) {})
	f("loss", "", func(n *Network) { n.SetLoss(1) })
	f("filter", "ba ac bc", func(n *Network) {
		n.DropIf(func(_, to string) bool { return to == "b" })
	})
	// a and b are in group 1. c is not listed, so it is on the other side.
	f("partition", "ab ba", func(n *Network) { n.Partition(map[string]int{"a": 1, "b": 1}) })
	f("isolation", "bc", func(n *Network) { n.Isolate("a") })
	f("reconnection", "ab ba ac bc", func(n *Network) {
		n.Isolate("a")
		n.Reconnect("a")
	})
	f("broken link", "ac bc", func(n *Network) { n.BreakLink("a", "b") })
}
