//go:build containers

package containers

import (
	"bufio"
	"fmt"
	"io"
	"maps"
	"net"
	"strings"
	"syscall"
	"testing"

	"github.com/go-api-gateway-pro/gateway/tests/harness/testutil"
)

// The addresses of gateways.
const (
	first  = "127.0.0.2"
	second = "127.0.0.3"
	third  = "127.0.0.4"

	noGateway = "none" // nginx has closed the connection, or has not passed it on in time
)

func TestNginxPassesConnectionsInTurn(t *testing.T) {
	t.Parallel()
	balancer := newNginx(t, first, second, third)
	balancer.startStubs(first, second, third)
	balancer.start()

	want := map[string]int{first: 30, second: 30, third: 30}
	for _, port := range balancer.ports() {
		got := map[string]int{}
		for range 90 {
			got[port.nextGateway(t)]++
		}

		if !maps.Equal(got, want) {
			t.Errorf("port %s: the gateways have got the connections %v, want %v", port.number, got, want)
		}
	}
}

func TestNginxFollowsScaling(t *testing.T) {
	t.Parallel()
	balancer := newNginx(t, first)
	balancer.startStubs(first, second)
	balancer.start()

	balancer.resolveTo(second)

	for _, port := range balancer.ports() {
		testutil.Eventually(t, "port "+port.number+" leads only to the new gateway", func() bool {
			one, next := port.nextGateway(t), port.nextGateway(t)
			return one == second && next == second
		})
	}
}

// The address of a removed container does not respond at all. By default, nginx would wait a minute for it.
func TestNginxSkipsARemovedGateway(t *testing.T) {
	t.Parallel()
	balancer := newNginx(t, first, second)
	balancer.ignoreConnections(first)
	balancer.startStubs(second)
	balancer.start()

	for _, port := range balancer.ports() {
		for range 2 { // one of them tries the removed gateway first
			if got := port.nextGateway(t); got != second {
				t.Fatalf("port %s: the connection has reached the gateway %s, want %s", port.number, got, second)
			}
		}
	}
}

// nginx skips a gateway for ten seconds after a failure. That must not prolong an outage of all gateways.
func TestNginxUsesGatewaysAtOnceAfterAllHaveFailed(t *testing.T) {
	t.Parallel()
	balancer := newNginx(t, first, second)
	balancer.start()

	for _, port := range balancer.ports() {
		if got := port.nextGateway(t); got != noGateway {
			t.Fatalf("port %s: the connection has reached the gateway %s, which does not run", port.number, got)
		}
	}

	balancer.startStubs(first, second)

	for _, port := range balancer.ports() {
		if port.nextGateway(t) == noGateway {
			t.Errorf("port %s: the connection has reached no gateway, although all run again", port.number)
		}
	}
}

// Docker's DNS is part of its daemon, which can be busy or restarting while the containers run.
func TestNginxServesWhileDNSDoesNotAnswer(t *testing.T) {
	t.Parallel()
	balancer := newNginx(t, first)
	balancer.startStubs(first)
	balancer.start()

	balancer.dnsIsDown.Store(true)
	balancer.waitForLog("nodes could not be resolved")

	for _, port := range balancer.ports() {
		if got := port.nextGateway(t); got != first {
			t.Errorf("port %s: the connection has reached the gateway %s, want %s", port.number, got, first)
		}
	}
}

// startStubs starts servers that stand in for gateways. On each connection, they send a line with their own address.
func (n *nginx) startStubs(addresses ...string) {
	for _, address := range addresses {
		for _, port := range n.ports() {
			go serveStub(n.listen(address, port), address)
		}
	}
}

func serveStub(listener net.Listener, address string) {
	for {
		conn, err := listener.Accept()
		if err != nil {
			return
		}

		go func() {
			defer conn.Close()
			_, _ = fmt.Fprintln(conn, address)
			_, _ = io.Copy(io.Discard, conn) // closing with unread data would reset the connection
		}()
	}
}

// nextGateway opens a connection, and returns the address of the stub that it reaches, or [noGateway].
func (p port) nextGateway(t *testing.T) string {
	t.Helper()
	conn := p.dial(t, customer)
	defer conn.Close()

	line, err := bufio.NewReader(conn).ReadString('\n')
	if err != nil {
		return noGateway
	}
	return strings.TrimSpace(line)
}

// ignoreConnections lets attempts to connect to a gateway get no response, because its listen queues are full.
func (n *nginx) ignoreConnections(address string) {
	n.t.Helper()
	for _, port := range n.ports() {
		listener := n.listen(address, port)

		var err error
		raw := testutil.Must(listener.(*net.TCPListener).SyscallConn())
		controlErr := raw.Control(func(fd uintptr) { err = syscall.Listen(int(fd), 0) })
		if controlErr != nil || err != nil {
			n.t.Fatal(controlErr, err)
		}

		conn := testutil.Must(net.Dial("tcp", listener.Addr().String())) // the queue holds one
		n.t.Cleanup(func() { _ = conn.Close() })
	}
}

// listen opens a port of the gateway with this address, until the test ends.
func (n *nginx) listen(address string, p port) net.Listener {
	listener := testutil.Must(net.Listen("tcp", fmt.Sprint(address, ":", p.gateway)))
	n.t.Cleanup(func() { _ = listener.Close() })
	return listener
}
