package harness

import (
	"bufio"
	"net"
	"os"
	"testing"
	"time"

	"github.com/go-api-gateway-pro/gateway/tests/harness/testutil"
)

// startEcho starts a server that sends every line back. It returns the address.
func startEcho(t *testing.T) string { return serveEcho(t, "127.0.0.1:0") }

// serveEcho is like startEcho, for a given address.
func serveEcho(t *testing.T, addr string) string {
	t.Helper()
	ln, err := net.Listen("tcp", addr)
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { ln.Close() })

	go func() {
		for {
			c, err := ln.Accept()
			if err != nil {
				return
			}
			go func() {
				defer c.Close()
				for lines := bufio.NewReader(c); ; {
					line, err := lines.ReadString('\n')
					if err != nil {
						return
					}
					_, _ = c.Write([]byte(line))
				}
			}()
		}
	}()
	return ln.Addr().String()
}

// talk sends a line on a new connection and returns the response, which may be incomplete.
func talk(t *testing.T, addr string, timeout time.Duration) (string, error) {
	t.Helper()
	c, err := net.Dial("tcp", addr)
	if err != nil {
		return "", err
	}
	defer c.Close()
	if err := c.SetDeadline(time.Now().Add(timeout)); err != nil {
		t.Fatal(err)
	}
	return sendLine(c)
}

// sendLine sends "hello", and returns the response up to the end of its line.
func sendLine(c net.Conn) (response string, err error) {
	if _, err := c.Write([]byte("hello\n")); err != nil {
		return "", err
	}
	return bufio.NewReader(c).ReadString('\n')
}

func TestRelayInjectsFaults(t *testing.T) {
	relay := StartRelay(t, startEcho(t))

	// expect sends "hello" through the relay, and checks what comes back. Anything less must come with an error.
	const completeReply = "hello\n"
	expect := func(what, want string) {
		t.Helper()
		failing := want != completeReply
		timeout := testutil.Timeout
		if want == "" {
			timeout = 200 * time.Millisecond // nothing will come, so do not wait long
		}
		got, err := talk(t, relay.Addr, timeout)
		if got != want || (err != nil) != failing {
			t.Errorf("%s: got %q, %v; want %q, an error: %t", what, got, err, want, failing)
		}
	}

	expect("no fault", completeReply)

	relay.SetFault(MidReply, 1)       // 1 is the share of the replies: all
	expect("incomplete reply", "hel") // the first half of the six bytes

	relay.SetFault(Hang, 1)
	expect("hanging", "")

	relay.SetFault(NoFault, 0)
	expect("no fault again", completeReply)

	relay.Close()
	expect("closed", "")
}

func TestRelayDelays(t *testing.T) {
	relay := StartRelay(t, startEcho(t))
	relay.SetFault(Slow, 1) // 1 is the share of the replies: all

	start := time.Now()
	if got, err := talk(t, relay.Addr, testutil.Timeout); got != "hello\n" || err != nil {
		t.Fatalf("got %q, %v", got, err)
	}
	if took := time.Since(start); took < replyDelay {
		t.Errorf("a slow reply took %s, want at least %s", took, replyDelay)
	}
}

func TestRelayCloseBreaksOpenConnections(t *testing.T) {
	relay := StartRelay(t, startEcho(t))
	c, err := net.Dial("tcp", relay.Addr)
	if err != nil {
		t.Fatal(err)
	}
	defer c.Close()

	lines := bufio.NewReader(c)
	_, _ = c.Write([]byte("hello\n"))
	if got, err := lines.ReadString('\n'); err != nil {
		t.Fatalf("got %q, %v", got, err)
	}

	relay.Close()
	if got, err := lines.ReadString('\n'); err == nil {
		t.Errorf("got %q on a connection that should be broken", got)
	}
}

// An isolated node neither sends nor receives. The others still reach each other, and existing connections are closed.
func TestGossipIsolatesNodesAndCutsLinks(t *testing.T) {
	testutil.RequireLinux(t, "several loopback addresses")
	gossip := StartGossip(t, testutil.Ports(t, 3))
	for _, addr := range gossip.Binds {
		serveEcho(t, addr)
	}

	connect := func(from, to int) net.Conn {
		t.Helper()
		dialer := net.Dialer{LocalAddr: &net.TCPAddr{IP: net.ParseIP(nodeIP(from))}}
		c, err := dialer.Dial("tcp", gossip.Addrs[to])
		if err != nil {
			t.Fatal(err)
		}
		t.Cleanup(func() { c.Close() })
		return c
	}

	expectLink := func(from, to int) {
		t.Helper()
		if _, err := sendLine(connect(from, to)); err != nil {
			t.Errorf("node %d does not reach node %d: %v", from, to, err)
		}
	}
	expectNoLink := func(from, to int) {
		t.Helper()
		if _, err := sendLine(connect(from, to)); err == nil {
			t.Errorf("node %d reaches node %d, want an error", from, to)
		}
	}

	expectLink(0, 2)
	// This connection works before the isolation, and must break with it.
	open := connect(2, 0)
	if _, err := sendLine(open); err != nil {
		t.Fatal(err)
	}

	gossip.Isolate(2)
	if _, err := sendLine(open); err == nil {
		t.Error("an existing connection still works")
	}
	expectLink(0, 1)
	expectNoLink(0, 2)
	expectNoLink(2, 0)

	gossip.Isolate(NoNode) // ends the isolation
	expectLink(0, 2)

	// A link that is cut drops packets, so its connections time out.
	heal := gossip.Cut(0, 2)
	gossip.Cut(2, 0)() // healing an overlapping cut leaves the first one in place
	expectLink(1, 2)
	for _, c := range []net.Conn{connect(0, 2), connect(2, 0)} {
		_ = c.SetDeadline(time.Now().Add(50 * time.Millisecond))
		if _, err := sendLine(c); !os.IsTimeout(err) {
			t.Errorf("got %v on a link that is cut, want a timeout", err)
		}
	}

	heal()
	expectLink(0, 2)
}
