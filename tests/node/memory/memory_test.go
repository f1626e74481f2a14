//go:build !race

package memory

import (
	"cmp"
	"crypto/tls"
	"slices"
	"sync"
	"sync/atomic"
	"testing"

	"github.com/go-api-gateway-pro/gateway/tests/harness/testutil"
)

// These constants bound what a few clients may hold. They repeat the assumptions of node/memory.go on purpose.
const (
	fewClients   = 32
	bytesPerConn = 256 << 10
	bufferShare  = 2 << 20 // one client's quarter of server.max_buffered_bytes

	// forBodies is what a row gets if it uses that share. A buffer that grows by doubling can be half empty.
	forBodies = 2 * bufferShare
	// forDownloads is what a row gets if it blocks the node's writes. The first hundred such connections borrow large
	// buffers, of which a node has a fixed number.
	forDownloads = fewClients * 160 << 10
)

// These constants apply with -container.
const (
	manyClients     = 1100 // more than any default allows for one address
	halfOfContainer = 256 << 20

	// withEventStreams is what an address may hold if it has filled its event streams too, which makes 60 %. A lower
	// default for its connections would make it half, but would refuse an office behind one address.
	withEventStreams = 307 << 20
)

// row is a way in which the clients of one address misbehave.
type row struct {
	name      string
	protocols []protocol // all by default
	sections  string     // of the configuration
	extra     int        // the bytes that a few clients may hold together, beyond bytesPerConn for each

	// Each client completes the requests of history, and then sends last, but stalls in it.
	connect func(*node) (client, error) // [node.connect] by default
	history []request
	last    request
	stalls  stage
	status  int // for the requests of history, or else for last, if a client is alone and reads; 200 by default

	// attack replaces the fields above for a client that does something else.
	attack func(*node) error
}

// Each row is a way to make a node hold memory. Many clients from one address misbehave in that way, and must not hold
// more than the node plans for them: 32 clients get 256 KiB each, plus the row's extra, and with -container 1,100 get
// half of the memory. The limits that ensure this must still let honest clients through.
func TestOneAddressHoldsLittleMemory(t *testing.T) {
	for _, protocol := range allProtocols {
		for _, row := range rows() {
			if !row.runsWith(protocol) {
				continue
			}
			t.Run(testutil.CaseName(row.name)+"/"+protocol.name, func(t *testing.T) {
				t.Parallel()
				node := startNode(t, protocol, row.sections)
				row.checkRequests(node)

				checkMemory(node, row.allowedBytes(), row.run)
			})
		}

		for _, honest := range honestClients {
			if !slices.Contains(honest.protocols, protocol) {
				continue
			}
			t.Run("honest/"+testutil.CaseName(honest.name)+"/"+protocol.name, func(t *testing.T) {
				t.Parallel()
				honest.check(t, startNode(t, protocol, ""))
			})
		}
	}
}

// runsWith reports whether the row is tested with a protocol. TLS only adds to the memory, so it is enough for a quick
// run.
func (r row) runsWith(p protocol) bool {
	if r.protocols != nil {
		return slices.Contains(r.protocols, p)
	}
	return p.isTLS || testutil.Size(false, true)
}

// allowedBytes returns what all clients of the row may hold together.
func (r row) allowedBytes() int {
	if *inContainer {
		return halfOfContainer
	}
	return fewClients*bytesPerConn + r.extra
}

// newClient opens a connection in the row's way.
func (r row) newClient(n *node) (client, error) {
	if r.connect != nil {
		return r.connect(n)
	}
	return n.connect()
}

// checkRequests makes sure that the row does not pass merely because the node rejects its requests.
func (r row) checkRequests(n *node) {
	if r.attack != nil || r.last.reply.Hangs || r.last.reply.Events {
		return
	}

	requests := r.history
	if requests == nil {
		requests = []request{r.last}
	}
	c := testutil.Must(r.newClient(n))
	checkStatus(n.t, c, cmp.Or(r.status, 200), requests[len(requests)-1])
}

// run plays one client of the row.
func (r row) run(n *node) error {
	if r.attack != nil {
		return r.attack(n)
	}

	c, err := r.newClient(n)
	if err != nil {
		return err
	}
	for _, earlier := range r.history {
		if _, err := c.exchange(earlier); err != nil {
			return err
		}
	}
	return c.stall(r.last, r.stalls)
}

// checkMemory runs many clients, and checks that they hold at most the allowed bytes of the node's heap and stacks.
// Somebody else must be served meanwhile.
func checkMemory(node *node, allowed int, runClient func(*node) error) {
	t := node.t
	honest, url := node.honestClient(new(tls.Config))
	checkServed(t, honest, newGet(url+"/plain/"))
	before := node.heapStats().inUse

	// Few clients run at a time. Otherwise, the node would refuse bodies that it accepts one after the other.
	clients := fewClients
	parallel := 1
	if *inContainer {
		clients = manyClients
		parallel = 10
	}

	var refused atomic.Int64
	for range clients / parallel {
		var running sync.WaitGroup
		for range parallel {
			running.Go(func() {
				err := runClient(node)
				if err != nil && *inContainer {
					refused.Add(1)
				} else if err != nil {
					t.Errorf("a client has failed: %v", err)
				}
			})
		}
		running.Wait()

		if *inContainer {
			checkServed(t, honest, newGet(url+"/plain/"))
		}
	}

	held := node.settledBytes() - before
	checkServed(t, honest, newGet(url+"/plain/"))

	if *inContainer {
		t.Logf("%d MiB held, %d MiB resident at most, %d clients refused",
			held>>20, node.peakBytes()>>20, refused.Load())
	} else {
		t.Logf("%d KiB held for each client, of %d", held/clients>>10, allowed/clients>>10)
	}
	if held > allowed {
		t.Errorf("%d clients hold %d KiB of heap and stacks, want at most %d KiB", clients, held>>10, allowed>>10)
	}
}
