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

func sendLine(c net.Conn) (response string, err error) {
	if _, err := c.Write([]byte("hello\n")); err != nil {
		return "", err
	}
	return bufio.NewReader(c).ReadString('\n')
}

func TestRelayInjectsFaults(t *testing.T) {
	r := StartRelay(t, startEcho(t))

	expect := func(what, want string, failing bool) {
		t.Helper()
		timeout := testutil.Timeout
		if want == "" {
			timeout = 200 * time.Millisecond
		}
		got, err := talk(t, r.Addr, timeout)
		if got != want || (err != nil) != failing {
			t.Errorf("%s: got %q, %v; want %q, an error: %t", what, got, err, want, failing)
		}
	}

	expect("no fault", "hello\n", false)

	r.SetFault(MidReply, 1)
	expect("incomplete reply", "hel", true)

	r.SetFault(Hang, 1)
	expect("hanging", "", true)

	r.SetFault(NoFault, 0)
	expect("no fault again", "hello\n", false)

	r.Close()
	expect("closed", "", true)
}

func TestRelayDelays(t *testing.T) {
	r := StartRelay(t, startEcho(t))
	r.SetFault(Slow, 1)

	start := time.Now()
	if got, err := talk(t, r.Addr, testutil.Timeout); got != "hello\n" || err != nil {
		t.Fatalf("got %q, %v", got, err)
	}
	if took := time.Since(start); took < replyDelay {
		t.Errorf("a slow reply took %s, want at least %s", took, replyDelay)
	}
}

func TestRelayCloseBreaksOpenConnections(t *testing.T) {
	r := StartRelay(t, startEcho(t))
	c, err := net.Dial("tcp", r.Addr)
	if err != nil {
		t.Fatal(err)
	}
	defer c.Close()

	lines := bufio.NewReader(c)
	_, _ = c.Write([]byte("hello\n"))
	if got, err := lines.ReadString('\n'); err != nil {
		t.Fatalf("got %q, %v", got, err)
	}

	r.Close()
	if got, err := lines.ReadString('\n'); err == nil {
		t.Errorf("got %q on a connection that should be broken", got)
	}
}

// An isolated node neither sends nor receives. The others still reach each other, and existing connections are closed.
func TestGossipIsolatesNodesAndCutsLinks(t *testing.T) {
	testutil.RequireLinux(t, "several loopback addresses")
	g := StartGossip(t, testutil.Ports(t, 3))
	for _, addr := range g.Binds {
		serveEcho(t, addr)
	}

	connect := func(from, to int) net.Conn {
		t.Helper()
		dialer := net.Dialer{LocalAddr: &net.TCPAddr{IP: net.ParseIP(nodeIP(from))}}
		c, err := dialer.Dial("tcp", g.Addrs[to])
		if err != nil {
			t.Fatal(err)
		}
		t.Cleanup(func() { c.Close() })
		return c
	}

	expect := func(want bool, from, to int) {
		t.Helper()
		if _, err := sendLine(connect(from, to)); (err == nil) != want {
			t.Errorf("node %d reaches node %d: %t, want %t", from, to, err == nil, want)
		}
	}

	expect(true, 0, 2)
	open := connect(2, 0)
	if _, err := sendLine(open); err != nil {
		t.Fatal(err)
	}

	g.Isolate(2)
	if _, err := sendLine(open); err == nil {
		t.Error("an existing connection still works")
	}
	expect(true, 0, 1)
	expect(false, 0, 2)
	expect(false, 2, 0)

	g.Isolate(NoNode)
	expect(true, 0, 2)

	heal := g.Cut(0, 2)
	g.Cut(2, 0)() // healing an overlapping cut leaves the first one in place
	expect(true, 1, 2)
	for _, c := range []net.Conn{connect(0, 2), connect(2, 0)} {
		_ = c.SetDeadline(time.Now().Add(50 * time.Millisecond))
		if _, err := sendLine(c); !os.IsTimeout(err) {
			t.Errorf("got %v on a link that is cut, want a timeout", err)
		}
	}

	heal()
	expect(true, 0, 2)
}
