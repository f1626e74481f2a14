//go:build linux

package chaos

import (
	"net"
	"sync"
	"testing"
	"time"
)

// link is the names of two ends, in alphabetical order.
type link [2]string

func between(a, b string) link { return link{min(a, b), max(a, b)} }

// network relays all connections between the nodes and to Redis. A link that is cut swallows data as a firewall does,
// so that senders need their timeouts. Connections that have lost data are closed when it heals.
type network struct {
	mu   sync.Mutex
	cuts map[link]int // how many faults cut each link
}

func (n *network) change(l link, faults int) {
	n.mu.Lock()
	defer n.mu.Unlock()
	n.cuts[l] += faults
}

func (n *network) isCut(l link) bool {
	n.mu.Lock()
	defer n.mu.Unlock()
	return n.cuts[l] > 0
}

// relay forwards connections until the test ends. route returns the link and the target for a client's IP address.
func (n *network) relay(t *testing.T, route func(ip string) (link, string)) (addr string) {
	listener, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	var running sync.WaitGroup
	t.Cleanup(func() {
		listener.Close()
		running.Wait() // the connections have ended with the processes
	})
	forward := func(l link, from, to net.Conn) {
		defer from.Close()
		defer to.Close()
		for buffer := make([]byte, 16<<10); ; {
			size, err := from.Read(buffer)
			if n.isCut(l) {
				for n.isCut(l) && t.Context().Err() == nil {
					time.Sleep(pollInterval)
				}
				return
			}
			if _, writeErr := to.Write(buffer[:size]); err != nil || writeErr != nil {
				return
			}
		}
	}
	running.Go(func() {
		for {
			client, err := listener.Accept()
			if err != nil {
				return
			}
			l, target := route(client.RemoteAddr().(*net.TCPAddr).IP.String())
			server, err := net.Dial("tcp", target)
			if err != nil {
				client.Close()
				continue
			}
			running.Go(func() { forward(l, client, server) })
			running.Go(func() { forward(l, server, client) })
		}
	})
	return listener.Addr().String()
}
