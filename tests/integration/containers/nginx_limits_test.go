//go:build containers

package containers

import (
	"fmt"
	"io"
	"net"
	"net/http"
	"strings"
	"testing"

	"golang.org/x/net/http2"
)

// These replace nginx's limits of connections. nginx accepts the connections of a port in the order of their arrival,
// so it has counted all earlier ones when it decides about the next.
const (
	clientLimit = 4
	totalLimit  = 8
)

// withLowLimits returns the changes to nginx.conf that set [clientLimit] and [totalLimit].
func withLowLimits() []string {
	return []string{
		"limit_conn clients 2048;", fmt.Sprintf("limit_conn clients %d;", clientLimit),
		"limit_conn total 24576;", fmt.Sprintf("limit_conn total %d;", totalLimit),
	}
}

// nginx holds a connection until the client closes it, whatever the gateway does. So the limits of the gateway do not
// protect nginx.
func TestOneAddressCannotFillNginx(t *testing.T) {
	t.Parallel()

	// Reads and writes fail on the connections that nginx refuses.
	tests := []struct {
		name   string
		attack func(conn net.Conn)
	}{
		{
			name: "unread PINGs",
			attack: func(conn net.Conn) {
				_, _ = io.WriteString(conn, http2.ClientPreface)
				framer := http2.NewFramer(conn, conn)
				_ = framer.WriteSettings()
				for range 10_000 {
					_ = framer.WritePing(false, [8]byte{})
				}
			},
		},
		{
			name:   "unfinished headers",
			attack: func(conn net.Conn) { _, _ = io.WriteString(conn, "GET / HTTP/1.1\r\nHost: ") },
		},
		{
			name: "connections that only the gateway closes",
			attack: func(conn net.Conn) {
				_, _ = io.WriteString(conn, "GET / HTTP/1.1\r\nHost: a\r\nConnection: close\r\n\r\n")
				_, _ = io.Copy(io.Discard, conn)
			},
		},
		{
			name: "stalled downloads",
			attack: func(conn net.Conn) {
				_, _ = io.WriteString(conn, "GET /download HTTP/1.1\r\nHost: a\r\n\r\n")
				_, _ = conn.Read(make([]byte, 1))
			},
		},
	}

	for _, test := range tests {
		t.Run(test.name, func(t *testing.T) {
			t.Parallel()
			balancer := newNginx(t, local)
			balancer.startGateway()
			balancer.start(withLowLimits()...)

			for range 2 * totalLimit {
				test.attack(balancer.data.dial(t, stranger))
			}

			if status, body := balancer.data.send(t, customer, ordinaryRequest); status != http.StatusOK {
				t.Fatalf("another address: got status %d and %q, want 200", status, body)
			}
			balancer.waitForLog("refused a connection from " + stranger)
		})
	}
}

func TestNginxLogsOneLineForARefusedConnection(t *testing.T) {
	t.Parallel()
	balancer := newNginx(t, local)
	balancer.startGateway()
	balancer.start(withLowLimits()...)

	for range clientLimit + 1 {
		balancer.data.dial(t, stranger)
	}

	_, number, _ := net.SplitHostPort(balancer.data.addr)
	want := "refused a connection from " + stranger + " to port " + number + ": too many connections"
	if lines := balancer.waitForLog(want); len(lines) != 1 {
		t.Errorf("got this log, want one line:\n%s", strings.Join(lines, "\n"))
	}
}

// A proxy in front has the connections of many clients.
func TestOnlyTheTotalLimitAppliesToATrustedProxy(t *testing.T) {
	t.Parallel()
	balancer := newNginx(t, local)
	balancer.trustedProxies = "2001:db8::/32, 198.51.100.0/24," + proxy
	balancer.startGateway()
	balancer.start(withLowLimits()...)

	for i := range totalLimit {
		if status, body := balancer.data.send(t, proxy, forwardedRequest); status != http.StatusOK {
			t.Fatalf("connection %d: got status %d and %q, want 200", i+1, status, body)
		}
	}

	if status, _ := balancer.data.send(t, proxy, forwardedRequest); status != 0 {
		t.Errorf("a connection beyond the total: got status %d, want no response", status)
	}
}

const adminRequest = "GET /metrics HTTP/1.1\r\nHost: localhost\r\n\r\n"

func TestAdminPortIsAvailableWhenTheOtherPortsAreFull(t *testing.T) {
	t.Parallel()
	balancer := newNginx(t, local)
	balancer.startGateway()
	balancer.start(withLowLimits()...)

	for i := range totalLimit {
		balancer.data.send(t, fmt.Sprint("127.0.2.", i+1), ordinaryRequest)
	}
	for _, port := range []port{balancer.data, balancer.plain} {
		if status, _ := port.send(t, customer, ordinaryRequest); status != 0 {
			t.Fatalf("port %s: got status %d, want no response from a full nginx", port.number, status)
		}
	}

	if status, body := balancer.admin.send(t, customer, adminRequest); status != http.StatusOK {
		t.Errorf("the admin port: got status %d and %q, want 200", status, body)
	}
}

// To make room on its admin port, a gateway evicts the oldest connection that is not authenticated. That must make room
// in nginx too, although the stranger never closes the connection.
func TestIdleConnectionsCannotFillTheAdminPort(t *testing.T) {
	t.Parallel()
	const limit = 150 // a gateway keeps 128 connections from nginx's address
	balancer := newNginx(t, local)
	balancer.startGateway()
	balancer.start("limit_conn operators 4096;", fmt.Sprintf("limit_conn operators %d;", limit))

	oldest := balancer.admin.dial(t, stranger)
	for range limit - 1 {
		balancer.admin.dial(t, stranger)
	}
	if _, err := io.Copy(io.Discard, oldest); err != nil {
		t.Fatalf("the gateway has not evicted the oldest connection: %v", err)
	}

	if status, body := balancer.admin.send(t, customer, adminRequest); status != http.StatusOK {
		t.Errorf("got status %d and %q, want 200", status, body)
	}
}
