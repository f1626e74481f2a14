//go:build linux

package main

import (
	"bufio"
	"crypto/tls"
	"net"
	"sync"
	"syscall"
	"time"

	"github.com/valyala/fasthttp"
	"golang.org/x/sys/unix"
)

// noResponse is the status of a request that has timed out, or whose connection or stream has failed.
const noResponse = 0

// client sends requests from one address. It never retries, and is safe for concurrent use.
type client interface {
	// get sends a request, and returns the status of the response, or noResponse at the deadline.
	get(deadline time.Time) (status int)
	close()
}

// dialer opens the connections of one client.
type dialer struct {
	source net.IP
	addr   string
	tls    *tls.Config // nil for plain HTTP
}

// newClient returns the client with this number. Each has a loopback address of its own.
func newClient(s scenario, number int, addr string) client {
	d := dialer{source: net.IPv4(127, 1, byte(number/250), byte(1+number%250)), addr: addr}
	if s.usesTLS {
		// nginx and haproxy may lack the post-quantum key exchange that Go prefers.
		d.tls = &tls.Config{InsecureSkipVerify: true, CurvePreferences: []tls.CurveID{tls.X25519}}
	}

	if s.usesHTTP2 {
		d.tls.NextProtos = []string{"h2"}
		return &http2Client{dialer: d}
	}
	return &http1Client{dialer: d, closesConns: s.closesConns}
}

// dial returns a connection that has the deadline. With TLS, its first use makes the handshake.
func (d dialer) dial(deadline time.Time) (net.Conn, error) {
	tcp := net.Dialer{
		LocalAddr: &net.TCPAddr{IP: d.source},
		Deadline:  deadline,
		KeepAlive: -1,
		Control:   choosePortLate,
	}
	conn, err := tcp.Dial("tcp", d.addr)
	if err != nil {
		return nil, err
	}

	_ = conn.SetDeadline(deadline) // fails only if it is closed
	if d.tls != nil {
		return tls.Client(conn, d.tls), nil
	}
	return conn, nil
}

// choosePortLate lets connect choose the source port, because bind is slow at that among thousands of sockets.
func choosePortLate(_, _ string, socket syscall.RawConn) error {
	return socket.Control(func(fd uintptr) {
		_ = unix.SetsockoptInt(int(fd), unix.IPPROTO_IP, unix.IP_BIND_ADDRESS_NO_PORT, 1)
	})
}

// http1Client uses an idle connection if it has one, and otherwise opens another. It closes a connection to give up.
type http1Client struct {
	dialer
	closesConns bool

	mu   sync.Mutex
	idle []*http1Conn
}

type http1Conn struct {
	net.Conn
	reader *bufio.Reader
}

func (c *http1Client) get(deadline time.Time) int {
	conn := c.takeIdle()
	if conn == nil {
		socket, err := c.dial(deadline)
		if err != nil {
			return noResponse
		}
		conn = &http1Conn{Conn: socket, reader: bufio.NewReaderSize(socket, 2<<10)}
	}

	status, isReusable := conn.exchange(deadline)
	if !isReusable || c.closesConns {
		_ = conn.Close()
		return status
	}

	c.mu.Lock()
	defer c.mu.Unlock()
	c.idle = append(c.idle, conn)
	return status
}

// takeIdle returns the connection that was used last, or nil.
func (c *http1Client) takeIdle() *http1Conn {
	c.mu.Lock()
	defer c.mu.Unlock()

	if len(c.idle) == 0 {
		return nil
	}
	last := len(c.idle) - 1
	conn := c.idle[last]
	c.idle = c.idle[:last]
	return conn
}

func (c *http1Client) close() {
	for conn := c.takeIdle(); conn != nil; conn = c.takeIdle() {
		_ = conn.Close()
	}
}

func (c *http1Conn) exchange(deadline time.Time) (status int, isReusable bool) {
	_ = c.SetDeadline(deadline) // if it is closed, writing fails too
	if _, err := c.Write([]byte("GET / HTTP/1.1\r\nHost: localhost\r\n\r\n")); err != nil {
		return noResponse, false
	}

	response := fasthttp.AcquireResponse()
	defer fasthttp.ReleaseResponse(response)
	if err := response.Read(c.reader); err != nil {
		return noResponse, false
	}
	return response.StatusCode(), !response.ConnectionClose()
}
